//! Tests of services in this process. The package `docs` runs programs that call `Service::start`.

mod axum_bodies;
mod divergence;
mod embedding;
mod frameworks;
mod handle;
mod migration;
mod panics_and_stops;
mod public_routes;
mod remote;
#[cfg(target_os = "linux")]
mod scheduling;
mod sharded;
mod sharded_data;
mod shutdown;
mod support;
mod testing;
mod threads;

use raft_harness::ports;

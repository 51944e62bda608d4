//! Tests of services in this process. The package `docs` runs programs that call `Service::start`.

mod axum_bodies;
mod batches;
mod board;
mod browser;
mod calls;
mod defaults;
mod divergence;
mod embedding;
mod event_stream;
mod frameworks;
mod handle;
mod housekeeping;
mod isolation;
mod keys_and_outboxes;
mod large_results;
mod leader_search;
mod login;
mod migration;
mod mistakes;
mod offline_tools;
mod openapi;
mod own_parts;
mod panics_and_stops;
mod public_certificate;
mod public_routes;
mod readiness;
mod remote;
mod remote_commands;
mod requests;
#[cfg(target_os = "linux")]
mod scheduling;
mod self_repair;
mod sharded;
mod sharded_data;
mod shutdown;
mod slow_links;
mod store;
mod support;
mod systemd;
mod testing;
mod threads;
mod webhooks;

use raft_harness::ports;

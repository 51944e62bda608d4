//! Whole procedures and failures under load, such as upgrades, repairs and growth. Each takes a while.

mod clients;
mod connections;
mod full_disks;
mod growth;
#[cfg(target_os = "linux")]
mod hanging;
mod killed_leaders;
mod lease_reads;
mod lost_majority;
mod pods;
mod replacement;
mod rolling_restarts;
mod self_repair;
mod service_files;
mod simulate;
mod spares;
mod traces;
mod upgrade;
mod watches;

use super::{PROGRAM, harness, membership};

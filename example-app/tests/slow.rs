//! The tests that take long, or need other programs. They mostly wait, so give them more threads than cores:
//!
//! `cargo test --workspace --test slow -- --test-threads 6`

mod access;
mod backup;
mod bad_builds;
mod clients;
mod cluster_command;
mod compaction;
mod dashboard;
#[cfg(target_os = "linux")]
mod environment;
mod health;
mod init;
mod lost_disk;
mod member_changes;
mod membership;
mod operate;
mod operations;
mod placement;
mod removed_node;
mod scheduled_backups;
mod second_cluster;
mod setting_forms;
mod sharded;
mod sharded_backup;
mod stored_data;
mod witness;

use raft_harness::{example as harness, ports};

/// The program under test.
const PROGRAM: &str = env!("CARGO_BIN_EXE_example-app");

//! Tests with real processes, files and connections. The slow ones need `--features long-tests`.

mod access;
mod backup;
mod basics;
mod clients;
mod cluster_command;
mod command_line;
mod compaction;
mod etcd;
mod first_release;
mod followers;
mod fuzz;
#[cfg_attr(not(feature = "long-tests"), allow(dead_code, reason = "the long tests use more of it"))]
mod harness;
mod health;
mod interface;
mod leader_loss;
mod leases;
#[cfg(feature = "long-tests")]
mod long;
mod lost_disk;
mod member_changes;
mod membership;
mod mistakes;
mod operate;
#[path = "../../raft-net-http/tests/ports.rs"]
mod ports;
mod restarts;
mod second_cluster;
mod setting_forms;
mod sharded;
mod sharded_backup;
#[cfg(target_os = "linux")]
mod shim;
mod snapshots;
mod stored_data;
#[cfg(target_os = "linux")]
mod surroundings;
mod witness;

/// The program under test.
const PROGRAM: &str = env!("CARGO_BIN_EXE_example-app");

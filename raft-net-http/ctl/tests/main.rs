//! Tests of the commands, with a cluster in this process. The tests of `example-app` and `docs` use real
//! processes.

mod backup;
mod backup_destinations;
mod clients;
mod commands;
mod dev;
mod diverged_backups;
mod errors;
mod forms;
mod groups;
mod health;
mod interface;
mod mistakes;
mod outcomes;
mod output;
mod servers;
mod shard_find;
mod versions;

use raft_harness::{any_program::raftctl as run, in_process as support, mock, ports};

//! The integration tests of raft-storage-file, in one binary. Most of them use a disk in memory.

mod crash;
mod damage;
mod deleted_files;
mod disk_errors;
mod every_region;
mod foreign_files;
mod format;
mod fuzz;
mod identity;
mod interface;
mod leftovers;
mod modes;
mod new_cluster;
mod nodes;
mod preallocation;
mod reading;
mod repair;
mod restore;
mod scrub;
mod shared;
mod simulator;
mod skip_command;
mod snapshots;
mod suite;
mod support;
mod tool;

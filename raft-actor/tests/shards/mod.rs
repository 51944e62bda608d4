//! Tests sharded applications, in virtual time.

mod backups;
pub(crate) mod cluster;
mod counters;
mod formats;
mod forwarding;
mod isolation;
mod moves;
mod operations;
mod random;
mod releases;
mod upgrades;
mod versions;

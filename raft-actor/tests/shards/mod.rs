//! Tests sharded applications, in virtual time.

mod accounts;
mod backups;
mod bank;
pub(crate) mod cluster;
mod counters;
mod deadlines;
mod feed;
mod formats;
mod forwarding;
mod housekeeping;
mod isolation;
mod keys;
mod lost_entries;
mod moves;
mod operations;
mod overload;
mod random;
mod releases;
mod simulation;
mod transfers;
mod upgrades;
mod versions;

//! Tests sharded applications, in virtual time.

pub(crate) mod cluster;
mod counters;
mod moves;
mod operations;
mod random;
mod upgrades;

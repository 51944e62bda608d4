//! Tests sharded applications, in virtual time.

mod cluster;
mod counters;
mod moves;
mod operations;
mod random;
mod upgrades;

//! Ordinary serde types as commands, outputs, queries and state, and releases that add fields to them.

mod fields;
mod format;
mod paths;
mod streams;
mod upgrades;
mod values;

use raft_harness::shapes;

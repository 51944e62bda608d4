// ANCHOR: machine
use std::collections::BTreeMap;

use raft_service::{Position, Queries, Sharded, StateMachine};
use serde::{Deserialize, Serialize};

/// The counters of one shard.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub struct Counters(BTreeMap<String, u64>);

impl StateMachine for Counters {
    type Command = (String, u64);
    type Output = u64;

    fn apply(&mut self, _: Position, (name, amount): (String, u64)) -> u64 {
        let counter = self.0.entry(name).or_default();
        *counter = counter.saturating_add(amount);
        *counter
    }
}

impl Queries for Counters {
    /// The name of a counter, or `None` for the number of counters.
    type Query = Option<String>;
    type Answer = u64;

    fn answer(&self, name: Option<String>) -> u64 {
        match name {
            Some(name) => self.0.get(&name).copied().unwrap_or(0),
            None => self.0.len() as u64,
        }
    }
}
// ANCHOR_END: machine

// ANCHOR: keys
impl Sharded for Counters {
    fn command_key((name, _): &(String, u64)) -> Option<impl AsRef<[u8]>> {
        Some(name)
    }

    fn query_key(name: &Option<String>) -> Option<impl AsRef<[u8]>> {
        name.as_ref()
    }
}
// ANCHOR_END: keys

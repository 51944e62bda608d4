//! The replicated state: counters by name.

use std::collections::BTreeMap;

use raft_service::{Position, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub struct Counters(pub BTreeMap<String, u64>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    Increment(String),
    Delete(String),
}

impl StateMachine for Counters {
    type Command = Command;
    /// The value of the counter after an increment, or before its deletion.
    type Output = u64;

    fn apply(&mut self, _: Position, command: Command) -> u64 {
        match command {
            Command::Increment(name) => *self.0.entry(name).and_modify(|count| *count += 1).or_insert(1),
            Command::Delete(name) => self.0.remove(&name).unwrap_or(0),
        }
    }
}

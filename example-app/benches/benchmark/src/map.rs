//! A map in memory.

use std::collections::HashMap;

use raft_service::{Position, Queries, Sharded, StateMachine};

pub type Rows = Vec<(String, String)>;

#[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Map {
    pub entries: HashMap<String, String>,
    writes: u64,
}

impl StateMachine for Map {
    type Command = Rows;
    type Output = ();

    fn apply(&mut self, _: Position, rows: Rows) {
        assert!(!rows.is_empty(), "the benchmark `panic` needs a command that fails");
        self.entries.extend(rows);
        self.writes += 1;
    }
}

impl Queries for Map {
    type Query = String;
    /// The value, and the number of applied writes.
    type Answer = (Option<String>, u64);

    fn answer(&self, key: String) -> (Option<String>, u64) {
        (self.entries.get(&key).cloned(), self.writes)
    }
}

impl Sharded for Map {
    fn command_key(rows: &Rows) -> Option<impl AsRef<[u8]>> {
        rows.first().map(|(key, _)| key)
    }

    fn query_key(key: &String) -> Option<impl AsRef<[u8]>> {
        // The empty key lets `query_all` reach every shard.
        (!key.is_empty()).then_some(key)
    }
}

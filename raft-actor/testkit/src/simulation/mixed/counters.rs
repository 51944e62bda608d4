//! The application of the mixed simulation. Each response contains the revision of its key.

use std::{cell::Cell, collections::BTreeMap};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use raft_actor::{NamedOutbox, Outbox, Position, Queries, Sharded, StateMachine, outbox};

use super::outboxes::{Event, has_events};

pub(super) const KEYS: u8 = 6;

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Counters {
    counts: BTreeMap<u8, i64>,
    /// Only digests and snapshots show this, so the responses of a diverged replica can still be checked.
    deviation: Cell<u64>,
    #[serde(default, skip_serializing_if = "is_unused")]
    steady: Outbox<Event>,
    #[serde(default, skip_serializing_if = "is_unused")]
    flaky: Outbox<Event>,
    /// Makes the snapshots large.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ballast: Vec<Bytes>,
}

/// The size of a snapshot affects a run, so the seeds without events must not see the outboxes.
fn is_unused(outbox: &Outbox<Event>) -> bool {
    outbox.feed().last_number() == 0
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Query {
    pub(super) key: u8,
    /// Changes the state of the replica that responds.
    pub(super) deviation: Option<u64>,
}

impl StateMachine for Counters {
    /// The key to increment, and padding that fills the log.
    type Command = (u8, Bytes);
    type Output = i64;
    const OUTBOXES: &[NamedOutbox<Self>] = &[outbox!("steady" => steady), outbox!("flaky" => flaky)];

    fn apply(&mut self, at: Position, (key, padding): (u8, Bytes)) -> i64 {
        let count = *self.counts.entry(key).and_modify(|count| *count += 1).or_insert(1);
        for outbox in [&mut self.steady, &mut self.flaky].into_iter().filter(|_| has_events(&padding)) {
            outbox.set_capacity(100_000);
            outbox.push(at, (key, count)).expect("the outbox has room");
        }
        super::panics::check(&padding);
        self.ballast.extend(super::slowness::work_for(&padding).then_some(padding));
        count
    }
}

impl Queries for Counters {
    type Query = Query;
    type Answer = i64;

    fn answer(&self, query: Query) -> i64 {
        self.deviation.set(query.deviation.unwrap_or(self.deviation.get()));
        self.counts.get(&query.key).copied().unwrap_or(0)
    }
}

impl Sharded for Counters {
    fn command_key((key, _): &(u8, Bytes)) -> Option<impl AsRef<[u8]>> {
        Some([*key])
    }

    fn query_key(query: &Query) -> Option<impl AsRef<[u8]>> {
        Some([query.key])
    }
}

//! The state in memory: plain, cloned for snapshots, or sharded.

use std::collections::{BTreeMap, BTreeSet};

use raft_service::{
    ClusterTime, Feed, FeedView, NamedOutbox, Outbox, Position, Queries, Sharded, StateMachine, outbox,
};
use serde::{Deserialize, Serialize};

use super::{Command, FEED_CAPACITY, Incremented, OUTBOX_CAPACITY, REMIND_AFTER, panic_until};

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Memory<const IS_CLONED: bool = false> {
    counts: BTreeMap<String, u64>,
    values: BTreeMap<String, String>,
    reminders: BTreeSet<(ClusterTime, Incremented)>,
    feed: Feed<Incremented>,
    outbox: Outbox<Incremented>,
    audit: Outbox<Incremented>,
}

impl<const IS_CLONED: bool> Default for Memory<IS_CLONED> {
    fn default() -> Self {
        let (counts, values, reminders) = Default::default();
        let (feed, outbox) = (Feed::new(FEED_CAPACITY.into()), Outbox::new(OUTBOX_CAPACITY.into()));
        Memory { counts, values, reminders, feed, audit: outbox.clone(), outbox }
    }
}

impl<const IS_CLONED: bool> StateMachine for Memory<IS_CLONED> {
    type Command = Command;
    type Output = u64;
    const OUTBOXES: &[NamedOutbox<Self>] = &[outbox!("audit" => audit)];

    fn apply(&mut self, at: Position, command: Command) -> u64 {
        match command {
            Command::Increment { key } => {
                let count = self.counts.entry(key.clone()).or_default();
                *count += 1;
                let event = Incremented { key, count: *count };
                self.feed.push(at, event.clone());
                self.reminders.insert((at.time.after(REMIND_AFTER), event));
                return *count;
            }
            Command::Put { key, value } => drop(self.values.insert(key, value)),
            Command::Delivered(number) => self.outbox.acknowledge(number),
            Command::Poison { key, build } => {
                self.apply(at, Command::Increment { key });
                panic_until(build);
            }
        }
        0
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.reminders.first().map(|(due, _)| *due)
    }

    fn fire(&mut self, at: Position) {
        while let Some((_, event)) = self.reminders.first().filter(|(due, _)| *due <= at.time)
            && self.audit.room() > 0
            && self.outbox.push(at, event.clone()).and_then(|_| self.audit.push(at, event.clone())).is_ok()
        {
            self.reminders.pop_first();
        }
    }

    fn clone_for_snapshot(&self) -> Option<Self> {
        IS_CLONED.then(|| self.clone())
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        Some(self.feed.view())
    }

    fn outbox_view(&self) -> Option<FeedView<'_>> {
        Some(self.outbox.view())
    }
}

impl<const IS_CLONED: bool> Queries for Memory<IS_CLONED> {
    type Query = String;
    type Answer = u64;

    fn answer(&self, key: String) -> u64 {
        self.counts.get(&key).copied().unwrap_or(0)
    }
}

impl Sharded for Memory {
    fn command_key(command: &Command) -> Option<impl AsRef<[u8]>> {
        match command {
            Command::Increment { key } | Command::Put { key, .. } | Command::Poison { key, .. } => Some(key),
            Command::Delivered(_) => None,
        }
    }

    fn query_key(key: &String) -> Option<impl AsRef<[u8]>> {
        Some(key)
    }
}

//! The state in memory: plain, cloned for snapshots, or sharded.

use std::collections::{BTreeMap, BTreeSet};

use raft_service::{
    ClusterTime, Feed, FeedView, NamedOutbox, Outbox, Position, Queries, Sharded, StateMachine, outbox,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    Change, Command, FEED_CAPACITY, Incremented, NOTE_KEY, OUTBOX_CAPACITY, REMIND_AFTER, panic_until,
};

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Memory<const IS_CLONED: bool = false> {
    counts: BTreeMap<String, u64>,
    values: BTreeMap<String, String>,
    reminders: BTreeSet<(ClusterTime, Incremented)>,
    feed: Feed<Change>,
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
    type Output = Value;
    const OUTBOXES: &[NamedOutbox<Self>] = &[outbox!("audit" => audit)];

    fn apply(&mut self, at: Position, command: Command) -> Value {
        match command {
            Command::Increment { key } => {
                let count = self.counts.entry(key.clone()).or_default();
                *count += 1;
                let event = Incremented { key, count: *count };
                self.feed.push(at, Change::Incremented(event.clone()));
                self.reminders.insert((at.time.after(REMIND_AFTER), event));
                return Value::from(*count);
            }
            Command::Put { key, value } => drop(self.values.insert(key, value)),
            Command::Delivered(number) => self.outbox.acknowledge(number),
            Command::Poison { key, build } => {
                self.apply(at, Command::Increment { key });
                panic_until(build);
            }
            Command::Note(text) => {
                self.values.insert(NOTE_KEY.to_owned(), text.clone());
                self.feed.push(at, Change::Noted(text.clone()));
                return Value::from(text);
            }
            Command::Erase(text) => {
                self.values.remove(NOTE_KEY);
                self.feed.events_mut().for_each(|event| event.erase(&text));
            }
        }
        Value::Null
    }

    fn erased_outputs(command: &Command) -> Option<impl Fn(&Value) -> bool> {
        command.erased_outputs()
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
    type Answer = Value;

    fn answer(&self, key: String) -> Value {
        match key.as_str() {
            NOTE_KEY => Value::from(self.values.get(&key).cloned()),
            _ => Value::from(self.counts.get(&key).copied().unwrap_or(0)),
        }
    }
}

impl Sharded for Memory {
    fn command_key(command: &Command) -> Option<impl AsRef<[u8]>> {
        match command {
            Command::Increment { key } | Command::Put { key, .. } | Command::Poison { key, .. } => {
                Some(key.as_str())
            }
            Command::Note(_) | Command::Erase(_) => Some(NOTE_KEY),
            Command::Delivered(_) => None,
        }
    }

    fn query_key(key: &String) -> Option<impl AsRef<[u8]>> {
        Some(key)
    }
}

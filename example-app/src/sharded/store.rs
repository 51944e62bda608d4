//! One shard of the store: text keys and values, with transactions.

use std::{collections::BTreeMap, io, ops::Bound, sync::Arc};

use raft_actor::{Digest, Position, Queries, Sharded, SnapshotView, StateMachine, StateMachineError};
use serde::{Deserialize, Serialize};

/// The maximum size of a shard. It limits the memory, and the pause when the shard moves.
const SHARD_BYTES_MAX: usize = 32 << 20;

/// An answer to a range query ends when it has reached this size.
const ANSWER_BYTES_MAX: usize = 256 << 10;

/// The maximum number of keys in one transaction.
const TRANSACTION_KEYS_MAX: usize = 1000;

/// A key or a value. Snapshots and answers share it with the store.
pub type Text = Arc<str>;

/// The keys of one shard.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Store {
    /// A write copies this map only if a snapshot still uses it.
    values: Arc<BTreeMap<Text, Text>>,
    revision: u64,
    bytes: usize,
}

/// A change of the store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    Put {
        key: Text,
        value: Text,
    },
    Delete {
        key: Text,
    },
    /// Sets all keys in `set` if all keys in `expect` have the given values. `None` stands for a missing key.
    Transaction {
        #[serde(default)]
        expect: BTreeMap<Text, Option<Text>>,
        set: BTreeMap<Text, Option<Text>>,
    },
}

/// The result of a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Output {
    /// The command has succeeded. The revision counts the successful commands of this shard.
    Revision(u64),
    /// This key did not have the expected value, so nothing has changed.
    Conflict(Text),
    /// The command exceeds a limit, so nothing has changed.
    Rejected(String),
}

/// A read of the store.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Query {
    Get {
        key: Text,
    },
    /// Returns the keys that start with `prefix`. For the next page, set `after` to the last key.
    Range {
        prefix: Text,
        after: Option<Text>,
    },
}

/// The result of a [`Query`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    pub values: BTreeMap<Text, Text>,
    /// Whether the range has another page.
    pub more: bool,
    pub revision: u64,
}

/// Returns the part of a key before the first `/`. So `user7/name` and `user7/mail` are in the same shard.
fn routing_key(key: &str) -> &str {
    key.split_once('/').map_or(key, |(first, _)| first)
}

impl Sharded for Store {
    fn command_key(command: &Command) -> Option<impl AsRef<[u8]>> {
        match command {
            Command::Put { key, .. } | Command::Delete { key } => Some(routing_key(key)),
            Command::Transaction { expect, set } => {
                let mut keys = expect.keys().chain(set.keys()).map(|key| routing_key(key));
                keys.next().filter(|first| keys.all(|key| key == *first))
            }
        }
    }

    fn query_key(query: &Query) -> Option<impl AsRef<[u8]>> {
        match query {
            Query::Get { key } => Some(routing_key(key)),
            Query::Range { prefix, .. } => prefix.contains('/').then(|| routing_key(prefix)),
        }
    }
}

/// Returns the approximate memory of a key with its value.
fn size(key: &str, value: Option<&Text>) -> usize {
    value.map_or(0, |value| key.len() + value.len() + 100)
}

impl Store {
    /// Changes all keys, or none. Each key appears once.
    fn set(&mut self, changes: &[(Text, Option<Text>)]) -> Output {
        let bytes = changes.iter().fold(self.bytes, |bytes, (key, value)| {
            bytes + size(key, value.as_ref()) - size(key, self.values.get(key))
        });
        if bytes > SHARD_BYTES_MAX {
            return Output::Rejected(format!(
                "a shard holds at most {SHARD_BYTES_MAX} bytes; delete some keys"
            ));
        }
        let values = Arc::make_mut(&mut self.values);
        for (key, value) in changes {
            match value {
                Some(value) => values.insert(key.clone(), value.clone()),
                None => values.remove(key),
            };
        }
        self.bytes = bytes;
        self.revision += 1;
        Output::Revision(self.revision)
    }
}

impl StateMachine for Store {
    type Command = Command;
    type Output = Output;

    fn apply(&mut self, _: Position, command: Command) -> Output {
        match command {
            Command::Put { key, value } => self.set(&[(key, Some(value))]),
            Command::Delete { key } => self.set(&[(key, None)]),
            Command::Transaction { expect, set } if expect.len() + set.len() > TRANSACTION_KEYS_MAX => {
                Output::Rejected(format!("a transaction has at most {TRANSACTION_KEYS_MAX} keys; split it"))
            }
            Command::Transaction { expect, set } => {
                match expect.into_iter().find(|(key, value)| self.values.get(key) != value.as_ref()) {
                    Some((key, _)) => Output::Conflict(key),
                    None => self.set(&Vec::from_iter(set)),
                }
            }
        }
    }

    fn raise_counters(&mut self, floor: u64) {
        self.revision = self.revision.max(floor);
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let store = self.clone();
        Some(Box::new(move |writer| writer.write_all(&postcard::to_vec(&store).map_err(io::Error::other)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes)?;
        *self = postcard::from_bytes(&bytes)?;
        Ok(())
    }

    fn digest(&self) -> Option<Digest> {
        let store: Store = self.clone();
        Some(Digest::later(move || Digest::of(&store)))
    }
}

impl Queries for Store {
    type Query = Query;
    type Answer = Answer;

    fn answer(&self, query: Query) -> Answer {
        let mut answer = Answer { revision: self.revision, ..Answer::default() };
        match query {
            Query::Get { key } => {
                answer.values.extend(self.values.get(&key).map(|value| (key, value.clone())))
            }
            Query::Range { prefix, after } => {
                let after = after.filter(|after| *after >= prefix);
                let start = after.map_or(Bound::Included(prefix.clone()), Bound::Excluded);
                let range = self.values.range((start, Bound::Unbounded));
                let mut bytes = 0;
                for (key, value) in range.take_while(|(key, _)| key.starts_with(&*prefix)) {
                    if bytes >= ANSWER_BYTES_MAX {
                        answer.more = true;
                        break;
                    }
                    bytes += size(key, Some(value));
                    answer.values.insert(key.clone(), value.clone());
                }
            }
        }
        answer
    }
}

//! The capacities of the queues. Replicas must agree on them, even while their builds declare different ones.
//!
//! The leader logs what its build declares for a new queue, and again when a new version begins. Before the
//! switch, each node stores that itself. Programs of release 0.1.3 change a capacity in that way.
//!
//! Their row also has the [shapes of the keys](super::key_shapes).

use std::{collections::BTreeMap, sync::Once};

use raft_actor::Encoding;
use serde::{Deserialize, Serialize};

use super::{error::StoreError, table::Schema};

/// Their key in a snapshot: the last possible name of a table.
pub(super) const CAPACITIES_KEY: &[u8] = "\u{10FFFF}\0\0".as_bytes();

/// The database and snapshots contain the names of the fields and variants.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Capacities {
    /// Whether they began with rows that had none. Release 0.1.6 then omits them from its snapshots.
    is_inherited: bool,
    queues: BTreeMap<String, Capacity>,
    /// The build of the last leader, or 0 before the switch. Other builds check the rows that it logs.
    #[serde(default, skip_serializing_if = "is_unknown")]
    pub(super) writer: u64,
}

fn is_unknown(writer: &u64) -> bool {
    *writer == 0
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Capacity {
    events: u64,
    source: Source,
    /// The last version of the application in which it holds.
    version: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Source {
    /// `Store::TABLES`. The first event of the version may still come with another constant.
    Listed,
    /// That event has confirmed it.
    Confirmed,
    /// The other constant of that event.
    Passed,
    /// `set_capacity`.
    Set,
}

impl Capacities {
    /// Returns the capacities of rows that have come without any. A node keeps those that it has stored
    /// itself.
    pub(super) fn inherited(&self) -> Capacities {
        let queues = self.queues.clone().into_iter().filter(|(_, it)| it.source != Source::Set);
        Capacities { is_inherited: true, queues: queues.collect(), writer: 0 }
    }

    pub(super) fn written_by(self, writer: u64) -> Capacities {
        Capacities { writer, ..self }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Capacities, StoreError> {
        Encoding::decode_row_value(bytes).map_err(|cause| StoreError::undecodable("capacities", cause))
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>, StoreError> {
        Encoding::encode_row_value(self).map_err(|cause| StoreError::new(cause.to_string()))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.queues.keys().map(String::as_str)
    }

    /// Keeps the entries whose names pass `keeps`, and adds entries that have only a name.
    pub(super) fn with_names(
        &self,
        keeps: impl Fn(&str) -> bool,
        added: impl IntoIterator<Item = String>,
    ) -> Capacities {
        let (mut new, unused) = (self.clone(), Capacity { events: 0, source: Source::Set, version: 0 });
        new.queues.retain(|name, _| keeps(name));
        new.queues.extend(added.into_iter().map(|name| (name, unused)));
        new
    }

    /// Returns the value for the digest. Replicas that have left release 0.1.3 at different entries may not
    /// have seen the same constants.
    pub(super) fn compared(&self, name: &str, listed: u64) -> u64 {
        self.queues.get(name).filter(|it| it.source != Source::Passed).map_or(listed, |it| it.events)
    }

    /// Returns the capacities after the start of this version, if that changes them.
    pub(super) fn in_version(&self, version: u32, schema: Schema) -> Option<Capacities> {
        let is_outdated =
            |(name, _): &(&str, u64)| self.queues.get(*name).is_none_or(|it| it.version < version);
        schema.queues().find(is_outdated)?;
        let mut new = self.clone();
        for (name, events) in schema.queues().filter(is_outdated) {
            new.queues.insert(name.to_owned(), Capacity { events, source: Source::Listed, version });
        }
        Some(new)
    }

    /// Returns the capacity for a call with the constant `passed`.
    pub(super) fn of(&self, name: &str, passed: u64, schema: Schema) -> u64 {
        let is_listed = schema.queues().any(|queue| queue == (name, passed));
        self.queues
            .get(name)
            .filter(|it| it.source != Source::Listed || is_listed)
            .map_or(passed, |it| it.events)
    }

    /// Returns the capacities after an event with the constant `passed`, if that changes them.
    pub(super) fn after_event(&self, name: &str, passed: u64, schema: Schema) -> Option<Capacities> {
        let (stored, events) = (*self.queues.get(name)?, self.of(name, passed, schema));
        if events != passed && stored.source != Source::Set {
            static WARNING: Once = Once::new();
            WARNING.call_once(|| {
                tracing::warn!(
                    "the queue `{name}` keeps its stored capacity of {events}; call `set_capacity`"
                );
            });
        }
        let source = match stored.source {
            Source::Listed if events == stored.events => Source::Confirmed,
            Source::Listed => Source::Passed,
            _ if self.is_inherited && events != passed => stored.source,
            _ => return None,
        };
        let mut new = Capacities { is_inherited: self.is_inherited && events == passed, ..self.clone() };
        new.queues.insert(name.to_owned(), Capacity { events, source, ..stored });
        Some(new)
    }

    pub(super) fn with(&self, name: &str, events: u64) -> Capacities {
        let mut new = Capacities { is_inherited: false, ..self.clone() };
        new.queues.insert(name.to_owned(), Capacity { events, source: Source::Set, version: u32::MAX });
        new
    }
}

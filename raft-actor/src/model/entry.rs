//! Entries, and what a log contains.

use std::{fmt, ops::Deref, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use crate::model::snapshot_meta::{SnapshotMeta, SnapshotView};
use crate::model::{
    membership::Membership,
    types::{ClusterTime, HardState, LogId, LogIndex, Term},
};

/// An entry of the log. Clones share the bytes of the command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Entry {
    pub id: LogId,
    /// When the leader created the entry.
    pub time: ClusterTime,
    pub payload: Payload,
}

impl Entry {
    /// Creates an entry with the time 0.
    pub fn new(id: LogId, payload: Payload) -> Entry {
        Entry { id, time: ClusterTime(0), payload }
    }

    /// Sets the time.
    pub fn with_time(self, time: ClusterTime) -> Entry {
        Entry { time, ..self }
    }

    /// Returns the size that counts for windows, caches and limits: the size of the command plus 32 bytes.
    pub fn size_bytes(&self) -> u64 {
        32 + match &self.payload {
            Payload::Command(command) => command.len() as u64,
            Payload::Noop | Payload::Membership(_) => 0,
        }
    }
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// No content. A new leader first appends such an entry. Once it is committed, all entries of earlier
    /// terms are committed too (Raft §5.4.2, §8).
    Noop,
    /// An encoded command of the application.
    Command(Bytes),
    /// A new member list. It takes effect as soon as the entry is in the log (Raft §6). The box keeps entries
    /// with commands small.
    Membership(Box<Membership>),
}

/// Consecutive entries. Clones and slices share the same memory.
#[derive(Clone, Default)]
pub struct Entries {
    shared: Arc<Vec<Entry>>,
    start: usize,
    end: usize,
    size_bytes: u64,
}

impl Entries {
    /// Returns an empty list.
    pub fn empty() -> Entries {
        Entries::default()
    }

    /// Returns the entries at the positions `start..end` of this list.
    ///
    /// # Panics
    ///
    /// If the range is out of bounds.
    pub fn slice(&self, start: usize, end: usize) -> Entries {
        assert!(
            start <= end && end <= self.len(),
            "slice {start}..{end} is out of bounds for {} entries",
            self.len()
        );
        if end - start == self.len() {
            return self.clone();
        }
        Entries::new(self.shared.clone(), self.start + start, self.start + end)
    }

    fn new(shared: Arc<Vec<Entry>>, start: usize, end: usize) -> Entries {
        let size_bytes = shared[start..end].iter().map(Entry::size_bytes).sum();
        Entries { shared, start, end, size_bytes }
    }

    /// Returns the sum of [`Entry::size_bytes`] of all entries.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }
}

impl From<Vec<Entry>> for Entries {
    fn from(entries: Vec<Entry>) -> Entries {
        let end = entries.len();
        Entries::new(Arc::new(entries), 0, end)
    }
}

impl Deref for Entries {
    type Target = [Entry];

    fn deref(&self) -> &[Entry] {
        &self.shared[self.start..self.end]
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Entries) -> bool {
        **self == **other
    }
}

impl Eq for Entries {}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl Serialize for Entries {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

impl<'de> Deserialize<'de> for Entries {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Entries, D::Error> {
        Vec::<Entry>::deserialize(deserializer).map(Entries::from)
    }
}

/// The terms of the entries in a log. It takes little memory, because a log has few terms.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermMap {
    /// The last purged entry. Its term is still known.
    purged: LogId,
    last: LogId,
    /// For each term, the index of its first entry in the log.
    starts: Vec<(LogIndex, Term)>,
}

impl TermMap {
    /// Creates the map of an empty log that continues after the entry `purged`.
    pub fn new(purged: LogId) -> TermMap {
        TermMap { purged, last: purged, starts: Vec::new() }
    }

    /// Returns the last purged entry, or [`LogId::ZERO`] if nothing was purged.
    pub fn purged(&self) -> LogId {
        self.purged
    }

    /// Returns the last entry. If the log is empty, this is the last purged entry.
    pub fn last(&self) -> LogId {
        self.last
    }

    /// Adds the entry `id`. If it does not directly follow the last entry, also adds the entries in between,
    /// which have the same term as `id`.
    pub fn push(&mut self, id: LogId) {
        if self.starts.is_empty() || self.last.term != id.term {
            self.starts.push((self.last.index.next(), id.term));
        }
        self.last = id;
    }

    /// Returns the term of the entry at `index`, or `None` if the entry does not exist yet or was purged. The
    /// term of the last purged entry is still known.
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index == self.purged.index {
            return Some(self.purged.term);
        }
        if index < self.purged.index || index > self.last.index {
            return None;
        }
        let started = self.starts.partition_point(|(first, _)| *first <= index);
        started.checked_sub(1).map(|place| self.starts[place].1)
    }

    /// Returns whether the log contains the entry `id`, or whether it is the last purged entry.
    pub fn contains(&self, id: LogId) -> bool {
        self.term_at(id.index) == Some(id.term)
    }

    /// Returns the last entry whose index is at most `limit.index` and whose term is at most `limit.term`.
    /// Returns [`LogId::ZERO`] if there is none.
    pub(crate) fn last_within(&self, limit: LogId) -> LogId {
        let by_index = self.starts.partition_point(|(first, _)| *first <= limit.index);
        let by_term = self.starts.partition_point(|(_, term)| *term <= limit.term);
        let started = by_index.min(by_term);
        let end = self.starts.get(started).map_or(self.last.index, |(first, _)| first.previous());
        let index = end.min(limit.index);
        match started.checked_sub(1) {
            Some(place) if index > self.purged.index => LogId::new(self.starts[place].1, index),
            _ if self.purged.index <= limit.index && self.purged.term <= limit.term => self.purged,
            _ => LogId::ZERO,
        }
    }

    /// Removes the entry at `from` and all later entries. Purged entries can't be removed.
    pub fn truncate(&mut self, from: LogIndex) {
        if from > self.last.index {
            return;
        }
        let last = from.previous().max(self.purged.index);
        self.last = LogId::new(self.term_at(last).unwrap_or_default(), last);
        self.starts.retain(|(first, _)| *first <= last);
    }

    /// Removes the entries up to `through`. If `through` is beyond the end, the log is empty afterwards, and
    /// continues after `through`.
    pub fn purge(&mut self, through: LogId) {
        if through.index <= self.purged.index {
            return;
        }
        if through.index >= self.last.index {
            *self = TermMap::new(through);
            return;
        }
        let next = through.index.next();
        let started = self.starts.partition_point(|(first, _)| *first <= next);
        self.starts.drain(..started.saturating_sub(1));
        if let Some((first, _)) = self.starts.first_mut() {
            *first = (*first).max(next);
        }
        self.purged = through;
    }
}

/// One write to the log. If a crash interrupts the write, the log then contains all of it, none of it, or
/// only the hard state without the entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogWrite {
    /// The number of the write: 1, 2, 3 and so on. The log store reports it when the write is flushed.
    pub sequence: u64,
    /// The new term, vote and fence, if they have changed.
    pub hard_state: Option<HardState>,
    /// If set, delete this entry and all later entries before appending `entries` (Raft §5.3).
    pub truncate_from: Option<LogIndex>,
    /// The entries to append. They are consecutive and continue the log.
    pub entries: Entries,
}

/// The content of the log storage when a node starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogState {
    /// A random number that the storage chose when it was created, and keeps forever. Other nodes use it to
    /// notice that a node has lost its disk. If the storage has no such number, this is 0, and other nodes
    /// cannot detect a lost disk.
    pub incarnation: u64,
    /// The term, the vote and the fence.
    pub hard_state: HardState,
    /// The terms of all entries, and where the log begins and ends.
    pub terms: TermMap,
    /// All member lists in the log, in ascending order.
    pub memberships: Vec<(LogId, Membership)>,
    /// The newest entries, up to the last one. The storage decides how many entries it returns here. If the
    /// list is empty, the node reads the last entry itself.
    pub tail: Entries,
}

impl LogState {
    /// Returns the state of a log that contains exactly `entries`, starting with index 1.
    pub fn from_entries(hard_state: HardState, entries: Vec<Entry>) -> LogState {
        let mut state = LogState { hard_state, ..LogState::default() };
        for entry in &entries {
            state.push(entry);
        }
        state.tail = entries.into();
        state
    }

    /// Adds the next entry to `terms` and `memberships`, but not to `tail`.
    pub fn push(&mut self, entry: &Entry) {
        self.terms.push(entry.id);
        if let Payload::Membership(membership) = &entry.payload {
            self.memberships.push((entry.id, (**membership).clone()));
        }
    }

    /// Returns the last purged entry, or [`LogId::ZERO`] if nothing was purged.
    pub fn purged(&self) -> LogId {
        self.terms.purged()
    }

    /// Returns the last entry. If the log is empty, this is the last purged entry.
    pub fn last(&self) -> LogId {
        self.terms.last()
    }

    /// Returns whether the storage is new: it contains no term, vote or entry yet.
    pub fn is_new(&self) -> bool {
        self.hard_state == HardState::default() && self.last() == LogId::ZERO
    }
}

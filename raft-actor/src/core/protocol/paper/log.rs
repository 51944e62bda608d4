//! The log in memory: the terms of all entries, the members, the newest entries, and which entries are on
//! disk.
//!
//! Appending and truncating change only memory. [`Log::take_write`] then returns all changes as one write for
//! the disk. When this write is flushed, the core calls [`Log::complete`]. At any time,
//! `purged <= flushed <= last`.

use std::collections::VecDeque;

use crate::model::{
    entry::{Entries, Entry, LogState, LogWrite, Payload, SnapshotMeta, TermMap},
    membership::{Membership, decision::Decision},
    types::{ClusterTime, HardState, LogId, LogIndex},
};

/// The entries that [`Log::truncate`] removes.
#[derive(Clone, Copy)]
pub(super) enum Cut {
    /// This entry and all later ones.
    From(LogIndex),
    /// All entries, because a snapshot up to this index replaces them. It contains the committed ones.
    AllForSnapshot(LogIndex),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    terms: TermMap,
    /// The membership that applies if the log contains none, and the log ID of its entry.
    base: (LogId, Membership),
    memberships: Vec<(LogId, Membership)>,
    /// The decisions in `base` and `memberships`, each once, oldest first.
    decisions: Vec<Decision>,
    pub(super) cache: Cache,
    /// The first index that is not part of a write yet.
    unwritten: LogIndex,
    /// The next write must first remove the entries from this index on.
    truncate_from: Option<LogIndex>,
    /// The writes in progress: the sequence number of each write, and the last log index that is on disk once
    /// the write is flushed.
    writes: VecDeque<(u64, LogIndex)>,
    sequence: u64,
    flushed_sequence: u64,
    flushed: LogIndex,
}

impl Log {
    /// Creates the log from the state that the storage has recovered. All of it is on disk.
    pub(super) fn new(state: LogState, base: Membership) -> Log {
        let last = state.last();
        let mut cache = Cache::default();
        if state.tail.last().is_some_and(|entry| entry.id == last) {
            cache.push(state.tail);
        }
        let mut log = Log {
            terms: state.terms,
            base: (LogId::ZERO, base),
            memberships: state.memberships,
            cache,
            unwritten: last.index.next(),
            flushed: last.index,
            ..Log::default()
        };
        log.find_decisions();
        log
    }

    pub(super) fn decisions(&self) -> &[Decision] {
        &self.decisions
    }

    fn find_decisions(&mut self) {
        self.decisions.clear();
        for (id, membership) in [&self.base].into_iter().chain(&self.memberships) {
            add_decision(&mut self.decisions, *id, membership);
        }
    }

    pub(super) fn terms(&self) -> &TermMap {
        &self.terms
    }

    pub(super) fn purged(&self) -> LogId {
        self.terms.purged()
    }

    pub(super) fn last(&self) -> LogId {
        self.terms.last()
    }

    pub(super) fn flushed(&self) -> LogIndex {
        self.flushed
    }

    /// Returns the time of the last entry.
    pub(super) fn last_time(&self) -> ClusterTime {
        let last = self.cache.chunks.back().and_then(|chunk| chunk.entries.last());
        last.map_or(self.cache.removed_time, |entry| entry.time)
    }

    /// Returns the sequence number of the last flushed write. All earlier writes are flushed, too.
    pub(super) fn flushed_sequence(&self) -> u64 {
        self.flushed_sequence
    }

    /// Returns whether the log contains the entry with this log ID.
    pub(super) fn holds(&self, id: LogId) -> bool {
        self.terms.contains(id)
    }

    /// Returns the newest membership in the log, and its log ID. This membership applies even if it is not
    /// committed yet (Raft §6).
    pub(super) fn membership(&self) -> (LogId, &Membership) {
        let (id, membership) = self.memberships.last().unwrap_or(&self.base);
        (*id, membership)
    }

    /// Returns the membership before the newest one. It applies again if the newest one is truncated.
    pub(super) fn previous_membership(&self) -> &Membership {
        let from_end = |count| &self.memberships.iter().nth_back(count).unwrap_or(&self.base).1;
        // The entry that ends the first layout only repeats a membership, which may not be committed yet.
        let is_repeated = from_end(1).is_first_layout() && !from_end(0).is_first_layout();
        from_end(1 + usize::from(is_repeated))
    }

    /// Returns whether the log is complete, and contains only memberships and the first entry of each term.
    pub(super) fn has_only_elections(&self) -> bool {
        self.purged() == LogId::ZERO && self.has_only_elections_from(LogIndex(1))
    }

    pub(super) fn has_only_elections_from(&self, first: LogIndex) -> bool {
        let begins_term =
            |index: u64| self.terms.term_at(LogIndex(index - 1)) != self.terms.term_at(LogIndex(index));
        let has_members = |index: u64| self.memberships.iter().any(|(id, _)| id.index.0 == index);
        (first.0..=self.last().index.0).all(|index| begins_term(index) || has_members(index))
    }

    /// Returns whether the entry after `index` is in the first layout.
    pub(super) fn is_first_layout_after(&self, index: LogIndex) -> bool {
        self.membership_at(index).is_first_layout()
    }

    /// Returns the index of the [switch](super::switch), unless it is compacted.
    pub(super) fn switch(&self) -> Option<LogIndex> {
        let (id, _) = self.memberships.iter().find(|(_, members)| members.logs_rows())?;
        (!self.base.1.logs_rows()).then_some(id.index)
    }

    /// Returns the newest membership at or before `index`.
    pub(super) fn membership_at(&self, index: LogIndex) -> &Membership {
        &self.memberships.iter().rfind(|(id, _)| id.index <= index).unwrap_or(&self.base).1
    }

    /// Returns the index of the last entry before which a version later than `version` came into force.
    /// Returns 0 if such a version was in force before the first entry.
    pub(super) fn last_of_version(&self, version: u32) -> LogIndex {
        if self.base.1.version() > version {
            return LogIndex(0);
        }
        let later = self.memberships.iter().find(|(_, membership)| membership.version() > version);
        later.map_or(self.last().index, |(id, _)| id.index)
    }

    /// Appends entries. The first one must have the next index.
    pub(super) fn append(&mut self, entries: Entries) {
        for entry in entries.iter() {
            debug_assert_eq!(entry.id.index, self.last().index.next(), "the log has no gap");
            self.terms.push(entry.id);
            if let Payload::Membership(membership) = &entry.payload {
                self.memberships.push((entry.id, (**membership).clone()));
                add_decision(&mut self.decisions, entry.id, membership);
            }
        }
        self.cache.push(entries);
    }

    /// Removes entries from the end. Nothing else does, so this is where a node refuses to lose an entry up
    /// to `committed`.
    pub(super) fn truncate(&mut self, cut: Cut, committed: LogIndex) {
        let (from, replaced, cause) = match cut {
            Cut::From(index) => (index, index, "the leader"),
            Cut::AllForSnapshot(last) => (self.purged().index.next(), last, "a snapshot"),
        };
        assert!(
            replaced > committed,
            "{cause} contradicts entry {replaced}, which is committed (through {committed}); a disk has lost \
             data or two clusters are mixed",
        );
        assert!(from > self.purged().index, "cannot truncate from {from}: purged through {}", self.purged());
        if from > self.last().index {
            return;
        }
        if from < self.unwritten {
            self.unwritten = from;
            self.truncate_from = Some(self.truncate_from.map_or(from, |earlier| earlier.min(from)));
        }
        self.terms.truncate(from);
        self.cache.truncate(from);
        // If a membership is truncated, the previous one applies again (Raft §6).
        while self.memberships.last().is_some_and(|(id, _)| id.index >= from) {
            self.memberships.pop();
        }
        self.find_decisions();
        let last = self.last().index;
        self.flushed = self.flushed.min(last);
        // A write in progress can contain entries that have just been truncated. When that write is flushed,
        // the new entries at the same indexes must not count as flushed, even if they have the same log IDs.
        for (_, through) in &mut self.writes {
            *through = (*through).min(last);
        }
    }

    /// Removes the entries up to `through`. The entry `through` must be in the log and on disk.
    pub(super) fn purge(&mut self, through: LogId) {
        debug_assert!(self.holds(through) && through.index <= self.flushed);
        let purged = self.memberships.partition_point(|(id, _)| id.index <= through.index);
        if let Some(newest) = self.memberships.drain(..purged).next_back() {
            self.base = newest;
        }
        let purged = self.decisions.partition_point(|decision| decision.at <= through.index);
        self.decisions.drain(..purged.saturating_sub(1));
        self.terms.purge(through);
        self.cache.purge(through.index);
    }

    /// Uses the membership in a snapshot if the log contains none.
    pub(super) fn set_base(&mut self, snapshot: &SnapshotMeta) {
        self.base = (snapshot.membership_log_id, (*snapshot.membership).clone().with_announcement(None));
        self.cache.removed_time = self.cache.removed_time.max(snapshot.time);
        self.find_decisions();
    }

    /// Starts an empty log after a snapshot that replaces the whole log (Raft §7). Before this call, truncate
    /// all entries, and take the write that contains the truncation.
    pub(super) fn restart_after(&mut self, snapshot: &SnapshotMeta) {
        debug_assert!(self.last() == self.purged() && self.truncate_from.is_none());
        self.terms = TermMap::new(snapshot.last);
        self.memberships.clear();
        self.set_base(snapshot);
        self.flushed = snapshot.last.index;
        self.unwritten = snapshot.last.index.next();
    }

    /// Returns all changes since the last write as one write, or `None` if nothing has changed.
    #[inline]
    pub(super) fn take_write(&mut self, hard_state: Option<HardState>) -> Option<LogWrite> {
        let has_new_entries = self.unwritten <= self.last().index;
        if !has_new_entries && self.truncate_from.is_none() && hard_state.is_none() {
            return None;
        }
        let entries = self.cache.join_from(self.unwritten);
        let truncate_from = self.truncate_from.take();
        self.unwritten = self.last().index.next();
        self.sequence += 1;
        self.writes.push_back((self.sequence, self.last().index));
        Some(LogWrite { sequence: self.sequence, hard_state, truncate_from, entries })
    }

    /// Records that the write with this sequence number and all earlier writes are on disk. Returns `false`
    /// if this was already known.
    pub(super) fn complete(&mut self, sequence: u64) -> bool {
        let before = self.flushed_sequence;
        while let Some((first, through)) = self.writes.pop_front_if(|(first, _)| *first <= sequence) {
            self.flushed_sequence = first;
            self.flushed = self.flushed.max(through);
        }
        self.flushed_sequence > before
    }

    /// Returns whether the disk has completed all writes.
    pub(super) fn is_idle(&self) -> bool {
        self.writes.is_empty()
    }

    /// Returns the index before the oldest entry in memory. Entries up to this index must be read from disk.
    pub(super) fn last_uncached(&self) -> LogIndex {
        self.cache.first().unwrap_or_else(|| self.last().index.next()).previous()
    }

    pub(super) fn cached_bytes(&self) -> u64 {
        self.cache.bytes
    }

    /// Removes the oldest entries from memory until at most `bytes_max` bytes are left. The removed entries
    /// can be read from disk again. Entries after `through`, and those that are not flushed yet, stay.
    pub(super) fn evict(&mut self, bytes_max: u64, through: LogIndex) {
        self.cache.evict(bytes_max, self.flushed.min(through));
    }
}

/// The membership of a snapshot can have the decision of a later entry, which counts once the log has it.
fn add_decision(decisions: &mut Vec<Decision>, id: LogId, membership: &Membership) {
    if let Some(decision) = membership.decision().filter(|decision| decision.at <= id.index) {
        decisions.truncate(decisions.partition_point(|earlier| earlier.at < decision.at));
        decisions.push(decision);
    }
}

/// The newest entries, in the chunks in which they were appended. A read returns a slice of a chunk. It
/// clones entries only to combine several small chunks.
#[derive(Clone, Debug, Default)]
pub(super) struct Cache {
    /// Consecutive, and never empty.
    chunks: VecDeque<Chunk>,
    bytes: u64,
    /// The time of the last entry that is no longer in memory.
    removed_time: ClusterTime,
}

#[derive(Clone, Debug)]
struct Chunk {
    /// The index of the first entry. Stored here so that a search does not need to load the entries
    /// themselves.
    first: LogIndex,
    entries: Entries,
}

impl Chunk {
    fn last(&self) -> LogIndex {
        LogIndex(self.first.0 + self.entries.len() as u64 - 1)
    }

    fn last_time(&self) -> ClusterTime {
        self.entries.last().map_or(ClusterTime(0), |entry| entry.time)
    }

    /// Returns entries from `offset` on: at most `count_max` entries and `bytes_max` bytes, but at least one
    /// entry.
    fn part(&self, offset: usize, count_max: usize, bytes_max: u64) -> Entries {
        let count = count_max.min(self.entries.len() - offset);
        if count == self.entries.len() && self.entries.size_bytes() <= bytes_max {
            return self.entries.clone();
        }
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            bytes += entry.size_bytes();
            bytes <= bytes_max
        };
        let fitting = self.entries[offset..offset + count].iter().take_while(fits).count();
        self.entries.slice(offset, offset + fitting.max(1))
    }
}

impl Cache {
    /// Returns the oldest index in the cache.
    fn first(&self) -> Option<LogIndex> {
        self.chunks.front().map(|chunk| chunk.first)
    }

    /// Appends entries. The first one must have the next index.
    fn push(&mut self, entries: Entries) {
        let Some(first) = entries.first().map(|entry| entry.id.index) else { return };
        self.bytes += entries.size_bytes();
        self.chunks.push_back(Chunk { first, entries });
    }

    /// Joins all chunks that begin at the index `first` or later into one chunk, and returns its entries.
    fn join_from(&mut self, first: LogIndex) -> Entries {
        let count = self.chunks.iter().rev().take_while(|chunk| chunk.first >= first).count();
        if count > 1 {
            let chunks = self.chunks.range(self.chunks.len() - count..);
            let entries: Vec<Entry> = chunks.flat_map(|chunk| chunk.entries.iter().cloned()).collect();
            self.truncate(first);
            self.push(entries.into());
        }
        let joined = self.chunks.back().filter(|_| count > 0);
        joined.map_or_else(Entries::empty, |chunk| chunk.entries.clone())
    }

    /// Removes the entry at `from` and all later entries.
    fn truncate(&mut self, from: LogIndex) {
        while let Some(chunk) = self.chunks.pop_back_if(|chunk| chunk.last() >= from) {
            self.bytes -= chunk.entries.size_bytes();
            if chunk.first < from {
                self.push(chunk.entries.slice(0, (from.0 - chunk.first.0) as usize));
            }
        }
    }

    /// Removes the entries up to `through`.
    fn purge(&mut self, through: LogIndex) {
        while let Some(chunk) = self.chunks.pop_front_if(|chunk| chunk.first <= through) {
            self.bytes -= chunk.entries.size_bytes();
            self.removed_time = chunk.last_time();
            if chunk.last() > through {
                let purged = (through.0 + 1 - chunk.first.0) as usize;
                let entries = chunk.entries.slice(purged, chunk.entries.len());
                self.bytes += entries.size_bytes();
                self.chunks.push_front(Chunk { first: through.next(), entries });
            }
        }
    }

    /// Removes the oldest chunks until at most `bytes_max` bytes are left, but keeps every chunk with entries
    /// after `through`.
    fn evict(&mut self, bytes_max: u64, through: LogIndex) {
        while self.bytes > bytes_max
            && let Some(chunk) = self.chunks.pop_front_if(|chunk| chunk.last() <= through)
        {
            self.bytes -= chunk.entries.size_bytes();
            self.removed_time = chunk.last_time();
        }
    }

    /// Returns the position of the last chunk that begins at or before `index`. If the cache contains the
    /// entry, it is in this chunk.
    fn chunk_at(&self, index: LogIndex) -> Option<usize> {
        // Try the last four chunks first. Nearly all reads are for the newest entries, and there can be a
        // million chunks.
        let newest = self.chunks.iter().rev().take(4).position(|chunk| chunk.first <= index);
        match newest {
            Some(back) => Some(self.chunks.len() - 1 - back),
            None => self.chunks.partition_point(|chunk| chunk.first <= index).checked_sub(1),
        }
    }

    /// Returns the entries from `first` to `last`, or only the first of them if a limit is reached. Returns
    /// at least one entry, or `None` if the entry at `first` must be read from disk.
    pub(super) fn slice(
        &self,
        first: LogIndex,
        last: LogIndex,
        count_max: u64,
        bytes_max: u64,
    ) -> Option<Entries> {
        let place = self.chunk_at(first).filter(|_| first <= last)?;
        let chunk = &self.chunks[place];
        if first > chunk.last() {
            return None;
        }
        let enough = (count_max / 2).max(1);
        let count_max = count_max.min(last.0 - first.0 + 1) as usize;
        let head = chunk.part((first.0 - chunk.first.0) as usize, count_max, bytes_max);
        let ends_inside = head[head.len() - 1].id.index < chunk.last();
        if ends_inside
            || place + 1 == self.chunks.len()
            || head.len() == count_max
            || head.len() as u64 >= enough
            || head.size_bytes() >= bytes_max / 2
        {
            return Some(head);
        }
        // Combine small chunks, so that they need only one message, or one call to the state machine.
        let mut bytes = 0;
        let chunks = self.chunks.range(place + 1..).flat_map(|chunk| chunk.entries.iter());
        let joined = head.iter().chain(chunks).take(count_max).take_while(|entry| {
            bytes += entry.size_bytes();
            bytes <= bytes_max
        });
        Some(joined.cloned().collect::<Vec<_>>().into())
    }
}

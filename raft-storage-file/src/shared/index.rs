//! An in-memory index of the shared log: which record holds each entry, and which records are still needed.
//!
//! The same code builds it when the log is opened, and updates it after each flush.

use std::collections::{BTreeMap, VecDeque};

use raft_actor::{
    entry::{LogState, Payload, TermMap},
    membership::Membership,
    types::{LogId, LogIndex, Term},
};

use super::record::{Key, OVERHEAD_BYTES, Record, State};

/// Consecutive entries in one record. The record can contain more, which were replaced or purged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    /// The number of the record, which is its index in the shared log.
    pub(crate) record: LogIndex,
    pub(crate) first: LogIndex,
    pub(crate) term: Term,
    count: u32,
    /// The size in the file. For a part of a record, this is an estimate.
    pub(crate) bytes: u32,
}

impl Run {
    pub(crate) fn last(&self) -> LogIndex {
        LogIndex(self.first.0 + u64::from(self.count) - 1)
    }

    /// Returns the entries from `first` to `last`, if the run has any of them.
    pub(crate) fn part(&self, first: LogIndex, last: LogIndex) -> Option<Run> {
        let (first, last): (LogIndex, LogIndex) = (first.max(self.first), last.min(self.last()));
        let count: u64 = last.0.checked_sub(first.0)? + 1;
        let bytes: u64 = u64::from(self.bytes) * count / u64::from(self.count);
        Some(Run { first, count: count as u32, bytes: bytes as u32, ..*self })
    }
}

/// What the shared log contains of one replica.
#[derive(Debug, Default)]
pub(crate) struct Replica {
    pub(crate) state: State,
    /// The record that contains `state`.
    pub(crate) newest: LogIndex,
    /// Sorted by index. While the log is being read, they can have gaps, which later copies fill.
    pub(crate) runs: VecDeque<Run>,
    pub(crate) memberships: BTreeMap<LogIndex, (LogId, Membership)>,
}

impl Replica {
    /// Returns the last entry before the first gap.
    pub(crate) fn last_without_gap(&self) -> LogIndex {
        let mut last: LogIndex = self.state.purged.index;
        for run in &self.runs {
            if run.first != last.next() {
                break;
            }
            last = run.last();
        }
        last
    }

    /// Describes a replica that has no gap.
    pub(crate) fn log_state(&self, key: Key) -> LogState {
        let mut terms: TermMap = TermMap::new(self.state.purged);
        self.runs.iter().for_each(|run| terms.push(LogId::new(run.term, run.last())));
        LogState {
            incarnation: key.incarnation,
            hard_state: self.state.hard_state,
            terms,
            memberships: self.memberships.values().cloned().collect(),
            ..LogState::default()
        }
    }

    /// Returns the runs of the entries from `first` to `last`.
    pub(crate) fn runs_of(&self, first: LogIndex, last: LogIndex) -> impl Iterator<Item = Run> + '_ {
        let start: usize = self.runs.partition_point(|run| run.last() < first);
        self.runs.range(start..).map_while(move |run| run.part(first, last))
    }

    /// Deletes the entries from `first` to `last`.
    fn cut(&mut self, first: LogIndex, last: LogIndex, uses: &mut Uses) {
        let (Some(oldest), Some(newest)) = (self.runs.front(), self.runs.back()) else { return };
        if last < oldest.first || newest.last() < first {
            return;
        }
        let start: usize = self.runs.partition_point(|run| run.last() < first);
        let end: usize = self.runs.partition_point(|run| run.first <= last);
        if start == end {
            return;
        }
        let before: Option<Run> = self.runs[start].part(LogIndex(0), first.previous());
        let after: Option<Run> = last
            .0
            .checked_add(1)
            .and_then(|next| self.runs[end - 1].part(LogIndex(next), LogIndex(u64::MAX)));
        let kept = [after, before].into_iter().flatten();
        kept.clone().for_each(|run| uses.add(run.record, run.bytes.into()));
        self.runs.drain(start..end).for_each(|run| uses.release(run.record, run.bytes.into()));
        kept.for_each(|run| self.runs.insert(start, run));
        self.memberships.retain(|index, _| !(first..=last).contains(index));
    }

    fn insert(&mut self, run: Run, uses: &mut Uses) {
        self.cut(run.first, run.last(), uses);
        uses.add(run.record, run.bytes.into());
        match self.runs.back() {
            Some(newest) if run.first < newest.first => {
                self.runs.insert(self.runs.partition_point(|other| other.first < run.first), run);
            }
            _ => self.runs.push_back(run),
        }
    }
}

/// How often each record is needed: once for each run, and once if it is the newest of its replica.
#[derive(Debug)]
pub(crate) struct Uses {
    /// The oldest record that is needed, or the next one if none is.
    pub(crate) first: LogIndex,
    counts: VecDeque<u32>,
    /// The size of everything that is needed.
    pub(crate) bytes: u64,
}

impl Uses {
    pub(crate) fn count(&self, record: LogIndex) -> u32 {
        let place: Option<u64> = record.0.checked_sub(self.first.0);
        place.and_then(|place| self.counts.get(place as usize)).copied().unwrap_or(0)
    }

    fn add(&mut self, record: LogIndex, bytes: u64) {
        self.counts[(record.0 - self.first.0) as usize] += 1;
        self.bytes += bytes;
    }

    fn release(&mut self, record: LogIndex, bytes: u64) {
        self.counts[(record.0 - self.first.0) as usize] -= 1;
        self.bytes -= bytes;
        while self.counts.pop_front_if(|count| *count == 0).is_some() {
            self.first = self.first.next();
        }
    }
}

#[derive(Debug)]
pub(crate) struct Index {
    pub(crate) replicas: BTreeMap<Key, Replica>,
    pub(crate) uses: Uses,
}

impl Index {
    /// Returns an empty index, whose first record has the number `first`.
    pub(crate) fn starting_at(first: LogIndex) -> Index {
        Index { replicas: BTreeMap::new(), uses: Uses { first, counts: VecDeque::new(), bytes: 0 } }
    }

    /// Adds the next record.
    pub(crate) fn push(&mut self, record: &Record) {
        let (uses, replica): (&mut Uses, &mut Replica) =
            (&mut self.uses, self.replicas.entry(record.key).or_default());
        let number: LogIndex = LogIndex(uses.first.0 + uses.counts.len() as u64);
        uses.counts.push_back(0);
        uses.add(number, OVERHEAD_BYTES);
        if replica.newest != LogIndex(0) {
            uses.release(replica.newest, OVERHEAD_BYTES);
        }
        (replica.state, replica.newest) = (record.state, number);
        replica.cut(LogIndex(0), record.state.purged.index, uses);
        replica.cut(record.state.last.next(), LogIndex(u64::MAX), uses);
        let Some(LogId { term, index: first }) = record.entries.first().map(|entry| entry.id) else { return };
        let (count, bytes): (u32, u32) =
            (record.entries.len() as u32, (record.bytes.len() as u64 + OVERHEAD_BYTES) as u32);
        replica.insert(Run { record: number, first, term, count, bytes }, uses);
        for entry in record.entries.iter() {
            if let Payload::Membership(membership) = &entry.payload {
                replica.memberships.insert(entry.id.index, (entry.id, (**membership).clone()));
            }
        }
    }

    /// Lets the records of a replica go.
    pub(crate) fn forget(&mut self, key: Key) {
        if let Some(mut replica) = self.replicas.remove(&key) {
            replica.cut(LogIndex(0), LogIndex(u64::MAX), &mut self.uses);
            self.uses.release(replica.newest, OVERHEAD_BYTES);
        }
    }
}

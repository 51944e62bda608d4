//! Reads the entries of one group. Only finding them needs the log, so the reading can happen on any thread.

use raft_actor::{
    entry::{Entries, Entry},
    storage::StorageError,
    types::LogIndex,
};

use super::{
    index::Run,
    record::{Key, Record},
    store::{SharedStore, unknown_record},
};
use crate::log::{frame_index::IndexedFrame, read::read_entry, segment::Segment};

/// How many records to find at once.
const PLACES_MAX: usize = 256;

/// Some entries, and where their record is.
pub(crate) struct Place {
    run: Run,
    pub(crate) segment: Segment,
    pub(crate) frame: IndexedFrame,
}

impl SharedStore {
    /// Finds the first records with the entries from `first` to `last`.
    pub(crate) fn find(&self, key: Key, first: LogIndex, last: LogIndex) -> Vec<Place> {
        let runs = self.index.replicas.get(&key).into_iter().flat_map(|it| it.runs_of(first, last));
        let place = |run: Run| {
            let (segment, frame) = self.store.place_of(run.record);
            Place { run, segment: segment.clone(), frame }
        };
        runs.take(PLACES_MAX).map(place).collect()
    }

    pub(crate) fn read(
        &self,
        key: Key,
        first: LogIndex,
        last: LogIndex,
        bytes_max: u64,
    ) -> Result<Entries, StorageError> {
        let mut read: Read = Read::new(first, last, bytes_max);
        while let Some(next) = read.next() {
            read.add(self.find(key, next, last))?;
        }
        Ok(read.entries.into())
    }
}

/// A read in progress. It collects the entries up to `last`, or as many as fit, but at least one.
pub(super) struct Read {
    pub(super) entries: Vec<Entry>,
    next: LogIndex,
    last: LogIndex,
    bytes_left: u64,
    is_full: bool,
    /// The record that could not be read in the last attempt.
    failed: Option<LogIndex>,
}

impl Read {
    pub(super) fn new(first: LogIndex, last: LogIndex, bytes_max: u64) -> Read {
        Read { entries: Vec::new(), next: first, last, bytes_left: bytes_max, is_full: false, failed: None }
    }

    /// Returns the entry from which on the read needs places, or `None` if it is complete.
    pub(super) fn next(&self) -> Option<LogIndex> {
        (self.next <= self.last && !self.is_full).then_some(self.next)
    }

    pub(super) fn add(&mut self, places: Vec<Place>) -> Result<(), StorageError> {
        if places.first().is_none_or(|place| place.run.first != self.next) {
            let next: LogIndex = self.next;
            return Err(StorageError::Contract(format!(
                "read of entry {next}, which the log does not contain"
            )));
        }
        for place in places {
            let found: Entries = match place.entries() {
                Ok(found) => found,
                Err(error) if self.failed == Some(place.run.record) => return Err(error),
                // The log may have copied the entries, and reused their segment.
                Err(_) => {
                    self.failed = Some(place.run.record);
                    return Ok(());
                }
            };
            for entry in found.iter() {
                self.is_full = entry.size_bytes() > self.bytes_left && !self.entries.is_empty();
                if self.is_full {
                    return Ok(());
                }
                self.bytes_left = self.bytes_left.saturating_sub(entry.size_bytes());
                self.entries.push(entry.clone());
            }
            self.next = place.run.last().next();
        }
        Ok(())
    }
}

impl Place {
    fn entries(&self) -> Result<Entries, StorageError> {
        let entry: Entry = read_entry(&self.segment, &self.frame, self.run.record)?;
        let unknown = || self.segment.unknown_format(self.frame.offset, &unknown_record(&entry));
        Ok(Record::decode(&entry).ok_or_else(unknown)?.part(&self.run))
    }
}

impl Record {
    /// Returns the entries of a run of this record.
    pub(crate) fn part(&self, run: &Run) -> Entries {
        let before = |index: LogIndex| self.entries.partition_point(|entry| entry.id.index < index);
        self.entries.slice(before(run.first), before(run.last().next()))
    }
}

//! Reclaims space. Segments are deleted from the oldest on, as soon as nothing in them is needed.
//!
//! An idle group could keep an old segment forever. So if the log exceeds its limit, whatever is still needed
//! in the oldest records is copied to the end. This needs no help from the groups, which may be stopped, or
//! unable to take a snapshot. The same copying empties a damaged segment.

use std::collections::{BTreeMap, BTreeSet};

use raft_actor::{
    entry::{Entries, Entry},
    storage::StorageError,
    types::{LogId, LogIndex, Term},
};

use super::{
    record::{Key, Record, records},
    store::{SharedStore, decode},
};
use crate::{
    error::scrub_warning,
    log::{frame_index::IndexedFrame, store::refuse},
};

/// The log may have this many segments, in addition to twice the needed data. It has fewer if the
/// disk is short of space.
const SPARE_SEGMENTS: u64 = 4;

/// The size of segments while little data is needed, unless the configured size is smaller.
const SMALL_SEGMENT_BYTES: u64 = 16 << 20;

/// The minimum size of the old frames that one step empties.
const STEP_BYTES: u64 = 256 << 10;

/// A step also empties this many times the size of the new records. On average, at most half of the old data
/// is copied, so the log shrinks faster than it grows.
const SPEED: u64 = 4;

/// Limits the copies in one frame, which all groups have to wait for.
const STEP_BYTES_MAX: u64 = 32 << 20;

/// Copies up to this size may use the reserve of the segment.
const URGENT_BYTES_MAX: u64 = 128 << 10;

impl SharedStore {
    /// Appends `new` in one frame, together with a step of copies if they are due. Returns whether they were.
    pub(crate) fn append_and_copy(&mut self, mut new: Vec<Record>) -> Result<bool, StorageError> {
        let bytes: u64 = new.iter().map(|record| record.bytes.len() as u64).sum();
        let range: Option<(LogIndex, LogIndex)> =
            self.due_range((STEP_BYTES + SPEED * bytes).min(STEP_BYTES_MAX));
        if let Some((first, last)) = range {
            // The copies have the old states, so they must come first.
            new.splice(..0, self.copies(first, last));
        }
        // After its groups have purged their entries, a full log can still hang on the states of idle ones.
        let is_urgent: bool =
            bytes == 0 && new.iter().map(|record| record.bytes.len() as u64).sum::<u64>() <= URGENT_BYTES_MAX;
        self.append_as(&new, is_urgent)?;
        self.cursor = range.map_or(self.cursor, |(_, last)| last.next());
        Ok(range.is_some())
    }

    /// Deletes the segments before the oldest record that is needed.
    pub(crate) fn delete_segments(&mut self) -> Result<(), StorageError> {
        let needed: LogIndex = self.index.uses.first;
        if self.store.segments.get(1).is_some_and(|second| second.header.first_index <= needed) {
            self.store.purge(LogId::new(Term(0), needed.previous()))?;
            self.store.remove_segments()?;
        }
        self.fit_segment_size();
        Ok(())
    }

    /// Does a step toward files without the entries that are purged by now. Returns whether more follow. The
    /// log survives the inner error.
    pub(super) fn erase_purged(&mut self) -> Result<Result<bool, StorageError>, StorageError> {
        if self.must_erase {
            self.store.start_segment(0, false)?;
            (self.damaged_through, self.must_erase) = (self.store.index.last().index, false);
        }
        let has_more: bool =
            self.index.uses.first <= self.damaged_through && self.append_and_copy(Vec::new())?;
        self.delete_segments()?;
        Ok(match self.unreadable.values().next() {
            Some(damage) => refuse(damage),
            None => Ok(has_more || self.store.erase_purged()?),
        })
    }

    /// Keeps the spare segments small while the groups need little, and the files few while they need much.
    pub(super) fn fit_segment_size(&mut self) {
        let fitting: u64 = (self.index.uses.bytes / 8).next_power_of_two().max(SMALL_SEGMENT_BYTES);
        self.store.folder.options.segment_bytes = self.segment_bytes.min(fitting);
    }

    /// Returns whether the log is too large for `needed` bytes of data.
    pub(super) fn exceeds_limit(&self, needed: u64) -> bool {
        let size: u64 = self.store.segments.iter().map(|segment| segment.length).sum();
        let capacity: u64 = self.store.folder.capacity(self.store.newest_segment().header.id + 1);
        size > 2 * needed
            + (SPARE_SEGMENTS * capacity).min(self.free_bytes.max(self.store.newest_segment().length))
    }

    /// Returns the records that the next step must copy, within about `bytes` of frames.
    fn due_range(&mut self, bytes: u64) -> Option<(LogIndex, LogIndex)> {
        let uses = &self.index.uses;
        self.unreadable.retain(|record, _| uses.count(*record) > 0);
        let first: LogIndex = self.cursor.max(uses.first);
        // While a record is unreadable, no segment after it can go, so copies would only add to the log.
        let is_too_large: bool = self.exceeds_limit(uses.bytes) && self.unreadable.is_empty();
        if !is_too_large && first > self.damaged_through {
            return None;
        }
        let frames = &self.store.index.frames;
        let mut frames = frames.range(frames.partition_point(|frame| frame.last() < first)..);
        let (mut last, mut passed): (&IndexedFrame, u64) = (frames.next()?, 0);
        for frame in frames {
            let (segment, _) = self.store.place_of(last.first);
            passed +=
                if frame.segment_id == last.segment_id { frame.offset } else { segment.length } - last.offset;
            if passed >= bytes || !(is_too_large || frame.first <= self.damaged_through) {
                break;
            }
            last = frame;
        }
        Some((first, last.last()))
    }

    /// Returns records that make those from `first` to `last` unnecessary.
    fn copies(&mut self, first: LogIndex, last: LogIndex) -> Vec<Record> {
        let mut needed: BTreeMap<Key, Vec<Entry>> = BTreeMap::new();
        let mut newest: BTreeSet<LogIndex> = BTreeSet::new();
        for (key, replica) in self.index.replicas.iter().filter(|(_, replica)| replica.newest <= last) {
            needed.insert(*key, Vec::new());
            newest.insert(replica.newest);
        }
        let has_entries = |record: &LogIndex| self.index.uses.count(*record) > newest.contains(record).into();
        let numbers: Vec<LogIndex> = (first.0..=last.0).map(LogIndex).filter(has_entries).collect();
        for (number, record) in self.read_records(&numbers) {
            let (Some(replica), Some(oldest), Some(newest)) =
                (self.index.replicas.get(&record.key), record.entries.first(), record.entries.last())
            else {
                continue;
            };
            for run in replica.runs_of(oldest.id.index, newest.id.index).filter(|run| run.record == number) {
                needed.entry(record.key).or_default().extend_from_slice(&record.part(&run));
            }
        }
        let mut copies: Vec<Record> = Vec::new();
        for (key, mut entries) in needed {
            if self.is_deleted(key) {
                self.index.forget(key);
            } else {
                entries.sort_by_key(|entry| entry.id.index);
                copies.extend(records(key, self.index.replicas[&key].state, &entries.into()));
            }
        }
        copies
    }

    /// Reads the records with these numbers, and notes those that are damaged.
    fn read_records(&mut self, numbers: &[LogIndex]) -> Vec<(LogIndex, Record)> {
        let (Some(first), Some(last)) = (numbers.first(), numbers.last()) else { return Vec::new() };
        let all: Option<Entries> = self.store.read(*first, *last, u64::MAX).ok();
        let mut found: Vec<(LogIndex, Record)> = Vec::new();
        for &number in numbers {
            let entry: Result<Entry, StorageError> = match &all {
                Some(all) => Ok(all[(number.0 - first.0) as usize].clone()),
                None => self.store.read(number, number, u64::MAX).map(|one| one[0].clone()),
            };
            match entry.and_then(|entry| decode(&self.store, &entry)) {
                Ok(record) => found.push((number, record)),
                Err(error) => {
                    self.unreadable.insert(number, scrub_warning(&error));
                    self.damaged_through = self.damaged_through.max(number);
                }
            }
        }
        found
    }

    /// Returns the last unreadable entry of each replica that has one.
    pub(super) fn lost_entries(&self) -> BTreeMap<Key, LogIndex> {
        let replicas = self.index.replicas.iter().take_while(|_| !self.unreadable.is_empty());
        let lost = replicas.filter_map(|(key, replica)| {
            Some((*key, replica.runs.iter().rfind(|run| self.unreadable.contains_key(&run.record))?.last()))
        });
        lost.collect()
    }
}

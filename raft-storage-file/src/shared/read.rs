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
        read(|next| Ok(self.find(key, next, last)), first, last, bytes_max)
    }
}

/// Returns the entries from `first` to `last`, or as many as fit into `bytes_max`, but at least one. `find`
/// returns the places from an entry on.
pub(super) fn read(
    find: impl Fn(LogIndex) -> Result<Vec<Place>, StorageError>,
    first: LogIndex,
    last: LogIndex,
    bytes_max: u64,
) -> Result<Entries, StorageError> {
    let (mut entries, mut bytes_left): (Vec<Entry>, u64) = (Vec::new(), bytes_max);
    let (mut next, mut failed): (LogIndex, Option<LogIndex>) = (first, None);
    while next <= last {
        let places: Vec<Place> = find(next)?;
        if places.first().is_none_or(|place| place.run.first != next) {
            return Err(StorageError::Contract(format!(
                "read of entry {next}, which the log does not contain"
            )));
        }
        for place in places {
            let found: Entries = match place.entries() {
                Ok(found) => found,
                Err(error) if failed == Some(place.run.record) => return Err(error),
                // The log may have copied the entries, and reused their segment.
                Err(_) => {
                    failed = Some(place.run.record);
                    break;
                }
            };
            for entry in found.iter() {
                if entry.size_bytes() > bytes_left && !entries.is_empty() {
                    return Ok(entries.into());
                }
                bytes_left = bytes_left.saturating_sub(entry.size_bytes());
                entries.push(entry.clone());
            }
            next = place.run.last().next();
        }
    }
    Ok(entries.into())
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
    pub(super) fn part(&self, run: &Run) -> Entries {
        let before = |index: LogIndex| self.entries.partition_point(|entry| entry.id.index < index);
        self.entries.slice(before(run.first), before(run.last().next()))
    }
}

//! An in-memory index of the log: where each frame is, and where each term starts.
//!
//! It is built frame by frame when the log is opened, and updated with each write.

use std::collections::VecDeque;

use raft_actor::{
    entry::TermMap,
    storage::StorageError,
    types::{LogId, LogIndex},
};

use super::frame::{FrameHeader, Kind};

/// A frame with at least one entry that is still in the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IndexedFrame {
    pub(crate) segment_id: u64,
    pub(crate) offset: u64,
    pub(crate) first: LogIndex,
    /// The number of entries that are still in the log. A truncation can remove the last ones.
    pub(crate) count: u32,
}

impl IndexedFrame {
    /// Returns the index of its last entry.
    pub(crate) fn last(&self) -> LogIndex {
        LogIndex(self.first.0 + u64::from(self.count) - 1)
    }
}

/// The index of the log.
#[derive(Debug, Default)]
pub(crate) struct FrameIndex {
    pub(crate) purged: LogId,
    /// The terms of the entries. In an open log, they start after `purged`. While frames are being read, they
    /// can start later, until a truncation or a purge explains the gap.
    pub(crate) terms: TermMap,
    pub(crate) frames: VecDeque<IndexedFrame>,
}

impl FrameIndex {
    /// Returns an empty log that starts after `base`.
    pub(crate) fn starting_at(base: LogId) -> FrameIndex {
        FrameIndex { terms: TermMap::new(base), ..FrameIndex::default() }
    }

    /// Returns the entry before the first one in `terms`.
    pub(crate) fn base(&self) -> LogId {
        self.terms.purged()
    }

    /// Returns the last entry. If there is none, returns the entry before the first one.
    pub(crate) fn last(&self) -> LogId {
        self.terms.last()
    }

    /// Returns an error unless the log contains the entries from `first` to `last`.
    pub(crate) fn check_read(&self, first: LogIndex, last: LogIndex) -> Result<(), StorageError> {
        let (purged, end) = (self.purged, self.last());
        if first <= purged.index || first > last || last > end.index {
            return Err(StorageError::Contract(format!(
                "read of {first} to {last}, but the log contains the entries after {purged} up to {end}"
            )));
        }
        Ok(())
    }

    /// Returns an error if the log has another entry in the place of `through`.
    pub(crate) fn check_purge(&self, through: LogId) -> Result<(), StorageError> {
        match self.terms.term_at(through.index) {
            Some(term) if term != through.term => Err(StorageError::Contract(format!(
                "purge up to {through}, but the entry at this index has term {term}"
            ))),
            _ => Ok(()),
        }
    }

    /// Removes the entry at `from` and all later ones. `from` must be after `base`.
    pub(crate) fn truncate(&mut self, from: LogIndex) {
        self.terms.truncate(from);
        while self.frames.back().is_some_and(|frame| frame.first >= from) {
            self.frames.pop_back();
        }
        if let Some(frame) = self.frames.back_mut() {
            frame.count = frame.count.min((from.0 - frame.first.0) as u32);
        }
    }

    /// Removes the entries up to `through`, which can be after the last entry.
    pub(crate) fn purge(&mut self, through: LogId) {
        self.purged = through;
        self.terms.purge(through);
        while self.frames.front().is_some_and(|frame| frame.last() <= through.index) {
            self.frames.pop_front();
        }
    }

    /// Adds a frame. Its entries must have been added before.
    pub(crate) fn push_frame(&mut self, frame: IndexedFrame) {
        if frame.count > 0 {
            self.frames.push_back(frame);
        }
    }

    /// Applies the truncation and the purge that a frame contains, before its entries are added. Returns an
    /// error if the frame does not fit the log so far.
    pub(crate) fn begin_frame(&mut self, header: &FrameHeader) -> Result<(), String> {
        if header.purged.index > self.purged.index {
            self.purge(header.purged);
        }
        let first = header.first_index;
        match header.kind {
            Kind::Mark | Kind::Seal => return Ok(()),
            Kind::TruncateAppend if first.0 == 0 || first <= self.purged.index => {
                return Err(format!(
                    "the frame truncates from {first}, but the log is purged up to {}",
                    self.purged
                ));
            }
            Kind::TruncateAppend if first <= self.base().index => {
                // The replaced entries were in a deleted segment.
                let (base, purged) = (LogId::new(header.prev_term, first.previous()), self.purged);
                *self = FrameIndex { purged, ..FrameIndex::starting_at(base) };
            }
            Kind::TruncateAppend => self.truncate(first),
            Kind::Append => {}
        }
        if (header.prev_term, first) != (self.last().term, self.last().index.next()) {
            return Err(format!(
                "the frame starts at {first} after term {}, but the previous entry is {}",
                header.prev_term,
                self.last()
            ));
        }
        Ok(())
    }
}

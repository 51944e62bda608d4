//! Replaces all segments of a log with a single new one.
//!
//! The new segment contains the whole log, and its id leaves a gap. So one rename completes the change: from
//! then on, a node ignores the old segments, and renames those that the repair has not renamed yet.

use std::path::PathBuf;

use raft_actor::{
    entry::{Entries, Entry},
    storage::StorageError,
    types::{HardState, LogId},
};

use super::{cannot_repair, put_aside, salvage::Salvage};
use crate::{
    error::{corrupt, io_error},
    layout::BLOCK_BYTES,
    log::{
        frame::{FrameHeader, FramePosition, Kind, encode_frame},
        hard_state::HardStateFile,
        preallocation::PreparedSegment,
        segment::{Segment, SegmentHeader},
        store::LogFolder,
    },
    tools::inspect::Verdict,
};

/// A frame ends with the entry that reaches this size.
const FRAME_BYTES: u64 = 256 << 10;

/// A damaged log whose directory is locked.
pub(super) struct DamagedLog {
    pub(super) folder: LogFolder,
    pub(super) salvage: Salvage,
    hard_state: HardStateFile,
}

impl DamagedLog {
    /// `verdict` is that of the log alone. Fails if the latest vote is lost.
    pub(super) fn read(folder: LogFolder, verdict: &Verdict) -> Result<DamagedLog, StorageError> {
        let path = folder.layout.hard_state();
        let hard_state =
            HardStateFile::open(&*folder.disk, path, folder.incarnation).map_err(cannot_repair)?;
        let mut salvage = Salvage::read(&folder, hard_state.newest.log_seq)?;
        if let Verdict::Torn { offset, .. } = verdict {
            salvage.drop_torn_write(*offset);
        }
        let (seq, known_seq) = (hard_state.newest.seq, salvage.newest().hard_state_seq);
        let log = DamagedLog { folder, salvage, hard_state };
        if seq < known_seq {
            return Err(log.lost_vote(format!(
                "term and vote are from write {seq}, but the log refers to write {known_seq}"
            )));
        }
        Ok(log)
    }

    pub(super) fn hard_state(&self) -> HardState {
        self.hard_state.newest.hard_state
    }

    /// Reports that HARDSTATE is older than the log.
    pub(super) fn lost_vote(&self, detail: String) -> StorageError {
        cannot_repair(corrupt(&self.hard_state.path, 8, detail))
    }

    /// Writes the new segment, which starts after `purged`. `fill` adds its entries.
    pub(super) fn copy(
        &self,
        purged: LogId,
        fill: impl FnOnce(&mut NewSegment) -> Result<(), StorageError>,
    ) -> Result<NewSegment, StorageError> {
        let LogFolder { disk, layout, incarnation, .. } = &self.folder;
        // No log reaches the higher ids, so a file with such a name is foreign.
        let ids = self.salvage.files.iter().map(|(_, id)| *id).filter(|id| *id < 1 << 48);
        let id = ids.max().unwrap_or(0) + 2;
        let header = SegmentHeader {
            salt: self.folder.salt(id),
            incarnation: *incarnation,
            id,
            first_index: purged.index.next(),
            prev_term: purged.term,
            prev_id: id - 1,
            last_seq: self.salvage.newest().seq.max(self.hard_state.newest.log_seq),
            purged,
            hard_state_seq: self.hard_state.newest.seq,
            ..SegmentHeader::default()
        };
        disk.create_folder(&layout.log()).map_err(io_error("create directory", &layout.log()))?;
        let file = PreparedSegment::create(&**disk, &layout.spare(0), BLOCK_BYTES)?;
        let (seq, last) = (header.last_seq, purged);
        let mut new = NewSegment { file, header, seq, last, pending: Vec::new(), pending_bytes: 0 };
        if let Err(error) = fill(&mut new).and_then(|()| new.finish()) {
            // This frees the space on a full disk. If it fails, the next start deletes the file.
            let _ = disk.remove(&new.file.path);
            return Err(error);
        }
        Ok(new)
    }

    /// Makes `new` the log. Returns the new names of the old segments.
    pub(super) fn replace(
        mut self,
        new: NewSegment,
        hard_state: HardState,
    ) -> Result<Vec<PathBuf>, StorageError> {
        // A fence must come first, because nothing in the new segment shows that the log was longer.
        if hard_state != self.hard_state() {
            self.hard_state.write(hard_state, self.hard_state.newest.log_seq)?;
        }
        Segment::create(&*self.folder.disk, &self.folder.layout, new.file, new.header)?;
        self.salvage.files.iter().map(|(path, _)| put_aside(&*self.folder.disk, path)).collect()
    }
}

/// A segment that grows with its frames. Until it has its name, a node deletes it as a spare.
pub(super) struct NewSegment {
    file: PreparedSegment,
    header: SegmentHeader,
    /// The last frame, and the last entry, that the file contains.
    seq: u64,
    pub(super) last: LogId,
    /// The entries of the next frame.
    pending: Vec<Entry>,
    pending_bytes: u64,
}

impl NewSegment {
    pub(super) fn push(&mut self, entry: Entry) -> Result<(), StorageError> {
        self.pending_bytes += entry.size_bytes();
        self.pending.push(entry);
        if self.pending_bytes >= FRAME_BYTES { self.write_frame() } else { Ok(()) }
    }

    /// Writes the pending entries, or a mark if there are none.
    fn write_frame(&mut self) -> Result<(), StorageError> {
        let runs: [Entries; 1] = [std::mem::take(&mut self.pending).into()];
        let header = FrameHeader {
            kind: if runs[0].is_empty() { Kind::Mark } else { Kind::Append },
            seq: self.seq + 1,
            durable_seq: self.seq,
            first_index: self.last.index.next(),
            prev_term: self.last.term,
            hard_state_seq: self.header.hard_state_seq,
            purged: self.header.purged,
            ..FrameHeader::default()
        }
        .with_entries(&runs);
        let (salt, segment_id, offset) = (self.header.salt, self.header.id, self.file.capacity);
        let mut frame = vec![0; header.extent() as usize];
        encode_frame(&mut frame, FramePosition { salt, segment_id, offset }, header, &runs);
        (self.seq, self.pending_bytes) = (self.seq + 1, 0);
        self.last = runs[0].last().map_or(self.last, |entry| entry.id);
        self.append(&frame)
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.file.file.write_at(self.file.capacity, bytes).map_err(io_error("write", &self.file.path))?;
        self.file.capacity += bytes.len() as u64;
        Ok(())
    }

    /// Ends with a mark, and with the block for the seal.
    fn finish(&mut self) -> Result<(), StorageError> {
        if !self.pending.is_empty() {
            self.write_frame()?;
        }
        self.write_frame()?;
        self.append(&[0; BLOCK_BYTES as usize])?;
        self.file.file.sync_data().map_err(io_error("flush", &self.file.path))
    }
}

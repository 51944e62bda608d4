//! A recovered log: writes entries, and deletes old ones.
//!
//! Each call to `write` becomes one frame in the newest segment. It is flushed before the next frame is
//! written. So a crash can interrupt at most one frame, and a later frame proves that all earlier ones were
//! flushed.
//!
//! A segment gets its space when it is created, so a full disk normally shows before a frame is written. The
//! end of each segment is a reserve for urgent frames: those that elect a leader, change the members, or
//! purge the log. So a cluster with full disks still has a leader, serves reads, and can free space.

use std::{collections::VecDeque, sync::Arc};

use raft_actor::{
    entry::{Entries, LogWrite, Payload},
    storage::StorageError,
    types::{HardState, LogId, LogIndex, Term},
};

use super::{
    frame::{BODY_BYTES_MAX, DESCRIPTOR_BYTES, FrameHeader, Kind, encode_frame},
    frame_index::{FrameIndex, IndexedFrame},
    hard_state::HardStateFile,
    live_files::LiveFiles,
    preallocation::Preallocator,
    segment::{Segment, SegmentHeader},
};
use crate::{
    Options,
    disk::{Disk, Lock},
    error::{if_space, io_error, space_error},
    layout::{BLOCK_BYTES, Layout, whole_blocks},
};

const SEGMENT_BYTES_MIN: u64 = 16 << 10;
const FIRST_SEGMENT_BYTES: u64 = 1 << 20;

/// The reserve is this part of the normal size of a segment, up to the maximum.
const RESERVE_SHARE: u64 = 16;
const RESERVE_BYTES_MAX: u64 = 1 << 20;

/// The log leaves this part of its purgeable size free, up to the maximum. So a small state still has
/// space for the snapshot that compacts the log, even if the node notices the shortage late.
const KEPT_SHARE: u64 = 8;
const KEPT_BYTES_MAX: u64 = 64 << 20;

/// If the average frame is at least this large, the next segment is not filled with zeros in advance. For
/// large frames, the zeros save little time, but they double the amount of written data.
const LARGE_FRAME_BYTES: u64 = 128 << 10;

/// How much memory to keep for building the next frame.
const BUFFER_BYTES_KEPT: usize = 4 << 20;

const ONE_SEGMENT: &str = "a log has at least one segment, because the last one is never deleted";

/// The directory of a log, and its settings.
#[derive(Clone, Debug)]
pub(crate) struct LogFolder {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) layout: Layout,
    pub(crate) options: Options,
    pub(crate) incarnation: u128,
}

impl LogFolder {
    /// Returns a random number for all frames of a segment. It distinguishes them from frames of older files,
    /// which a disk or a file system may bring back.
    pub(crate) fn salt(&self, segment_id: u64) -> u32 {
        match self.options.seed {
            Some(seed) => fastrand::Rng::with_seed(seed ^ segment_id).u32(..),
            None => fastrand::u32(..),
        }
    }

    /// Returns the normal size of a segment. A large write can need a larger one.
    pub(crate) fn capacity(&self, segment_id: u64) -> u64 {
        let growing = FIRST_SEGMENT_BYTES << (2 * segment_id.saturating_sub(1)).min(20);
        whole_blocks(self.options.segment_bytes.max(SEGMENT_BYTES_MIN).min(growing))
    }

    /// Returns how much of a segment only urgent frames may use.
    fn reserve(&self, segment_id: u64) -> u64 {
        (self.capacity(segment_id) / RESERVE_SHARE).min(RESERVE_BYTES_MAX) / BLOCK_BYTES * BLOCK_BYTES
    }
}

/// The segment after the newest one.
#[derive(Debug)]
enum Successor {
    /// The newest segment takes further frames.
    NotNeeded,
    /// The newest segment ends with an incomplete frame.
    Needed,
    /// The file exists, but the disk had no space for the seal that names it.
    Unsealed(Segment),
}

/// A recovered log.
#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) folder: LogFolder,
    pub(crate) hard_state: HardStateFile,
    pub(crate) index: FrameIndex,
    pub(crate) segments: VecDeque<Segment>,
    successor: Successor,
    /// Whether the index has a purge that no frame records yet, because the disk was full.
    is_purge_pending: bool,
    /// The number of the last frame. It was flushed.
    last_seq: u64,
    /// Whether something was written since the last mark.
    needs_mark: bool,
    /// The memory in which frames are built.
    buffer: Vec<u8>,
    pub(crate) preallocator: Preallocator,
    pub(crate) live_files: LiveFiles,
    /// The newest segment in which a read has found damage. The scrub verifies it next.
    pub(crate) suspect: Option<u64>,
    /// The moving average of the size of frames.
    average_frame_bytes: u64,
    /// This field is last, so that the directory is unlocked only after all files are closed.
    _lock: Lock,
}

impl Store {
    pub(crate) fn new(
        folder: LogFolder,
        lock: Lock,
        hard_state: HardStateFile,
        index: FrameIndex,
        segments: VecDeque<Segment>,
        last_seq: u64,
    ) -> Store {
        let LogFolder { disk, layout, options, .. } = folder.clone();
        let mut live_files = LiveFiles::new(disk.clone(), &layout);
        segments.iter().for_each(|segment| live_files.add(&segment.path));
        Store {
            live_files,
            suspect: None,
            folder,
            hard_state,
            index,
            segments,
            successor: Successor::NotNeeded,
            is_purge_pending: false,
            last_seq,
            needs_mark: false,
            buffer: Vec::new(),
            preallocator: Preallocator::new(disk, layout, options.preallocate_in_background),
            average_frame_bytes: LARGE_FRAME_BYTES,
            _lock: lock,
        }
    }

    /// Carries out several writes together: first the last hard state, then all entries in one frame. Both
    /// are flushed.
    pub(crate) fn write(&mut self, writes: &[LogWrite]) -> Result<(), StorageError> {
        let group = WriteGroup::new(&self.index, self.hard_state.newest.hard_state, writes)?;
        self.write_group(group)
    }

    pub(crate) fn write_group(&mut self, group: WriteGroup) -> Result<(), StorageError> {
        if let Some(hard_state) = group.hard_state {
            // A wrapper around this log may not have forwarded the node's own call.
            if hard_state.is_retired() {
                self.exclude_older_releases()?;
            }
            self.write_hard_state(hard_state)?;
        }
        if group.truncate_from.is_none() && group.entries.is_empty() {
            return Ok(());
        }
        if group.minor > 0 {
            self.announce_minor(group.minor)?;
        }
        if group.has_first_layout {
            self.exclude_older_releases()?;
        }
        let first = group.truncate_from.unwrap_or(self.index.last().index.next());
        let kind = if group.truncate_from.is_some() { Kind::TruncateAppend } else { Kind::Append };
        let (segment_id, offset) = self.append_frame(kind, first, &group.entries, group.is_urgent)?;
        self.index.truncate(first);
        let mut count = 0;
        for entry in group.entries.iter().flat_map(|entries| entries.iter()) {
            self.index.terms.push(entry.id);
            count += 1;
        }
        self.index.push_frame(IndexedFrame { segment_id, offset, first, count });
        self.needs_mark = true;
        Ok(())
    }

    // Raft Figure 2: term and vote must be on disk before anything that depends on them.
    fn write_hard_state(&mut self, hard_state: HardState) -> Result<(), StorageError> {
        self.hard_state.write(hard_state, self.last_seq)?;
        self.needs_mark = true;
        Ok(())
    }

    /// Writes a frame to the newest segment, and flushes it. Returns the id of the segment and the offset.
    fn append_frame(
        &mut self,
        kind: Kind,
        first_index: LogIndex,
        entries: &[Entries],
        is_urgent: bool,
    ) -> Result<(u64, u64), StorageError> {
        let header = FrameHeader {
            kind,
            seq: self.last_seq + 1,
            durable_seq: self.last_seq,
            first_index,
            prev_term: self.index.terms.term_at(first_index.previous()).unwrap_or_default(),
            hard_state_seq: self.hard_state.newest.seq,
            purged: self.index.purged,
            ..FrameHeader::default()
        };
        let header = header.with_entries(entries);
        let bytes = header.extent();
        // If the current file was not filled with zeros in advance, switch to one that was as soon as it is
        // ready.
        let is_better_ready = !self.newest_segment().is_zeroed && self.preallocator.is_ready();
        if is_better_ready {
            self.start_segment(bytes, is_urgent)?;
        }
        while !self.has_room_for(bytes, is_urgent) {
            self.start_segment(bytes, is_urgent)?;
        }
        if self.buffer.len() < bytes as usize {
            self.buffer = vec![0; bytes as usize];
        }
        let frame = &mut self.buffer[..bytes as usize];
        let segment = self.segments.back_mut().expect(ONE_SEGMENT);
        let offset = segment.length;
        encode_frame(frame, segment.position(offset), header, entries);
        if let Err(source) = segment.file.write_at(offset, frame) {
            // A file system that copies on write can be full at any time, and may keep a part of the frame.
            self.successor = Successor::Needed;
            return Err(space_error("write", &segment.path)(source));
        }
        segment.file.sync_data().map_err(io_error("flush", &segment.path))?;
        segment.length += bytes;
        let segment_id = segment.header.id;
        self.last_seq += 1;
        self.is_purge_pending = false;
        if self.buffer.len() > BUFFER_BYTES_KEPT {
            self.buffer = Vec::new();
        }
        self.average_frame_bytes = (self.average_frame_bytes * 7 + bytes) / 8;
        self.prepare_next_segment();
        Ok((segment_id, offset))
    }

    fn has_room_for(&self, frame_bytes: u64, is_urgent: bool) -> bool {
        let segment = self.newest_segment();
        let reserve = if is_urgent { 0 } else { self.folder.reserve(segment.header.id) };
        matches!(self.successor, Successor::NotNeeded) && segment.has_room_for(frame_bytes + reserve)
    }

    /// Returns whether half of the reserve is left. If not, tries to start a segment with a new one.
    pub(crate) fn renew_reserve(&mut self) -> Result<bool, StorageError> {
        let segment: &Segment = self.newest_segment();
        let is_left: bool = segment.has_room_for(self.folder.reserve(segment.header.id) / 2 + BLOCK_BYTES);
        Ok(is_left || if_space(self.start_segment(0, true))?.is_some())
    }

    /// Continues in a new segment, because the newest one ends with an incomplete frame. If the disk is full,
    /// the next write does this.
    pub(crate) fn leave_segment(&mut self) -> Result<(), StorageError> {
        self.successor = Successor::Needed;
        if_space(self.start_segment(0, false)).map(drop)
    }

    /// Starts to prepare the next file if the current one is a quarter full, or was created without zeros. A
    /// log that is opened but hardly written to needs no second file.
    fn prepare_next_segment(&mut self) {
        let segment = self.newest_segment();
        // The file must be ready before the last quarter is full.
        self.preallocator.set_paced(segment.is_zeroed && segment.length * 4 < segment.header.capacity * 3);
        let is_due = !segment.is_zeroed || segment.length * 4 > segment.header.capacity;
        if is_due && self.average_frame_bytes < LARGE_FRAME_BYTES {
            let capacity = self.folder.capacity(segment.header.id + 1);
            self.preallocator.start(capacity);
        }
    }

    /// Creates the next segment, with room for a frame of this size. Then seals the current one. The seal
    /// names the new segment.
    pub(crate) fn start_segment(&mut self, frame_bytes: u64, is_urgent: bool) -> Result<(), StorageError> {
        let next = match &self.successor {
            Successor::Unsealed(next) => next.clone(),
            Successor::NotNeeded | Successor::Needed => self.create_segment(frame_bytes, is_urgent)?,
        };
        self.successor = Successor::Unsealed(next.clone());
        self.newest_segment().seal(&next.header)?;
        self.successor = Successor::NotNeeded;
        self.live_files.add(&next.path);
        self.segments.push_back(next);
        Ok(())
    }

    fn create_segment(&mut self, frame_bytes: u64, is_urgent: bool) -> Result<Segment, StorageError> {
        let current = self.newest_segment();
        let id = current.header.id + 1;
        let header = SegmentHeader {
            salt: self.folder.salt(id),
            incarnation: self.folder.incarnation,
            id,
            first_index: self.index.last().index.next(),
            prev_term: self.index.last().term,
            prev_id: current.header.id,
            prev_length: current.length,
            last_seq: self.last_seq,
            purged: self.index.purged,
            hard_state_seq: self.hard_state.newest.seq,
            ..SegmentHeader::default()
        };
        let reserve = self.folder.reserve(id);
        let needed = whole_blocks(frame_bytes) + reserve + 2 * BLOCK_BYTES;
        // Otherwise, each small frame could need another segment, with another reserve.
        let smallest = needed.max(2 * reserve).max(SEGMENT_BYTES_MIN);
        let kept = if is_urgent { 0 } else { self.kept_bytes() };
        let prepared =
            self.preallocator.take(needed, smallest..=self.folder.capacity(id).max(needed), kept)?;
        Segment::create(&*self.folder.disk, &self.folder.layout, prepared, header)
    }

    /// Returns how much space ordinary writes leave for the snapshot that frees the log.
    pub(crate) fn kept_bytes(&self) -> u64 {
        (self.purgeable_bytes() / KEPT_SHARE).min(KEPT_BYTES_MAX)
    }

    /// Returns the size of the segments that a purge can delete, which are all but the newest.
    pub(crate) fn purgeable_bytes(&self) -> u64 {
        self.segments.iter().rev().skip(1).map(|segment| segment.header.capacity).sum()
    }

    pub(crate) fn newest_segment(&self) -> &Segment {
        self.segments.back().expect(ONE_SEGMENT)
    }

    /// Deletes the entries up to `through`. First makes the new start of the log durable, then deletes
    /// segments without entries.
    pub(crate) fn purge(&mut self, through: LogId) -> Result<(), StorageError> {
        if through.index > self.index.purged.index {
            self.index.check_purge(through)?;
            self.index.purge(through);
            self.is_purge_pending = true;
        }
        if self.is_purge_pending {
            self.append_mark(true)?;
        }
        self.remove_segments()
    }

    pub(crate) fn remove_segments(&mut self) -> Result<(), StorageError> {
        while self.segments.len() > 1 && !self.is_purge_pending {
            let Segment { path, header, .. } = &self.segments[0];
            if self.index.frames.front().is_some_and(|frame| frame.segment_id <= header.id) {
                break;
            }
            let next_capacity = self.folder.capacity(self.newest_segment().header.id + 1);
            self.preallocator.recycle(path, header.capacity, next_capacity)?;
            // Flush after each one. If a crash removed the second segment but not the first, the log would
            // look damaged.
            let log = self.folder.layout.log();
            self.folder.disk.sync_folder(&log).map_err(io_error("flush directory", &log))?;
            self.live_files.remove(path);
            self.segments.pop_front();
        }
        Ok(())
    }

    /// Completes a purge that a crash has interrupted. Its segments can contain erased data.
    pub(crate) fn delete_leftovers(&mut self) -> Result<(), StorageError> {
        let count: usize = self.segments.len();
        self.remove_segments()?;
        if self.segments.len() < count { self.erase_purged().map(drop) } else { Ok(()) }
    }

    /// Deletes the files of purged segments instead of reusing them. Returns whether one is still in use.
    pub(crate) fn erase_purged(&mut self) -> Result<bool, StorageError> {
        self.purge(self.index.purged)?;
        let (is_in_use, log) = (self.preallocator.discard_purged()?, self.folder.layout.log());
        self.folder.disk.sync_folder(&log).map_err(io_error("flush directory", &log))?;
        Ok(is_in_use)
    }

    pub(crate) fn needs_mark(&self) -> bool {
        self.needs_mark
    }

    /// Writes a mark: a frame without entries. It proves that all earlier frames were flushed, so damage in
    /// them is not mistaken for an incomplete write.
    pub(crate) fn mark(&mut self) -> Result<(), StorageError> {
        if if_space(self.append_mark(false))?.is_none() {
            self.needs_mark = false;
            // This proof needs no new space.
            if_space(self.note_last_frame())?;
        }
        Ok(())
    }

    fn append_mark(&mut self, is_urgent: bool) -> Result<(), StorageError> {
        self.append_frame(Kind::Mark, self.index.last().index.next(), &[], is_urgent)?;
        self.needs_mark = false;
        Ok(())
    }

    fn note_last_frame(&mut self) -> Result<(), StorageError> {
        if self.hard_state.newest.log_seq < self.last_seq {
            self.hard_state.write(self.hard_state.newest.hard_state, self.last_seq)?;
        }
        Ok(())
    }

    /// Closes the log. Writes a mark, and notes the last frame in HARDSTATE. So the next start detects if the
    /// last segment was replaced with an older copy.
    pub(crate) fn close(&mut self) -> Result<(), StorageError> {
        if self.needs_mark {
            self.mark()?;
        }
        self.note_last_frame()
    }
}

/// The combined effect of several writes.
#[derive(Debug, Default)]
pub(crate) struct WriteGroup {
    pub(crate) hard_state: Option<HardState>,
    pub(crate) truncate_from: Option<LogIndex>,
    pub(crate) entries: Vec<Entries>,
    /// Whether the writes may use the reserve: they vote, truncate, begin a term, or change the members.
    pub(crate) is_urgent: bool,
    /// Whether a membership among the entries announces commands in the first layout.
    has_first_layout: bool,
    /// The highest minor version of these memberships.
    minor: u16,
}

impl WriteGroup {
    /// Combines the writes in order. Returns an error if one of them breaks the contract, before any file is
    /// changed.
    pub(crate) fn new(
        index: &FrameIndex,
        hard_state: HardState,
        writes: &[LogWrite],
    ) -> Result<WriteGroup, StorageError> {
        let mut group = WriteGroup::default();
        let mut term = hard_state.term;
        let mut last = index.last();
        for write in writes {
            if let Some(next) = write.hard_state {
                if next.term < term {
                    let next = next.term;
                    return refuse(format!(
                        "the term in the hard state would decrease from {term} to {next}"
                    ));
                }
                term = next.term;
                group.hard_state = Some(next);
            }
            if let Some(from) = write.truncate_from {
                if from <= index.purged.index {
                    let purged = index.purged;
                    return refuse(format!("truncation from {from}, but the log is purged up to {purged}"));
                }
                last = group.truncate(index, from, last);
            }
            if !write.entries.is_empty() {
                last = check_entries(last, term, &write.entries)?;
                for entry in write.entries.iter() {
                    if let Payload::Membership(membership) = &entry.payload {
                        group.is_urgent = true;
                        group.has_first_layout |= membership.is_first_layout();
                        group.minor = group.minor.max(membership.format_minor());
                    }
                }
                group.entries.push(write.entries.clone());
            }
        }
        group.is_urgent |=
            group.hard_state.is_some() || group.truncate_from.is_some() || last.term > index.last().term;
        let size = |entries: &Entries| entries.size_bytes() + (entries.len() * (DESCRIPTOR_BYTES + 8)) as u64;
        let bytes: u64 = group.entries.iter().map(size).sum();
        if bytes > BODY_BYTES_MAX {
            return refuse(format!("a write of {bytes} bytes is too large; the maximum is {BODY_BYTES_MAX}"));
        }
        Ok(group)
    }

    /// Truncates the entries of the group, and of the log if necessary. Returns the last entry that remains.
    fn truncate(&mut self, index: &FrameIndex, from: LogIndex, last: LogId) -> LogId {
        if from > last.index {
            return last;
        }
        while self.entries.last().is_some_and(|entries| entries[0].id.index >= from) {
            self.entries.pop();
        }
        if let Some(entries) = self.entries.last_mut() {
            let kept = (from.0 - entries[0].id.index.0).min(entries.len() as u64) as usize;
            *entries = entries.slice(0, kept);
            return entries[kept - 1].id;
        }
        let from = self.truncate_from.unwrap_or(index.last().index.next()).min(from);
        if from <= index.last().index {
            self.truncate_from = Some(from);
        }
        let last = from.previous();
        LogId::new(index.terms.term_at(last).unwrap_or_default(), last)
    }
}

/// Checks that the entries may follow `last`. Returns the new last entry.
fn check_entries(mut last: LogId, term: Term, entries: &Entries) -> Result<LogId, StorageError> {
    for entry in entries.iter() {
        let id = entry.id;
        if Some(id.index.0) != last.index.0.checked_add(1) {
            return refuse(format!("entry {id} does not follow {last}"));
        }
        // Raft §5.3: terms never decrease along a log. Raft Figure 2: an entry's term must be on disk before
        // the entry.
        if id.term < last.term {
            return refuse(format!("entry {id} has a lower term than the previous entry, {last}"));
        }
        if id.term > term {
            return refuse(format!(
                "entry {id} has a higher term than the hard state, {term}; write the new term first"
            ));
        }
        last = id;
    }
    Ok(last)
}

pub(crate) fn refuse<T>(sentence: impl Into<String>) -> Result<T, StorageError> {
    Err(StorageError::Contract(sentence.into()))
}

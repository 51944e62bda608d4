//! Reads entries from the disk. Checks the checksum of each entry on every read.

use std::io;

use bytes::Bytes;
use raft_actor::{
    entry::{Entries, Entry},
    storage::StorageError,
    types::LogIndex,
};

use super::{
    frame::{Descriptor, FrameHeader, HEADER_BYTES, descriptors, payloads_at, scramble},
    frame_index::IndexedFrame,
    segment::Segment,
    store::Store,
};
use crate::{error::unreadable, layout::BLOCK_BYTES};

/// How much to read at once. This is small enough to stay in the cache of the processor until it is used.
const READ_BYTES: u64 = 256 << 10;

impl Store {
    /// Returns the entries from `first` to `last`, or as many as fit into `bytes_max`, but at least one.
    pub(crate) fn read(
        &self,
        first: LogIndex,
        last: LogIndex,
        bytes_max: u64,
    ) -> Result<Entries, StorageError> {
        self.index.check_read(first, last)?;
        let frames = &self.index.frames;
        let start = frames.partition_point(|frame| frame.last() < first);
        let behind = frames.get(frames.partition_point(|frame| frame.first <= last));
        let mut read = RangeRead { first, last, bytes_left: bytes_max, entries: Vec::new(), is_full: false };
        let mut buffer = ReadBuffer::default();
        for frame in frames.range(start..) {
            if read.is_full || frame.first > last {
                break;
            }
            let segment = self.segment_of(frame);
            // Read ahead, but not beyond the requested entries.
            let behind = behind.filter(|frame| frame.segment_id == segment.header.id);
            let end = behind.map_or(segment.length, |frame| frame.offset);
            read.add_frame(segment, frame, &mut buffer, end)?;
        }
        Ok(read.entries.into())
    }

    /// Returns the newest entries that fit into `bytes_max`.
    pub(crate) fn newest_entries(&self, bytes_max: u64) -> Result<Entries, StorageError> {
        let last = self.index.last().index;
        let (mut first, mut bytes_left) = (last.next(), bytes_max);
        'frames: for frame in self.index.frames.iter().rev() {
            if bytes_left == 0 {
                break;
            }
            let (_, descriptors) = open_frame(self.segment_of(frame), frame, &mut ReadBuffer::default(), 0)?;
            for descriptor in descriptors.iter().rev() {
                let is_purged = descriptor.id.index <= self.index.purged.index;
                match bytes_left.checked_sub(descriptor.size_bytes()) {
                    Some(left) if !is_purged => (first, bytes_left) = (descriptor.id.index, left),
                    _ => break 'frames,
                }
            }
        }
        if first > last { Ok(Entries::empty()) } else { self.read(first, last, u64::MAX) }
    }

    /// Returns the segment and the frame of an entry that the log contains.
    pub(crate) fn place_of(&self, index: LogIndex) -> (&Segment, IndexedFrame) {
        let frames = &self.index.frames;
        let frame: IndexedFrame = frames[frames.partition_point(|frame| frame.last() < index)];
        (self.segment_of(&frame), frame)
    }

    fn segment_of(&self, frame: &IndexedFrame) -> &Segment {
        let found = self.segments.binary_search_by_key(&frame.segment_id, |segment| segment.header.id);
        &self.segments[found.expect("a segment is deleted only after all of its frames")]
    }
}

/// Reads one entry of a frame.
pub(crate) fn read_entry(
    segment: &Segment,
    frame: &IndexedFrame,
    index: LogIndex,
) -> Result<Entry, StorageError> {
    let mut read: RangeRead =
        RangeRead { first: index, last: index, bytes_left: u64::MAX, entries: Vec::new(), is_full: false };
    read.add_frame(segment, frame, &mut ReadBuffer::default(), 0)?;
    read.entries.pop().ok_or_else(|| damaged(segment, frame, format!("entry {index} is missing")))
}

/// A read in progress.
struct RangeRead {
    first: LogIndex,
    last: LogIndex,
    bytes_left: u64,
    entries: Vec<Entry>,
    /// Whether the next entry would exceed the limit.
    is_full: bool,
}

impl RangeRead {
    /// Adds the requested entries of a frame. Reads ahead up to `end`.
    fn add_frame(
        &mut self,
        segment: &Segment,
        frame: &IndexedFrame,
        buffer: &mut ReadBuffer,
        end: u64,
    ) -> Result<(), StorageError> {
        let end = end.min(frame.offset.saturating_add(self.bytes_left));
        let (header, mut wanted) = open_frame(segment, frame, buffer, end)?;
        wanted.retain(|descriptor| self.first <= descriptor.id.index && descriptor.id.index <= self.last);
        let fitting = wanted.iter().take_while(|descriptor| self.fits(descriptor)).count();
        wanted.truncate(fitting);
        let (Some(first), Some(last)) = (wanted.first(), wanted.last()) else { return Ok(()) };
        let bytes = payloads(segment, frame, &header, (first.start, last.end()), buffer);
        let bytes = bytes.map_err(|source| damaged(segment, frame, unreadable(&source)))?;
        for descriptor in &wanted {
            let entry = descriptor.entry(&bytes, descriptor.start - first.start);
            self.entries.push(entry.map_err(|error| damaged(segment, frame, error.into()))?);
        }
        Ok(())
    }

    /// Returns whether an entry fits into the limit, and counts it. The first entry always fits.
    fn fits(&mut self, descriptor: &Descriptor) -> bool {
        let size = descriptor.size_bytes();
        self.is_full = size > self.bytes_left && descriptor.id.index > self.first;
        self.bytes_left = self.bytes_left.saturating_sub(size);
        !self.is_full
    }
}

/// Reads the header and the descriptors of a frame. Reads ahead up to `end`.
fn open_frame(
    segment: &Segment,
    frame: &IndexedFrame,
    buffer: &mut ReadBuffer,
    end: u64,
) -> Result<(FrameHeader, Vec<Descriptor>), StorageError> {
    let damaged = |detail| damaged(segment, frame, detail);
    let unreadable = |source| damaged(unreadable(&source));
    let block = buffer.read(segment, frame.offset, BLOCK_BYTES, end).map_err(unreadable)?;
    let header = FrameHeader::decode(block, segment.position(frame.offset))
        .filter(|header| header.first_index == frame.first)
        .ok_or_else(|| damaged("the checksum of the header is wrong".to_owned()))?;
    let (offset, length) = (frame.offset + HEADER_BYTES as u64, payloads_at(&header) - HEADER_BYTES as u64);
    let bytes = buffer.read(segment, offset, length, end).map_err(unreadable)?;
    scramble(bytes, header.scramble_key, 0);
    let mut descriptors = descriptors(&header, bytes).map_err(damaged)?;
    // A truncation may have removed the last entries.
    descriptors.truncate(frame.count as usize);
    Ok((header, descriptors))
}

/// Returns a copy of a part of a frame's payloads. So an entry that stays in memory keeps at most its own
/// frame there, and not the whole buffer.
fn payloads(
    segment: &Segment,
    frame: &IndexedFrame,
    header: &FrameHeader,
    (start, end): (u64, u64),
    buffer: &mut ReadBuffer,
) -> io::Result<Bytes> {
    let (start, length) = (payloads_at(header) + start, end - start);
    let unscramble = |bytes: &mut [u8]| scramble(bytes, header.scramble_key, start - HEADER_BYTES as u64);
    if length > READ_BYTES {
        let mut bytes = segment.read(frame.offset + start, length)?;
        unscramble(&mut bytes);
        return Ok(bytes.into());
    }
    let bytes = buffer.read(segment, frame.offset + start, length, 0)?;
    unscramble(bytes);
    Ok(Bytes::copy_from_slice(bytes))
}

fn damaged(segment: &Segment, frame: &IndexedFrame, detail: String) -> StorageError {
    let detail = format!("{detail}, in the frame with entries {} to {}", frame.first, frame.last());
    segment.corrupt(frame.offset, detail)
}

/// Reads ahead in a segment, so that one system call reads many small frames.
#[derive(Debug, Default)]
pub(crate) struct ReadBuffer {
    segment_id: u64,
    offset: u64,
    bytes: Vec<u8>,
}

impl ReadBuffer {
    /// Returns `length` bytes of a segment, starting at `offset`. If they are not in the buffer, reads ahead,
    /// but not beyond `end`. The caller may change the bytes, but must not request the same bytes again
    /// afterwards.
    pub(crate) fn read(
        &mut self,
        segment: &Segment,
        offset: u64,
        length: u64,
        end: u64,
    ) -> io::Result<&mut [u8]> {
        let held = self.offset..self.offset + self.bytes.len() as u64;
        if self.segment_id != segment.header.id || offset < held.start || offset + length > held.end {
            (self.segment_id, self.offset) = (segment.header.id, offset);
            let ahead = length.max(READ_BYTES.min(end.saturating_sub(offset)));
            self.bytes.truncate(ahead as usize);
            if self.bytes.len() < ahead as usize {
                self.bytes = vec![0; ahead as usize];
            }
            if segment.file.read_at(offset, &mut self.bytes).is_err() {
                // The unreadable part may be behind the requested bytes. Read only those.
                self.bytes.truncate(length as usize);
                let read = segment.file.read_at(offset, &mut self.bytes);
                read.inspect_err(|_| self.bytes.clear())?;
            }
        }
        let start = (offset - self.offset) as usize;
        Ok(&mut self.bytes[start..start + length as usize])
    }
}

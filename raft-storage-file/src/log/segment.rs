//! A file of the log. It consists of a header block, the frames, and a last block for the seal.
//!
//! A file gets the name of a segment only after its header was flushed. So every segment has a complete
//! header. The last block is reserved for the seal, so its position is always known.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use raft_actor::{
    storage::StorageError,
    types::{LogId, LogIndex, Term},
};

use super::{
    frame::{FrameHeader, FramePosition, HEADER_BYTES, Kind, encode_frame},
    preallocation::{PreparedSegment, discard_if_full},
};
use crate::{
    disk::{Disk, DiskFile},
    encoding::{crc32c, u32_at, u64_at, u128_at},
    error::{ADVICE, corrupt, io_error, space_error, unknown_format, unreadable},
    layout::{BLOCK_BYTES, FORMAT_MAJOR, FORMAT_MINOR, Layout},
};

const MAGIC: u32 = 0x4753_4652;

/// The first block of a segment. It is never rewritten.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) salt: u32,
    pub(crate) incarnation: u128,
    pub(crate) id: u64,
    /// The size of the file in bytes. [`Segment::create`] sets it.
    pub(crate) capacity: u64,
    /// The index of the first entry, unless the first frame truncates the log.
    pub(crate) first_index: LogIndex,
    /// The term of the entry before it.
    pub(crate) prev_term: Term,
    /// The id of the previous segment, or 0 in the first one.
    pub(crate) prev_id: u64,
    /// Where the valid frames of the previous segment end. Anything after that was never acknowledged.
    pub(crate) prev_length: u64,
    /// The last frame before this segment.
    pub(crate) last_seq: u64,
    pub(crate) purged: LogId,
    pub(crate) hard_state_seq: u64,
}

impl SegmentHeader {
    /// Returns the header for the first segment of an empty log.
    pub(crate) fn first(incarnation: u128, salt: u32) -> SegmentHeader {
        SegmentHeader { salt, incarnation, id: 1, first_index: LogIndex(1), ..SegmentHeader::default() }
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![0; BLOCK_BYTES as usize];
        let mut put = |at: usize, value: &[u8]| bytes[at..at + value.len()].copy_from_slice(value);
        put(0, &MAGIC.to_le_bytes());
        put(8, &FORMAT_MAJOR.to_le_bytes());
        put(10, &FORMAT_MINOR.to_le_bytes());
        put(12, &self.salt.to_le_bytes());
        put(16, &self.incarnation.to_le_bytes());
        put(32, &self.id.to_le_bytes());
        put(40, &self.capacity.to_le_bytes());
        put(48, &self.first_index.0.to_le_bytes());
        put(56, &self.prev_term.0.to_le_bytes());
        put(64, &self.prev_id.to_le_bytes());
        put(72, &self.prev_length.to_le_bytes());
        put(80, &self.last_seq.to_le_bytes());
        put(88, &self.purged.index.0.to_le_bytes());
        put(96, &self.purged.term.0.to_le_bytes());
        put(104, &self.hard_state_seq.to_le_bytes());
        let crc = crc32c(&bytes[8..]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8], path: &Path) -> Result<SegmentHeader, StorageError> {
        if u32_at(bytes, 0) != MAGIC || u32_at(bytes, 4) != crc32c(&bytes[8..]) {
            return Err(corrupt(path, 0, format!("the checksum of the segment's header is wrong; {ADVICE}")));
        }
        let major = u16::from_le_bytes([bytes[8], bytes[9]]);
        if major != FORMAT_MAJOR {
            let detail = format!("it has format {major}, but this program reads format {FORMAT_MAJOR}");
            return Err(unknown_format(path, detail));
        }
        Ok(SegmentHeader {
            salt: u32_at(bytes, 12),
            incarnation: u128_at(bytes, 16),
            id: u64_at(bytes, 32),
            capacity: u64_at(bytes, 40),
            first_index: LogIndex(u64_at(bytes, 48)),
            prev_term: Term(u64_at(bytes, 56)),
            prev_id: u64_at(bytes, 64),
            prev_length: u64_at(bytes, 72),
            last_seq: u64_at(bytes, 80),
            purged: LogId::new(Term(u64_at(bytes, 96)), LogIndex(u64_at(bytes, 88))),
            hard_state_seq: u64_at(bytes, 104),
        })
    }
}

/// An open segment.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) header: SegmentHeader,
    /// Where the next frame goes.
    pub(crate) length: u64,
    /// Whether the file was filled with zeros, so that flushes are fast.
    pub(crate) is_zeroed: bool,
}

impl Segment {
    pub(crate) fn position(&self, offset: u64) -> FramePosition {
        FramePosition { salt: self.header.salt, segment_id: self.header.id, offset }
    }

    /// Where the seal goes. The frames must end before it.
    pub(crate) fn seal_offset(&self) -> u64 {
        self.header.capacity - BLOCK_BYTES
    }

    pub(crate) fn has_room_for(&self, bytes: u64) -> bool {
        self.length + bytes <= self.seal_offset()
    }

    pub(crate) fn read(&self, offset: u64, bytes: u64) -> io::Result<Vec<u8>> {
        let mut buffer = vec![0; bytes as usize];
        self.file.read_at(offset, &mut buffer)?;
        Ok(buffer)
    }

    /// Reports an unreadable place as damage.
    pub(crate) fn unreadable(&self, offset: u64) -> impl FnOnce(io::Error) -> StorageError {
        move |source| self.corrupt(offset, unreadable(&source))
    }

    pub(crate) fn corrupt(&self, offset: u64, detail: impl std::fmt::Display) -> StorageError {
        corrupt(&self.path, offset, format!("{detail}; {ADVICE}"))
    }

    pub(crate) fn unknown_format(&self, offset: u64, detail: &str) -> StorageError {
        unknown_format(&self.path, format!("at offset {offset}, {detail}"))
    }

    /// Returns an error if the block at `offset` begins with an intact frame header of an unknown format.
    pub(crate) fn check_format(&self, block: &[u8], offset: u64) -> Result<(), StorageError> {
        let detail = FrameHeader::unknown_format(block, self.position(offset));
        detail.map_or(Ok(()), |detail| Err(self.unknown_format(offset, &detail)))
    }

    /// Opens an existing segment. Checks that its header matches its name and, if `incarnation` is given, the
    /// directory.
    pub(crate) fn open(
        disk: &dyn Disk,
        path: PathBuf,
        name: (LogIndex, u64),
        incarnation: Option<u128>,
    ) -> Result<Segment, StorageError> {
        let file = disk.open(&path).map_err(io_error("open", &path))?;
        // Flush before reading: the content may only be in the page cache, and must not be used before it is
        // durable.
        file.sync_data().map_err(io_error("flush", &path))?;
        let size = file.size().map_err(io_error("read the size of", &path))?;
        if size < 3 * BLOCK_BYTES {
            return Err(corrupt(&path, size, format!("the segment has only {size} bytes; {ADVICE}")));
        }
        let mut block = vec![0; BLOCK_BYTES as usize];
        file.read_at(0, &mut block)
            .map_err(|source| corrupt(&path, 0, format!("{}; {ADVICE}", unreadable(&source))))?;
        let header = SegmentHeader::decode(&block, &path)?;
        let segment = Segment { path, file, length: BLOCK_BYTES, header, is_zeroed: true };
        let header = &segment.header;
        if incarnation.is_some_and(|incarnation| incarnation != header.incarnation) {
            return Err(segment.corrupt(16, "the segment belongs to another data directory"));
        }
        if (header.first_index, header.id) != name {
            return Err(segment.corrupt(32, format!("its header says that it is segment {:x}", header.id)));
        }
        if header.capacity != size {
            let detail = format!("the file has {size} bytes, but its header says {}", header.capacity);
            return Err(segment.corrupt(size.min(header.capacity), detail));
        }
        Ok(segment)
    }

    /// Checks everything except the frames: the size, the header, and the seal if there must be one.
    pub(crate) fn verify_ends(&self, is_sealed: bool) -> Result<(), StorageError> {
        let (size, capacity) = (self.file.size().map_err(self.unreadable(0))?, self.header.capacity);
        if size != capacity {
            return Err(self.corrupt(size.min(capacity), format!("the file must have {capacity} bytes")));
        }
        let block = self.read(0, BLOCK_BYTES).map_err(self.unreadable(0))?;
        if SegmentHeader::decode(&block, &self.path)? != self.header {
            return Err(self.corrupt(0, "the header belongs to another segment"));
        }
        if is_sealed && self.read_seal()?.is_none() {
            return Err(self.corrupt(self.seal_offset(), "the seal is damaged"));
        }
        Ok(())
    }

    /// Creates a segment from a prepared file: writes the header, flushes it, and renames the file.
    pub(crate) fn create(
        disk: &dyn Disk,
        layout: &Layout,
        prepared: PreparedSegment,
        mut header: SegmentHeader,
    ) -> Result<Segment, StorageError> {
        header.capacity = prepared.capacity;
        let path = layout.segment(header.first_index, header.id);
        let named = (|| {
            prepared.file.write_at(0, &header.encode()).map_err(space_error("write", &prepared.path))?;
            prepared.file.sync_data().map_err(io_error("flush", &prepared.path))?;
            disk.rename(&prepared.path, &path).map_err(space_error("rename", &prepared.path))
        })();
        discard_if_full(disk, &prepared.path, named)?;
        disk.sync_folder(&layout.log()).map_err(io_error("flush directory", &layout.log()))?;
        Ok(Segment { path, file: prepared.file, header, length: BLOCK_BYTES, is_zeroed: prepared.is_zeroed })
    }

    /// Writes the seal. From now on, the log is valid only if the next segment exists.
    pub(crate) fn seal(&self, next: &SegmentHeader) -> Result<(), StorageError> {
        let header = FrameHeader {
            kind: Kind::Seal,
            seq: next.last_seq,
            durable_seq: next.last_seq,
            first_index: next.first_index,
            prev_term: next.prev_term,
            hard_state_seq: next.hard_state_seq,
            purged: next.purged,
            valid_length: next.prev_length,
            next_segment_id: next.id,
            ..FrameHeader::default()
        };
        let mut frame = vec![0; BLOCK_BYTES as usize];
        encode_frame(&mut frame, self.position(self.seal_offset()), header, &[]);
        self.file.write_at(self.seal_offset(), &frame).map_err(space_error("write", &self.path))?;
        self.file.sync_data().map_err(io_error("flush", &self.path))
    }

    /// Reads the seal. Returns `None` if there is none, or if it is incomplete.
    pub(crate) fn read_seal(&self) -> Result<Option<FrameHeader>, StorageError> {
        let block =
            self.read(self.seal_offset(), BLOCK_BYTES).map_err(self.unreadable(self.seal_offset()))?;
        self.check_format(&block, self.seal_offset())?;
        let seal = FrameHeader::decode(&block[..HEADER_BYTES], self.position(self.seal_offset()));
        Ok(seal.filter(|seal| seal.kind == Kind::Seal))
    }
}

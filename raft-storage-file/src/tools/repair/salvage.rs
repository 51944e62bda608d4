//! Finds the intact frames and entries in the segments of a damaged log, also behind the damage.

use std::path::PathBuf;

use raft_actor::{
    entry::Entry,
    storage::StorageError,
    types::{LogId, LogIndex},
};

use crate::{
    encoding::is_zero,
    error::io_error,
    layout::{BLOCK_BYTES, SECTOR_BYTES},
    log::{
        frame::{FrameHeader, FramePosition, Kind, decode_entries, intact_entries, salt_of},
        segment::{Segment, SegmentHeader},
        store::LogFolder,
    },
    tools::inspect::segments_of,
};

/// A frame with an intact header. Seals and the headers of segments count as frames without entries.
pub(super) struct Frame {
    pub(super) header: FrameHeader,
    /// A position in [`Salvage::segments`].
    segment: usize,
    offset: u64,
}

/// What is left of a log.
#[derive(Default)]
pub(super) struct Salvage {
    /// The path and the id of every segment file, from the oldest.
    pub(super) files: Vec<(PathBuf, u64)>,
    segments: Vec<Segment>,
    /// In the order in which they were written.
    pub(super) frames: Vec<Frame>,
    /// Whether the last of `frames` is the last one that the node wrote.
    pub(super) has_end: bool,
}

impl Salvage {
    /// Reads the headers of all frames. `flushed_seq` is a frame that was flushed, according to HARDSTATE.
    pub(super) fn read(folder: &LogFolder, flushed_seq: u64) -> Result<Salvage, StorageError> {
        let mut salvage = Salvage::default();
        for (path, (_, id)) in segments_of(&*folder.disk, &folder.layout) {
            salvage.has_end = match open(folder, path.clone(), id)? {
                Some((segment, has_header)) => salvage.add_segment(segment, has_header)?,
                None => false,
            };
            salvage.files.push((path, id));
        }
        // Damage in the last frame can extend over later ones.
        let is_last = |frame: &Frame| frame.header.seq >= flushed_seq && salvage.is_intact(frame);
        salvage.has_end &= salvage.frames.last().is_some_and(is_last);
        Ok(salvage)
    }

    /// Ends the log before a torn write at this offset of the last segment. It was never acknowledged.
    pub(super) fn drop_torn_write(&mut self, offset: u64) {
        let segments = self.segments.len();
        self.frames.retain(|frame| frame.segment + 1 < segments || frame.offset < offset);
        self.has_end = true;
    }

    /// Returns whether the segment can be the last one: only zeros follow its frames.
    fn add_segment(&mut self, segment: Segment, has_header: bool) -> Result<bool, StorageError> {
        if has_header {
            self.push(mark_of(&segment.header), 0);
        }
        let (mut offset, mut ends_with_zeros) = (BLOCK_BYTES, has_header);
        while offset < segment.header.capacity {
            let block =
                segment.read(offset, BLOCK_BYTES).or_else(|_| segment.read(offset, SECTOR_BYTES as u64));
            let block = block.unwrap_or_default();
            let header = FrameHeader::decode(&block, segment.position(offset));
            match header.filter(|header| offset + header.extent() <= segment.header.capacity) {
                Some(header) => {
                    ends_with_zeros = header.kind != Kind::Seal;
                    let extent = header.extent();
                    self.push(header, offset);
                    offset += extent;
                }
                None => {
                    segment.check_format(&block, offset)?;
                    ends_with_zeros &= block.len() as u64 == BLOCK_BYTES && is_zero(&block);
                    offset += BLOCK_BYTES;
                }
            }
        }
        self.segments.push(segment);
        Ok(ends_with_zeros)
    }

    fn push(&mut self, header: FrameHeader, offset: u64) {
        // A torn write stays in its file, and the next frame gets the same number.
        let has_own_number = offset > 0 && header.kind != Kind::Seal;
        let before = header.seq.saturating_sub(has_own_number.into());
        while self.frames.pop_if(|earlier| earlier.header.seq > before).is_some() {}
        self.frames.push(Frame { header, segment: self.segments.len(), offset });
    }

    fn is_intact(&self, frame: &Frame) -> bool {
        frame.offset == 0 || decode_entries(&frame.header, self.bytes(frame)).is_ok()
    }

    /// Returns the bytes of a frame, with zeros for unreadable sectors.
    fn bytes(&self, frame: &Frame) -> Vec<u8> {
        let (segment, extent) = (&self.segments[frame.segment], frame.header.extent());
        segment.read(frame.offset, extent).unwrap_or_else(|_| {
            let sector = |offset| segment.read(offset, SECTOR_BYTES as u64).unwrap_or(vec![0; SECTOR_BYTES]);
            (frame.offset..frame.offset + extent).step_by(SECTOR_BYTES).flat_map(sector).collect()
        })
    }

    /// Returns the intact entries of a frame, each with the id of the entry before it.
    pub(super) fn entries(&self, frame: &Frame) -> Result<Vec<(LogId, Entry)>, StorageError> {
        if frame.header.entries == 0 {
            return Ok(Vec::new());
        }
        let entries = intact_entries(&frame.header, self.bytes(frame));
        entries.map_err(|detail| self.segments[frame.segment].unknown_format(frame.offset, &detail))
    }

    /// Returns the newest header, or that of an empty log.
    pub(super) fn newest(&self) -> FrameHeader {
        self.frames.last().map(|frame| frame.header.clone()).unwrap_or_default()
    }

    /// Returns the last index of the log after the newest frame.
    pub(super) fn last(&self) -> LogIndex {
        let newest = self.newest();
        LogIndex(newest.first_index.previous().0 + u64::from(newest.entries))
    }
}

fn mark_of(header: &SegmentHeader) -> FrameHeader {
    FrameHeader {
        kind: Kind::Mark,
        seq: header.last_seq,
        first_index: header.first_index,
        prev_term: header.prev_term,
        hard_state_seq: header.hard_state_seq,
        purged: header.purged,
        ..FrameHeader::default()
    }
}

/// Opens a segment despite a wrong size or a damaged header. Also returns whether the header is intact.
/// Returns `None` if the file is not a segment of this log.
fn open(folder: &LogFolder, path: PathBuf, id: u64) -> Result<Option<(Segment, bool)>, StorageError> {
    let file = folder.disk.open_read_only(&path).map_err(io_error("open", &path))?;
    let size = file.size().map_err(io_error("read the size of", &path))?;
    let header = SegmentHeader { id, capacity: size - size % BLOCK_BYTES, ..SegmentHeader::default() };
    let mut segment = Segment { path, file, header, length: BLOCK_BYTES, is_zeroed: true };
    match segment.read(0, BLOCK_BYTES).map(|block| SegmentHeader::decode(&block, &segment.path)) {
        Ok(Ok(header)) => {
            let is_own = (header.incarnation, header.id) == (folder.incarnation, id);
            return Ok(is_own.then_some((Segment { header, ..segment }, true)));
        }
        Ok(Err(error @ StorageError::Refused(_))) => return Err(error),
        _ => {}
    }
    // The first frame and the seal can supply the salt. Any other block may contain a user's bytes.
    for offset in [BLOCK_BYTES, segment.header.capacity.saturating_sub(BLOCK_BYTES)] {
        let Ok(sector) = segment.read(offset, SECTOR_BYTES as u64) else { continue };
        segment.header.salt = salt_of(&sector);
        if FrameHeader::decode(&sector, segment.position(offset)).is_some() {
            return Ok(Some((segment, false)));
        }
    }
    Ok(salt_of_last_frame(&segment).map(|salt| {
        segment.header.salt = salt;
        (segment, false)
    }))
}

/// Returns the salt of the last frames of an open segment. A user's bytes can look like frames, but only
/// inside a real frame, and the search skips each intact frame. So two frames that end the data are real,
/// unless the last real frame is damaged too.
fn salt_of_last_frame(segment: &Segment) -> Option<u32> {
    let (mut offset, mut salts): (u64, [Option<u32>; 2]) = (BLOCK_BYTES, [None; 2]);
    while offset < segment.header.capacity {
        let block: Vec<u8> = segment.read(offset, BLOCK_BYTES).unwrap_or(vec![0; BLOCK_BYTES as usize]);
        let position = FramePosition { salt: salt_of(&block), ..segment.position(offset) };
        let is_intact = |header: &FrameHeader| {
            offset + header.extent() <= segment.header.capacity
                && segment.read(offset, header.extent()).is_ok_and(|it| decode_entries(header, it).is_ok())
        };
        let frame: Option<FrameHeader> = FrameHeader::decode(&block, position).filter(is_intact);
        if !is_zero(&block) {
            salts = [salts[1], frame.as_ref().map(|_| position.salt)];
        }
        offset += frame.map_or(BLOCK_BYTES, |header| header.extent());
    }
    salts[0].filter(|salt| Some(*salt) == salts[1])
}

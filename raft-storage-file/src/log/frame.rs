//! A frame is the unit in which the log is written: a group of entries that are flushed together. A frame is
//! valid as a whole, or not at all.
//!
//! A frame consists of a header of 128 bytes, a descriptor per entry, the payloads, and padding up to a whole
//! block. The checksum of the header includes the segment id and the offset. So a frame is invalid if the
//! disk has written it to the wrong position. The header also contains the checksum of the descriptors, and
//! each descriptor contains the checksum of its entry.
//!
//! No sector of a frame consists of zeros only. If the payloads would cause that, everything after the header
//! is scrambled. Segments are filled with zeros in advance, so a sector of zeros shows that it was never
//! written. This distinguishes an incomplete frame from a damaged one.

use bytes::Bytes;
use raft_actor::{
    entry::{Entries, Entry, Payload},
    membership::Membership,
    types::{ClusterTime, LogId, LogIndex, Term},
};

use crate::{
    encoding::{crc32c, crc32c_of, is_zero, u32_at, u64_at},
    layout::{SECTOR_BYTES, whole_blocks},
};

pub(crate) const HEADER_BYTES: usize = 128;
pub(crate) const DESCRIPTOR_BYTES: usize = 24;
/// The maximum size of a write. Useful writes are much smaller. The limit ensures that lengths can't
/// overflow.
pub(crate) const BODY_BYTES_MAX: u64 = 1 << 30;
const MAGIC: u32 = 0x5246_4c47;
const VERSION: u16 = 1;
const PADDING: u8 = 0xa5;
/// The size of an entry's index, term and kind.
const IDENTITY_BYTES: usize = 17;

/// The purpose of a frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Appends entries to the log.
    #[default]
    Append = 1,
    /// Deletes all entries from `first_index` on, then appends.
    TruncateAppend = 2,
    /// Contains no entries. Proves that all earlier frames were flushed, and records a purge.
    Mark = 3,
    /// Closes a segment and names the next one. It is only in the last block of a segment.
    Seal = 4,
}

/// Why the entries of a frame cannot be read.
#[derive(Debug)]
pub(crate) enum EntryError {
    Damaged(String),
    /// The checksums are correct, so another release has written the entry.
    UnknownFormat(String),
}

impl From<String> for EntryError {
    fn from(detail: String) -> EntryError {
        EntryError::Damaged(detail)
    }
}

impl From<EntryError> for String {
    fn from((EntryError::Damaged(detail) | EntryError::UnknownFormat(detail)): EntryError) -> String {
        detail
    }
}

/// The position of a frame, which is part of its checksum.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FramePosition {
    pub(crate) salt: u32,
    pub(crate) segment_id: u64,
    pub(crate) offset: u64,
}

/// The first 128 bytes of a frame. [`encode_frame`] computes the checksums and the key for scrambling.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    /// The number of the frame, from 1. All segments share one sequence, and a seal has the number of the
    /// last frame.
    pub(crate) seq: u64,
    /// The number of the last frame that was flushed when this one was built.
    pub(crate) durable_seq: u64,
    pub(crate) first_index: LogIndex,
    /// The term of the entry before `first_index`.
    pub(crate) prev_term: Term,
    pub(crate) entries: u32,
    pub(crate) descriptors_crc: u32,
    pub(crate) payload_bytes: u64,
    pub(crate) kind: Kind,
    /// The latest write to HARDSTATE that was flushed.
    pub(crate) hard_state_seq: u64,
    pub(crate) purged: LogId,
    /// The key for scrambling, or 0 if the frame is not scrambled.
    pub(crate) scramble_key: u64,
    /// Only in a seal: where the valid frames of the segment end.
    pub(crate) valid_length: u64,
    /// Only in a seal: the id of the next segment.
    pub(crate) next_segment_id: u64,
}

impl FrameHeader {
    pub(crate) fn body_bytes(&self) -> u64 {
        u64::from(self.entries) * DESCRIPTOR_BYTES as u64 + self.payload_bytes
    }

    /// Sets the number and the size of the entries.
    pub(crate) fn with_entries(self, runs: &[Entries]) -> FrameHeader {
        let entries = || runs.iter().flat_map(|run| run.iter());
        let payload_bytes = entries().map(|entry| padded(payload_length(&entry.payload)) as u64).sum();
        let entries = runs.iter().map(|run| run.len()).sum::<usize>() as u32;
        FrameHeader { entries, payload_bytes, ..self }
    }

    /// The size of the frame in the file, in whole blocks.
    pub(crate) fn extent(&self) -> u64 {
        whole_blocks(HEADER_BYTES as u64 + self.body_bytes())
    }

    fn encode(&self, position: FramePosition) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let mut put = |at: usize, value: &[u8]| bytes[at..at + value.len()].copy_from_slice(value);
        put(0, &(MAGIC ^ position.salt).to_le_bytes());
        put(8, &self.seq.to_le_bytes());
        put(16, &self.durable_seq.to_le_bytes());
        put(24, &self.first_index.0.to_le_bytes());
        put(32, &self.prev_term.0.to_le_bytes());
        put(40, &self.entries.to_le_bytes());
        put(44, &self.descriptors_crc.to_le_bytes());
        put(48, &self.payload_bytes.to_le_bytes());
        put(56, &[self.kind as u8, 0]);
        put(58, &VERSION.to_le_bytes());
        put(64, &self.hard_state_seq.to_le_bytes());
        put(72, &self.purged.index.0.to_le_bytes());
        put(80, &self.purged.term.0.to_le_bytes());
        put(88, &self.scramble_key.to_le_bytes());
        put(96, &self.valid_length.to_le_bytes());
        put(104, &self.next_segment_id.to_le_bytes());
        let crc = header_crc(&bytes, position);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Describes the header at the start of `bytes` if it is intact, but has an unknown version or kind.
    pub(crate) fn unknown_format(bytes: &[u8], position: FramePosition) -> Option<String> {
        let bytes: &[u8; HEADER_BYTES] = bytes.first_chunk()?;
        let (kind, version) = (bytes[56], u16::from_le_bytes([bytes[58], bytes[59]]));
        let is_known = version == VERSION && (Kind::Append as u8..=Kind::Seal as u8).contains(&kind);
        let is_intact =
            u32_at(bytes, 0) == MAGIC ^ position.salt && u32_at(bytes, 4) == header_crc(bytes, position);
        (is_intact && !is_known).then(|| format!("a frame has version {version} and kind {kind}"))
    }

    /// Reads the header at the start of `bytes`. Returns `None` if it is damaged or belongs to another
    /// position.
    pub(crate) fn decode(bytes: &[u8], position: FramePosition) -> Option<FrameHeader> {
        let bytes: &[u8; HEADER_BYTES] = bytes.first_chunk()?;
        if u32_at(bytes, 0) != MAGIC ^ position.salt
            || u32_at(bytes, 4) != header_crc(bytes, position)
            || bytes[58..60] != VERSION.to_le_bytes()
        {
            return None;
        }
        let header = FrameHeader {
            seq: u64_at(bytes, 8),
            durable_seq: u64_at(bytes, 16),
            first_index: LogIndex(u64_at(bytes, 24)),
            prev_term: Term(u64_at(bytes, 32)),
            entries: u32_at(bytes, 40),
            descriptors_crc: u32_at(bytes, 44),
            payload_bytes: u64_at(bytes, 48),
            kind: match bytes[56] {
                1 => Kind::Append,
                2 => Kind::TruncateAppend,
                3 => Kind::Mark,
                4 => Kind::Seal,
                _ => return None,
            },
            hard_state_seq: u64_at(bytes, 64),
            purged: LogId::new(Term(u64_at(bytes, 80)), LogIndex(u64_at(bytes, 72))),
            scramble_key: u64_at(bytes, 88),
            valid_length: u64_at(bytes, 96),
            next_segment_id: u64_at(bytes, 104),
        };
        (header.payload_bytes <= BODY_BYTES_MAX && header.body_bytes() <= BODY_BYTES_MAX).then_some(header)
    }
}

/// Returns the salt of the frame at the start of `bytes`. It is valid only if the header decodes with it.
pub(crate) fn salt_of(bytes: &[u8]) -> u32 {
    u32_at(bytes, 0) ^ MAGIC
}

fn header_crc(bytes: &[u8; HEADER_BYTES], position: FramePosition) -> u32 {
    crc32c_of([&position.segment_id.to_le_bytes(), &position.offset.to_le_bytes(), &bytes[8..]])
}

/// Encodes a frame into `frame`, and overwrites all of it. `header` must come from
/// [`with_entries`](FrameHeader::with_entries) for the same `runs`, and the length of `frame` must be its
/// extent.
pub(crate) fn encode_frame(frame: &mut [u8], position: FramePosition, header: FrameHeader, runs: &[Entries]) {
    let payloads_at = payloads_at(&header) as usize;
    let (mut descriptor, mut start) = (HEADER_BYTES, payloads_at);
    for entry in runs.iter().flat_map(|run| run.iter()) {
        let (kind, length) = put_payload(&mut frame[start..], &entry.payload);
        let crc = entry_crc_in_place(frame, start, length, entry.id, kind);
        let bytes = &mut frame[descriptor..descriptor + DESCRIPTOR_BYTES];
        bytes[0..4].copy_from_slice(&(length as u32).to_le_bytes());
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        bytes[8..16].copy_from_slice(&entry.id.term.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&(entry.time.0 << 8 | u64::from(kind)).to_le_bytes());
        descriptor += DESCRIPTOR_BYTES;
        start += padded(length);
    }
    let body_end = HEADER_BYTES + header.body_bytes() as usize;
    debug_assert_eq!((descriptor, start), (payloads_at, body_end), "the header matches the entries");
    complete_frame(frame, position, header);
}

/// Adds checksums, padding and header to a frame that already has its descriptors and payloads.
#[inline]
fn complete_frame(frame: &mut [u8], position: FramePosition, mut header: FrameHeader) {
    let body_end = HEADER_BYTES + header.body_bytes() as usize;
    header.descriptors_crc = crc32c(&frame[HEADER_BYTES..payloads_at(&header) as usize]);
    header.scramble_key = 0;
    frame[body_end..].fill(PADDING);
    // The header is encoded at the end, so its sector may still contain only zeros. Make sure that the search
    // for such sectors ignores it.
    frame[0] = PADDING;
    while frame.chunks(SECTOR_BYTES).any(is_zero) {
        scramble(&mut frame[HEADER_BYTES..body_end], header.scramble_key, 0);
        header.scramble_key += 1;
        scramble(&mut frame[HEADER_BYTES..body_end], header.scramble_key, 0);
    }
    frame[..HEADER_BYTES].copy_from_slice(&header.encode(position));
}

/// Turns the command at `index` into a no-op. `frame` must contain the whole frame. The bytes of the command
/// stay where they are, so nothing else in the segment moves. Returns the id of the entry and the command.
pub(crate) fn skip_command(
    frame: &mut [u8],
    position: FramePosition,
    header: &FrameHeader,
    index: LogIndex,
) -> Result<(LogId, Bytes), String> {
    let descriptors = open_frame(header, frame)?;
    let number = index.0.wrapping_sub(header.first_index.0) as usize;
    let descriptor = descriptors.get(number).ok_or_else(|| format!("the frame has no entry {index}"))?;
    let command = Bytes::copy_from_slice(descriptor.check(frame, payloads_at(header) + descriptor.start)?);
    match descriptor.kind {
        0 => return Err(format!("entry {} is already a no-op", descriptor.id)),
        1 => {}
        _ => return Err(format!("entry {} changes the members, so it is not a command", descriptor.id)),
    }
    let bytes = &mut frame[HEADER_BYTES + number * DESCRIPTOR_BYTES..][..DESCRIPTOR_BYTES];
    bytes[4..8].copy_from_slice(&entry_crc(descriptor.id, 0, &command).to_le_bytes());
    bytes[16] = 0;
    complete_frame(frame, position, header.clone());
    Ok((descriptor.id, command))
}

/// The space that a payload takes in a frame. Each one starts at a multiple of 8.
fn padded(length: usize) -> usize {
    length.next_multiple_of(8)
}

fn payload_length(payload: &Payload) -> usize {
    match payload {
        Payload::Noop => 0,
        Payload::Command(command) => command.len(),
        Payload::Membership(membership) => membership_bytes(membership).len(),
    }
}

/// Copies a payload to the start of `bytes`, and fills the gap after it with zeros. Returns its kind and its
/// length.
fn put_payload(bytes: &mut [u8], payload: &Payload) -> (u8, usize) {
    let mut put = |payload: &[u8]| {
        let (length, end) = (payload.len(), padded(payload.len()));
        // Clear the whole last word before the payload is copied. This is faster than clearing only the gap.
        if let Some(last) = bytes[..end].last_chunk_mut::<8>() {
            *last = [0; 8];
        }
        bytes[..length].copy_from_slice(payload);
        length
    };
    match payload {
        Payload::Noop => (0, 0),
        Payload::Command(command) => (1, put(command)),
        Payload::Membership(membership) => (2, put(&membership_bytes(membership))),
    }
}

pub(crate) fn membership_bytes(membership: &Membership) -> Vec<u8> {
    postcard::to_vec(membership)
        .expect("a membership consists of sets and strings, which Postcard can always encode")
}

/// The bytes that are added to an entry's checksum before the payload.
fn identity(id: LogId, kind: u8) -> [u8; IDENTITY_BYTES] {
    let mut identity = [kind; IDENTITY_BYTES];
    identity[..8].copy_from_slice(&id.index.0.to_le_bytes());
    identity[8..16].copy_from_slice(&id.term.0.to_le_bytes());
    identity
}

fn entry_crc(id: LogId, kind: u8, payload: &[u8]) -> u32 {
    crc32c_of([&identity(id, kind), payload])
}

/// Computes the same checksum for a payload that is already in a frame. To do so, it temporarily replaces the
/// bytes before the payload, because the checksum of one contiguous piece takes half as long as the checksum
/// of two pieces.
fn entry_crc_in_place(frame: &mut [u8], start: usize, length: usize, id: LogId, kind: u8) -> u32 {
    let bytes = &mut frame[start - IDENTITY_BYTES..start + length];
    let (front, _) = bytes.split_first_chunk_mut().expect("the header comes before the first payload");
    let before: [u8; IDENTITY_BYTES] = std::mem::replace(front, identity(id, kind));
    let crc = crc32c(bytes);
    bytes[..IDENTITY_BYTES].copy_from_slice(&before);
    crc
}

/// Position, length and checksum of an entry's payload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Descriptor {
    pub(crate) id: LogId,
    time: ClusterTime,
    kind: u8,
    length: u32,
    crc: u32,
    /// Where the payload starts, counted from the first payload.
    pub(crate) start: u64,
}

impl Descriptor {
    pub(crate) fn size_bytes(&self) -> u64 {
        32 + if self.kind == 1 { u64::from(self.length) } else { 0 }
    }

    /// Where the next payload starts, counted from the first payload.
    pub(crate) fn end(&self) -> u64 {
        self.start + u64::from(self.length).next_multiple_of(8)
    }

    /// Returns the payload, or an error if it is damaged. The payload starts at offset `at` in `bytes`.
    fn check<'a>(&self, bytes: &'a [u8], at: u64) -> Result<&'a [u8], EntryError> {
        let payload = bytes.get(at as usize..at as usize + self.length as usize);
        let payload = payload.ok_or_else(|| format!("entry {} is longer than its frame", self.id))?;
        if entry_crc(self.id, self.kind, payload) != self.crc {
            return Err(format!("entry {} does not match its checksum", self.id).into());
        }
        match self.kind {
            0..=2 => Ok(payload),
            kind => Err(EntryError::UnknownFormat(format!("entry {} has the kind {kind}", self.id))),
        }
    }

    fn membership(&self, payload: &[u8]) -> Result<Membership, EntryError> {
        let unknown = || format!("the membership in entry {} has neither of the known layouts", self.id);
        Membership::from_stored(payload).ok_or_else(|| EntryError::UnknownFormat(unknown()))
    }

    /// Decodes the entry. Its payload starts at offset `at` in `bytes`.
    pub(crate) fn entry(&self, bytes: &Bytes, at: u64) -> Result<Entry, EntryError> {
        let payload = self.check(bytes, at)?;
        let payload = match self.kind {
            0 => Payload::Noop,
            1 => Payload::Command(bytes.slice_ref(payload)),
            _ => Payload::Membership(Box::new(self.membership(payload)?)),
        };
        Ok(Entry::new(self.id, payload).with_time(self.time))
    }
}

/// Decodes the descriptors of a frame. `bytes` must contain only the descriptors, unscrambled.
pub(crate) fn descriptors(header: &FrameHeader, bytes: &[u8]) -> Result<Vec<Descriptor>, String> {
    if crc32c(bytes) != header.descriptors_crc {
        return Err("the checksum of the descriptors is wrong".to_owned());
    }
    let mut start = 0;
    let mut all = Vec::with_capacity(header.entries as usize);
    for (number, bytes) in bytes.as_chunks::<DESCRIPTOR_BYTES>().0.iter().enumerate() {
        let index = header.first_index.0.saturating_add(number as u64);
        let id = LogId::new(Term(u64_at(bytes, 8)), LogIndex(index));
        let (kind, time) = (bytes[16], ClusterTime(u64_at(bytes, 16) >> 8));
        let (length, crc) = (u32_at(bytes, 0), u32_at(bytes, 4));
        let descriptor = Descriptor { id, time, kind, length, crc, start };
        start = descriptor.end();
        all.push(descriptor);
    }
    if start != header.payload_bytes {
        return Err("the lengths of the payloads do not add up".to_owned());
    }
    Ok(all)
}

/// A summary of the entries in a valid frame.
#[derive(Debug)]
pub(crate) struct FrameSummary {
    /// The last entry of each term.
    pub(crate) terms: Vec<LogId>,
    pub(crate) memberships: Vec<(LogId, Membership)>,
}

/// Checks a whole frame, and unscrambles it in position.
pub(crate) fn check_frame(header: &FrameHeader, frame: &mut [u8]) -> Result<FrameSummary, EntryError> {
    let descriptors = open_frame(header, frame)?;
    let mut memberships = Vec::new();
    for descriptor in &descriptors {
        let payload = descriptor.check(frame, payloads_at(header) + descriptor.start)?;
        if descriptor.kind == 2 {
            memberships.push((descriptor.id, descriptor.membership(payload)?));
        }
    }
    let of_one_term = descriptors.chunk_by(|one, next| one.id.term == next.id.term);
    let terms = of_one_term.filter_map(|run| run.last()).map(|last| last.id).collect();
    Ok(FrameSummary { terms, memberships })
}

/// Decodes all entries of a frame.
pub(crate) fn decode_entries(header: &FrameHeader, mut frame: Vec<u8>) -> Result<Vec<Entry>, EntryError> {
    let descriptors = open_frame(header, &mut frame)?;
    let bytes = Bytes::from(frame);
    let entry = |descriptor: &Descriptor| descriptor.entry(&bytes, payloads_at(header) + descriptor.start);
    descriptors.iter().map(entry).collect()
}

/// Decodes the intact entries of a frame that may be damaged, each with the id of the entry before it. The
/// error describes an unknown format.
pub(crate) fn intact_entries(
    header: &FrameHeader,
    mut frame: Vec<u8>,
) -> Result<Vec<(LogId, Entry)>, String> {
    frame[HEADER_BYTES + header.body_bytes() as usize..].fill(PADDING);
    let descriptors = open_frame(header, &mut frame).unwrap_or_default();
    let (bytes, mut entries) = (Bytes::from(frame), Vec::new());
    let mut previous = LogId::new(header.prev_term, header.first_index.previous());
    for descriptor in descriptors {
        match descriptor.entry(&bytes, payloads_at(header) + descriptor.start) {
            Ok(entry) => entries.push((previous, entry)),
            Err(EntryError::Damaged(_)) => {}
            Err(EntryError::UnknownFormat(detail)) => return Err(detail),
        }
        previous = descriptor.id;
    }
    Ok(entries)
}

/// Unscrambles a frame, and decodes its descriptors.
fn open_frame(header: &FrameHeader, frame: &mut [u8]) -> Result<Vec<Descriptor>, String> {
    let body_end = HEADER_BYTES + header.body_bytes() as usize;
    // Without an early exit, the compiler vectorizes this. A small frame consists mostly of padding.
    if frame[body_end..].iter().fold(0, |bits, byte| bits | (byte ^ PADDING)) != 0 {
        return Err("the padding is damaged".to_owned());
    }
    scramble(&mut frame[HEADER_BYTES..body_end], header.scramble_key, 0);
    descriptors(header, &frame[HEADER_BYTES..payloads_at(header) as usize])
}

/// Returns the offset of the first payload in a frame.
pub(crate) fn payloads_at(header: &FrameHeader) -> u64 {
    HEADER_BYTES as u64 + u64::from(header.entries) * DESCRIPTOR_BYTES as u64
}

/// Scrambles or unscrambles a part of a frame, which consists of words of 8 bytes. `from` is its position
/// after the header. Key 0 changes nothing.
pub(crate) fn scramble(body: &mut [u8], key: u64, from: u64) {
    if key == 0 {
        return;
    }
    let (words, rest) = body.as_chunks_mut::<8>();
    debug_assert!(from.is_multiple_of(8) && rest.is_empty(), "scrambling works on whole words");
    for (word, position) in words.iter_mut().zip(from / 8 + 1..) {
        // The mixing function of splitmix64. The mask of each word can be computed on its own.
        let mut mask = key.wrapping_add(position.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        mask = (mask ^ (mask >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mask = (mask ^ (mask >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mask ^= mask >> 31;
        *word = (u64::from_le_bytes(*word) ^ mask).to_le_bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POSITION: FramePosition = FramePosition { salt: 5, segment_id: 3, offset: 8192 };

    #[test]
    fn a_frame_is_read_back_and_does_not_depend_on_earlier_content_of_the_buffer() {
        let mut random = fastrand::Rng::with_seed(3);
        let membership = Membership::new([(raft_actor::types::NodeId(1), "host:1".to_owned())]).unwrap();
        for count in 0..120 {
            let payload = |index: u64| match random.u32(0..12) {
                0 => Payload::Noop,
                1 => Payload::Membership(Box::new(membership.clone())),
                _ => Payload::Command(vec![(index % 3) as u8; random.usize(0..700)].into()),
            };
            let entries = (1..=count).map(payload).collect::<Vec<_>>().into_iter().zip(1..);
            let entries =
                entries.map(|(payload, index)| Entry::new(LogId::new(Term(2), LogIndex(index)), payload));
            let entries: Vec<Entry> = entries.collect();
            let (one, other) = entries.split_at(count as usize / 3);
            let runs: [Entries; 2] = [one.to_vec().into(), other.to_vec().into()];
            let header =
                FrameHeader { first_index: LogIndex(1), ..FrameHeader::default() }.with_entries(&runs);
            let bytes = header.extent() as usize;
            let frames = [0, 0xff, 0x5a].map(|earlier| {
                let mut frame = vec![earlier; bytes];
                encode_frame(&mut frame, POSITION, header.clone(), &runs);
                frame
            });
            assert!(frames[0] == frames[1] && frames[0] == frames[2], "{count} entries");
            assert!(!frames[0].chunks(SECTOR_BYTES).any(is_zero), "{count} entries");
            let header = FrameHeader::decode(&frames[0], POSITION).unwrap();
            assert_eq!(header.extent() as usize, bytes);
            assert_eq!(decode_entries(&header, frames[0].clone()).unwrap(), entries);
        }
    }
}

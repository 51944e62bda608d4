//! Opens the log after a restart, and decides which data is valid.
//!
//! Every decision follows one rule: data is removed only if it was certainly never acknowledged. Each frame
//! is written after the previous one was flushed, so only the last frame can be incomplete after a crash. If
//! anything later exists (a frame, a seal, a segment, or a HARDSTATE that refers to the frame), the frame was
//! complete once. An incomplete frame contains a sector of zeros, because segments are filled with zeros in
//! advance, and complete frames never contain such a sector. Everything else is damage, and the error names
//! the file and the offset.
//!
//! The exception is a *leftover*: an old segment without any entry of the log. A copy of a directory that was
//! made in two passes has such segments, often incomplete ones. The log opens without them.

use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use raft_actor::{
    entry::{Entries, LogState},
    membership::Membership,
    storage::StorageError,
    types::{LogId, LogIndex},
};

use super::{
    aside::put_aside,
    frame::{EntryError, FrameHeader, FrameSummary, HEADER_BYTES, Kind, check_frame},
    frame_index::{FrameIndex, IndexedFrame},
    hard_state::HardStateFile,
    preallocation::PreparedSegment,
    read::ReadBuffer,
    segment::{Segment, SegmentHeader},
    store::{LogFolder, Store},
};
use crate::{
    Options,
    disk::{Disk, Lock},
    encoding::is_zero,
    error::{ADVICE, corrupt, io_error, space_error, unreadable},
    identity::{Contents, Identity, Meta, check_set_aside, shorten},
    layout::{BLOCK_BYTES, Layout, LogName, SECTOR_BYTES, is_foreign},
};

/// How much to read at once when looking for data after the last valid frame.
const REST_BYTES: u64 = 1 << 20;

/// A log whose directory is locked. It has not been read yet.
#[derive(Debug)]
pub(crate) struct LockedLog {
    folder: LogFolder,
    lock: Lock,
}

impl LockedLog {
    /// Locks the directory and checks its owner. Creates the log if there is none.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        folder: &Path,
        identity: Identity,
        options: Options,
        contents: Contents,
    ) -> Result<LockedLog, StorageError> {
        let layout = Layout::of(folder);
        disk.create_folder(folder).map_err(space_error("create directory", folder))?;
        let lock = lock(&*disk, &layout)?;
        let meta = Meta::read(&*disk, &layout)?;
        match &meta {
            Some(meta) => meta.check(identity, folder).and(meta.check_contents(contents, folder))?,
            None => check_set_aside(&*disk, &layout, identity)?,
        }
        let mut random = options.seed.map_or_else(fastrand::Rng::new, fastrand::Rng::with_seed);
        let meta = meta.unwrap_or_else(|| Meta::new(identity, random.u128(..), contents));
        let folder = LogFolder { disk, layout, options, incarnation: meta.incarnation };
        if !meta.is_complete {
            create(&folder, meta)?;
        }
        Ok(LockedLog { folder, lock })
    }

    /// Opens an existing log without checking its owner, for tools. A tool that changes nothing passes a
    /// read-only disk.
    pub(crate) fn open_for_tool(
        disk: Arc<dyn Disk>,
        folder: &Path,
        meta: &Meta,
    ) -> Result<LockedLog, StorageError> {
        let layout = Layout::of(folder);
        let lock = lock(&*disk, &layout)?;
        let folder = LogFolder { disk, layout, options: Options::for_tools(), incarnation: meta.incarnation };
        Ok(LockedLog { folder, lock })
    }

    /// Reads the whole log, and prepares it for new entries.
    pub(crate) fn recover(self) -> Result<(Store, LogState), StorageError> {
        let (disk, segments) = (self.folder.disk.clone(), self.folder.layout.log());
        self.check()?.start().inspect(|_| disk.set_mark(&segments, 1))
    }

    /// Reads and checks the whole log. Restores damaged copies, and adds a seal if a crash has prevented it.
    pub(crate) fn check(self) -> Result<CheckedLog, StorageError> {
        let LockedLog { folder, lock } = self;
        let (disk, layout) = (&*folder.disk, &folder.layout);
        disk.sync_folder(layout.folder()).map_err(io_error("flush directory", layout.folder()))?;
        let hard_state = HardStateFile::open(disk, layout.hard_state(), folder.incarnation)?;
        let (segments, scan, end, leftovers) = read_without_leftovers(&folder, hard_state.newest.log_seq)?;
        let log = CheckedLog { folder, lock, hard_state, segments, scan, end };
        log.check_hard_state()?;
        remove_spares(&log.folder)?;
        // Only a repair writes a later segment that has no predecessor. If it was interrupted, the old
        // segments hold the only copy of the entries that it has dropped.
        let first = &log.segments[0].header;
        let is_from_repair = first.prev_length == 0 && first.id > 1;
        for (_, _, path) in leftovers {
            if is_from_repair {
                let aside = put_aside(&*log.folder.disk, &path)?;
                tracing::warn!(
                    path = %aside.display(),
                    "renamed an old segment that a repair has replaced"
                );
                continue;
            }
            tracing::warn!(
                path = %path.display(),
                "removing an old segment that contains no entry of the log"
            );
            log.folder.disk.remove(&path).map_err(io_error("remove", &path))?;
        }
        Ok(log)
    }
}

pub(crate) fn lock(disk: &dyn Disk, layout: &Layout) -> Result<Lock, StorageError> {
    let lock = disk.lock(&layout.lock()).map_err(space_error("lock", &layout.lock()))?;
    if let Lock::InUse { by } = &lock {
        return Err(StorageError::Refused(format!(
            "the directory {} is in use by process {by}; stop that process first, or use another directory",
            layout.folder().display()
        )));
    }
    Ok(lock)
}

/// Creates a log. META records whether the creation is complete, so that an interrupted creation is not
/// mistaken for lost files.
pub(crate) fn create(folder: &LogFolder, mut meta: Meta) -> Result<(), StorageError> {
    let (disk, layout) = (&*folder.disk, &folder.layout);
    meta.write(disk, layout)?;
    disk.create_folder(&layout.log()).map_err(space_error("create directory", &layout.log()))?;
    let names: Vec<String> = disk.list(&layout.log()).map_err(io_error("list", &layout.log()))?;
    for name in names.iter().filter(|name| !is_foreign(name)) {
        let path = layout.log().join(name);
        disk.remove(&path).map_err(io_error("remove", &path))?;
    }
    HardStateFile::create(disk, layout.hard_state(), folder.incarnation)?;
    create_first_segment(folder)?;
    disk.sync_folder(layout.folder()).map_err(io_error("flush directory", layout.folder()))?;
    meta.is_complete = true;
    meta.write(disk, layout)
}

/// Creates the first segment of an empty log.
fn create_first_segment(folder: &LogFolder) -> Result<(), StorageError> {
    let (disk, layout) = (&*folder.disk, &folder.layout);
    let prepared = PreparedSegment::create(disk, &layout.spare(0), folder.capacity(1))?;
    let header = SegmentHeader::first(folder.incarnation, folder.salt(1));
    Segment::create(disk, layout, prepared, header).map(drop)
}

/// The id, the first index and the path of a segment.
type SegmentName = (u64, LogIndex, PathBuf);

/// Reads the log. After damage, it tries again with the later segments alone. If they contain every entry
/// that is not purged, the earlier ones are leftovers, which it also returns. Otherwise, it reports the first
/// damage.
fn read_without_leftovers(
    folder: &LogFolder,
    flushed_seq: u64,
) -> Result<(VecDeque<Segment>, Scan, LogEnd, Vec<SegmentName>), StorageError> {
    let mut names = list_segments(folder)?;
    let (mut start, mut first_error) = (0, None);
    loop {
        let error = match read_segments(folder, &names[start..], flushed_seq) {
            Ok((segments, scan, end)) => {
                scan.check_start(&segments[0]).map_err(|error| first_error.unwrap_or(error))?;
                names.truncate(start);
                check_leftovers(folder, &names, scan.hard_state_seq)?;
                return Ok((segments, scan, end, names));
            }
            Err(error) => error,
        };
        let StorageError::Corrupt { path: damaged, .. } = &error else { return Err(error) };
        let next = names.iter().position(|(_, _, path)| path == damaged).map(|number| number + 1);
        match next.filter(|next| *next < names.len()) {
            Some(next) => (start, first_error) = (next, first_error.or(Some(error))),
            None => return Err(first_error.unwrap_or(error)),
        }
    }
}

/// Checks that no leftover is newer than the log, which refers to the write `hard_state_seq`. A repair of
/// release 0.1.2 can start again with segment 1, so the highest ids can belong to an older log.
fn check_leftovers(
    folder: &LogFolder,
    leftovers: &[SegmentName],
    hard_state_seq: u64,
) -> Result<(), StorageError> {
    for (id, first, path) in leftovers {
        let segment =
            match Segment::open(&*folder.disk, path.clone(), (*first, *id), Some(folder.incarnation)) {
                Err(StorageError::Corrupt { .. }) => continue,
                opened => opened?,
            };
        let frames = read_valid_frames(&segment, segment.seal_offset());
        let newest = frames.last().map_or(segment.header.hard_state_seq, |(it, _)| it.hard_state_seq);
        if newest > hard_state_seq {
            // This is not reported as damage, because a repair would keep the older log too.
            return Err(StorageError::Refused(format!(
                "{} is newer than the segments with higher ids, so the directory mixes two logs; copy the \
                 original again into an empty directory, or replace the node",
                path.display()
            )));
        }
    }
    Ok(())
}

fn read_segments(
    folder: &LogFolder,
    names: &[SegmentName],
    flushed_seq: u64,
) -> Result<(VecDeque<Segment>, Scan, LogEnd), StorageError> {
    let mut segments = open_segments(folder, names)?;
    let mut scan = Scan::new(&segments[0].header);
    read_sealed_segments(&mut scan, &mut segments, folder.options.recovery_threads())?;
    let last = segments.len() - 1;
    let end = scan.read_last_segment(&mut segments[last], flushed_seq)?;
    check_seals(&segments, end)?;
    Ok((segments, scan, end))
}

/// Lists the segments, from the oldest.
fn list_segments(folder: &LogFolder) -> Result<Vec<SegmentName>, StorageError> {
    let (disk, path) = (&*folder.disk, folder.layout.log());
    disk.sync_folder(&path).map_err(io_error("flush directory", &path))?;
    let mut names = Vec::new();
    for name in disk.list(&path).map_err(io_error("list", &path))? {
        let path = path.join(&name);
        match LogName::parse(&name) {
            LogName::Segment { first, id } => names.push((id, first, path)),
            LogName::Spare | LogName::PutAside => {}
            LogName::Unknown if is_foreign(&name) => {}
            LogName::Unknown => {
                tracing::warn!(
                    path = %path.display(),
                    "ignoring an unknown file"
                )
            }
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// Opens the segments, and checks that none is missing between the first and the last.
fn open_segments(folder: &LogFolder, names: &[SegmentName]) -> Result<VecDeque<Segment>, StorageError> {
    let (disk, path) = (&*folder.disk, folder.layout.log());
    let mut segments: VecDeque<Segment> = VecDeque::new();
    for (id, first, path) in names.iter().cloned() {
        if let Some(before) = segments.back()
            && before.header.id + 1 != id
        {
            let missing = name_of_next(before)?;
            let detail = format!("segment {missing} is missing before {}; {ADVICE}", path.display());
            return Err(corrupt(&before.path, before.seal_offset(), detail));
        }
        let segment = Segment::open(disk, path, (first, id), Some(folder.incarnation))?;
        let prev_id = segment.header.prev_id;
        if prev_id + 1 != id {
            return Err(
                segment.corrupt(64, format!("segment {id:x} names segment {prev_id:x} as the previous one"))
            );
        }
        segments.push_back(segment);
    }
    if segments.is_empty() {
        return Err(corrupt(&path, 0, format!("all segments are missing; {ADVICE}")));
    }
    Ok(segments)
}

/// Spares contain no data: a file gets the name of a segment before its first frame.
fn remove_spares(folder: &LogFolder) -> Result<(), StorageError> {
    let log = folder.layout.log();
    let names = folder.disk.list(&log).map_err(io_error("list", &log))?;
    for name in names.iter().filter(|name| LogName::parse(name) == LogName::Spare) {
        let path = log.join(name);
        folder.disk.remove(&path).map_err(io_error("remove", &path))?;
    }
    Ok(())
}

/// Returns the name of the segment after this one, as far as it is known.
fn name_of_next(segment: &Segment) -> Result<String, StorageError> {
    let id = segment.header.id + 1;
    Ok(match segment.read_seal()? {
        Some(seal) => format!("{:020}-{id:016x}.seg", seal.first_index.0),
        None => format!("*-{id:016x}.seg"),
    })
}

/// Reads all segments except the last one, in order. Meanwhile, other threads check the following segments.
fn read_sealed_segments(
    scan: &mut Scan,
    segments: &mut VecDeque<Segment>,
    threads: usize,
) -> Result<(), StorageError> {
    let last = segments.len() - 1;
    let ahead = if threads > 1 { threads } else { 0 };
    thread::scope(|scope| {
        let mut checks = VecDeque::new();
        for number in 0..last {
            while number + checks.len() < last.min(number + ahead) {
                let next = number + checks.len();
                let (segment, end) = (segments[next].clone(), segments[next + 1].header.prev_length);
                let thread = thread::Builder::new().name("raft-log-open".to_owned());
                checks.push_back(thread.spawn_scoped(scope, move || read_valid_frames(&segment, end)));
            }
            // Frames that no thread has checked are read here.
            let checked = checks.pop_front().and_then(|check| check.ok()?.join().ok()).unwrap_or_default();
            let next = segments[number + 1].header.clone();
            scan.read_sealed_segment(&mut segments[number], &next, checked)?;
        }
        Ok(())
    })
}

/// Checks that every segment except the last one has a seal that names the next one. One seal can be missing:
/// if a crash came after the last segment was created, but before the previous one was sealed. Then the last
/// segment is still empty, and the seal is written now.
fn check_seals(segments: &VecDeque<Segment>, end: LogEnd) -> Result<(), StorageError> {
    for (segment, next) in segments.iter().zip(segments.iter().skip(1)) {
        let is_last = next.header.id == segments[segments.len() - 1].header.id;
        match segment.read_seal()? {
            Some(seal)
                if seal.next_segment_id == next.header.id
                    && seal.valid_length == next.header.prev_length
                    && seal.seq == next.header.last_seq => {}
            None if is_last && next.length == BLOCK_BYTES && end == LogEnd::Clean => {
                segment.seal(&next.header)?
            }
            _ => {
                let detail = format!("the seal that names segment {} is damaged", next.path.display());
                return Err(segment.corrupt(segment.seal_offset(), detail));
            }
        }
    }
    Ok(())
}

/// How the last segment ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogEnd {
    /// With zeros, or at the end of the segment.
    Clean,
    /// With an incomplete frame of this many bytes, which was never flushed.
    Torn(u64),
}

/// A log that was read completely and is valid.
#[derive(Debug)]
pub(crate) struct CheckedLog {
    folder: LogFolder,
    lock: Lock,
    pub(crate) hard_state: HardStateFile,
    pub(crate) segments: VecDeque<Segment>,
    pub(crate) scan: Scan,
    pub(crate) end: LogEnd,
}

impl CheckedLog {
    /// Checks that neither HARDSTATE nor the log was replaced with an older copy.
    fn check_hard_state(&self) -> Result<(), StorageError> {
        let (newest, path) = (self.hard_state.newest, &self.hard_state.path);
        let Scan { index, last_seq, hard_state_seq, .. } = &self.scan;
        if newest.seq < *hard_state_seq {
            let detail = format!(
                "term and vote are from write {}, but the log refers to write {hard_state_seq}; an older \
                 copy of this file was restored; {ADVICE}",
                newest.seq
            );
            return Err(corrupt(path, 8, detail));
        }
        if newest.hard_state.term < index.last().term && !index.frames.is_empty() {
            let detail = format!(
                "the term is {}, but the last entry of the log is {}; the file and the log do not belong \
                 together; {ADVICE}",
                newest.hard_state.term,
                index.last()
            );
            return Err(corrupt(path, 16, detail));
        }
        if newest.log_seq > *last_seq {
            let last = &self.segments[self.segments.len() - 1];
            let detail = format!(
                "the log ends with frame {last_seq} and entry {}, but frame {} was flushed before; {ADVICE}",
                index.last(),
                newest.log_seq
            );
            return Err(corrupt(&last.path, last.length, detail));
        }
        Ok(())
    }

    fn start(self) -> Result<(Store, LogState), StorageError> {
        self.write_again()?;
        let CheckedLog { folder, lock, hard_state, segments, scan, end } = self;
        let Scan { index, last_seq, memberships, .. } = scan;
        let mut state = LogState {
            incarnation: shorten(folder.incarnation),
            hard_state: hard_state.newest.hard_state,
            terms: index.terms.clone(),
            memberships,
            tail: Entries::empty(),
        };
        let tail_bytes = folder.options.tail_bytes;
        let mut store = Store::new(folder, lock, hard_state, index, segments, last_seq);
        state.tail = store.newest_entries(tail_bytes)?;
        if let LogEnd::Torn(bytes) = end {
            let segment = store.newest_segment();
            tracing::warn!(
                path = %segment.path.display(),
                offset = segment.length,
                bytes,
                last = %state.last(),
                "removing an incomplete write, which is normal after a crash"
            );
            // The incomplete frame stays in the file. The next segment's header says where the valid frames
            // end.
            store.leave_segment()?;
        }
        Ok((store, state))
    }

    /// Writes the last frame and HARDSTATE again, and flushes them. If their flush had failed before the
    /// restart, the system may treat the cached pages as clean: they can be read, but no later flush writes
    /// them, and a power failure would lose them. Everything before them was flushed successfully.
    fn write_again(&self) -> Result<(), StorageError> {
        self.hard_state.put(self.hard_state.newest)?;
        let Some((segment_id, offset, bytes)) = self.scan.last_frame else { return Ok(()) };
        let last = &self.segments[self.segments.len() - 1];
        if last.header.id == segment_id {
            let frame = last.read(offset, bytes).map_err(last.unreadable(offset))?;
            last.file.write_at(offset, &frame).map_err(space_error("write", &last.path))?;
            return last.file.sync_data().map_err(io_error("flush", &last.path));
        }
        match self.segments.iter().rev().nth(1) {
            Some(before) => before.seal(&last.header),
            None => Ok(()),
        }
    }
}

/// Reads frames in order, and collects what they say about the log.
#[derive(Debug)]
pub(crate) struct Scan {
    pub(crate) index: FrameIndex,
    pub(crate) last_seq: u64,
    /// The last frame: the id of its segment, its offset and its length.
    last_frame: Option<(u64, u64, u64)>,
    /// The latest write to HARDSTATE that any frame or header refers to.
    hard_state_seq: u64,
    pub(crate) memberships: Vec<(LogId, Membership)>,
    buffer: ReadBuffer,
}

/// The data at the offset where the next frame should be.
enum Found {
    Frame(FrameHeader, FrameSummary),
    /// A valid header with damaged entries. `sector_missing` is true if one of the sectors was never written.
    DamagedEntries {
        detail: String,
        sector_missing: bool,
    },
    /// A sector of zeros.
    Zeros,
    /// An intact frame that this program does not understand.
    UnknownFormat(String),
    /// Any other data.
    NoFrame,
}

impl Scan {
    fn new(first: &SegmentHeader) -> Scan {
        let base = LogId::new(first.prev_term, first.first_index.previous());
        Scan {
            index: FrameIndex::starting_at(base),
            last_seq: first.last_seq,
            last_frame: None,
            hard_state_seq: 0,
            memberships: Vec::new(),
            buffer: ReadBuffer::default(),
        }
    }

    /// Reads a segment that is not the last one. All of it was flushed before the next one was created, so
    /// any damage is an error. `checked` contains the first frames, if another thread has already read them.
    fn read_sealed_segment(
        &mut self,
        segment: &mut Segment,
        next: &SegmentHeader,
        checked: Vec<(FrameHeader, FrameSummary)>,
    ) -> Result<(), StorageError> {
        self.enter(segment)?;
        for (header, summary) in &checked {
            self.accept(segment, header, summary)?;
        }
        while segment.length < next.prev_length {
            match self.next_frame(segment)? {
                Found::Frame(header, summary) => self.accept(segment, &header, &summary)?,
                damage => return Err(self.damaged(segment, damage.detail())),
            }
        }
        if segment.length != next.prev_length || self.last_seq != next.last_seq {
            let detail =
                format!("the segment ends with frame {} instead of frame {}", self.last_seq, next.last_seq);
            return Err(segment.corrupt(segment.length, detail));
        }
        Ok(())
    }

    /// Reads the last segment, and decides how it ends. `flushed_seq` is a frame that was flushed, according
    /// to HARDSTATE.
    fn read_last_segment(&mut self, segment: &mut Segment, flushed_seq: u64) -> Result<LogEnd, StorageError> {
        self.enter(segment)?;
        if let Some(seal) = segment.read_seal()? {
            let name = format!("{:020}-{:016x}.seg", seal.first_index.0, seal.next_segment_id);
            let detail = format!("the next segment, {name}, is missing");
            return Err(segment.corrupt(segment.seal_offset(), detail));
        }
        while segment.has_room_for(BLOCK_BYTES) {
            match self.next_frame(segment)? {
                Found::Frame(header, summary) => self.accept(segment, &header, &summary)?,
                found => return self.decide_end(segment, &found, flushed_seq),
            }
        }
        Ok(LogEnd::Clean)
    }

    /// Decides whether a missing frame is the end of the log, an incomplete write, or damage. All cases are
    /// in `tests/README.md`.
    fn decide_end(&self, segment: &Segment, found: &Found, flushed_seq: u64) -> Result<LogEnd, StorageError> {
        let expected = self.last_seq + 1;
        let rest = Rest::read(segment, expected)?;
        let what = found.detail();
        if let Some((offset, seq)) = rest.evidence {
            let detail = format!("{what}, but frame {seq} at offset {offset} proves that it was flushed");
            return Err(self.damaged(segment, &detail));
        }
        if flushed_seq >= expected {
            return Err(self.damaged(segment, &format!("{what}, but HARDSTATE proves that it was flushed")));
        }
        match found {
            Found::Zeros if rest.data_end == segment.length => Ok(LogEnd::Clean),
            Found::Zeros | Found::DamagedEntries { sector_missing: true, .. } => {
                Ok(LogEnd::Torn(rest.data_end - segment.length))
            }
            _ => Err(self.damaged(segment, &format!("{what}, and the write may have been acknowledged"))),
        }
    }

    /// Checks that no segment is missing before `first`.
    fn check_start(&self, first: &Segment) -> Result<(), StorageError> {
        let (base, purged) = (self.index.base(), self.index.purged);
        if base.index <= purged.index {
            return Ok(());
        }
        let (id, from, to) = (first.header.prev_id, purged.index.next(), base.index);
        let detail = format!("segment *-{id:016x}.seg with entries {from} to {to} is missing; {ADVICE}");
        Err(corrupt(&first.path, 64, detail))
    }

    /// Checks that a segment continues the log.
    fn enter(&mut self, segment: &Segment) -> Result<(), StorageError> {
        let header = &segment.header;
        self.hard_state_seq = self.hard_state_seq.max(header.hard_state_seq);
        if header.purged.index > self.index.purged.index {
            self.index.purge(header.purged);
        }
        let last = LogId::new(header.prev_term, header.first_index.previous());
        if last != self.index.last() || header.last_seq != self.last_seq {
            let detail = format!(
                "the segment starts after entry {last} and frame {}, but the log before it ends with \
                 entry {} and frame {}",
                header.last_seq,
                self.index.last(),
                self.last_seq
            );
            return Err(segment.corrupt(48, detail));
        }
        Ok(())
    }

    fn next_frame(&mut self, segment: &Segment) -> Result<Found, StorageError> {
        let found = find_frame(&mut self.buffer, segment, segment.length, self.last_seq + 1);
        match found.map_err(|source| self.damaged(segment, &unreadable(&source)))? {
            Found::UnknownFormat(detail) => Err(segment.unknown_format(segment.length, &detail)),
            found => Ok(found),
        }
    }

    /// Adds a valid frame to the log.
    fn accept(
        &mut self,
        segment: &mut Segment,
        header: &FrameHeader,
        summary: &FrameSummary,
    ) -> Result<(), StorageError> {
        let offset = segment.length;
        self.index.begin_frame(header).map_err(|detail| segment.corrupt(offset, detail))?;
        if header.kind == Kind::TruncateAppend {
            self.memberships.retain(|(id, _)| id.index < header.first_index);
        }
        for id in &summary.terms {
            self.index.terms.push(*id);
        }
        self.memberships.extend(summary.memberships.iter().cloned());
        let purged = self.index.purged.index;
        self.memberships.retain(|(id, _)| id.index > purged);
        self.index.push_frame(IndexedFrame {
            segment_id: segment.header.id,
            offset,
            first: header.first_index,
            count: header.entries,
        });
        self.hard_state_seq = self.hard_state_seq.max(header.hard_state_seq);
        self.last_seq = header.seq;
        self.last_frame = Some((segment.header.id, offset, header.extent()));
        segment.length += header.extent();
        Ok(())
    }

    fn damaged(&self, segment: &Segment, what: &str) -> StorageError {
        let detail = format!(
            "{what} (in frame {}, which starts with entry {} or an earlier one; this entry and all later \
             ones may be lost)",
            self.last_seq + 1,
            self.index.last().index.next()
        );
        segment.corrupt(segment.length, detail)
    }
}

impl Found {
    fn detail(&self) -> &str {
        match self {
            Found::DamagedEntries { detail, .. } | Found::UnknownFormat(detail) => detail,
            Found::Zeros => "zeros instead of a frame",
            Found::Frame(..) | Found::NoFrame => "there is no valid frame",
        }
    }
}

/// Reads the frames at the start of a segment, as long as they are valid on their own. Other threads do this
/// in advance. Afterwards, [`Scan`] checks that the segment continues the log, and reports any damage.
fn read_valid_frames(segment: &Segment, end: u64) -> Vec<(FrameHeader, FrameSummary)> {
    let (mut buffer, mut frames) = (ReadBuffer::default(), Vec::new());
    let (mut offset, mut seq) = (segment.length, segment.header.last_seq);
    while offset < end
        && let Ok(Found::Frame(header, summary)) = find_frame(&mut buffer, segment, offset, seq + 1)
    {
        (offset, seq) = (offset + header.extent(), header.seq);
        frames.push((header, summary));
    }
    frames
}

/// Checks a frame that was flushed, and returns its length.
pub(crate) fn verify_frame(
    buffer: &mut ReadBuffer,
    segment: &Segment,
    offset: u64,
    seq: u64,
) -> Result<u64, StorageError> {
    match find_frame(buffer, segment, offset, seq).map_err(segment.unreadable(offset))? {
        Found::Frame(header, _) => Ok(header.extent()),
        damage => Err(segment.corrupt(offset, damage.detail())),
    }
}

/// Reads the frame at `offset`, which should have the number `seq`.
fn find_frame(buffer: &mut ReadBuffer, segment: &Segment, offset: u64, seq: u64) -> io::Result<Found> {
    let block = buffer.read(segment, offset, BLOCK_BYTES, segment.header.capacity)?;
    let Some(header) = FrameHeader::decode(&block[..HEADER_BYTES], segment.position(offset)) else {
        if let Some(detail) = FrameHeader::unknown_format(block, segment.position(offset)) {
            return Ok(Found::UnknownFormat(detail));
        }
        return Ok(if is_zero(&block[..SECTOR_BYTES]) { Found::Zeros } else { Found::NoFrame });
    };
    let extent = header.extent();
    if header.seq != seq || offset + extent > segment.seal_offset() || header.kind == Kind::Seal {
        return Ok(Found::NoFrame);
    }
    let frame = buffer.read(segment, offset, extent, segment.header.capacity)?;
    match check_frame(&header, frame) {
        Ok(summary) => Ok(Found::Frame(header, summary)),
        Err(EntryError::UnknownFormat(detail)) => Ok(Found::UnknownFormat(detail)),
        Err(EntryError::Damaged(detail)) => {
            // The check has unscrambled the bytes in the buffer, so read them again.
            let sector_missing = segment.read(offset, extent)?.chunks(SECTOR_BYTES).any(is_zero);
            Ok(Found::DamagedEntries { detail, sector_missing })
        }
    }
}

/// The data after the last valid frame.
struct Rest {
    /// A later frame which proves that the missing one was flushed: its offset and its number.
    evidence: Option<(u64, u64)>,
    /// Where the data ends. Only zeros follow.
    data_end: u64,
}

impl Rest {
    fn read(segment: &Segment, expected_seq: u64) -> Result<Rest, StorageError> {
        let mut rest = Rest { evidence: None, data_end: segment.length };
        let mut offset = segment.length;
        while offset < segment.header.capacity {
            let length = (segment.header.capacity - offset).min(REST_BYTES);
            let bytes = segment.read(offset, length).map_err(segment.unreadable(offset))?;
            for (number, block) in bytes.chunks(BLOCK_BYTES as usize).enumerate() {
                if is_zero(block) {
                    continue;
                }
                let offset = offset + number as u64 * BLOCK_BYTES;
                if let Some(last) = block.iter().rposition(|byte| *byte != 0) {
                    rest.data_end = offset + last as u64 + 1;
                }
                segment.check_format(block, offset)?;
                let frame = FrameHeader::decode(&block[..HEADER_BYTES], segment.position(offset));
                if let Some(frame) = frame.filter(|frame| frame.durable_seq >= expected_seq) {
                    rest.evidence = rest.evidence.or(Some((offset, frame.seq)));
                }
            }
            offset += length;
        }
        Ok(rest)
    }
}

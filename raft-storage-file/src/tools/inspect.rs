//! Checks a data directory without changing it.
//!
//! To find out whether a node can open its log, this module runs the code that opens it, on a disk that
//! discards all writes. So the check and the node always agree. In addition, it reads each segment on its
//! own, to show all damaged places. Damage is not an error: the [`Report`] describes it.

use std::{
    collections::BTreeMap,
    path::{self, Path, PathBuf},
    sync::Arc,
};

use raft_actor::{
    entry::{Entry, Payload},
    internal::{
        execution::{Executed, is_switched},
        read_receipt,
    },
    storage::StorageError,
    types::{ClusterId, GroupId, HardState, LogId, LogIndex, NodeId, Term},
};
use serde::Serialize;

use super::{
    data_folder::{DataFolder, has_all_snapshots, snapshots_next_to},
    read_only_disk::ReadOnlyDisk,
    shared_log,
};
use crate::{
    disk::Disk,
    encoding::is_zero,
    error::{ADVICE, unreadable},
    identity::{Contents, Identity, Meta},
    layout::{BLOCK_BYTES, Layout, LogName},
    log::{
        frame::{EntryError, FrameHeader, HEADER_BYTES, Kind, decode_entries},
        recovery::{LockedLog, LogEnd},
        segment::Segment,
    },
    shared::{
        member::Member,
        record::{self, Key},
        store::{SharedStore, unknown_record},
    },
    snapshots::snapshot_file::SnapshotFile,
};

/// Checks a data directory, or only its log or its snapshots. The directory of a group includes its shared
/// log.
///
/// # Errors
///
/// [`StorageError::Refused`] if the directory contains neither a log nor snapshots, and [`StorageError::Io`]
/// if it cannot be listed.
pub fn inspect(disk: &Arc<dyn Disk>, folder: &Path) -> Result<Report, StorageError> {
    let DataFolder { logs, snapshots } = DataFolder::find(&**disk, folder)?;
    let (members, logs): (Vec<Member>, Vec<PathBuf>) = shared_log::split(disk, logs);
    let mut logs: Vec<LogReport> = logs.iter().map(|log| inspect_log(disk, log)).collect();
    let shared: Option<Result<SharedStore, Verdict>> =
        members.first().map(|member| shared_log::open_around(disk, member, false).map_err(Verdict::from));
    logs.extend(shared.iter().flat_map(|shared| members.iter().map(move |it| inspect_member(shared, it))));
    let snapshots: Vec<SnapshotReport> = snapshots.iter().map(|it| inspect_snapshot(&**disk, it)).collect();
    for log in logs.iter_mut().filter(|log| log.folder != folder) {
        if let Some(verdict) = missing_snapshot(&**disk, log, &snapshots) {
            log.verdict = verdict;
        }
    }
    Ok(Report { logs, snapshots })
}

/// Returns the damage if a compacted log has lost its snapshot. A damaged snapshot has its own verdict.
fn missing_snapshot(disk: &dyn Disk, log: &LogReport, snapshots: &[SnapshotReport]) -> Option<Verdict> {
    let purged: LogId = log.content.filter(|_| has_all_snapshots(disk, &log.folder))?.purged;
    let may_cover = |it: &SnapshotReport| {
        it.verdict != Verdict::Unfinished && it.last.is_none_or(|last| last.index >= purged.index)
    };
    let file: PathBuf = log.folder.with_file_name("snapshots");
    let detail: String =
        format!("the snapshot up to {purged} or later is missing; if you can't put it back, {ADVICE}");
    (purged.index > LogIndex(0) && !snapshots.iter().any(may_cover)).then_some(Verdict::Damaged {
        file,
        offset: 0,
        detail,
    })
}

/// Receives a record, and the bytes of its command if it has one.
type Each<'a> = &'a mut dyn FnMut(Record, Option<&[u8]>);

/// Passes every frame and every entry of the logs in a directory to `each`, including damaged places. For
/// the directory of a group in a shared log, it leaves out the other groups.
///
/// # Errors
///
/// The same as for [`inspect`], [`StorageError::Refused`] if a file has an unknown format, and
/// [`StorageError::Io`] if a segment cannot be opened.
pub fn dump(disk: &Arc<dyn Disk>, folder: &Path, each: Each<'_>) -> Result<(), StorageError> {
    let found: Vec<PathBuf> = DataFolder::find(&**disk, folder)?.logs;
    let is_one_log: bool = found.len() == 1;
    let (members, logs): (Vec<Member>, Vec<PathBuf>) = shared_log::split(disk, found);
    let only: Option<Key> = members.first().filter(|_| is_one_log).map(|member| member.key);
    for log in logs {
        let disk = ReadOnlyDisk::new(disk);
        let mut view: View = match Meta::read_from(&disk, &Layout::of(&log).meta()) {
            Err(error @ StorageError::Refused(_)) => return Err(error),
            Ok(Some(meta)) if meta.contents == Contents::Records => View::Records(only),
            _ => View::Entries { logs_rows: has_switched_snapshot(&disk, &log) },
        };
        for (path, name) in segments_of(&disk, &Layout::of(&log)) {
            match Segment::open(&disk, path.clone(), name, None) {
                Ok(segment) => dump_segment(&segment, &mut view, each)?,
                Err(error @ StorageError::Corrupt { .. }) => {
                    each(Record::Damage { file: path, offset: 0, bytes: 0, what: error.to_string() }, None)
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// Returns whether a snapshot next to a log is that of a store that logs rows.
fn has_switched_snapshot(disk: &dyn Disk, log: &Path) -> bool {
    let files: Option<Vec<PathBuf>> = snapshots_next_to(disk, &path::absolute(log).unwrap_or_default());
    let mut snapshots = files.iter().flatten().filter_map(|it| SnapshotFile::open(disk, it, None).ok());
    snapshots.any(|it| it.snapshot.membership.logs_rows())
}

/// What the entries of a log are.
#[derive(Clone, Copy)]
enum View {
    /// Only a membership shows that a store logs rows, because other commands can begin with any bytes.
    Entries { logs_rows: bool },
    /// The records of all groups, or of one.
    Records(Option<Key>),
}

/// Describes a group in a shared log.
fn inspect_member(shared: &Result<SharedStore, Verdict>, member: &Member) -> LogReport {
    let state = shared.as_ref().map_err(Verdict::clone).and_then(|shared| Ok(shared.log_state(member)?));
    LogReport {
        folder: member.layout.folder().to_owned(),
        owner: Some(member.meta.identity.into()),
        content: state.as_ref().ok().map(|state| LogContent {
            hard_state: state.hard_state,
            purged: state.purged(),
            last: state.last(),
        }),
        verdict: state.err().unwrap_or(Verdict::Valid),
        segments: Vec::new(),
        changes: Vec::new(),
    }
}

/// Finds the segments by their file names, and sorts them by id. Returns the path, the first index and the id
/// of each.
pub(crate) fn segments_of(disk: &dyn Disk, layout: &Layout) -> Vec<(PathBuf, (LogIndex, u64))> {
    let names = disk.list(&layout.log()).unwrap_or_default();
    let mut found: Vec<_> = names
        .iter()
        .filter_map(|name| match LogName::parse(name) {
            LogName::Segment { first, id } => Some((layout.log().join(name), (first, id))),
            LogName::Spare | LogName::PutAside | LogName::Unknown => None,
        })
        .collect();
    found.sort_unstable_by_key(|(_, (_, id))| *id);
    found
}

/// Returns the last address of each node in the readable memberships of a log.
pub(crate) fn logged_addresses(disk: &Arc<dyn Disk>, log: &Path) -> BTreeMap<NodeId, String> {
    let (disk, layout, mut addresses) = (ReadOnlyDisk::new(disk), Layout::of(log), BTreeMap::new());
    let is_shared =
        matches!(Meta::read_from(&disk, &layout.meta()), Ok(Some(it)) if it.contents == Contents::Records);
    let mut add = |entry: &Entry| {
        if let Payload::Membership(membership) = &entry.payload {
            addresses.extend(membership.addresses());
        }
    };
    let mut each = |piece| match piece {
        Piece::Frame(_, _, entries) if is_shared => {
            let records = entries.iter().filter_map(record::Record::decode);
            records.for_each(|record| record.entries.iter().for_each(&mut add));
        }
        Piece::Frame(_, _, entries) => entries.iter().for_each(&mut add),
        Piece::Damage(..) => {}
    };
    for (path, name) in segments_of(&disk, &layout) {
        // The other segments may still name a member.
        let _ = Segment::open(&disk, path, name, None)
            .and_then(|segment| for_each_piece(&segment, end_of_frames(&segment)?.1, &mut each));
    }
    addresses
}

pub(crate) fn inspect_log(disk: &Arc<dyn Disk>, folder: &Path) -> LogReport {
    let disk = ReadOnlyDisk::new(disk);
    let layout = Layout::of(folder);
    let mut report = LogReport {
        folder: folder.to_owned(),
        verdict: Verdict::Valid,
        owner: None,
        content: None,
        segments: Vec::new(),
        changes: Vec::new(),
    };
    let mut unknown_format = None;
    for (path, name) in segments_of(&disk, &layout) {
        let segment = Segment::open(&disk, path.clone(), name, None).and_then(|it| inspect_segment(&it));
        if let Err(StorageError::Refused(detail)) = &segment {
            unknown_format.get_or_insert_with(|| detail.clone());
        }
        report.segments.push(match segment {
            Ok(segment) => segment,
            Err(error) => SegmentReport {
                file: path,
                first_index: name.0,
                id: name.1,
                unreadable: Some(error.to_string()),
                ..SegmentReport::default()
            },
        });
    }
    report.verdict = match Meta::read(&disk, &layout) {
        Ok(None) => Verdict::Unfinished,
        Ok(Some(meta)) => {
            report.owner = Some(meta.identity.into());
            if meta.is_complete { open_log(&disk, folder, &meta, &mut report) } else { Verdict::Unfinished }
        }
        Err(error) => error.into(),
    };
    // A node stops at the first damage. A repair would also remove the unknown data behind it.
    if let (Verdict::Damaged { .. }, Some(detail)) = (&report.verdict, unknown_format) {
        report.verdict = Verdict::Unknown { detail };
    }
    report.changes = disk.changes();
    report
}

/// Opens the log like a node. Adds its content to the report.
fn open_log(disk: &ReadOnlyDisk, folder: &Path, meta: &Meta, report: &mut LogReport) -> Verdict {
    let checked = LockedLog::open_for_tool(Arc::new(disk.clone()), folder, meta).and_then(LockedLog::check);
    let log = match checked {
        Ok(log) => log,
        Err(error) => return error.into(),
    };
    let index = &log.scan.index;
    report.content = Some(LogContent {
        hard_state: log.hard_state.newest.hard_state,
        purged: index.purged,
        last: index.last(),
    });
    match (log.end, log.segments.back()) {
        (LogEnd::Torn(bytes), Some(segment)) => {
            if let Some(last) = report.segments.last_mut() {
                // The verdict describes this damage. None of it was acknowledged.
                last.damaged.clear();
            }
            Verdict::Torn { file: segment.path.clone(), offset: segment.length, bytes }
        }
        _ => Verdict::Valid,
    }
}

pub(crate) fn inspect_snapshot(disk: &dyn Disk, path: &Path) -> SnapshotReport {
    let file = path.to_owned();
    let (owner, last, size_bytes) = (None, None, 0);
    if path.extension().is_some_and(|extension| extension == "part") {
        return SnapshotReport { file, verdict: Verdict::Unfinished, owner, last, size_bytes };
    }
    let opened = SnapshotFile::open(disk, path, None);
    match opened.and_then(|snapshot| snapshot.verify().map(|()| snapshot)) {
        Ok(SnapshotFile { owner, snapshot, .. }) => SnapshotReport {
            file,
            verdict: Verdict::Valid,
            owner: Some(owner.into()),
            last: Some(snapshot.last),
            size_bytes: snapshot.size_bytes,
        },
        Err(error) => SnapshotReport { file, verdict: error.into(), owner, last, size_bytes },
    }
}

/// A part of a segment.
enum Piece {
    /// A valid frame at this offset.
    Frame(u64, FrameHeader, Vec<Entry>),
    /// Offset, length and description of a damaged place.
    Damage(u64, u64, String),
}

/// Passes all parts up to `end` to `each`, except for the zeros at the end. Fails at an unknown format.
fn for_each_piece(segment: &Segment, end: u64, each: &mut dyn FnMut(Piece)) -> Result<(), StorageError> {
    let mut offset = BLOCK_BYTES;
    let mut bad: Option<(u64, String)> = None;
    let mut zeros = 0;
    while offset < end {
        let mut step = BLOCK_BYTES;
        let found = find_frame(segment, offset, end);
        zeros = if matches!(found, Ok(None)) { zeros + BLOCK_BYTES } else { 0 };
        match found {
            Ok(Some((header, entries))) => {
                if let Some((start, what)) = bad.take() {
                    each(Piece::Damage(start, offset - start, what));
                }
                step = header.extent();
                each(Piece::Frame(offset, header, entries));
            }
            Ok(None) => _ = bad.get_or_insert((offset, "zeros".to_owned())),
            Err(EntryError::Damaged(what)) => _ = bad.get_or_insert((offset, what)),
            Err(EntryError::UnknownFormat(detail)) => return Err(segment.unknown_format(offset, &detail)),
        }
        offset += step;
    }
    if let Some((start, what)) = bad
        && offset - zeros > start
    {
        each(Piece::Damage(start, offset - zeros - start, what));
    }
    Ok(())
}

/// Reads the frame at `offset`. Returns `None` if the block there has only zeros.
fn find_frame(
    segment: &Segment,
    offset: u64,
    end: u64,
) -> Result<Option<(FrameHeader, Vec<Entry>)>, EntryError> {
    let read = |offset, bytes| segment.read(offset, bytes).map_err(|source| unreadable(&source));
    let mut frame = read(offset, BLOCK_BYTES)?;
    let Some(header) = FrameHeader::decode(&frame[..HEADER_BYTES], segment.position(offset)) else {
        return match FrameHeader::unknown_format(&frame, segment.position(offset)) {
            _ if is_zero(&frame) => Ok(None),
            Some(detail) => Err(EntryError::UnknownFormat(detail)),
            None => Err(EntryError::Damaged("there is no valid frame".to_owned())),
        };
    };
    if offset + header.extent() > end || header.kind == Kind::Seal {
        return Err(EntryError::Damaged("the frame does not fit into the segment".to_owned()));
    }
    frame.extend(read(offset + BLOCK_BYTES, header.extent() - BLOCK_BYTES)?);
    decode_entries(&header, frame).map(|entries| Some((header, entries)))
}

/// Returns the seal, if there is one, and the offset where the frames end.
fn end_of_frames(segment: &Segment) -> Result<(Option<FrameHeader>, u64), StorageError> {
    let seal = match segment.read_seal() {
        Err(StorageError::Corrupt { .. }) => None,
        seal => seal?,
    };
    let end = seal.as_ref().map_or(segment.seal_offset(), |seal| seal.valid_length);
    Ok((seal, end.min(segment.seal_offset())))
}

/// Counts the frames and entries of a segment, and lists the damage.
fn inspect_segment(segment: &Segment) -> Result<SegmentReport, StorageError> {
    let (seal, end) = end_of_frames(segment)?;
    let header = &segment.header;
    let mut report = SegmentReport {
        file: segment.path.clone(),
        bytes: header.capacity,
        id: header.id,
        first_index: header.first_index,
        sealed: seal.is_some(),
        ..SegmentReport::default()
    };
    let mut next = header.first_index;
    // The last damaged place, as long as no later frame shows which entries it contained.
    let mut open: Option<Damage> = None;
    for_each_piece(segment, end, &mut |piece| match piece {
        Piece::Frame(_, header, entries) => {
            if let Some(damage) = open.take() {
                report.damaged.push(damage.up_to(header.first_index));
            }
            report.frames += 1;
            report.entries += entries.len() as u64;
            next = LogIndex(header.first_index.0 + u64::from(header.entries));
        }
        Piece::Damage(offset, bytes, what) => {
            open = Some(Damage { offset, bytes, what, first_lost: next, last_lost: None });
        }
    })?;
    if let Some(damage) = open {
        report.damaged.push(match &seal {
            Some(seal) => damage.up_to(seal.first_index),
            None => damage,
        });
    }
    Ok(report)
}

/// Passes every frame, entry and damaged place to `each`.
fn dump_segment(segment: &Segment, view: &mut View, each: Each<'_>) -> Result<(), StorageError> {
    let (_, end) = end_of_frames(segment)?;
    let mut unknown: Option<StorageError> = None;
    for_each_piece(segment, end, &mut |piece| match piece {
        Piece::Frame(offset, header, entries) => {
            let frame = Record::Frame {
                file: segment.path.clone(),
                offset,
                number: header.seq,
                flushed: header.durable_seq,
                kind: match header.kind {
                    Kind::Append => "append",
                    Kind::TruncateAppend => "truncate and append",
                    Kind::Mark => "mark",
                    Kind::Seal => "seal",
                },
                first_index: header.first_index,
                entries: header.entries,
                purged: header.purged,
            };
            each(frame, None);
            for entry in &entries {
                match (&mut *view, record::Record::decode(entry)) {
                    (View::Entries { logs_rows }, _) => {
                        *logs_rows |= is_switched(entry);
                        dump_entry(&segment.path, offset, entry, *logs_rows, each);
                    }
                    (View::Records(only), Some(record)) if only.is_some_and(|key| key != record.key) => {}
                    (View::Records(_), Some(record)) => dump_record(&segment.path, offset, &record, each),
                    (View::Records(_), None) => {
                        unknown.get_or_insert_with(|| segment.unknown_format(offset, &unknown_record(entry)));
                    }
                }
            }
        }
        Piece::Damage(offset, bytes, what) => {
            each(Record::Damage { file: segment.path.clone(), offset, bytes, what }, None);
        }
    })?;
    unknown.map_or(Ok(()), Err)
}

fn dump_record(path: &Path, offset: u64, record: &record::Record, each: Each<'_>) {
    let record::State { hard_state, purged, last } = record.state;
    let group = record.key.group;
    each(Record::Group { file: path.to_owned(), offset, group, hard_state, purged, last }, None);
    record.entries.iter().for_each(|entry| dump_entry(path, offset, entry, false, each));
}

fn dump_entry(path: &Path, offset: u64, entry: &Entry, logs_rows: bool, each: Each<'_>) {
    let command = if let Payload::Command(command) = &entry.payload { Some(&command[..]) } else { None };
    each(record_of(path, offset, entry, logs_rows), command.filter(|_| read_receipt(entry).is_none()));
}

fn record_of(path: &Path, offset: u64, entry: &Entry, logs_rows: bool) -> Record {
    let hex = |bytes: &[u8]| -> String { bytes.iter().map(|byte| format!("{byte:02x}")).collect() };
    let (kind, payload) = match &entry.payload {
        Payload::Noop => ("no-op", String::new()),
        Payload::Command(command) => match read_receipt(entry) {
            Some((build, results)) => {
                let results = results.iter().map(|(index, hash)| format!(" {index}:{hash:08x}"));
                ("receipt", format!("of build {build:08x}{}", String::from_iter(results)))
            }
            None if logs_rows && Executed::of(entry).is_some() => ("executed", hex(command)),
            None => ("command", hex(command)),
        },
        Payload::Membership(membership) => {
            let suffix: &str = if membership.logs_rows() { ", logs rows" } else { "" };
            ("membership", format!("{membership:?}{suffix}"))
        }
    };
    Record::Entry { file: path.to_owned(), offset, index: entry.id.index, term: entry.id.term, kind, payload }
}

/// The state of a data directory.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// The logs, with term and vote.
    pub logs: Vec<LogReport>,
    /// The snapshots, including unfinished ones.
    pub snapshots: Vec<SnapshotReport>,
}

impl Report {
    /// Returns the worst of all verdicts.
    pub fn verdict(&self) -> Verdict {
        let logs = self.logs.iter().map(|log| &log.verdict);
        let all = logs.chain(self.snapshots.iter().map(|snapshot| &snapshot.verdict));
        all.max_by_key(|verdict| verdict.exit_code()).cloned().unwrap_or(Verdict::Valid)
    }
}

/// The result if a node opened the log or the snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "is", rename_all = "lowercase")]
#[non_exhaustive]
pub enum Verdict {
    /// It opens, and nothing is missing.
    Valid,
    /// It opens without its last write, which was incomplete and certainly never acknowledged.
    #[allow(missing_docs, reason = "the names are self-explanatory")]
    Torn { file: PathBuf, offset: u64, bytes: u64 },
    /// A crash or a broken transfer interrupted its creation. The node completes it or creates it again.
    Unfinished,
    /// It does not open: a file is damaged or missing.
    Damaged {
        /// The damaged file, or the directory that lacks a file.
        file: PathBuf,
        /// The position of the damage in the file, in bytes.
        offset: u64,
        /// A description of the damage, the affected entries, and what to do.
        detail: String,
    },
    /// It could not be checked, for example because it is in use or has an unknown format.
    #[allow(missing_docs, reason = "the names are self-explanatory")]
    Unknown { detail: String },
}

impl Verdict {
    /// The exit code of `raft-storage verify`: 0 for valid or unfinished, 1 for torn, 2 for damaged, 3 for
    /// unknown.
    pub fn exit_code(&self) -> u8 {
        match self {
            Verdict::Valid | Verdict::Unfinished => 0,
            Verdict::Torn { .. } => 1,
            Verdict::Damaged { .. } => 2,
            Verdict::Unknown { .. } => 3,
        }
    }
}

impl From<StorageError> for Verdict {
    fn from(error: StorageError) -> Verdict {
        match error {
            StorageError::Corrupt { path, offset, detail } => Verdict::Damaged { file: path, offset, detail },
            other => Verdict::Unknown { detail: other.to_string() },
        }
    }
}

/// The state of a log, with term and vote.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct LogReport {
    /// The directory of the log.
    pub folder: PathBuf,
    /// The result if a node opened it.
    pub verdict: Verdict,
    /// The node that owns it. `None` if META cannot be read.
    pub owner: Option<Owner>,
    /// Term, vote and the range of entries. `None` if the log is damaged.
    pub content: Option<LogContent>,
    /// The segments, sorted by id.
    pub segments: Vec<SegmentReport>,
    /// The changes that a node would make when it opens the log, for example "remove spare-1".
    pub changes: Vec<String>,
}

/// The node that owns a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Owner {
    pub cluster_id: ClusterId,
    pub node_id: NodeId,
}

impl From<Identity> for Owner {
    fn from(identity: Identity) -> Owner {
        Owner { cluster_id: identity.cluster_id, node_id: identity.node_id }
    }
}

/// The content of a valid log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LogContent {
    /// Term, vote and fence.
    pub hard_state: HardState,
    /// The last entry that was purged. The log starts after it.
    pub purged: LogId,
    /// The newest entry.
    pub last: LogId,
}

/// The state of one segment, checked on its own.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct SegmentReport {
    /// The path of the file.
    pub file: PathBuf,
    /// The size of the file.
    pub bytes: u64,
    /// The number of the segment: 1, 2, 3 and so on.
    pub id: u64,
    /// The index of its first entry.
    pub first_index: LogIndex,
    /// Whether it ends with a seal, which names the next segment.
    pub sealed: bool,
    /// The number of valid frames.
    pub frames: u64,
    /// The number of entries in these frames, including entries that were replaced later.
    pub entries: u64,
    /// The damaged places.
    pub damaged: Vec<Damage>,
    /// The reason if the segment cannot be read at all.
    pub unreadable: Option<String>,
}

/// A damaged place in a segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Damage {
    /// The position in the file, in bytes.
    pub offset: u64,
    /// The length in bytes, in whole blocks.
    pub bytes: u64,
    /// A description of the damage, for example "there is no valid frame".
    pub what: String,
    /// The first entry that may be lost.
    pub first_lost: LogIndex,
    /// The last entry that may be lost. `None` if no later frame shows which entry this is.
    pub last_lost: Option<LogIndex>,
}

impl Damage {
    fn up_to(self, next: LogIndex) -> Damage {
        Damage { last_lost: Some(next.previous()), ..self }
    }
}

/// The state of one snapshot.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct SnapshotReport {
    /// The path of the file.
    pub file: PathBuf,
    /// Whether the whole file is valid.
    pub verdict: Verdict,
    /// The node that owns it. `None` if it is damaged or unfinished.
    pub owner: Option<Owner>,
    /// The last entry that it covers. `None` if it is damaged or unfinished.
    pub last: Option<LogId>,
    /// The size of the state in the snapshot, without headers.
    pub size_bytes: u64,
}

/// One item of a [`dump`]. `file` is the path of the segment, and `offset` a position in it, in bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "is", rename_all = "lowercase")]
#[non_exhaustive]
#[allow(missing_docs, reason = "the other names are self-explanatory")]
pub enum Record {
    /// A valid frame.
    Frame {
        file: PathBuf,
        offset: u64,
        /// The number of the frame. All segments of a log share one sequence.
        number: u64,
        /// The newest frame that was already flushed when this frame was written.
        flushed: u64,
        /// "append", "truncate and append", "mark" or "seal".
        kind: &'static str,
        /// The index of its first entry. In a mark, the index of the next entry.
        first_index: LogIndex,
        entries: u32,
        /// The last entry that was purged before this frame was written.
        purged: LogId,
    },
    /// An entry of the previous frame, or of the previous record.
    Entry {
        file: PathBuf,
        /// The position of its frame.
        offset: u64,
        index: LogIndex,
        term: Term,
        /// "no-op", "command", "executed", "receipt" or "membership".
        kind: &'static str,
        /// A command or an executed entry in hexadecimal, or a receipt or a membership as text.
        payload: String,
    },
    /// A damaged place.
    Damage {
        file: PathBuf,
        offset: u64,
        /// The length, in whole blocks.
        bytes: u64,
        /// A description of the damage.
        what: String,
    },
    /// A record of a shared log, with the state of its group. The entries of the record follow.
    Group {
        file: PathBuf,
        /// The position of its frame.
        offset: u64,
        group: GroupId,
        hard_state: HardState,
        /// The group's log consists of the entries after `purged`, up to `last`.
        purged: LogId,
        last: LogIndex,
    },
}

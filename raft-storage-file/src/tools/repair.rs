//! Repairs the data directory of a stopped node.
//!
//! * [`repair`] copies the intact entries to a new segment, and puts the old files aside. The leader then
//!   sends what is missing.
//! * [`SelfRepair`] does that before a node starts, once a leader has responded.
//! * [`set_aside`] renames a directory that cannot be repaired, so that a new node can start in its place.
//! * [`skip_command`] replaces a command with a no-op if no version of the application can apply it.
//!
//! Each function can be interrupted at any time, and called again. Nothing is deleted.

mod groups;
mod own_log;
mod plan;
mod replica;
mod rewrite;
mod salvage;
mod shared;
mod snapshots;
mod unattended;
mod volumes;
mod watched_disk;

use std::{
    path::{self, Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use raft_actor::{
    Membership,
    entry::Entry,
    internal::read_receipt,
    storage::StorageError,
    types::{HardState, LogId, LogIndex},
};

pub use self::unattended::SelfRepair;
use self::{rewrite::DamagedLog, snapshots::Snapshots};
use super::{
    data_folder::DataFolder,
    inspect::{LogReport, Report, Verdict, inspect},
    read_only_disk::{ReadOnlyDisk, disk_for},
    shared_log,
};
use crate::{
    Options,
    disk::{Disk, Lock},
    error::io_error,
    identity::{Contents, Meta},
    layout::{BLOCK_BYTES, Layout},
    log::{
        applied::AppliedFile,
        aside::put_aside,
        frame::{self, FrameHeader, HEADER_BYTES},
        preallocation::PreparedSegment,
        recovery::{LockedLog, lock},
        segment::Segment,
        store::LogFolder,
    },
    shared::member::Member,
};

/// How much to copy at once.
const COPY_BYTES: u64 = 1 << 20;

/// The result of [`repair`], or of its dry run.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Repaired {
    /// The damage that was found.
    pub why: Verdict,
    /// The entries that are left: those after the first id, up to the second. The leader sends all later
    /// entries.
    pub kept: (LogId, LogId),
    /// The new term, vote and fence. There is no fence if no entries were lost.
    pub hard_state: HardState,
    /// The new names of the damaged snapshots, and of the segments that were replaced.
    pub put_aside: Vec<PathBuf>,
    /// Whether a shared log was damaged. Then `kept` refers to its records, and `hard_state` is that of a
    /// fenced group, if there is one.
    pub is_shared_log: bool,
    /// The logs that are fenced after the repair, one for each group. If there are none, nothing is lost.
    pub losses: Vec<Loss>,
}

impl Repaired {
    fn new(why: &Verdict, kept: (LogId, LogId), hard_state: HardState) -> Repaired {
        let (put_aside, losses) = (Vec::new(), Vec::new());
        Repaired { why: why.clone(), kept, hard_state, put_aside, is_shared_log: false, losses }
    }
}

/// A log that may have lost a vote or an acknowledged entry.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loss {
    /// The directory of the node or the group, as [`recover`](super::survivor::recover) needs it.
    pub folder: PathBuf,
    /// The last entry that is left, in the log or in a snapshot.
    pub kept: LogIndex,
    /// The last entry that the log is known to have had. If it equals `kept`, the damage may have hit no
    /// entry.
    pub last_known: LogIndex,
    /// Whether this repair causes the loss. Otherwise, the log only has the fence of an earlier one.
    is_new: bool,
}

/// Repairs a data directory. If `really` is false, changes nothing and returns what would be done.
///
/// The repair reads past the damage, and keeps each log up to the first lost entry that no snapshot covers.
/// It copies these entries to a new segment, so the disk needs space for them. The old segments and damaged
/// snapshots are renamed: `.damaged-1` (or `-2` and so on) is added to their names.
///
/// Unless the intact data proves that nothing is lost, the repair sets a fence ([`HardState::fence`]): the
/// node neither votes nor starts an election until a later leader has completed its log. In a shared log, it
/// decides this for each group.
///
/// # Errors
///
/// [`StorageError::Refused`] if nothing is damaged, if the directory is in use, or if the owner or the vote
/// of the node is lost. In the last case, use [`set_aside`] instead. Also the errors of [`inspect`].
pub fn repair(disk: &Arc<dyn Disk>, folder: &Path, really: bool) -> Result<Repaired, StorageError> {
    repair_with(disk, folder, really, false)
}

/// With `is_one_node`, the caller has checked that all logs in `folder` belong to the same node.
fn repair_with(
    disk: &Arc<dyn Disk>,
    folder: &Path,
    really: bool,
    is_one_node: bool,
) -> Result<Repaired, StorageError> {
    let disk = &disk_for(disk, really);
    // `.` has neither the name nor the parent that lead to the snapshots next to a log.
    let resolved = if folder.file_name().is_none() { folder.canonicalize().ok() } else { None };
    let folder: &Path = resolved.as_deref().unwrap_or(folder);
    let report = inspect(disk, folder)?;
    let why = report.verdict();
    let found = DataFolder::find(&**disk, folder)?;
    let refused = |reason: &str| refuse(format!("cannot repair {}: {reason}", folder.display()));
    let is_shared: bool = found.logs.iter().any(|log| shared_log::is_part(disk, log));
    match (&why, &found.logs[..]) {
        (Verdict::Damaged { .. }, logs) if is_shared || (is_one_node && logs.len() > 1) => {
            if really {
                // A refusal for a later log must not hide what the repair of an earlier one has dropped.
                groups::repair(&disk_for(disk, false), DataFolder::find(&**disk, folder)?, &why)?;
            }
            groups::repair(disk, found, &why)
        }
        (Verdict::Damaged { .. }, [log]) if found.snapshots.is_empty() && log == folder => {
            let snapshots = Snapshots::next_to(&**disk, log)?;
            let named = log.parent().filter(|_| snapshots.newest.is_some()).unwrap_or(log);
            let named = if named.as_os_str().is_empty() { Path::new(".") } else { named };
            own_log::repair(disk, (named, log), &snapshots, &why)
        }
        (Verdict::Damaged { .. }, [log]) => {
            let snapshots: Snapshots = Snapshots::check(&**disk, &found.snapshots)?.of_log(&**disk, log);
            own_log::repair(disk, (folder, log), &snapshots, &why)
        }
        (Verdict::Damaged { .. }, _) => refused("name the data directory of a single node, or of one group"),
        (Verdict::Unknown { detail }, _) => refused(detail),
        _ => refused(&nothing_to_repair(&report)),
    }
}

/// Names a fence, because an interrupted repair has set it without telling the operator.
fn nothing_to_repair(report: &Report) -> String {
    let is_behind = |log: &&LogReport| log.content.is_some_and(|it| is_fenced(it.hard_state));
    match report.logs.iter().find(is_behind) {
        Some(log) => format!(
            "nothing is damaged, but {} is fenced, so it may have lost a vote or entries; start the node as \
             usual; if the other voters are no quorum, run `raft-storage recover` on the node with the \
             newest last entry",
            log.folder.display()
        ),
        None => NOTHING_DAMAGED.to_owned(),
    }
}

/// Returns whether a log has to catch up before it votes. The fence of a retired log stands for no loss.
fn is_fenced(hard_state: HardState) -> bool {
    hard_state.fence.is_some() && !hard_state.is_retired()
}

/// Returns the last entry that the node had applied, if it has a record of that.
fn last_applied(disk: &Arc<dyn Disk>, layout: &Layout, meta: &Meta) -> LogId {
    AppliedFile::new(disk.clone(), layout, meta.short_incarnation()).read()
}

/// Locks the directory of a log, and reads its owner.
fn lock_log(disk: &Arc<dyn Disk>, log: &Path) -> Result<(LogFolder, Meta, Lock), StorageError> {
    let layout = Layout::of(log);
    let lock = lock(&**disk, &layout)?;
    let Some(meta) = Meta::read(&**disk, &layout).map_err(cannot_repair)?.filter(|meta| meta.is_complete)
    else {
        return refuse(format!(
            "{} was never completely created; start the node, which creates it again",
            log.display()
        ));
    };
    let (disk, options) = (disk.clone(), Options::for_tools());
    Ok((LogFolder { disk, layout, options, incarnation: meta.incarnation }, meta, lock))
}

const NOTHING_DAMAGED: &str = "nothing is damaged, and the node itself cleans up after a crash";

fn refuse<T>(sentence: String) -> Result<T, StorageError> {
    Err(StorageError::Refused(sentence))
}

/// Reports that the owner or the vote of the node is lost. No other node can restore them.
fn cannot_repair(error: StorageError) -> StorageError {
    StorageError::Refused(format!("this cannot be repaired, only set aside: {error}"))
}

/// Reports that an entry was intact at first, but not when it was copied.
fn changed(log: &DamagedLog) -> StorageError {
    StorageError::Refused(format!(
        "two reads of {} returned different data; copy the data directory to another disk, and repair \
         the copy",
        log.folder.layout.log().display()
    ))
}

fn fenced(hard_state: HardState) -> Result<HardState, StorageError> {
    let highest = || refuse("the node is in the highest possible term, so it cannot be fenced".to_owned());
    hard_state.fenced().map_or_else(highest, Ok)
}

/// Copies the first `bytes` of a segment to another file.
fn copy_start(segment: &Segment, bytes: u64, to: &PreparedSegment) -> Result<(), StorageError> {
    let mut offset = 0;
    while offset < bytes {
        let piece = segment.read(offset, (bytes - offset).min(COPY_BYTES));
        let piece = piece.map_err(segment.unreadable(offset))?;
        to.file.write_at(offset, &piece).map_err(io_error("write", &to.path))?;
        offset += piece.len() as u64;
    }
    Ok(())
}

/// The result of [`set_aside`], or of its dry run.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SetAside {
    /// The new path of the directory.
    pub folder: PathBuf,
    /// The damage that was found.
    pub why: Verdict,
    /// Whether SET-ASIDE prevents a node with the old id from starting here. This is false if the old id
    /// cannot be read. In that case, remove the old node from the cluster before you start a node with the
    /// same id.
    pub id_is_remembered: bool,
}

/// Renames a damaged data directory to `NAME.set-aside-1` (or `-2` and so on). If `really` is false, changes
/// nothing and returns what would be done.
///
/// The note SET-ASIDE in the new directory names the old node, which has lost its vote and the entries that
/// it had acknowledged. If a node started with the same id, the cluster could elect two leaders in one term,
/// or lose committed entries.
///
/// # Errors
///
/// [`StorageError::Refused`] if nothing is damaged or the directory is in use. Also the errors of
/// [`inspect`].
pub fn set_aside(disk: &Arc<dyn Disk>, folder: &Path, really: bool) -> Result<SetAside, StorageError> {
    let why = inspect(disk, folder)?.verdict();
    let refused = |reason: &str| refuse(format!("cannot set {} aside: {reason}", folder.display()));
    match &why {
        Verdict::Damaged { file, .. } if file.starts_with(folder) => {}
        Verdict::Damaged { .. } => return refused("the shared log is damaged; name the data directory"),
        Verdict::Unknown { detail } => return refused(detail),
        _ => return refused(NOTHING_DAMAGED),
    }
    let Some(name) = folder.file_name().map(|name| name.to_string_lossy()) else {
        return refused("the path has no name; name the directory itself");
    };
    let parent = folder.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let taken = disk.list(parent).map_err(io_error("list", parent))?;
    let mut names = (1_u64..).map(|number| format!("{name}.set-aside-{number}"));
    let target = parent.join(names.find(|name| !taken.contains(name)).unwrap_or_default());

    let read_only = ReadOnlyDisk::new(disk);
    let owner = |log: PathBuf| {
        let meta = Meta::read(&read_only, &Layout::of(&log)).ok().flatten();
        (log, meta)
    };
    let mut owners: Vec<_> = DataFolder::find(&**disk, folder)?.logs.into_iter().map(owner).collect();
    // A node opens the shared log and group 0 first, so the operator need not delete a note in every group.
    if owners.iter().any(|(_, meta)| meta.is_some_and(|meta| meta.contents == Contents::Records)) {
        owners.retain(|(_, meta)| {
            !meta.is_some_and(|meta| matches!(meta.contents, Contents::Member(it) if it.0 > 0))
        });
    }
    let id_is_remembered = !owners.is_empty() && owners.iter().all(|(_, meta)| meta.is_some());
    if really {
        disk.rename(folder, &target).map_err(io_error("rename", folder))?;
        disk.sync_folder(parent).map_err(io_error("flush directory", parent))?;
        for (log, meta) in owners {
            if let Some(meta) = meta {
                disk.create_folder(&log).map_err(io_error("create directory", &log))?;
                meta.write_to(&**disk, &Layout::of(&log).set_aside())?;
                disk.sync_folder(&log).map_err(io_error("flush directory", &log))?;
            }
        }
    }
    Ok(SetAside { folder: target, why, id_is_remembered })
}

/// The result of [`skip_command`], or of its dry run.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Skipped {
    /// The position of the command in the log.
    pub id: LogId,
    /// The encoded command.
    pub command: Bytes,
    /// Whether the node has recorded the command as applied. This is public only for `raft-storage`.
    #[doc(hidden)]
    pub was_applied: bool,
}

/// Replaces the command at `index` with a no-op. If `really` is false, changes nothing and returns what would
/// be replaced.
///
/// This is for commands that no version of the application can apply: a node with such a command stops after
/// every start. Do this on every node of the cluster before you start any of them. Otherwise, the nodes apply
/// different entries at the same index, and their data differ from then on.
///
/// # Errors
///
/// [`StorageError::Refused`] if the directory is in use, if the log has no command at `index`, or if a
/// snapshot covers that index, because then the node does not apply the command again. Also if a receipt
/// records the command's result, or if a store logs rows. Damage is reported as when a node opens the log.
pub fn skip_command(
    disk: &Arc<dyn Disk>,
    folder: &Path,
    index: LogIndex,
    really: bool,
) -> Result<Skipped, StorageError> {
    let found = DataFolder::find(&**disk, folder)?;
    let [log] = &found.logs[..] else {
        return refuse(format!(
            "{} does not contain exactly one log; name the data directory of a single node, or of one group",
            folder.display()
        ));
    };
    if let Some(member) = Member::read(&ReadOnlyDisk::new(disk), log)? {
        return groups::skip_command(disk, &member, &found, index, really);
    }
    let (disk, layout) = (disk_for(disk, really), Layout::of(log));
    let Some(meta) = Meta::read(&*disk, &layout)?.filter(|meta| meta.is_complete) else {
        return refuse(format!("the log in {} is empty", log.display()));
    };
    meta.check_contents(Contents::Own, log)?;
    // This locks the directory until the function returns.
    let log = LockedLog::open_for_tool(disk.clone(), log, &meta)?.check()?;
    check_skippable(&*disk, &found, &log.scan.memberships, index)?;
    let frames = log.scan.index.frames.iter().filter(|frame| index <= frame.last());
    let mut frames = frames
        .filter_map(|frame| Some((frame, log.segments.iter().find(|it| it.header.id == frame.segment_id)?)))
        .peekable();
    let Some(&(frame, segment)) = frames.peek().filter(|(frame, _)| frame.first <= index) else {
        return no_entry(index, log.scan.index.purged.index, log.scan.index.last().index);
    };
    for (frame, segment) in frames {
        let (header, bytes) = read_frame(segment, frame.offset)?;
        let entries = frame::decode_entries(&header, bytes);
        let entries = entries.map_err(|_| segment.corrupt(frame.offset, "an entry is unreadable"))?;
        entries
            .iter()
            .filter(|it| it.id.index <= frame.last())
            .try_for_each(|it| check_receipt(it, index))?;
    }
    let applied: LogId = last_applied(&disk, &layout, &meta);
    let (skipped, bytes) = frame_without_command(segment, frame.offset, index, applied)?;
    replace_frame(&*disk, &layout, segment, frame.offset, &bytes)?;
    Ok(skipped)
}

/// `logged` are the memberships in the log.
fn check_skippable(
    disk: &dyn Disk,
    found: &DataFolder,
    logged: &[(LogId, Membership)],
    index: LogIndex,
) -> Result<(), StorageError> {
    let snapshots: Snapshots = match (&found.logs[..], &found.snapshots[..]) {
        // `.` has neither the name nor the parent that lead to the snapshots.
        ([log], []) => Snapshots::next_to(disk, &path::absolute(log).unwrap_or_default())?,
        (_, files) => Snapshots::check(disk, files)?,
    };
    let in_snapshot: Option<&Membership> = snapshots.newest.as_ref().map(|it| &*it.membership);
    if logged.iter().map(|(_, it)| it).chain(in_snapshot).any(Membership::logs_rows) {
        return refuse(format!(
            "the store logs rows, and those of later entries rest on entry {index}; start a build that can \
             apply it, and correct the rows with `raftctl table`"
        ));
    }
    let covered = snapshots.covered().index;
    if index <= covered {
        return refuse(format!(
            "a snapshot covers all entries up to {covered}, so this node does not apply entry {index} again"
        ));
    }
    Ok(())
}

/// Fails if `entry` is a receipt that is at `index`, or that has a result for the entry there.
fn check_receipt(entry: &Entry, index: LogIndex) -> Result<(), StorageError> {
    match read_receipt(entry) {
        Some(_) if entry.id.index == index => {
            refuse(format!("entry {} is a receipt, so it is not a command", entry.id))
        }
        Some((build, results)) if results.iter().any(|(of, hash)| *of == index && *hash != 0) => {
            refuse(format!(
                "build {build:08x} has applied entry {index} and recorded its result, so a client may have \
                 seen it succeed; start that build, which loses nothing"
            ))
        }
        _ => Ok(()),
    }
}

fn no_entry<T>(index: LogIndex, purged: LogIndex, last: LogIndex) -> Result<T, StorageError> {
    refuse(format!("the log has no entry {index}; it contains the entries {} to {last}", purged.next()))
}

fn read_frame(segment: &Segment, offset: u64) -> Result<(FrameHeader, Vec<u8>), StorageError> {
    let block = segment.read(offset, BLOCK_BYTES).map_err(segment.unreadable(offset))?;
    let header = FrameHeader::decode(&block[..HEADER_BYTES], segment.position(offset));
    let header = header.ok_or_else(|| segment.corrupt(offset, "there is no valid frame"))?;
    let bytes = segment.read(offset, header.extent()).map_err(segment.unreadable(offset))?;
    Ok((header, bytes))
}

/// Reads the frame at `offset`, and replaces the command at `index`.
fn frame_without_command(
    segment: &Segment,
    offset: u64,
    index: LogIndex,
    applied: LogId,
) -> Result<(Skipped, Vec<u8>), StorageError> {
    let (header, mut bytes) = read_frame(segment, offset)?;
    let skipped = frame::skip_command(&mut bytes, segment.position(offset), &header, index);
    let (id, command) = skipped.map_err(StorageError::Refused)?;
    Ok((Skipped { id, command, was_applied: id <= applied }, bytes))
}

/// Replaces a segment with a copy that contains `frame` at `offset`. After a crash, the log contains either
/// the old segment or the new one.
fn replace_frame(
    disk: &dyn Disk,
    layout: &Layout,
    segment: &Segment,
    offset: u64,
    frame: &[u8],
) -> Result<(), StorageError> {
    let capacity = segment.header.capacity;
    let copy = PreparedSegment::create(disk, &layout.spare(0), capacity)?;
    copy_start(segment, capacity, &copy)?;
    copy.file.write_at(offset, frame).map_err(io_error("write", &copy.path))?;
    copy.file.sync_data().map_err(io_error("flush", &copy.path))?;
    disk.rename(&copy.path, &segment.path).map_err(io_error("rename", &copy.path))?;
    disk.sync_folder(&layout.log()).map_err(io_error("flush directory", &layout.log()))
}

//! Repairs the data directory of a stopped node.
//!
//! * [`repair`] keeps all data before the first damage, and puts the rest aside. The leader then sends the
//!   missing entries.
//! * [`set_aside`] renames a directory that cannot be repaired, so that a new node can start in its place.
//! * [`skip_command`] replaces a command with a no-op if no version of the application can apply it.
//!
//! Each function can be interrupted at any time, and called again. Nothing is deleted.

mod groups;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use raft_actor::{
    storage::StorageError,
    types::{HardState, LogId, LogIndex},
};

use super::{
    data_folder::DataFolder,
    inspect::{Verdict, inspect, inspect_log, inspect_snapshot, segments_of},
    read_only_disk::{ReadOnlyDisk, disk_for},
    shared_log,
};
use crate::{
    Options,
    disk::Disk,
    error::io_error,
    identity::{Contents, Meta},
    layout::{BLOCK_BYTES, Layout},
    log::{
        frame::{self, FrameHeader, HEADER_BYTES},
        hard_state::HardStateFile,
        preallocation::PreparedSegment,
        recovery::{LockedLog, Scan, create_first_segment, lock},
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
    /// The new names of damaged files, and the copies of files that were replaced.
    pub put_aside: Vec<PathBuf>,
    /// Whether a shared log was damaged. Then `kept` refers to its records, and all groups get `hard_state`.
    pub is_shared_log: bool,
}

/// Repairs a data directory: puts damaged files aside, and fences the node. If `really` is false, changes
/// nothing and returns what would be done.
///
/// The lost part may contain entries that the node has acknowledged. So the first step is to write a fence
/// ([`HardState::fence`]): the node neither votes nor starts an election until a later leader has completed
/// its log. Damaged files are renamed: `.damaged-1` (or `-2` and so on) is added to their names. If the
/// damage is within a segment, that segment is replaced with a copy that ends before the damage.
///
/// Damage in a shared log fences all its groups.
///
/// # Errors
///
/// [`StorageError::Refused`] if nothing is damaged, if the directory is in use, or if the owner or the vote
/// of the node is lost. In the last case, use [`set_aside`] instead. Also the errors of [`inspect`].
pub fn repair(disk: &Arc<dyn Disk>, folder: &Path, really: bool) -> Result<Repaired, StorageError> {
    let why = inspect(disk, folder)?.verdict();
    let found = DataFolder::find(&**disk, folder)?;
    let refused = |reason: &str| refuse(format!("cannot repair {}: {reason}", folder.display()));
    let is_shared: bool = found.logs.iter().any(|log| shared_log::is_part(disk, log));
    match (&why, &found.logs[..]) {
        (Verdict::Damaged { .. }, _) if is_shared => groups::repair(disk, &found, why, really),
        (Verdict::Damaged { .. }, [log]) => repair_log(disk, log, &found, why, really),
        (Verdict::Damaged { .. }, _) => refused("name the data directory of a single node, or of one group"),
        (Verdict::Unknown { detail }, _) => refused(detail),
        _ => refused(NOTHING_DAMAGED),
    }
}

/// Repairs the log in the directory `log`, and the snapshots of `found`.
fn repair_log(
    disk: &Arc<dyn Disk>,
    log: &Path,
    found: &DataFolder,
    why: Verdict,
    really: bool,
) -> Result<Repaired, StorageError> {
    let is_log_damaged = matches!(inspect_log(disk, log).verdict, Verdict::Damaged { .. });
    let (disk, layout) = (disk_for(disk, really), Layout::of(log));
    let _lock = lock(&*disk, &layout)?;
    let Some(meta) = Meta::read(&*disk, &layout).map_err(cannot_repair)?.filter(|meta| meta.is_complete)
    else {
        return refuse(format!(
            "{} was never completely created; start the node, which creates it again",
            log.display()
        ));
    };
    let (covered, damaged_snapshots) = check_snapshots(&*disk, found)?;
    // A shared log deletes only records that no group needs.
    let covered: LogIndex = if meta.contents == Contents::Records { LogIndex(u64::MAX) } else { covered };
    let folder = LogFolder { disk, layout, options: Options::for_tools(), incarnation: meta.incarnation };
    let mut repair = Repair::new(folder, covered)?;
    if is_log_damaged || repair.kept.is_empty() {
        repair.fence()?;
        repair.truncate()?;
    }
    for snapshot in damaged_snapshots {
        repair.put_aside(&snapshot)?;
    }
    let hard_state = repair.hard_state.newest.hard_state;
    let is_shared_log: bool = meta.contents == Contents::Records;
    Ok(Repaired { why, kept: repair.kept_entries(), hard_state, put_aside: repair.put_aside, is_shared_log })
}

const NOTHING_DAMAGED: &str = "nothing is damaged, and the node itself cleans up after a crash";

fn refuse<T>(sentence: String) -> Result<T, StorageError> {
    Err(StorageError::Refused(sentence))
}

/// Reports that the owner or the vote of the node is lost. No other node can restore them.
fn cannot_repair(error: StorageError) -> StorageError {
    StorageError::Refused(format!("this cannot be repaired, only set aside: {error}"))
}

/// Returns the last index that a valid snapshot covers, and the files of damaged snapshots.
fn check_snapshots(disk: &dyn Disk, folder: &DataFolder) -> Result<(LogIndex, Vec<PathBuf>), StorageError> {
    let (mut covered, mut damaged) = (LogIndex(0), Vec::new());
    for path in &folder.snapshots {
        let report = inspect_snapshot(disk, path);
        match report.verdict {
            Verdict::Damaged { .. } => damaged.push(path.clone()),
            Verdict::Unknown { detail } => return refuse(detail),
            _ => covered = covered.max(report.last.unwrap_or_default().index),
        }
    }
    Ok((covered, damaged))
}

/// A repair in progress.
struct Repair {
    folder: LogFolder,
    hard_state: HardStateFile,
    /// The segments up to the first damage. `length` is where the valid frames end.
    kept: Vec<Segment>,
    scan: Option<Scan>,
    /// All other segments, sorted by id.
    others: Vec<PathBuf>,
    put_aside: Vec<PathBuf>,
}

impl Repair {
    /// Finds the valid part of the log. `covered` is the last index that a valid snapshot covers: if the log
    /// starts later than that, it is useless.
    fn new(folder: LogFolder, covered: LogIndex) -> Result<Repair, StorageError> {
        let (disk, layout) = (folder.disk.clone(), folder.layout.clone());
        let hard_state =
            HardStateFile::open(&*disk, layout.hard_state(), folder.incarnation).map_err(cannot_repair)?;
        disk.create_folder(&layout.log()).map_err(io_error("create directory", &layout.log()))?;
        let (kept, others, put_aside) = (Vec::new(), Vec::new(), Vec::new());
        let mut repair = Repair { folder, hard_state, kept, scan: None, others, put_aside };
        let mut known_seq = 0;
        for (path, name) in segments_of(&*disk, &layout) {
            match Segment::open(&*disk, path.clone(), name, Some(repair.folder.incarnation)) {
                Ok(segment) => {
                    known_seq = known_seq.max(newest_hard_state_seq(&segment));
                    repair.add_segment(segment);
                }
                Err(StorageError::Corrupt { .. }) => repair.others.push(path),
                Err(error) => return Err(error),
            }
        }
        repair.check_hard_state(known_seq)?;
        let is_useful = repair.scan.as_ref().is_some_and(|Scan { index, .. }| {
            index.base().index <= index.purged.index && index.purged.index <= covered
        });
        if !is_useful {
            let useless = std::mem::take(&mut repair.kept).into_iter().map(|segment| segment.path);
            repair.others.splice(..0, useless);
            repair.scan = None;
        }
        Ok(repair)
    }

    /// Keeps a segment if it continues the valid part of the log, and at least its first frames are valid.
    fn add_segment(&mut self, mut segment: Segment) {
        if self.others.is_empty() && self.is_next(&segment) {
            let scan = self.scan.get_or_insert_with(|| Scan::new(&segment.header));
            if scan.read_valid_part(&mut segment) {
                return self.kept.push(segment);
            }
        }
        self.others.push(segment.path);
    }

    /// Returns whether `next` directly continues the last valid segment.
    fn is_next(&self, next: &Segment) -> bool {
        let (Some(last), Some(scan)) = (self.kept.last(), &self.scan) else { return true };
        let header = &next.header;
        let is_sealed = last.read_seal().ok().flatten().is_some_and(|seal| {
            (seal.next_segment_id, seal.valid_length, seal.seq) == (header.id, last.length, scan.last_seq)
        });
        let follows = (header.prev_id, header.prev_length, header.last_seq);
        is_sealed && follows == (last.header.id, last.length, scan.last_seq)
    }

    /// Returns an error if HARDSTATE is older than the log. Then the latest vote is lost.
    fn check_hard_state(&self, known_seq: u64) -> Result<(), StorageError> {
        let newest = self.hard_state.newest;
        let last = self.scan.as_ref().map_or(LogId::ZERO, |scan| scan.index.last());
        if newest.seq >= known_seq && newest.hard_state.term >= last.term {
            return Ok(());
        }
        let detail =
            format!("term and vote are from write {}, but the log refers to write {known_seq}", newest.seq);
        Err(cannot_repair(StorageError::Corrupt { path: self.hard_state.path().clone(), offset: 8, detail }))
    }

    /// Fences the node. This must come first: after the log is truncated, nothing shows that it was longer.
    fn fence(&mut self) -> Result<(), StorageError> {
        let Some(fenced) = self.hard_state.newest.hard_state.fenced() else {
            return refuse("the node is in the highest possible term, so it cannot be fenced".to_owned());
        };
        self.hard_state.write(fenced, self.scan.as_ref().map_or(0, |scan| scan.last_seq))
    }

    /// Removes everything after the valid part of the log.
    fn truncate(&mut self) -> Result<(), StorageError> {
        // Rename the newest segment first. So after a crash, the remaining files still form the same log, and
        // it ends at the same place.
        for path in std::mem::take(&mut self.others).into_iter().rev() {
            self.put_aside(&path)?;
        }
        let Some(last) = self.kept.last() else {
            return create_first_segment(&self.folder);
        };
        let capacity = last.header.capacity;
        let copy = self.create_file(0, capacity)?;
        for offset in (0..capacity).step_by(BLOCK_BYTES as usize) {
            // Blocks that the disk can't read are lost. They stay zeros in the copy.
            if let Ok(block) = last.read(offset, BLOCK_BYTES) {
                copy.file.write_at(offset, &block).map_err(io_error("write", &copy.path))?;
            }
        }
        copy.file.sync_data().map_err(io_error("flush", &copy.path))?;
        let replacement = self.create_file(1, capacity)?;
        copy_start(last, last.length, &replacement)?;
        replacement.file.sync_data().map_err(io_error("flush", &replacement.path))?;
        let path = last.path.clone();
        let aside = unused_name(&*self.folder.disk, &path)?;
        rename(&*self.folder.disk, &copy.path, &aside)?;
        self.put_aside.push(aside);
        rename(&*self.folder.disk, &replacement.path, &path)
    }

    /// Creates a file of zeros. If a crash leaves it behind, the next start deletes it.
    fn create_file(&self, number: u64, capacity: u64) -> Result<PreparedSegment, StorageError> {
        PreparedSegment::create(&*self.folder.disk, &self.folder.layout.spare(number), capacity)
    }

    /// Renames a damaged file.
    fn put_aside(&mut self, path: &Path) -> Result<(), StorageError> {
        self.put_aside.push(put_aside(&*self.folder.disk, path)?);
        Ok(())
    }

    fn kept_entries(&self) -> (LogId, LogId) {
        let index = self.scan.as_ref().map(|scan| &scan.index);
        index.map_or((LogId::ZERO, LogId::ZERO), |index| (index.purged, index.last()))
    }
}

/// Renames a damaged file, and returns its new name.
fn put_aside(disk: &dyn Disk, path: &Path) -> Result<PathBuf, StorageError> {
    let aside: PathBuf = unused_name(disk, path)?;
    rename(disk, path, &aside).map(|()| aside)
}

/// Finds an unused name for a damaged file. Nodes ignore files with such names.
fn unused_name(disk: &dyn Disk, path: &Path) -> Result<PathBuf, StorageError> {
    let (folder, name) = (parent_of(path), path.file_name().unwrap_or_default().to_string_lossy());
    let taken = disk.list(folder).map_err(io_error("list", folder))?;
    let mut names = (1_u64..).map(|number| format!("{name}.damaged-{number}"));
    let unused = names.find(|name| !taken.contains(name)).unwrap_or_default();
    Ok(folder.join(unused))
}

fn rename(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), StorageError> {
    disk.rename(from, to).map_err(io_error("rename", from))?;
    disk.sync_folder(parent_of(to)).map_err(io_error("flush directory", parent_of(to)))
}

fn parent_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

/// Returns the latest write to HARDSTATE that anything in the segment refers to, even behind damage.
fn newest_hard_state_seq(segment: &Segment) -> u64 {
    let offsets = (BLOCK_BYTES..segment.header.capacity).step_by(BLOCK_BYTES as usize);
    let seqs = offsets.filter_map(|offset| {
        let block = segment.read(offset, BLOCK_BYTES).ok()?;
        FrameHeader::decode(&block[..HEADER_BYTES], segment.position(offset))
            .map(|frame| frame.hard_state_seq)
    });
    seqs.fold(segment.header.hard_state_seq, u64::max)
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
/// snapshot covers that index, because then the node does not apply the command again. Damage is reported as
/// when a node opens the log.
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
    check_skippable(&*disk, &found, index)?;
    let frames = &log.scan.index.frames;
    let frame = frames.iter().find(|frame| frame.first <= index && index <= frame.last());
    let segment = frame.and_then(|frame| log.segments.iter().find(|it| it.header.id == frame.segment_id));
    let (Some(frame), Some(segment)) = (frame, segment) else {
        return no_entry(index, log.scan.index.purged.index, log.scan.index.last().index);
    };
    let (skipped, bytes) = frame_without_command(segment, frame.offset, index)?;
    replace_frame(&*disk, &layout, segment, frame.offset, &bytes)?;
    Ok(skipped)
}

fn check_skippable(disk: &dyn Disk, found: &DataFolder, index: LogIndex) -> Result<(), StorageError> {
    let (covered, _) = check_snapshots(disk, found)?;
    if index <= covered {
        return refuse(format!(
            "a snapshot covers all entries up to {covered}, so this node does not apply entry {index} again"
        ));
    }
    Ok(())
}

fn no_entry<T>(index: LogIndex, purged: LogIndex, last: LogIndex) -> Result<T, StorageError> {
    refuse(format!("the log has no entry {index}; it contains the entries {} to {last}", purged.next()))
}

/// Reads the frame at `offset`, and replaces the command at `index`.
fn frame_without_command(
    segment: &Segment,
    offset: u64,
    index: LogIndex,
) -> Result<(Skipped, Vec<u8>), StorageError> {
    let block = segment.read(offset, BLOCK_BYTES).map_err(segment.unreadable(offset))?;
    let header = FrameHeader::decode(&block[..HEADER_BYTES], segment.position(offset));
    let header = header.ok_or_else(|| segment.corrupt(offset, "there is no valid frame"))?;
    let mut bytes = segment.read(offset, header.extent()).map_err(segment.unreadable(offset))?;
    let skipped = frame::skip_command(&mut bytes, segment.position(offset), &header, index);
    let (id, command) = skipped.map_err(StorageError::Refused)?;
    Ok((Skipped { id, command }, bytes))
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

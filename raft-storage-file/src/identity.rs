//! The file META, which contains the owner of a directory. It is the first file to be written, and the first
//! to be checked.

use std::{
    io,
    path::{Path, PathBuf},
};

use raft_actor::{
    storage::StorageError,
    types::{ClusterId, GroupId, NodeId},
};

use crate::{
    disk::{Disk, DiskFile, RealDisk},
    encoding::{crc32c, is_zero, u32_at, u64_at, u128_at},
    error::{ADVICE, corrupt, io_error, space_error, unknown_format},
    layout::{FORMAT_MAJOR, FORMAT_MINOR, GroupLayout, Layout, SHARED_FOLDER, is_foreign},
};

const MAGIC: u32 = 0x544d_5246;
const COPY_BYTES: usize = 4096;
const RECORD_BYTES: usize = 64;
/// The major version of META if the log can contain both layouts of format 1, or if the node has retired.
/// Older releases would misread such a log, and their repair could truncate it. They refuse this version
/// instead.
const MIXED_MAJOR: u16 = 2;
/// The major version of META in a shared log, and in the directories of its groups.
const SHARED_MAJOR: u16 = 3;
/// The [`Contents`] in a META with this version.
const RECORDS: u8 = 1;
const MEMBER: u8 = 2;
/// The highest minor version of META that this release writes.
const MINOR_MAX: u16 = 3;

/// The node that owns a directory. The owner of a directory never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Identity {
    pub cluster_id: ClusterId,
    pub node_id: NodeId,
}

impl Identity {
    /// Reads the owner of a directory, and changes nothing. Returns `None` if the directory is missing or
    /// contains no log.
    pub fn of_folder(folder: impl AsRef<Path>) -> Result<Option<Identity>, StorageError> {
        let meta = Meta::read_from(&RealDisk, &Layout::of(folder.as_ref()).meta())?;
        Ok(meta.map(|meta| meta.identity))
    }

    /// Returns the error that opening a log would return if another node owns the directory, or if the data
    /// directory around it belongs to another kind of program: with one Raft group instead of shards, or the
    /// reverse. Changes nothing.
    pub fn check_folder(self, folder: impl AsRef<Path>) -> Result<(), StorageError> {
        let meta: Option<Meta> = Meta::read_from(&RealDisk, &Layout::of(folder.as_ref()).meta())?;
        meta.map_or_else(|| self.check_layout(folder.as_ref()), |meta| meta.check(self, folder.as_ref()))
    }

    /// Refuses a new log for group 0 if this node has one where another kind of program keeps it. The node
    /// would otherwise start empty next to its data.
    pub(crate) fn check_layout(self, folder: &Path) -> Result<(), StorageError> {
        let (one_group, sharded): (&str, &str) = ("raft", "group0/raft");
        let (depth, others): (usize, &[(&str, &str)]) = match folder {
            _ if Layout::of(folder).meta().exists() => return Ok(()),
            _ if folder.ends_with(sharded) => {
                (2, &[(one_group, "one Raft group"), ("group0", "a fixed set of Raft groups")])
            }
            _ if folder.ends_with(one_group) => (1, &[(sharded, "shards or several Raft groups")]),
            _ => return Ok(()),
        };
        let data: &Path = folder.ancestors().nth(depth).unwrap_or(folder);
        for (name, kind) in others {
            let other: PathBuf = data.join(name);
            // A program can run nodes of two clusters in one directory.
            let is_of_other_cluster: bool = matches!(Identity::of_folder(&other), Ok(Some(it)) if it != self);
            if self.has_log_in(&other) && !is_of_other_cluster {
                return Err(StorageError::Refused(format!(
                    "{} contains a log, but this program keeps its log in {}: the data directory belongs to \
                     a program with {kind}; start that program again; to change between one group and \
                     shards, save a backup, convert it with `Conversion`, and restore it in empty \
                     directories",
                    other.display(),
                    folder.display()
                )));
            }
        }
        Ok(())
    }

    /// Returns whether a directory contains a log of this node, in any cluster, or a log whose owner is
    /// unreadable. A shared log does not count, but the directories of its groups do. Changes nothing.
    pub fn has_log_in(self, folder: impl AsRef<Path>) -> bool {
        match Meta::read_from(&RealDisk, &Layout::of(folder.as_ref()).meta()) {
            Ok(meta) => {
                meta.is_some_and(|it| it.identity.node_id == self.node_id && it.contents != Contents::Records)
            }
            // A damaged log is still a log. Any other file or directory may be unreadable.
            Err(_) => Layout::of(folder.as_ref()).meta().exists(),
        }
    }
}

/// What a directory with a META contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contents {
    /// The entries and the vote of one group.
    Own,
    /// The shared log.
    Records,
    /// Nothing else, because this group is in the shared log.
    Member(GroupId),
}

impl Contents {
    fn describe(self) -> String {
        match self {
            Contents::Own => "the log of one Raft group".to_owned(),
            Contents::Records => "the shared log of several groups".to_owned(),
            Contents::Member(group) => format!("group {group} of a shared log"),
        }
    }
}

/// The content of META.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) identity: Identity,
    /// A random number, chosen when the directory was created. Every file contains it, so a file from another
    /// directory is detected.
    pub(crate) incarnation: u128,
    /// Whether the creation of the directory is complete. Before that, the node has acknowledged nothing.
    pub(crate) is_complete: bool,
    pub(crate) contents: Contents,
    /// Whether META has the version [`MIXED_MAJOR`]. For a member of a shared log: whether it has retired.
    pub(crate) is_mixed: bool,
    /// The highest minor version among the memberships that the log has had.
    pub(crate) minor: u16,
}

impl Meta {
    /// Returns the META of a directory that is being created.
    pub(crate) fn new(identity: Identity, incarnation: u128, contents: Contents) -> Meta {
        Meta { identity, incarnation, is_complete: false, contents, is_mixed: false, minor: FORMAT_MINOR }
    }

    /// Returns the incarnation as other nodes know it.
    pub(crate) fn short_incarnation(&self) -> u64 {
        shorten(self.incarnation)
    }

    /// Returns the data directory around `folder`, which belongs to a shared log and contains this META.
    pub(crate) fn data_around(&self, folder: &Path) -> GroupLayout {
        let (tail, depth): (String, usize) = match self.contents {
            Contents::Member(group) => (format!("group{group}/raft"), 2),
            Contents::Own | Contents::Records => (SHARED_FOLDER.to_owned(), 1),
        };
        // A group's directory can be a link to another disk, so resolve a path only if it lacks the names.
        let folder: PathBuf = match folder.ends_with(tail) {
            true => folder.to_owned(),
            false => folder.canonicalize().unwrap_or_else(|_| folder.to_owned()),
        };
        GroupLayout::of(folder.ancestors().nth(depth).unwrap_or(&folder))
    }

    /// Returns an error if the directory has other contents.
    pub(crate) fn check_contents(&self, wanted: Contents, folder: &Path) -> Result<(), StorageError> {
        let advice: &str = match (self.contents, wanted) {
            (found, wanted) if found == wanted => return Ok(()),
            (Contents::Member(_), Contents::Own) => {
                "use `SharedGroupStorage`, or run `raft-storage convert --to separate` on the data directory"
            }
            _ => "move the directory back, or use another one",
        };
        let (folder, found, wanted) = (folder.display(), self.contents.describe(), wanted.describe());
        Err(StorageError::Refused(format!(
            "the directory {folder} contains {found}, and not {wanted}; {advice}"
        )))
    }

    /// Reads META, and restores a damaged copy from the other one. Returns `None` if there is no META.
    pub(crate) fn read(disk: &dyn Disk, layout: &Layout) -> Result<Option<Meta>, StorageError> {
        let names = disk.list(layout.folder()).map_err(io_error("list", layout.folder()))?;
        if !names.iter().any(|name| name == "META") {
            return check_unowned_folder(layout.folder(), &names).map(|()| None);
        }
        let (first, second) = Meta::copies(disk, &layout.meta())?;
        if first.is_none() || second.is_none() {
            tracing::warn!(
                folder = %layout.folder().display(),
                "restoring a damaged copy of META from the other one"
            );
            first.or(second).map_or(Ok(()), |meta| meta.write(disk, layout))?;
        }
        Ok(first.or(second))
    }

    /// Reads META, or the note SET-ASIDE, which has the same format. Returns `None` if the file is missing.
    pub(crate) fn read_from(disk: &dyn Disk, path: &Path) -> Result<Option<Meta>, StorageError> {
        match disk.open(path) {
            Ok(_) => Meta::copies(disk, path).map(|(first, second)| first.or(second)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io_error("open", path)(error)),
        }
    }

    /// Reads the first copy without a flush. Returns `None` after any problem.
    pub(crate) fn peek(disk: &dyn Disk, layout: &Layout) -> Option<Meta> {
        let mut bytes: [u8; COPY_BYTES] = [0; COPY_BYTES];
        disk.open(&layout.meta()).ok()?.read_at(0, &mut bytes).ok()?;
        decode(&bytes)
    }

    /// Reads both copies. At least one of them is valid.
    fn copies(disk: &dyn Disk, path: &Path) -> Result<(Option<Meta>, Option<Meta>), StorageError> {
        let file = disk.open(path).map_err(io_error("open", path))?;
        file.sync_data().map_err(io_error("flush", path))?;
        check_version(&*file, path)?;
        let size = file.size().map_err(io_error("read the size of", path))?;
        if size != 2 * COPY_BYTES as u64 {
            let detail = format!("the file has {size} bytes instead of {}; {ADVICE}", 2 * COPY_BYTES);
            return Err(corrupt(path, size.min(2 * COPY_BYTES as u64), detail));
        }
        let copy = |offset: u64| {
            let mut bytes = [0; COPY_BYTES];
            // Treat an unreadable copy like a damaged one: the other copy may be valid.
            file.read_at(offset, &mut bytes).ok().and_then(|()| decode(&bytes))
        };
        match (copy(0), copy(COPY_BYTES as u64)) {
            (None, None) => Err(corrupt(path, 0, format!("both copies of META are damaged; {ADVICE}"))),
            (Some(one), Some(other)) if one != other => {
                Err(corrupt(path, COPY_BYTES as u64, format!("the copies of META differ; {ADVICE}")))
            }
            copies => Ok(copies),
        }
    }

    /// Writes META to a temporary file, flushes it, and renames it.
    pub(crate) fn write(&self, disk: &dyn Disk, layout: &Layout) -> Result<(), StorageError> {
        let temporary = layout.meta_temporary();
        self.write_to(disk, &temporary)?;
        disk.rename(&temporary, &layout.meta()).map_err(space_error("rename", &temporary))?;
        disk.sync_folder(layout.folder()).map_err(io_error("flush directory", layout.folder()))
    }

    /// Writes both copies to a new file, and flushes it.
    pub(crate) fn write_to(&self, disk: &dyn Disk, path: &Path) -> Result<(), StorageError> {
        let file = disk.create(path).map_err(space_error("create", path))?;
        file.write_at(0, &self.encode().repeat(2)).map_err(space_error("write", path))?;
        file.sync_data().map_err(io_error("flush", path))
    }

    /// Returns an error if the directory belongs to another node or cluster.
    pub(crate) fn check(&self, wanted: Identity, folder: &Path) -> Result<(), StorageError> {
        if self.identity == wanted {
            return Ok(());
        }
        let advice: String = match self.identity.node_id == wanted.node_id {
            true => format!("to use this data, set `cluster_id = {}`; otherwise ", self.identity.cluster_id),
            false => String::new(),
        };
        Err(StorageError::Refused(format!(
            "the directory {} belongs to node {} of cluster {}, but node {} of cluster {} wants to open it; \
             {advice}give each node its own directory",
            folder.display(),
            self.identity.node_id,
            self.identity.cluster_id,
            wanted.node_id,
            wanted.cluster_id,
        )))
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![0; COPY_BYTES];
        let mut put = |at: usize, value: &[u8]| bytes[at..at + value.len()].copy_from_slice(value);
        put(0, &MAGIC.to_le_bytes());
        match self.contents {
            Contents::Own => put(8, &if self.is_mixed { MIXED_MAJOR } else { FORMAT_MAJOR }.to_le_bytes()),
            Contents::Records => {
                put(8, &SHARED_MAJOR.to_le_bytes());
                put(48, &[RECORDS]);
            }
            Contents::Member(group) => {
                put(8, &SHARED_MAJOR.to_le_bytes());
                put(48, &[MEMBER, self.is_mixed.into()]);
                put(52, &group.0.to_le_bytes());
            }
        }
        put(10, &self.minor.to_le_bytes());
        put(12, &u32::from(self.is_complete).to_le_bytes());
        put(16, &self.incarnation.to_le_bytes());
        put(32, &self.identity.cluster_id.0.to_le_bytes());
        put(40, &self.identity.node_id.0.to_le_bytes());
        let crc = crc32c(&bytes[8..RECORD_BYTES]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        bytes
    }
}

/// Rejects an unknown version. This check comes first, because the size of the file and the checksum can
/// change with the version. A number is no damage if its checksum is correct, or if both copies agree on it.
fn check_version(file: &dyn DiskFile, path: &Path) -> Result<(), StorageError> {
    let copies = [0, COPY_BYTES as u64].map(|offset| {
        let mut bytes = [0; RECORD_BYTES];
        file.read_at(offset, &mut bytes).ok().map(|()| bytes).filter(|bytes| u32_at(bytes, 0) == MAGIC)
    });
    for bytes in copies.iter().flatten() {
        let major = major_of(bytes);
        let is_intact = copies[0] == copies[1] || u32_at(bytes, 4) == crc32c(&bytes[8..]);
        let is_known: bool = [FORMAT_MAJOR, MIXED_MAJOR].contains(&major)
            || (major == SHARED_MAJOR && [RECORDS, MEMBER].contains(&bytes[48]));
        if is_intact && !is_known {
            let detail = format!(
                "it has format {major}, but this program reads format {FORMAT_MAJOR} and {MIXED_MAJOR}, and \
                 the shared log of format {SHARED_MAJOR}"
            );
            return Err(unknown_format(path, detail));
        }
    }
    Ok(())
}

/// Half of the random bits are enough. 0 means "no incarnation", so avoid it.
pub(crate) fn shorten(incarnation: u128) -> u64 {
    (incarnation as u64).max(1)
}

fn major_of(bytes: &[u8]) -> u16 {
    u16::from_le_bytes([bytes[8], bytes[9]])
}

fn decode(bytes: &[u8]) -> Option<Meta> {
    let is_later_minor = bytes[10..12] != FORMAT_MINOR.to_le_bytes();
    if u32_at(bytes, 0) != MAGIC
        || u32_at(bytes, 4) != crc32c(&bytes[8..RECORD_BYTES])
        || !(is_later_minor || is_zero(&bytes[RECORD_BYTES..]))
    {
        return None;
    }
    let is_shared: bool = major_of(bytes) == SHARED_MAJOR;
    Some(Meta {
        identity: Identity { cluster_id: ClusterId(u64_at(bytes, 32)), node_id: NodeId(u64_at(bytes, 40)) },
        incarnation: u128_at(bytes, 16),
        is_complete: u32_at(bytes, 12) != 0,
        contents: match (is_shared, bytes[48]) {
            (false, _) => Contents::Own,
            (true, RECORDS) => Contents::Records,
            (true, _) => Contents::Member(GroupId(u32_at(bytes, 52))),
        },
        is_mixed: major_of(bytes) == MIXED_MAJOR || (is_shared && bytes[49] != 0),
        minor: u16::from_le_bytes([bytes[10], bytes[11]]).min(MINOR_MAX),
    })
}

/// Rejects a directory that has no META but contains other files. Leftovers of an interrupted first start are
/// allowed, and so are [foreign](is_foreign) entries.
fn check_unowned_folder(folder: &Path, names: &[String]) -> Result<(), StorageError> {
    if names.iter().any(|name| name == "HARDSTATE" || name == "SHARED") {
        return Err(corrupt(&folder.join("META"), 0, format!("the file is missing; {ADVICE}")));
    }
    match names.iter().find(|name| {
        !is_foreign(name) && !["LOCK", "META.tmp", "SET-ASIDE", "APPLIED"].contains(&name.as_str())
    }) {
        None => Ok(()),
        Some(name) => Err(StorageError::Refused(format!(
            "the directory {} is not empty (it contains {name}), but has no META; for a new node, use an \
             empty directory; if a node has used this one, restore META",
            folder.display()
        ))),
    }
}

/// Returns an error if the note SET-ASIDE names this node, because the node has then lost its data.
pub(crate) fn check_set_aside(
    disk: &dyn Disk,
    layout: &Layout,
    wanted: Identity,
) -> Result<(), StorageError> {
    let path = layout.set_aside();
    let Some(meta) = Meta::read_from(disk, &path)? else { return Ok(()) };
    let was = meta.identity;
    if was != wanted {
        return Ok(());
    }
    Err(StorageError::Refused(format!(
        "node {} of cluster {} has lost its data: its damaged directory {} was set aside; remove the node \
         from the cluster, then add one with another id; to use the same id again, delete {} after the \
         removal",
        was.node_id,
        was.cluster_id,
        layout.folder().display(),
        path.display()
    )))
}

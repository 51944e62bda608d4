//! The names of all files and directories, and the sizes of blocks and sectors.

use std::path::{Path, PathBuf};

use raft_actor::types::{GroupId, LogIndex};

/// The size of a block in bytes. Headers and frames start at a multiple of this size, so a block with
/// acknowledged data is never written again.
pub(crate) const BLOCK_BYTES: u64 = 4096;
/// The size of a sector in bytes. A disk writes a sector completely or not at all.
pub(crate) const SECTOR_BYTES: usize = 512;
/// The major version of the file format. This crate rejects files with an unknown major version.
pub(crate) const FORMAT_MAJOR: u16 = 1;
/// The minor version of the file format. It increases with changes that older versions of this crate can
/// ignore.
pub(crate) const FORMAT_MINOR: u16 = 0;

pub(crate) const SHARED_FOLDER: &str = "wal";
/// The lock file of a log or a store.
pub(crate) const LOCK_FILE: &str = "LOCK";

/// The directory of the store, in a data directory.
pub const STORE_FOLDER: &str = "store";
/// The empty file that shows that a data directory is that of a store.
pub const STORE_MARKER: &str = "HAS-STORE";
/// The database of the store, and the checksums of its pages.
pub(crate) const STORE_FILES: [&str; 2] = ["state.redb", "checksums"];

/// Returns the path of the store's database in a data directory.
pub fn store_database(data: &Path) -> PathBuf {
    data.join(STORE_FOLDER).join(STORE_FILES[0])
}

/// The paths of all files in the directory of a log.
#[derive(Clone, Debug)]
pub struct Layout {
    folder: PathBuf,
}

impl Layout {
    /// Returns the layout of the log in `folder`.
    pub fn of(folder: &Path) -> Layout {
        Layout { folder: folder.to_owned() }
    }

    /// The directory of the log.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// The lock file. It is locked as long as the log is open.
    pub fn lock(&self) -> PathBuf {
        self.folder.join(LOCK_FILE)
    }

    /// The file with the owner of the directory.
    pub fn meta(&self) -> PathBuf {
        self.folder.join("META")
    }

    /// The temporary file for a new META.
    pub(crate) fn meta_temporary(&self) -> PathBuf {
        self.folder.join("META.tmp")
    }

    /// The note that [`set_aside`](crate::tools::repair::set_aside) leaves when it renames a directory.
    pub(crate) fn set_aside(&self) -> PathBuf {
        self.folder.join("SET-ASIDE")
    }

    /// The empty file in a group of a shared log. With it, a missing META is damage, and not a new group.
    pub(crate) fn shared(&self) -> PathBuf {
        self.folder.join("SHARED")
    }

    /// The file with the last applied entry.
    pub(crate) fn applied(&self) -> PathBuf {
        self.folder.join("APPLIED")
    }

    /// The file with term and vote.
    pub(crate) fn hard_state(&self) -> PathBuf {
        self.folder.join("HARDSTATE")
    }

    /// The directory with the segments.
    pub(crate) fn log(&self) -> PathBuf {
        self.folder.join("log")
    }

    /// A segment. Its name consists of the index of its first entry, and its id, which is never used again.
    pub(crate) fn segment(&self, first: LogIndex, id: u64) -> PathBuf {
        self.log().join(format!("{:020}-{id:016x}.seg", first.0))
    }

    /// A prepared file for the next segment.
    pub(crate) fn spare(&self, number: u64) -> PathBuf {
        self.log().join(format!("spare-{number}"))
    }
}

/// The directories in the data directory of a node with several groups.
#[derive(Clone, Debug)]
pub(crate) struct GroupLayout {
    folder: PathBuf,
}

impl GroupLayout {
    pub(crate) fn of(folder: &Path) -> GroupLayout {
        let is_empty: bool = folder.as_os_str().is_empty();
        GroupLayout { folder: if is_empty { ".".into() } else { folder.to_owned() } }
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// The directory of the shared log.
    pub(crate) fn shared(&self) -> PathBuf {
        self.folder.join(SHARED_FOLDER)
    }

    pub(crate) fn group(&self, group: GroupId) -> PathBuf {
        self.folder.join(format!("group{group}"))
    }

    pub(crate) fn log(&self, group: GroupId) -> PathBuf {
        self.group(group).join("raft")
    }

    pub(crate) fn snapshots(&self, group: GroupId) -> PathBuf {
        self.group(group).join("snapshots")
    }

    /// Returns the group whose directory has this name.
    pub(crate) fn parse(name: &str) -> Option<GroupId> {
        let group: GroupId = GroupId(name.strip_prefix("group")?.parse().ok()?);
        (name == format!("group{group}")).then_some(group)
    }
}

/// The meaning of a file name in the directory of the segments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogName {
    /// A segment, with the index of its first entry and its id.
    Segment { first: LogIndex, id: u64 },
    /// A prepared file, which contains no data.
    Spare,
    /// A damaged file that a repair has put aside. It is never read.
    PutAside,
    /// A file that does not belong to the log.
    Unknown,
}

impl LogName {
    /// Interprets a file name.
    pub(crate) fn parse(name: &str) -> LogName {
        if name.starts_with("spare-") {
            return LogName::Spare;
        }
        if name.contains(".seg.damaged-") {
            return LogName::PutAside;
        }
        let parts = name.strip_suffix(".seg").and_then(|stem| stem.split_once('-'));
        match parts.map(|(first, id)| (first.parse(), u64::from_str_radix(id, 16))) {
            Some((Ok(first), Ok(id))) => LogName::Segment { first: LogIndex(first), id },
            _ => LogName::Unknown,
        }
    }
}

/// Returns whether a name in a directory belongs to the file system or to another tool: `lost+found`, or a
/// hidden name such as `.snapshot`, `.nfs0001` or `.gitkeep`. This crate never reads or deletes such entries.
pub fn is_foreign(name: &str) -> bool {
    name == "lost+found" || name.starts_with('.')
}

/// Rounds `bytes` up to whole blocks.
pub(crate) fn whole_blocks(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES)
}

//! The files of several Raft groups, in one directory per group.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use raft_actor::{
    storage::{GroupStorage, StorageError, Storages},
    types::GroupId,
};

use crate::{
    FileLog, FileSnapshots, Identity, Options,
    error::io_error,
    layout::{GroupLayout, is_foreign},
};

/// Stores each group in a directory of its own. Group 7 has its log in `group7/raft`, and its snapshots in
/// `group7/snapshots`. Group 0 refuses to start empty in the data directory of a program with one group.
///
/// Each group has a thread, and flushes on its own. [`SharedGroupStorage`](crate::SharedGroupStorage) is
/// faster.
#[derive(Clone, Debug)]
pub struct FileGroupStorage {
    layout: GroupLayout,
    identity: Identity,
    options: Options,
}

impl FileGroupStorage {
    /// Uses `folder` for all groups of one node. The first group creates the folder if it is missing.
    pub fn new(folder: impl Into<PathBuf>, identity: Identity) -> FileGroupStorage {
        FileGroupStorage { layout: GroupLayout::of(&folder.into()), identity, options: Options::default() }
    }

    /// Sets the options of each log.
    pub fn with_options(self, options: Options) -> FileGroupStorage {
        FileGroupStorage { options, ..self }
    }
}

impl GroupStorage for FileGroupStorage {
    fn open(&self, group: GroupId) -> Result<Storages, StorageError> {
        let log = FileLog::open_with(self.layout.log(group), self.identity, self.options.clone())?;
        let snapshots = FileSnapshots::open(self.layout.snapshots(group), self.identity)?;
        Ok(Storages { log: Box::new(log), snapshots: Box::new(snapshots) })
    }

    fn remove(&self, group: GroupId) -> Result<(), StorageError> {
        remove_folder(&self.layout.group(group))
    }
}

/// Deletes a directory, if it exists.
pub(crate) fn remove_folder(folder: &Path) -> Result<(), StorageError> {
    unless_missing(remove_own(folder)).map_err(io_error("delete", folder))
}

fn unless_missing(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Deletes a file or a directory, except for foreign entries, their parents, and mount points.
fn remove_own(path: &Path) -> io::Result<()> {
    if !fs::symlink_metadata(path)?.is_dir() {
        return fs::remove_file(path);
    }
    for entry in fs::read_dir(path)? {
        let entry: fs::DirEntry = entry?;
        if !is_foreign(&entry.file_name().to_string_lossy()) {
            unless_missing(remove_own(&entry.path()))?;
        }
    }
    match fs::remove_dir(path).map_err(|error| (error.kind(), error)) {
        Ok(()) | Err((io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::ResourceBusy, _)) => Ok(()),
        Err((_, error)) => Err(error),
    }
}

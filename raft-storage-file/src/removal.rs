//! Deletes files and directories that may be gone already.

use std::{fs, io, path::Path};

use raft_actor::storage::StorageError;

use crate::{disk::Disk, error::io_error, layout::is_foreign};

/// Deletes a file, if it exists.
pub(crate) fn remove_file(disk: &dyn Disk, path: &Path) -> Result<(), StorageError> {
    unless_missing(disk.remove(path)).map_err(io_error("remove", path))
}

/// Deletes a directory, if it exists.
pub(crate) fn remove_folder(folder: &Path) -> Result<(), StorageError> {
    unless_missing(remove_own(folder)).map_err(io_error("delete", folder))
}

pub(crate) fn unless_missing(removed: io::Result<()>) -> io::Result<()> {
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

//! Renames a file that a node must no longer read, but that an operator may still need.

use std::path::{Path, PathBuf};

use raft_actor::storage::StorageError;

use crate::{disk::Disk, error::io_error};

/// Renames a damaged file, and returns its new name.
pub(crate) fn put_aside(disk: &dyn Disk, path: &Path) -> Result<PathBuf, StorageError> {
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

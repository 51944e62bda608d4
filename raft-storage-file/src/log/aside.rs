//! Renames a file that a node must no longer read, but that an operator may still need.

use std::path::{Path, PathBuf};

use raft_actor::storage::StorageError;

use crate::{disk::Disk, error::io_error};

/// Renames a damaged file, and returns its new name.
pub(crate) fn put_aside(disk: &dyn Disk, path: &Path) -> Result<PathBuf, StorageError> {
    let (folder, name) =
        (path.parent().unwrap_or(path), path.file_name().unwrap_or_default().to_string_lossy());
    let taken = disk.list(folder).map_err(io_error("list", folder))?;
    let mut names = (1_u64..).map(|number| format!("{name}.damaged-{number}"));
    let aside: PathBuf = folder.join(names.find(|name| !taken.contains(name)).unwrap_or_default());
    disk.rename(path, &aside).map_err(io_error("rename", path))?;
    disk.sync_folder(folder).map_err(io_error("flush directory", folder))?;
    Ok(aside)
}

//! Helpers to create errors that name the operation and the file.

use std::{io, path::Path};

use raft_actor::storage::StorageError;

use crate::disk::Disk;

/// Converts an error of the operating system. Adds the operation and the file.
pub(crate) fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    let path = path.to_owned();
    move |source| StorageError::Io { operation, path, source }
}

/// Reports a damaged file.
pub(crate) fn corrupt(path: &Path, offset: u64, detail: impl Into<String>) -> StorageError {
    StorageError::Corrupt { path: path.to_owned(), offset, detail: detail.into() }
}

/// Reports intact data that this program does not understand.
pub(crate) fn unknown_format(path: &Path, detail: impl std::fmt::Display) -> StorageError {
    StorageError::Refused(format!(
        "{} has an unknown format: {detail}; start the program version that wrote the directory",
        path.display()
    ))
}

/// Describes data that the disk can't read.
pub(crate) fn unreadable(source: &io::Error) -> String {
    format!("the disk cannot read it: {source}")
}

/// Advice for operators. Every error about damage ends with this text.
pub(crate) const ADVICE: &str = "do not delete or edit any file; repair the directory with \
    `raft-storage repair`, or replace the node";

/// Advice for operators of a running node that has found damage.
pub(crate) const SCRUB_ADVICE: &str = "the node tries to replace the file by taking a snapshot, and cannot \
    restart before that; if this warning stays, run `raftctl backup save`, stop the node, and run \
    `raft-storage repair`, or replace the node";

/// Describes damage that a running node has found.
pub(crate) fn scrub_warning(error: &StorageError) -> String {
    let text = error.to_string();
    format!("{}; {SCRUB_ADVICE}", text.trim_end_matches(ADVICE).trim_end_matches("; "))
}

/// Returns a warning if the disk has no room for the next file.
pub(crate) fn space_warning(disk: &dyn Disk, folder: &Path, file: &str, bytes: u64) -> Option<String> {
    (disk.free_bytes(folder)? < bytes).then(|| {
        let folder = folder.display();
        format!(
            "the disk is full: {folder} has no space left for the next {file} of {bytes} bytes, and the node \
             stops when a write fails; check `df -h`, and free some space or enlarge the volume"
        )
    })
}

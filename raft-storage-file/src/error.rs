//! The errors of this crate. Most name the operation and the file.

use std::{fmt, io, path::Path};

use raft_actor::storage::StorageError;

/// Converts an error of the operating system. Adds the operation and the file.
pub(crate) fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    let path = path.to_owned();
    move |source| StorageError::Io { operation, path, source }
}

/// Like [`io_error`], for a call that can be repeated if the disk was full. A flush never can.
pub(crate) fn space_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    move |source| match source.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            StorageError::no_space(operation, path, source)
        }
        _ => io_error(operation, path)(source),
    }
}

/// Returns `None` if the disk is full. This is for work that can wait until there is space.
pub(crate) fn if_space<T>(result: Result<T, StorageError>) -> Result<Option<T>, StorageError> {
    match result {
        Err(error) if error.is_no_space() => Ok(None),
        result => result.map(Some),
    }
}

/// Reports a damaged file.
pub(crate) fn corrupt(path: &Path, offset: u64, detail: impl Into<String>) -> StorageError {
    StorageError::Corrupt { path: path.to_owned(), offset, detail: detail.into() }
}

/// Reports intact data that this program does not understand.
pub(crate) fn unknown_format(path: &Path, detail: impl fmt::Display) -> StorageError {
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

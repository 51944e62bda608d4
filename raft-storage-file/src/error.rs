//! Helpers to create errors that name the operation and the file.

use std::{io, path::Path};

use raft_actor::storage::StorageError;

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

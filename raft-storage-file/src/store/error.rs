//! The error of an access to the tables.

use std::{fmt, io, panic::resume_unwind};

/// The database has failed, or a table does not match its declaration. Pass it on with `?`.
///
/// Only the store creates this error, so it is never the result of a command.
#[derive(Clone, Debug)]
pub struct StoreError {
    pub(super) message: String,
    /// Set if the disk or the file has failed. It determines the exit code of a start.
    pub(super) io_kind: Option<io::ErrorKind>,
}

impl StoreError {
    pub(super) fn new(message: String) -> StoreError {
        StoreError { message, io_kind: None }
    }

    pub(super) fn no_space(cause: Option<String>) -> StoreError {
        let message = cause.unwrap_or_else(|| "the disk is full".to_owned());
        StoreError { message, io_kind: Some(io::ErrorKind::StorageFull) }
    }

    /// The node has taken the rows away from a read, and gives its caller `error`.
    pub(super) fn ended(error: &raft_actor::ReadError) -> StoreError {
        StoreError { message: error.to_string(), io_kind: Some(io::ErrorKind::Interrupted) }
    }

    pub(super) fn is_damage(&self) -> bool {
        matches!(self.io_kind, Some(io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof))
    }

    /// The store gives such an error a kind that the system never returns.
    pub(super) fn is_failed_fsync(&self) -> bool {
        self.io_kind == Some(io::ErrorKind::Other)
    }

    /// Panics. A failure of the database is no bug, and the node reports it itself, so that prints nothing.
    pub(super) fn raise<T>(self) -> T {
        match self.io_kind {
            Some(_) => resume_unwind(Box::new(self.message)),
            None => panic!("{self}"),
        }
    }

    pub(super) fn undecodable(table: &str, cause: impl fmt::Display) -> StoreError {
        StoreError::new(format!(
            "cannot decode a row of the table `{table}`: {cause}; run a build whose types match the data"
        ))
    }
}

/// A failed fsync must pass neither for a full disk nor for another shortage.
pub(super) fn failed_flush(error: io::Error) -> io::Error {
    io::Error::other(format!("cannot flush it: {error}"))
}

pub(super) fn is_no_space(kind: io::ErrorKind) -> bool {
    matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for StoreError {}

//! The error of an access to the tables.

use std::{fmt, io, panic::resume_unwind};

use raft_actor::OutboxFull;

use super::page::MalformedCursor;

/// The store refuses a write, a table does not match its declaration, or the database has failed. Pass it on
/// with `?`. The command then changes nothing, and its client gets:
///
/// | Cause | Status | A retry with the same key |
/// |---|---|---|
/// | An existing key, or a duplicate in a unique index | 409 | gets the same |
/// | [`NotReady`], [`OutboxFull`], or data that does not fit the build | 503 | runs the command again |
/// | Anything else | 400 | gets the same |
///
/// To return an output of your own for the first row, test [`StoreError::is_duplicate`].
#[derive(Clone, Debug)]
pub struct StoreError {
    pub(super) message: String,
    /// Set if the disk or the file has failed. It determines the exit code of a start.
    pub(super) io_kind: Option<io::ErrorKind>,
    pub(super) cause: Cause,
}

/// What decides the response to a command.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cause {
    Duplicate {
        index: Option<&'static str>,
    },
    Later,
    MalformedCursor,
    TooLarge,
    /// Code that every node runs has asked for the date.
    NoDate,
    Undecodable,
    Other,
}

impl StoreError {
    /// Returns whether a write was refused, because its key exists or a unique index has its value. It has
    /// changed nothing, so the command can continue.
    pub fn is_duplicate(&self) -> bool {
        matches!(self.cause, Cause::Duplicate { .. })
    }

    /// Returns the name of the unique index that has refused a write.
    pub fn index(&self) -> Option<&'static str> {
        if let Cause::Duplicate { index } = self.cause { index } else { None }
    }

    /// Returns whether a scan has refused its cursor. The command can continue, and a read gives status 400.
    pub fn is_malformed_cursor(&self) -> bool {
        matches!(self.cause, Cause::MalformedCursor)
    }

    /// Returns whether a client gets this text with status 503. This is public only for `raft-service`.
    #[doc(hidden)]
    pub fn is_temporary(&self) -> bool {
        matches!(self.cause, Cause::Later)
    }

    pub(super) fn new(message: String) -> StoreError {
        StoreError::of(Cause::Other, message)
    }

    pub(super) fn of(cause: Cause, message: String) -> StoreError {
        StoreError { message, io_kind: None, cause }
    }

    pub(super) fn of_io(kind: io::ErrorKind, message: String) -> StoreError {
        StoreError { io_kind: Some(kind), ..StoreError::new(message) }
    }

    pub(super) fn no_space(cause: Option<String>) -> StoreError {
        StoreError::of_io(io::ErrorKind::StorageFull, cause.unwrap_or_else(|| "the disk is full".to_owned()))
    }

    /// The node has taken the rows away from a read, and gives its caller `error`.
    pub(super) fn ended(error: &raft_actor::ReadError) -> StoreError {
        StoreError::of_io(io::ErrorKind::Interrupted, error.to_string())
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

    /// A query can fail only by unwinding, which the node turns into an error for the client.
    pub(super) fn fail_query<T>(self) -> T {
        let reason: String = match self.cause {
            Cause::Later => self.message,
            Cause::MalformedCursor => {
                resume_unwind(Box::new(raft_actor::ReadError::Rejected { reason: self.message }))
            }
            // The cause can quote a stored value.
            Cause::Undecodable => {
                tracing::error!("a read has failed: {self}");
                "this node cannot decode a row that the query needs; see its log".to_owned()
            }
            _ => return self.raise(),
        };
        resume_unwind(Box::new(raft_actor::ReadError::Unreachable { reason }))
    }

    pub(super) fn undecodable(table: &str, cause: impl fmt::Display) -> StoreError {
        StoreError::of(
            Cause::Undecodable,
            format!("cannot decode a row of the table `{table}`: {cause}; {}", advice_for_rows(table)),
        )
    }
}

/// Names the ways out if this build can't handle some rows of a table.
pub(super) fn advice_for_rows(table: &str) -> String {
    format!(
        "start the earlier build or a fixed one, or list such rows on this node with \
         `raftctl table faulty {table}`, and correct them if their table is correctable"
    )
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

impl From<NotReady> for StoreError {
    fn from(error: NotReady) -> StoreError {
        StoreError::of(Cause::Later, error.to_string())
    }
}

impl From<MalformedCursor> for StoreError {
    fn from(error: MalformedCursor) -> StoreError {
        StoreError::of(Cause::MalformedCursor, error.to_string())
    }
}

impl From<OutboxFull> for StoreError {
    fn from(error: OutboxFull) -> StoreError {
        StoreError::of(Cause::Later, error.to_string())
    }
}

/// An index can't be read yet, or no longer. Pass it on with `?`: a command then changes nothing, and
/// the client gets 503. Code behind the [version](super::View::version) of the index never meets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NotReady {
    /// The name of the index.
    pub index: &'static str,
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the index `{}` is not ready; try again later", self.index)
    }
}

impl std::error::Error for NotReady {}

//! The errors of a state machine and of a storage. They lie below their traits, because the errors of a
//! node contain them.

use std::{error::Error, io, path::PathBuf};

/// Any error of a state machine. The `?` operator converts other errors into it, and `into()` converts text.
pub type StateMachineError = Box<dyn Error + Send + Sync>;

/// Why a storage failed. The node stops after such an error and acknowledges nothing more, unless it comes
/// from [`StorageError::no_space`], or reports damage that a snapshot can replace.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// The operating system returned an error for a file.
    /// What to do: Free disk space, correct the permissions, or replace the disk. Then start the node again.
    #[error("cannot {operation} {}: {source}", .path.display())]
    Io {
        /// The operation that failed, as a verb: "open", "write", "flush".
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error that the operating system returned.
        source: io::Error,
    },
    /// A file is damaged. Nothing was changed.
    /// What to do: Repair the directory with `raft-storage repair`, or replace the node. Never delete single
    /// files.
    #[error("{} is corrupt at offset {offset}: {detail}", .path.display())]
    Corrupt {
        /// The damaged file.
        path: PathBuf,
        /// The position of the damage, in bytes.
        offset: u64,
        /// What was found, what was expected, and what to do.
        detail: String,
    },
    /// The directory is in use, belongs to another node, or has a newer format. Nothing was changed.
    /// What to do: Stop the other process, correct the path, or start the newer version of the program.
    #[error("{0}")]
    Refused(String),
    /// The caller broke a rule of the storage interface. This is a bug in the program.
    /// What to do: Correct the call that the error names. If you did not write this call, report the bug.
    #[error("the call breaks a rule of the storage interface: {0}")]
    Contract(String),
    /// An earlier error has made the storage unusable.
    /// What to do: Fix the first error, which the message repeats. Then start the node again.
    #[error(
        "the storage is unusable because of an earlier error; fix that error, then restart the node: {first}"
    )]
    Poisoned {
        /// The text of the first error.
        first: String,
    },
    /// With `self_repair`: the node needs a file that is missing, or a response from a leader. Nothing was
    /// changed.
    /// What to do: Mount any missing volume, start the other voters, and start the node again.
    #[error("{0}")]
    Waiting(String),
    /// The storage leaves out a method of a purge or a repair. Nothing was changed.
    /// What to do: Implement the method, or do without its feature.
    #[error("the storage does not support this method")]
    Unsupported,
}

impl StorageError {
    /// Returns a [`StorageError::Io`] that says: the disk is full, and the call can be repeated when there is
    /// space. The node then waits instead of stopping. Never use this for a failed flush, because the system
    /// may have dropped the data.
    pub fn no_space(operation: &'static str, path: impl Into<PathBuf>, source: io::Error) -> StorageError {
        let source = io::Error::new(source.kind(), NoSpace(source));
        StorageError::Io { operation, path: path.into(), source }
    }

    /// Returns a [`StorageError::Io`] for the error of a storage engine, such as a database.
    pub fn engine(error: impl Into<Box<dyn Error + Send + Sync>>) -> StorageError {
        let source = io::Error::other(error);
        StorageError::Io { operation: "use", path: "the storage engine".into(), source }
    }

    /// Returns whether this error comes from [`StorageError::no_space`].
    pub fn is_no_space(&self) -> bool {
        let StorageError::Io { source, .. } = self else { return false };
        source.get_ref().is_some_and(|inner| inner.is::<NoSpace>())
    }
}

/// The kind of the error is not enough: a flush can fail with it, and so can a storage that is then unusable.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct NoSpace(io::Error);

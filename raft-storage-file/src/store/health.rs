//! The first failure of a database. Every later access fails, too.

use std::{
    io::{self, ErrorKind},
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use raft_actor::internal::DatabaseFailure;

use super::{error::StoreError, misfits::Misfits};

#[derive(Debug)]
pub(super) struct Health {
    pub(super) directory: PathBuf,
    failure: OnceLock<StoreError>,
    pub(super) misfits: Misfits,
}

impl Health {
    pub(super) fn new(directory: &Path) -> Arc<Health> {
        Arc::new(Health {
            directory: directory.to_owned(),
            failure: OnceLock::new(),
            misfits: Misfits::default(),
        })
    }

    pub(super) fn failure(&self) -> Option<DatabaseFailure> {
        let error = self.failure.get()?;
        let kind = if error.is_damage() { DatabaseFailure::Damaged } else { DatabaseFailure::Broken };
        Some(kind(error.to_string()))
    }

    /// Fails if the database has failed.
    pub(super) fn check(&self) -> Result<(), StoreError> {
        self.failure.get().map_or(Ok(()), |failure| Err(failure.clone()))
    }

    /// Runs calls of redb, which can panic on a damaged page. They must not include the application's code.
    pub(super) fn guard<T>(&self, call: impl FnOnce() -> Result<T, redb::Error>) -> Result<T, StoreError> {
        self.check()?;
        let panicked = |_| Err(redb::Error::Corrupted("redb has panicked".to_owned()));
        catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(panicked).map_err(|error| self.fail(&error))
    }

    /// Runs an access to the file. redb tells other threads only that an earlier access has failed, so the
    /// cause must be known before redb sees it.
    pub(super) fn io<T>(&self, access: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        if self.failure.get().is_some() {
            return Err(io::Error::other("the database has failed"));
        }
        access().inspect_err(|error| drop(self.fail_io(error.kind(), error)))
    }

    fn fail(&self, error: &redb::Error) -> StoreError {
        let advice = match error {
            redb::Error::Io(error) => return self.fail_io(error.kind(), error),
            // One flipped bit makes the file look like one of another release of redb.
            redb::Error::Corrupted(_) | redb::Error::UpgradeRequired(_) => {
                return self.fail_io(ErrorKind::InvalidData, error);
            }
            redb::Error::DatabaseClosed => "the node has stopped, so use another one",
            redb::Error::TableDoesNotExist(_) | redb::Error::TableTypeMismatch(_) => {
                "it is not a store of format 1, so start the program that has written it"
            }
            _ => "check the disk, and restart the node",
        };
        let message = format!("cannot use the database in {}: {error}; {advice}", self.directory.display());
        self.fail_with(StoreError::new(message))
    }

    fn fail_io(&self, kind: ErrorKind, cause: &dyn std::error::Error) -> StoreError {
        let mut error = StoreError::of_io(kind, String::new());
        let has_advice = matches!(kind, ErrorKind::Unsupported | ErrorKind::ResourceBusy);
        let advice =
            if error.is_damage() || has_advice { "" } else { "; check the disk, and restart the node" };
        error.message = format!("cannot use the database in {}: {cause}{advice}", self.directory.display());
        self.fail_with(error)
    }

    pub(super) fn fail_with(&self, error: StoreError) -> StoreError {
        self.failure.get_or_init(|| error).clone()
    }
}

//! redb's lock of a database file. Opening a database writes to it, so even a viewer must stay out.

use std::{fs::File, io, ops::Bound::Unbounded, path::Path};

use redb::{BackendError, StorageBackend, backends::FileBackend};

/// Covers the whole file, and so each range that redb locks. The store takes it itself, because it reads the
/// header before redb opens the database.
#[derive(Debug)]
pub(in crate::store) struct FileLock(FileBackend);

impl FileLock {
    /// Returns `None` if someone else has the database open.
    pub(in crate::store) fn try_new(path: &Path) -> io::Result<Option<FileLock>> {
        let file = FileBackend::new(File::options().read(true).write(true).open(path)?);
        match file.try_lock_range(Unbounded, Unbounded) {
            // redb also continues on a file system without locks.
            Ok(true) | Err(BackendError::Unsupported) => Ok(Some(FileLock(file))),
            Ok(false) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn release(&self) -> Result<(), BackendError> {
        self.0.close()
    }
}

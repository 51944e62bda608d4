//! Notices that files of an open log were deleted, moved or replaced. Writes to such a file still succeed,
//! but the next start would not find them.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use raft_actor::storage::StorageError;

use crate::{disk::Disk, error::io_error, layout::Layout};

/// A write succeeds only if its files were in place at most this long ago.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// META, LOCK and HARDSTATE.
const SMALL_FILES: usize = 3;

#[derive(Debug)]
pub(crate) struct LiveFiles {
    disk: Arc<dyn Disk>,
    /// The path and the id of each file: first the small ones, then the segments from the oldest.
    files: Vec<(PathBuf, Option<u128>)>,
    next_check: Option<Instant>,
}

impl LiveFiles {
    pub(crate) fn new(disk: Arc<dyn Disk>, layout: &Layout) -> LiveFiles {
        // META is not open, so its id can change.
        let mut live = LiveFiles { disk, files: vec![(layout.meta(), None)], next_check: None };
        // A disk can implement locks without a file.
        if live.disk.file_id(&layout.lock()).is_ok() {
            live.add(&layout.lock());
        }
        live.add(&layout.hard_state());
        live
    }

    pub(crate) fn add(&mut self, path: &Path) {
        self.files.push((path.to_owned(), self.disk.file_id(path).ok().flatten()));
    }

    pub(crate) fn remove(&mut self, path: &Path) {
        self.files.retain(|(other, _)| other != path);
    }

    pub(crate) fn check_all(&self) -> Result<(), StorageError> {
        self.files.iter().try_for_each(|(path, id)| check_in_place(&*self.disk, path, *id))
    }

    /// Checks the files after a write. Skips the older segments, because there can be thousands.
    pub(crate) fn check_if_due(&mut self) -> Result<(), StorageError> {
        let now = Instant::now();
        if Some(now) < self.next_check {
            return Ok(());
        }
        self.next_check = Some(now + CHECK_EVERY);
        let mut files = self.files.iter().take(SMALL_FILES).chain(self.files.last());
        files.try_for_each(|(path, id)| check_in_place(&*self.disk, path, *id))
    }
}

/// Returns an error if `path` does not exist, or has another id than the given one.
pub(crate) fn check_in_place(disk: &dyn Disk, path: &Path, id: Option<u128>) -> Result<(), StorageError> {
    let what = match disk.file_id(path) {
        Ok(found) if id.is_none() || found == id => return Ok(()),
        Ok(_) => "replaced",
        Err(error) if error.kind() == ErrorKind::NotFound => "deleted or moved",
        Err(error) => return Err(io_error("find", path)(error)),
    };
    let cause = format!(
        "it was {what} while the node was running; move the original back or mount its volume again, but \
         never use an older copy; if the original is lost, replace the node with `raftctl member replace`"
    );
    Err(io_error("use", path)(io::Error::new(ErrorKind::NotFound, cause)))
}

//! Checks the database of the store, without changing it.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use raft_actor::{LogId, internal::position_in};
use redb::{BackendError, ReadableDatabase, StorageBackend};

use super::{
    inspect::{Report, Verdict},
    read_only_disk::ReadOnlyDisk,
};
use crate::{
    disk::{Disk, DiskFile, Lock},
    layout::{LOCK_FILE, STORE_FOLDER, STORE_MARKER, is_foreign, store_database},
    store_format::{RECORDS, ROWS, position_record, verify_table},
};

const CACHE_BYTES: usize = 16 << 20;

const ADVICE: &str = "start the node, and it rebuilds the database from its own files or from the leader; if \
                      neither has the state, restore a backup";

/// Returns the path of the database and its verdict, unless the data directory has no store. This function is
/// public only for `raft-storage`.
pub fn check_database(disk: &Arc<dyn Disk>, data: &Path, report: &Report) -> Option<(PathBuf, Verdict)> {
    let folder = data.join(STORE_FOLDER);
    let may_have_store = disk.mark(&folder) == Some(1)
        || disk.list(&folder).is_ok_and(|names| names.iter().all(|it| is_foreign(it)));
    let has_full_snapshot = report.snapshots.iter().any(|it| it.size_bytes > 0);
    let purged = report.logs.iter().find_map(|log| log.content).map(|log| log.purged).unwrap_or_default();
    let (disk, path) = (ReadOnlyDisk::new(disk), store_database(data));
    let damaged = |problem: &str| Verdict::Damaged {
        file: path.clone(),
        offset: 0,
        detail: format!("{problem}; {ADVICE}"),
    };
    let verdict = match (disk.open(&path), disk.lock(&folder.join(LOCK_FILE))) {
        (Err(error), _)
            if [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory].contains(&error.kind()) =>
        {
            (may_have_store || disk.open(&data.join(STORE_MARKER)).is_ok()).then_some(())?;
            damaged("the file is missing; make sure that its volume is mounted")
        }
        (Err(error), _) | (_, Err(error)) => Verdict::Unknown { detail: error.to_string() },
        (_, Ok(Lock::InUse { by })) => {
            Verdict::Unknown { detail: format!("process {by} uses it; stop the node") }
        }
        // redb can panic on a damaged header.
        (Ok(file), Ok(Lock::Held(_lock))) => match catch_unwind(AssertUnwindSafe(|| verify(file))) {
            Ok(Ok(last)) if last.index < purged.index && !has_full_snapshot => {
                damaged(&format!("it ends at entry {last}, but the log begins after {purged}"))
            }
            Ok(Ok(_)) => Verdict::Valid,
            Ok(Err(error @ (redb::Error::TableDoesNotExist(_) | redb::Error::TableTypeMismatch(_)))) => {
                Verdict::Unknown { detail: format!("it is not a store of format 1: {error}") }
            }
            Ok(Err(error)) => damaged(&error.to_string()),
            Err(_) => damaged("redb cannot read it"),
        },
    };
    Some((path, verdict))
}

/// Lets redb verify each page, and then verifies each row and the way to it. Returns the last applied entry.
fn verify(file: Arc<dyn DiskFile>) -> Result<LogId, redb::Error> {
    let (size, corrupted) = (file.size()?, |what: &str| Err(redb::Error::Corrupted(what.to_owned())));
    if size == 0 {
        return corrupted("the file is empty");
    }
    let overlay =
        Overlay { file, changes: Mutex::new(Changes { size, from_file: size, writes: Vec::new() }) };
    let mut builder = redb::Builder::new();
    let database =
        builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true).create_with_backend(overlay)?;
    verify_table(&database, RECORDS)?;
    verify_table(&database, ROWS)?;
    let records = position_record(&database.begin_read()?.open_table(RECORDS)?)?;
    position_in(&records).map(|it| it.last).or_else(|error| corrupted(&error.to_string()))
}

/// The file with its changes in memory. redb must write to open a database after a crash.
#[derive(Debug)]
struct Overlay {
    file: Arc<dyn DiskFile>,
    changes: Mutex<Changes>,
}

#[derive(Debug)]
struct Changes {
    size: u64,
    /// The smallest size so far. Later bytes are zero until they are written.
    from_file: u64,
    /// The offset and the bytes of each write, in order. redb makes only a few to open a database.
    writes: Vec<(u64, Vec<u8>)>,
}

impl Overlay {}

impl StorageBackend for Overlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.changes.lock().size)
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> Result<(), BackendError> {
        let (changes, end) = (self.changes.lock(), offset.saturating_add(bytes.len() as u64));
        if end > changes.size {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let (stored, added) = bytes.split_at_mut((changes.from_file.clamp(offset, end) - offset) as usize);
        if !stored.is_empty() {
            self.file.read_at(offset, stored)?;
        }
        added.fill(0);
        for (start, written) in &changes.writes {
            for at in offset.max(*start)..end.min(start + written.len() as u64) {
                bytes[(at - offset) as usize] = written[(at - start) as usize];
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
        self.changes.lock().writes.push((offset, bytes.to_vec()));
        Ok(())
    }

    fn set_len(&self, size: u64) -> Result<(), BackendError> {
        let changes = &mut *self.changes.lock();
        (changes.size, changes.from_file) = (size, changes.from_file.min(size));
        for (start, written) in &mut changes.writes {
            written.truncate(usize::try_from(size.saturating_sub(*start)).unwrap_or(usize::MAX));
        }
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;

    #[test]
    fn the_overlay_serves_any_range_like_a_file() {
        let (directory, mut read) = (tempfile::tempdir().unwrap(), [9; 6]);
        let file = RealDisk.create(&directory.path().join("file")).unwrap();
        file.write_at(0, b"abcdefg").unwrap();
        let overlay =
            Overlay { file, changes: Mutex::new(Changes { size: 7, from_file: 7, writes: Vec::new() }) };
        overlay.write(2, b"CDEF").unwrap();
        overlay.write(3, b"-").unwrap();
        overlay.set_len(5).unwrap();
        assert!(overlay.read(1, &mut read).is_err());
        overlay.set_len(9).unwrap();
        overlay.read(1, &mut read).unwrap();
        assert_eq!(&read, b"bC-E\0\0");
    }
}

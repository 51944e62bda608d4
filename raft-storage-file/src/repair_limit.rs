//! Limits a node to one unattended repair per day, because damage that repeats suggests a failing disk.

use std::{path::Path, time::Duration};

use raft_actor::storage::StorageError;

use crate::{disk::Disk, error::io_error};

/// An empty file, whose time is that of the last repair. Nodes and tools ignore hidden names.
const LAST_REPAIR: &str = ".self-repair";

const INTERVAL_MIN: Duration = Duration::from_secs(24 * 60 * 60);

/// `now` is the Unix time.
fn check(disk: &dyn Disk, folder: &Path, now: Duration) -> Result<(), StorageError> {
    let record = folder.join(LAST_REPAIR);
    // After a step of the clock, the record can be in the future.
    if disk.modified(&record).is_some_and(|last| last.abs_diff(now) < INTERVAL_MIN) {
        return Err(StorageError::Refused(format!(
            "the last attempt is less than a day old, so the disk may be failing; replace it, or delete {} \
             to allow another repair",
            record.display()
        )));
    }
    Ok(())
}

/// Call this before the repair, because one that fails must not repeat at every start either.
pub(crate) fn record(disk: &dyn Disk, folder: &Path, now: Duration) -> Result<(), StorageError> {
    check(disk, folder, now)?;
    let record = folder.join(LAST_REPAIR);
    disk.create(&record).and_then(|_| disk.set_modified(&record, now)).map_err(io_error("write", &record))
}

//! Limits a node to one unattended repair per day, because damage that repeats suggests a failing disk.
//!
//! Data groups repair their snapshots later than the node, and each when its leader responds. So one repair
//! of each group belongs to the same attempt.

use std::{io, path::Path, time::Duration};

use raft_actor::{storage::StorageError, types::GroupId};

use crate::{disk::Disk, error::io_error};

/// The time of this file is that of the last attempt. It has a line for each group that the attempt has
/// repaired. Nodes and tools ignore hidden names.
const LAST_REPAIR: &str = ".self-repair";

const INTERVAL_MIN: Duration = Duration::from_secs(24 * 60 * 60);

/// Call this before the repair of a node or of one `group`, because one that fails must not repeat at every
/// start either. `now` is the Unix time.
pub(crate) fn record(
    disk: &dyn Disk,
    folder: &Path,
    group: Option<GroupId>,
    now: Duration,
) -> Result<(), StorageError> {
    let record = folder.join(LAST_REPAIR);
    // After a step of the clock, the record can be in the future.
    let began = disk.modified(&record).filter(|last| last.abs_diff(now) < INTERVAL_MIN);
    let add = || {
        let file = if began.is_some() { disk.open(&record)? } else { disk.create(&record)? };
        let mut lines = vec![0; file.size()? as usize];
        file.read_at(0, &mut lines)?;
        match group.map(|group| format!("group{group}\n")) {
            Some(line) if String::from_utf8_lossy(&lines).contains(&line) => return Ok(false),
            Some(line) => file.write_at(lines.len() as u64, line.as_bytes())?,
            None if began.is_some() => return Ok(false),
            None => {}
        }
        disk.set_modified(&record, began.unwrap_or(now))?;
        io::Result::Ok(true)
    };
    add().map_err(io_error("write", &record))?.then_some(()).ok_or_else(|| {
        StorageError::Refused(format!(
            "the last attempt is less than a day old, so the disk may be failing; replace it, or delete {} \
             to allow another repair",
            record.display()
        ))
    })
}

/// Forgets an attempt that has met a full disk, which is no sign of a failing one.
pub(crate) fn cancel(disk: &dyn Disk, folder: &Path) {
    // If the record stays, the next start names it.
    let _ = disk.remove(&folder.join(LAST_REPAIR));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;

    #[test]
    fn an_attempt_covers_the_node_and_each_group_once_for_a_day() {
        let folder = tempfile::tempdir().unwrap();
        let allows = |group: Option<u32>, hour| {
            record(&RealDisk, folder.path(), group.map(GroupId), Duration::from_hours(hour)).is_ok()
        };
        assert!(allows(None, 1) && allows(Some(11), 1) && allows(Some(1), 20));
        assert!(!allows(None, 21) && !allows(Some(1), 21) && !allows(Some(11), 21));
        assert!(allows(Some(1), 25) && !allows(None, 26));
    }
}

//! Items that are public only for `raft-storage` and `raft-service`. Any release can change them.

use std::{path::Path, sync::Arc};

use raft_actor::storage::StorageError;

#[cfg(feature = "tool")]
pub use crate::tools::database::check_database;
pub use crate::tools::stopped::{StoppedGroup, open_stopped};
use crate::{
    disk::{Disk, RealDisk},
    inspect::{Each, LogReport, inspect},
    tools::read_only_disk::ReadOnlyDisk,
};

pub fn dump_with_commands(disk: &Arc<dyn Disk>, folder: &Path, each: Each<'_>) -> Result<(), StorageError> {
    crate::inspect::dump_with_commands(disk, folder, each)
}

/// Inspects the logs in a data directory, even while a node uses them. A write in progress can look like
/// damage, so this tries several times.
pub fn inspect_logs(folder: &Path) -> Vec<LogReport> {
    let disk: Arc<dyn Disk> = Arc::new(ReadOnlyDisk::beside_node(&(Arc::new(RealDisk) as Arc<dyn Disk>)));
    let read = || inspect(&disk, folder).unwrap_or_default().logs;
    let is_complete = |logs: &Vec<LogReport>| logs.iter().all(|log| log.content.is_some());
    std::iter::repeat_with(read).take(3).find(is_complete).unwrap_or_else(read)
}

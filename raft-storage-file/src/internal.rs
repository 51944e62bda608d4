//! Items that are public only for `raft-storage` and `raft-service`. Any release can change them.

use std::{path::Path, sync::Arc};

#[cfg(feature = "store")]
pub use crate::store::{
    browse::{SelectError, Selected, Selection},
    dump::{Dump, Importer, Item, RowChange, TableTypes},
    opening::Place,
};
#[cfg(feature = "tool")]
pub use crate::tools::database::check_database;
use crate::{
    disk::{Disk, RealDisk},
    tools::read_only_disk::ReadOnlyDisk,
};
pub use crate::{
    layout::{Layout, STORE_FOLDER, STORE_MARKER, is_foreign, store_database},
    tools::{
        convert, inspect, repair,
        stopped::{StoppedGroup, open_stopped},
        survivor,
    },
};

/// Inspects the logs in a data directory, even while a node uses them. A write in progress can look like
/// damage, so this tries several times.
pub fn inspect_logs(folder: &Path) -> Vec<inspect::LogReport> {
    let disk: Arc<dyn Disk> = Arc::new(ReadOnlyDisk::beside_node(&(Arc::new(RealDisk) as Arc<dyn Disk>)));
    let read = || inspect::inspect(&disk, folder).unwrap_or_default().logs;
    let is_complete = |logs: &Vec<inspect::LogReport>| logs.iter().all(|log| log.content.is_some());
    std::iter::repeat_with(read).take(3).find(is_complete).unwrap_or_else(read)
}

//! Reads the formats that only earlier releases have written. Every later release must read them too.
//!
//! A reader that needs private fields stays beside them. The `.txt` fixtures are in
//! `example-app/tests/stored_data/fixtures`, and the others in the tests of this package.
//!
//! | Format | Last written by | Reader | Fixture |
//! |---|---|---|---|
//! | A store without the file `HAS-STORE` | 0.1.3 | [`is_unmarked_store`] | `fourth-tables.txt` |
//! | Exports in format 1 | 0.1.4 | `offline::import` | `offline_tools/memory-1.jsonl` |
//! | Exports in format 2 | 0.1.6 | `offline::import` | `offline_tools/memory-2.jsonl` |

use std::{path::Path, sync::Arc};

use raft_storage_file::{
    disk::{Disk, RealDisk},
    internal::{STORE_FOLDER, inspect::inspect, is_foreign, store_database},
};

/// Judges a data directory by its files. In doubt, it has the form of the program.
pub(crate) fn is_unmarked_store(data: &Path, has_store: bool) -> bool {
    let store = data.join(STORE_FOLDER);
    if !has_store {
        // A store that refuses a snapshot can leave an empty database behind.
        return store_database(data).exists() && snapshot_sizes(data).iter().all(|bytes| *bytes == 0);
    }
    let has_files = RealDisk.list(&store).is_ok_and(|names| !names.iter().all(|it| is_foreign(it)));
    has_files || RealDisk.mark(&store) == Some(1) || snapshot_sizes(data).contains(&0)
}

/// The snapshot of a database usually has no state.
fn snapshot_sizes(data: &Path) -> Vec<u64> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let snapshots = inspect(&disk, &data.join("snapshots")).unwrap_or_default().snapshots;
    snapshots.iter().filter(|it| it.last.is_some()).map(|it| it.size_bytes).collect()
}

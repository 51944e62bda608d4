//! Keeps a program with a store from the data of one without, and the other way round.
//!
//! Both have the same log, and a node can lose its database. So the file `HAS-STORE` records that the data
//! directory is that of a store. For one of release 0.1.3, its other files decide.

use std::{error::Error, fs, path::Path, sync::Arc};

use raft_storage_file::{
    FileLog,
    disk::{Disk, RealDisk},
    inspect::inspect,
    layout::is_foreign,
};

const MARKER: &str = "HAS-STORE";

/// Refuses the data directory of the other form. Changes nothing.
pub(crate) fn check(data: &Path, has_store: bool) -> Result<(), Box<dyn Error>> {
    let (is_marked, path) = (data.join(MARKER).exists(), data.display());
    if has_store && !is_marked && !FileLog::is_new(data.join("raft")) && !had_store(data) {
        return Err(format!(
            "the data in {path} is not that of a store; start the program that has written it, or use an \
             empty data directory"
        )
        .into());
    }
    // Release 0.1.3 left an empty database behind when it refused a snapshot.
    if !has_store && (is_marked || (data.join("store/state.redb").exists() && !has_full_snapshot(data))) {
        return Err(format!(
            "the data in {path} is that of a store, but this program has none; start the program that has \
             written it, or use an empty data directory"
        )
        .into());
    }
    Ok(())
}

/// Called before a store creates its log, and after it has started with an existing one.
pub(crate) fn record_store(data: &Path) {
    // Without the file, the database itself shows the form, and the next start tries again.
    if !data.join(MARKER).exists() && RealDisk.create(&data.join(MARKER)).is_ok() {
        let _ = RealDisk.sync_folder(data);
    }
}

fn had_store(data: &Path) -> bool {
    let store = data.join("store");
    let has_files = RealDisk.list(&store).is_ok_and(|names| !names.iter().all(|it| is_foreign(it)));
    // The volume of a store may not be mounted.
    let may_have_volume = || fs::symlink_metadata(&store).is_ok() && snapshot_sizes(data).contains(&0);
    has_files || RealDisk.mark(&store) == Some(1) || may_have_volume()
}

fn has_full_snapshot(data: &Path) -> bool {
    snapshot_sizes(data).iter().any(|bytes| *bytes > 0)
}

/// The snapshot of a database usually has no state.
fn snapshot_sizes(data: &Path) -> Vec<u64> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let snapshots = inspect(&disk, &data.join("snapshots")).unwrap_or_default().snapshots;
    snapshots.iter().filter(|it| it.last.is_some()).map(|it| it.size_bytes).collect()
}

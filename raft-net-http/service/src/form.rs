//! Keeps a program with a store from the data of one without, and the other way round.
//!
//! Both have the same log, and a node can lose its database. So the file `HAS-STORE` records that the data
//! directory is that of a store. For one of release 0.1.3, its other files decide.

use std::{error::Error, path::Path, sync::Arc};

use raft_net_http::Settings;
use raft_storage_file::{
    FileLog,
    disk::{Disk, RealDisk},
    internal::{inspect::inspect, is_foreign},
};

const MARKER: &str = "HAS-STORE";

/// Refuses the data directory of the other form. Changes nothing.
pub(crate) fn check(settings: &Settings, has_store: bool) -> Result<(), Box<dyn Error>> {
    const ADVICE: &str = "start the program that has written it, or use an empty data directory; to keep \
                          the data, convert a backup with a `Conversion`";
    let (data, path) = (&settings.data, settings.data.display());
    let (marker, database) = (data.join(MARKER), data.join("store/state.redb"));
    // After an attempt to restore a backup, only its snapshot shows the form.
    let is_open = || FileLog::is_new(data.join("raft")) || (settings.restore.is_some() && !has_entries(data));
    if has_store && !is_store(data, true) && !is_open() {
        let remedy = format!("if this node has lost its store, create the empty file {}", marker.display());
        return Err(format!("the data in {path} is not that of a store; {ADVICE}; {remedy}").into());
    }
    if !has_store && is_store(data, false) {
        let file = if marker.exists() { marker } else { database };
        let problem = format!("the data in {path} is that of a store, according to {}", file.display());
        return Err(format!("{problem}, but this program has none; {ADVICE}").into());
    }
    Ok(())
}

/// Returns whether the directory of a stopped node is that of a store. In doubt, it is what the program has.
pub(crate) fn is_store(data: &Path, has_store: bool) -> bool {
    // A store that refuses a snapshot can leave an empty database behind.
    let has_database = || data.join("store/state.redb").exists() && !has_full_snapshot(data);
    data.join(MARKER).exists() || if has_store { had_store(data) } else { has_database() }
}

/// Called after a store has started in this directory.
pub(crate) fn record_store(data: &Path) {
    // Without the file, the database itself shows the form, and the next start tries again.
    if !data.join(MARKER).exists() && RealDisk.create(&data.join(MARKER)).is_ok() {
        let _ = RealDisk.sync_folder(data);
    }
}

fn had_store(data: &Path) -> bool {
    let store = data.join("store");
    let has_files = RealDisk.list(&store).is_ok_and(|names| !names.iter().all(|it| is_foreign(it)));
    has_files || RealDisk.mark(&store) == Some(1) || snapshot_sizes(data).contains(&0)
}

fn has_entries(data: &Path) -> bool {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let logs = inspect(&disk, &data.join("raft")).unwrap_or_default().logs;
    logs.iter().any(|log| log.content.is_none_or(|it| it.last.index > it.purged.index))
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

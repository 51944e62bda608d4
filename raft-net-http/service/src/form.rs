//! Keeps a program with a store from the data of one without, and the other way round.
//!
//! Both have the same log, and a node can lose its database. So the file `HAS-STORE` records that the data
//! directory is that of a store.

use std::{path::Path, sync::Arc};

use raft_actor::internal::host::HostError;
use raft_net_http::Settings;
use raft_storage_file::{
    FileLog,
    disk::{Disk, RealDisk},
    internal::{STORE_MARKER, inspect::inspect, store_database},
};

use crate::old_data::is_unmarked_store;

/// Refuses the data directory of the other form. Changes nothing.
pub(crate) fn check(settings: &Settings, has_store: bool) -> Result<(), HostError> {
    const ADVICE: &str = "start the program that has written it, or use an empty data directory; to keep \
                          the data, convert a backup with a `Conversion`";
    let (data, path) = (&settings.data, settings.data.display());
    let (marker, database) = (data.join(STORE_MARKER), store_database(data));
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
    data.join(STORE_MARKER).exists() || is_unmarked_store(data, has_store)
}

/// Called after a store has started in this directory.
pub(crate) fn record_store(data: &Path) {
    // Without the file, the database itself shows the form, and the next start tries again.
    if !data.join(STORE_MARKER).exists() && RealDisk.create(&data.join(STORE_MARKER)).is_ok() {
        let _ = RealDisk.sync_folder(data);
    }
}

fn has_entries(data: &Path) -> bool {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let logs = inspect(&disk, &data.join("raft")).unwrap_or_default().logs;
    logs.iter().any(|log| log.content.is_none_or(|it| it.last.index > it.purged.index))
}

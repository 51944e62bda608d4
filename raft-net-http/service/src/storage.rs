//! The layout of the data directory.

use std::{error::Error, path::PathBuf};

use raft_net_http::Settings;
use raft_storage_file::{FileLog, FileSnapshots, Identity};

/// Opens the log in the directory `raft`.
///
/// Refuses to create it if the data directory has a log where other programs keep it. The node would
/// otherwise start empty, and could form a second cluster.
pub(crate) fn open_log(settings: &Settings) -> Result<FileLog, Box<dyn Error>> {
    let directory: PathBuf = settings.data.join("raft");
    if !directory.exists() {
        for other in [settings.data.join("log"), settings.data.clone()] {
            if other.is_dir() && Identity::of_folder(&other)?.is_some() {
                return Err(format!(
                    "{} contains a log, but this program keeps its log in {}; move the log there if the \
                     earlier program used `Sessions`, and otherwise use another data directory",
                    other.display(),
                    directory.display()
                )
                .into());
            }
        }
    }
    Ok(FileLog::open(directory, identity(settings))?)
}

pub(crate) fn open_snapshots(settings: &Settings) -> Result<FileSnapshots, Box<dyn Error>> {
    Ok(FileSnapshots::open(settings.data.join("snapshots"), identity(settings))?)
}

fn identity(settings: &Settings) -> Identity {
    Identity { cluster_id: settings.cluster_id, node_id: settings.node_id }
}

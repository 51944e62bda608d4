//! Repairs a data directory without an operator, before its node starts.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use raft_actor::storage::StorageError;

use super::{Repaired, refuse, repair_with};
use crate::{
    Identity,
    disk::{Disk, RealDisk},
    error::io_error,
    tools::inspect::{Verdict, inspect},
};

/// An empty file, whose time is that of the last repair. Nodes and tools ignore hidden names.
const LAST_REPAIR: &str = ".self-repair";

/// Damage that repeats sooner suggests a failing disk.
const INTERVAL_MIN: Duration = Duration::from_secs(24 * 60 * 60);

/// Checks the data directory of a node that is about to start, and [repairs](super::repair) any damage.
/// After a repair, returns its description for `Admin::report_startup_repairs` of `raft-actor-admin`.
///
/// If the state is in a database, or the snapshots are elsewhere, pass the directory of the log instead. Then
/// only damage in the log counts, because the node may start without an intact snapshot in its files.
///
/// It changes nothing if the other voters of a group could not elect a leader without this node, if the last
/// such repair is less than a day old, or if [`repair`](super::repair) refuses. It logs the reason, and the
/// start then fails as it would without this call.
pub fn self_repair(folder: &Path, node: Identity) -> Option<String> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    // The node itself reports all other problems, such as a directory that is in use or has another owner.
    let report = inspect(&disk, folder).ok()?;
    let is_own = report.logs.iter().all(|log| log.owner.is_none_or(|owner| owner == node.into()));
    let (Verdict::Damaged { file, .. }, true) = (report.verdict(), is_own) else { return None };
    let (node, file) = (node.node_id, file.display());
    // An application can have files of its own with the extension of a snapshot.
    let is_foreign = |file: &&PathBuf| {
        file.extension().is_some_and(|it| it == "snap")
            && !file.parent().is_some_and(|it| it.ends_with("snapshots"))
    };
    if let Some(other) = report.snapshots.iter().map(|snapshot| &snapshot.file).find(is_foreign) {
        tracing::warn!(%node, "self-repair: repairs nothing, because it would rename {}", other.display());
        return None;
    }
    match repair_if_replicated(&disk, folder) {
        Ok(Repaired { losses, put_aside, .. }) => {
            let rest = if losses.is_empty() { "nothing is lost" } else { "the leader sends what is lost" };
            let reason = format!("{file} is damaged; {rest}");
            tracing::warn!(%node, ?put_aside, "self-repair: repaired the files, because {reason}");
            Some(format!("repairs its files at startup, because {reason}"))
        }
        Err(error) => {
            tracing::error!(%node, "self-repair: {file} is damaged, and needs an operator: {error}");
            None
        }
    }
}

fn repair_if_replicated(disk: &Arc<dyn Disk>, folder: &Path) -> Result<Repaired, StorageError> {
    let record = folder.join(LAST_REPAIR);
    let last = fs::metadata(&record).and_then(|file| file.modified());
    // After a step of the clock, the record can be in the future.
    let age = |last: SystemTime| last.elapsed().unwrap_or_else(|ahead| ahead.duration());
    if last.is_ok_and(|last| age(last) < INTERVAL_MIN) {
        return refuse(format!(
            "the last attempt is less than a day old, so the disk may be failing; replace it, or delete {} \
             to allow another repair",
            record.display()
        ));
    }
    let repair = |really: bool| repair_with(disk, folder, really, true);
    if let Some(loss) = repair(false)?.losses.iter().find(|loss| !loss.is_replicated) {
        return refuse(format!(
            "{} would lose entries or a vote, and its readable files show no quorum of other voters",
            loss.folder.display()
        ));
    }
    // A repair that fails must not repeat at every start either.
    let recorded = File::create(&record).and_then(|file| {
        file.set_modified(SystemTime::now())?;
        file.sync_all()
    });
    recorded.map_err(io_error("write", &record))?;
    repair(true)
}

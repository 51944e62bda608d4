//! The alarms for a log that is full or that no snapshot compacts, and for a failed command or digest.

use super::{Alarm, Status, problems::ProblemKind};
use crate::types::GroupId;

/// Returns the alarm that follows from a status. `group` is `None` if the cluster has only one.
pub(super) fn of(status: &Status, group: Option<GroupId>) -> Option<Alarm> {
    // The groups of a node share its disk, so these two alarms name none.
    if status.is_log_full {
        let message = "The disk is full, so the node stores no new writes. No data is lost. Free space or \
                       enlarge the volume, and the node continues by itself.";
        return Some(ProblemKind::DiskFull.alarm(message));
    }
    if status.snapshot_lacks_space {
        let message = "A snapshot does not fit on the disk, so the log grows. No data is lost. Free space or \
                       enlarge the volume, and the node takes the snapshot by itself.";
        return Some(ProblemKind::NoSpaceForSnapshot.alarm(message));
    }
    let place: String = group.map(|group| format!(" of group {group}")).unwrap_or_default();
    let option: String = group.map(|group| format!(" --group {group}")).unwrap_or_default();
    if let Some(reason) = &status.snapshot_error {
        // The node reports that it can't use its data. Deleting data would be the wrong remedy.
        if status.replication_error.is_some() {
            return None;
        }
        let message = format!(
            "The application's snapshot code has failed, so the log{place} grows: {reason}. No data is lost. \
             Fix the code, or delete the data that it rejects. Then run `raftctl snapshot{option}`."
        );
        return Some(ProblemKind::SnapshotFailed.alarm(message));
    }
    status.needs_snapshots.then(|| {
        let message = format!(
            "The log{place} has exceeded `snapshot_entries` or `snapshot_bytes`, but the program takes no \
             snapshots. Implement `snapshot` and `restore`, and give the node a snapshot storage. Then run \
             `raftctl snapshot{option}`."
        );
        ProblemKind::NoSnapshots.alarm(message)
    })
}

pub(super) fn of_failed_command(status: &Status, group: Option<GroupId>) -> Option<Alarm> {
    let place = group.map(|group| format!(" of group {group}")).unwrap_or_default();
    if status.was_failed_command_applied {
        let message = format!(
            "This build fails on an entry{place} that a node has applied before. No data is lost. Start the \
             previous build or a fixed one."
        );
        return Some(ProblemKind::ReplayFailed.alarm(message));
    }
    if let Some(problem) = &status.store_problem {
        let message = format!("The store{place} can't do its own work: {problem}. Commands continue.");
        return Some(ProblemKind::ApplyFailed.alarm(message));
    }
    let failure = status.recent_apply_failure.as_ref()?;
    let message = format!(
        "The state machine{place} has failed {failure}. Fix the application. This alarm ends after ten \
         minutes, or when the node restarts."
    );
    Some(ProblemKind::ApplyFailed.alarm(message))
}

pub(super) fn of_failed_digest(status: &Status, group: Option<GroupId>) -> Option<Alarm> {
    // A node that can't use its data reports that itself.
    let error = status.digest_error.as_ref().filter(|_| status.replication_error.is_none())?;
    let place = group.map(|group| format!(" of group {group}")).unwrap_or_default();
    let option = group.map(|group| format!(" --group {group}")).unwrap_or_default();
    let message = format!(
        "The replica{place} is not compared with the others, because {error}. Fix the application, and run \
         `raftctl compare{option}`."
    );
    Some(ProblemKind::DigestFailed.alarm(message))
}

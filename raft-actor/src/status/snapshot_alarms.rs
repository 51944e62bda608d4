//! The alarms for a log that no snapshot compacts.

use super::{Alarm, Impact, Status};
use crate::types::GroupId;

/// Returns the alarm that follows from a status. `group` is `None` if the cluster has only one.
pub(super) fn of(status: &Status, group: Option<GroupId>) -> Option<Alarm> {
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
        return Some(Alarm::new(Impact::Warning, "snapshot_failed", message));
    }
    status.needs_snapshots.then(|| {
        let message = format!(
            "The log{place} has exceeded `snapshot_entries` or `snapshot_bytes`, but the program takes no \
             snapshots. Implement `snapshot` and `restore`, and give the node a snapshot storage. Then run \
             `raftctl snapshot{option}`."
        );
        Alarm::new(Impact::Warning, "no_snapshots", message)
    })
}

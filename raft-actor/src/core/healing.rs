//! Replaces damaged data. The state machine still has everything that a damaged snapshot or an applied entry
//! contains, so a new snapshot makes both unnecessary.

use std::time::Duration;

use super::{interface::Effect, state::Raft};
use crate::types::{LogIndex, Time};

/// The minimum time between two attempts. A failing disk can damage every new snapshot.
const RETRY_AFTER: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Damage {
    /// Whether the latest snapshot is damaged or missing.
    pub(super) in_snapshot: bool,
    /// The log is intact again when it is purged through this entry.
    pub(super) through: LogIndex,
    retry_at: Time,
}

impl Raft {
    pub(super) fn snapshot_damaged(&mut self) {
        self.snapshots.damage.in_snapshot = self.snapshots.latest.is_some();
        self.heal();
    }

    pub(super) fn log_damaged(&mut self, through: LogIndex) {
        self.snapshots.damage.through = through;
        self.heal();
    }

    /// Returns whether a snapshot of the current state would replace damaged data.
    pub(crate) fn can_heal(&self) -> bool {
        let Damage { in_snapshot, through, .. } = self.snapshots.damage;
        let covered = self.snapshots.latest.as_ref().map_or(LogIndex(0), |latest| latest.last.index);
        (in_snapshot || (covered < through && through <= self.applied_index)) && !self.has_lost_state
    }

    pub(super) fn heal(&mut self) {
        let retry_at = self.snapshots.damage.retry_at.max(self.snapshots.full_refused_until);
        if self.now >= retry_at && self.can_heal() && self.can_take_snapshot() {
            self.snapshots.damage.retry_at = self.now.after(RETRY_AFTER);
            self.take_snapshot(Effect::TakeSnapshot);
        }
    }
}

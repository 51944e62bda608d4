//! The snapshot of a clean stop, after which the next build replays nothing.
//!
//! It compacts nothing, so that the subcommand `replay` can still try a build on the log. The handover names
//! the previous snapshot, and the next run compacts the log as if that one were still the latest. If the
//! handover is lost, the snapshot of the stop counts as a regular one.

use serde::{Deserialize, Serialize};

use super::state::Protocol;
use crate::model::{
    entry::{SnapshotMeta, TermMap},
    extensions::{Extensions, Tagged, tag},
    postcard_values::decode_exact,
    types::LogIndex,
};

#[derive(Serialize, Deserialize)]
pub(crate) struct KeptSnapshot {
    pub(crate) snapshot: SnapshotMeta,
    /// The last entry at the stop. A later snapshot is a regular one, and makes this record obsolete.
    through: LogIndex,
    /// The size of the entries between the two. It counts towards the next regular snapshot.
    log_bytes: u64,
}

impl Tagged for KeptSnapshot {
    const TAG: u32 = tag::KEPT_SNAPSHOT;
}

impl KeptSnapshot {
    /// Returns `None` unless `newest` is the snapshot of a stop, and the log continues from the kept one.
    pub(crate) fn find(handover: &[u8], newest: &SnapshotMeta, log: &TermMap) -> Option<KeptSnapshot> {
        let kept: KeptSnapshot = decode_exact::<Extensions>(handover)?.get()?;
        let is_of_stop = kept.snapshot.last.index < newest.last.index && newest.last.index <= kept.through;
        (is_of_stop && log.contains(kept.snapshot.last) && log.contains(newest.last)).then_some(kept)
    }
}

impl Protocol {
    /// Returns whether a stop should wait for the state machine, because another build would check the rest.
    pub(crate) fn has_unapplied_results(&self) -> bool {
        self.recorder().is_some() && self.halt().is_none() && self.applied_index < self.applicable_index()
    }

    /// A database needs no snapshot, because it flushes its state when it closes.
    pub(crate) fn stops_with_snapshot(&self) -> bool {
        self.recorder().is_some() && !self.has_database() && !self.is_witness()
    }

    fn snapshot_to_keep(&self) -> Option<&SnapshotMeta> {
        self.snapshots
            .kept
            .as_deref()
            .or(self.snapshots.latest.as_ref())
            .filter(|_| self.stops_with_snapshot())
    }

    pub(super) fn kept_at_stop(&self) -> Option<KeptSnapshot> {
        let log_bytes: u64 = self.snapshots.dispatched_bytes - self.snapshots.taken_bytes;
        let snapshot: SnapshotMeta = self.snapshot_to_keep()?.clone();
        Some(KeptSnapshot { snapshot, through: self.dispatched_index, log_bytes })
    }

    /// If a stop must take a snapshot, returns the id of the one that stays beside it. After a failure, the
    /// snapshot could contain a new field, which would prevent the return to the previous build.
    pub(crate) fn last_snapshot_keeps(&self) -> Option<u64> {
        let has_failed: bool =
            self.halt().is_some() || self.mismatch().is_some() || self.failures.is_rebuilding;
        let is_settled: bool =
            !(self.has_lost_state || self.is_replacing_state() || self.is_applying_first());
        let is_due: bool = self.snapshots.latest.as_ref()?.last.index < self.dispatched_index
            && !self.log.is_first_layout_after(self.dispatched_index)
            && self.membership().contains(self.id);
        self.snapshot_to_keep().filter(|_| is_due && is_settled && !has_failed).map(|it| it.id)
    }

    /// Counts the entries since the previous snapshot, so that frequent restarts don't let the log grow.
    pub(super) fn keep_previous_snapshot(&mut self, handover: &[u8]) {
        let Some(latest) = &self.snapshots.latest else { return };
        let Some(kept) = KeptSnapshot::find(handover, latest, self.log.terms()) else { return };
        self.snapshots.dispatched_entries = latest.last.index.0 - kept.snapshot.last.index.0;
        self.snapshots.dispatched_bytes = kept.log_bytes;
        self.snapshots.taken_index = kept.snapshot.last.index;
        self.snapshots.kept = Some(Box::new(kept.snapshot));
    }
}

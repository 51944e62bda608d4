//! Snapshots of a large state, which wait for the turn of their node.

use super::state::Protocol;

impl Protocol {
    pub(super) fn snapshot_resumed(&mut self) {
        if std::mem::take(&mut self.snapshots.is_waiting) {
            (self.snapshots.taken_index, self.snapshots.taken_bytes) =
                (self.applied_index, self.snapshots.dispatched_bytes);
        }
    }

    /// Returns whether a snapshot must not wait, because it frees space or replaces damaged data.
    pub(crate) fn is_snapshot_urgent(&self) -> bool {
        self.space.is_short || self.is_log_full() || self.can_heal()
    }

    /// Returns whether the state is about to be replaced, so that a snapshot without a view is obsolete.
    pub(crate) fn is_replacing_state(&self) -> bool {
        self.snapshots.restoring.is_some() || self.skip.is_some()
    }

    pub(super) fn snapshot_withdrawn(&mut self) {
        if std::mem::take(&mut self.snapshots.is_waiting) {
            self.snapshots.is_taking = false;
            (self.snapshots.taken_index, self.snapshots.taken_bytes) = self.snapshots.taken_before_full;
        }
    }
}

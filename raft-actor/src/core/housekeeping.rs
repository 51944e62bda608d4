//! Whether another voter can lead while this node works on a large state. The consensus actors agree on the
//! turns, because Raft's safety does not depend on them.

use std::{cmp::Reverse, time::Duration};

use super::state::Raft;
use crate::types::{NodeId, Time};

impl Raft {
    /// Returns how long this node has led, or `None` unless it leads and accepts writes.
    pub(crate) fn serving_for(&self, now: Time) -> Option<Duration> {
        self.leadership().filter(|_| self.accepts_proposals().is_ok()).map(|it| now.since(it.elected_at))
    }

    /// Returns the other members with a state that respond to this leader.
    pub(crate) fn responsive_replicas(&self) -> impl Iterator<Item = NodeId> {
        let members = self.membership();
        members.nodes().filter(|node| *node != self.id && !members.is_witness(*node) && self.responds(*node))
    }

    /// Returns whether a responsive peer may lead, even if it is not ready yet.
    pub(crate) fn has_stand_in(&self) -> bool {
        self.responsive_replicas().any(|node| self.membership().can_lead(node))
    }

    /// Returns whether peers could lead, but none of them is ready.
    pub(crate) fn awaits_successor(&self) -> bool {
        self.leadership().is_some() && self.has_stand_in() && self.best_successor().is_none()
    }

    /// Returns the best candidate that can take over at once. Only a healthy cluster has one: in any other,
    /// an election can fail, or make a repair begin again.
    pub(crate) fn stand_in(&self, is_candidate: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let peers = &self.leadership().filter(|_| self.is_cluster_healthy())?.peers;
        let members = self.membership();
        let able = peers.iter().filter(|(node, peer)| {
            is_candidate(**node)
                && members.can_lead(**node)
                && peer.has_responded_within(self.config.election_timeout_min, self.now)
                && self.is_ready(peer)
                && self.is_close(peer)
        });
        let best =
            able.max_by_key(|(node, it)| (members.priority(**node), it.match_index(), Reverse(**node)));
        best.map(|(node, _)| *node)
    }

    pub(super) fn start_planned_transfer(&mut self, to: NodeId) {
        self.start_transfer(Some(to));
        if let Some(transfer) = self.leadership_mut().and_then(|leadership| leadership.transfer.as_mut()) {
            transfer.is_planned = true;
        }
    }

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

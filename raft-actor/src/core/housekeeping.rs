//! Whether another voter can lead while this node works on a large state. The consensus actors agree on the
//! turns, because Raft's safety does not depend on them.

use std::{cmp::Reverse, time::Duration};

use super::{progress::Progress, state::Raft};
use crate::types::{NodeId, Time};

impl Raft {
    /// While this is set, the node declines leadership, and is the last to start an election.
    pub(crate) fn set_housekeeping(&mut self, is_housekeeping: bool) {
        self.applying.is_housekeeping = is_housekeeping;
    }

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

    /// Returns the best peer that can take over at once, or checks the `wanted` one. Returns `None` while a
    /// new leader would have to begin something again.
    pub(crate) fn stand_in(&self, wanted: Option<NodeId>) -> Option<NodeId> {
        let (peers, (log_id, members)) = (&self.leadership()?.peers, self.log.membership());
        let is_close = |peer: &Progress| {
            self.commit_index.0.saturating_sub(peer.match_index().0) <= self.config.promotion_lag_max
        };
        // Under load, a distant peer always lacks some entries, so its retention never ends.
        let catches_up =
            |peer: &Progress| peer.retention.is_some_and(|it| it.lasts(self.now)) && !is_close(peer);
        let sends_snapshot = peers
            .iter()
            .any(|(node, peer)| self.responds(*node) && (peer.snapshot.is_some() || catches_up(peer)));
        // Each leader measures the silence of a voter from its election on.
        let awaits_spare = self.responsive_replicas().any(|node| self.may_be_spare(node))
            && members.all_voters().any(|node| !self.responds(node) && !members.is_witness(node));
        if sends_snapshot || awaits_spare || members.is_joint() || log_id.index > self.commit_index {
            return None;
        }
        let able = peers.iter().filter(|(node, peer)| {
            wanted.is_none_or(|wanted| wanted == **node)
                && members.can_lead(**node)
                && peer.has_responded_within(self.config.election_timeout_min, self.now)
                && !(peer.is_disconnected || peer.is_fenced)
                && self.is_ready(peer)
                && is_close(peer)
        });
        let best =
            able.max_by_key(|(node, it)| (members.priority(**node), it.match_index(), Reverse(**node)));
        best.map(|(node, _)| *node)
    }

    /// A learner is no spare during its own turn, but becomes one again.
    fn may_be_spare(&self, node: NodeId) -> bool {
        let members = self.membership();
        self.config.voters > 0
            && self.is_main_group()
            && !members.is_voter(node)
            && members.priority(node) > 0
    }

    pub(super) fn start_planned_transfer(&mut self, to: NodeId) {
        self.start_transfer(Some(to));
        if let Some(transfer) = self.leadership_mut().and_then(|leadership| leadership.transfer.as_mut()) {
            transfer.is_planned = true;
        }
    }

    /// While this is set, the snapshot in progress takes no space yet.
    pub(crate) fn set_snapshot_waiting(&mut self, is_waiting: bool) {
        self.snapshots.is_waiting = is_waiting;
    }

    /// The snapshot also covers the entries that were applied while it waited.
    pub(crate) fn snapshot_resumed(&mut self) {
        (self.snapshots.taken_index, self.snapshots.taken_bytes) =
            (self.applied_index, self.snapshots.dispatched_bytes);
    }

    /// Returns whether a snapshot must not wait, because it frees space or replaces damaged data.
    pub(crate) fn is_snapshot_urgent(&self) -> bool {
        self.space.is_short || self.is_log_full() || self.can_heal()
    }

    /// Withdraws a snapshot that has no view yet, if the state is about to be replaced. Returns whether it
    /// has done so.
    pub(crate) fn withdraw_obsolete_snapshot(&mut self) -> bool {
        let is_obsolete = self.snapshots.restoring.is_some() || self.skip.is_some();
        if is_obsolete {
            self.snapshots.is_taking = false;
            (self.snapshots.taken_index, self.snapshots.taken_bytes) = self.snapshots.taken_before_full;
        }
        is_obsolete
    }
}

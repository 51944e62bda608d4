//! Whether the members work, as their leader sees it. Turns and spares both depend on this.
//!
//! A response proves little: a node also responds while its disk is full or hangs, and while its state
//! machine hangs. So the leader measures the time since a member was last up to date, or has stored more.

use std::{collections::BTreeSet, time::Duration};

use super::{
    progress::{Progress, SnapshotTransfer},
    state::Raft,
};
use crate::types::{LogIndex, NodeId, Time};

/// What the leader has seen of a peer at its heartbeats.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Activity {
    watched_since: Option<Time>,
    /// The last response that has shown progress.
    progressed_at: Option<Time>,
    /// The first response of an empty node with the peer's id, until the peer itself responds.
    empty_since: Option<Time>,
    match_index: LogIndex,
    /// The most that the peer has stored of a snapshot. An attempt that fails and restarts is no progress.
    snapshot_bytes: u64,
    /// Until this time, the peer's turn explains why it declines leadership.
    busy_until: Time,
    /// When the peer has first and last announced that it stops.
    stops_at: Option<(Time, Time)>,
    /// When a node has last reported that it can't stop without the peer.
    missed_at: Option<Time>,
    /// The part of the peer's silence during which a quorum has made progress, and when that was measured.
    left_behind: (Duration, Time),
}

impl Raft {
    pub(super) fn watch_peers(&mut self) {
        let Some(leadership) = self.leadership_mut().filter(|it| it.is_heartbeat_due) else { return };
        let mut peers = std::mem::take(&mut leadership.peers);
        peers.values_mut().for_each(|peer| peer.activity = self.activity_of(peer));
        if let Some(leadership) = self.leadership_mut() {
            leadership.peers = peers;
        }
        if self.config.voters > 0 {
            self.watch_stragglers();
        }
    }

    /// A fault that stops the whole group is no reason to replace the member that recovers last.
    fn watch_stragglers(&mut self) {
        let (members, now) = (self.membership(), self.now);
        let advances = members.has_quorum(|node| self.makes_progress(node));
        let silences = Vec::from_iter(members.nodes().map(|node| (node, self.silence_of(node))));
        for (node, silence) in silences {
            if let Some(peer) = self.leadership_mut().and_then(|leadership| leadership.peers.get_mut(&node)) {
                let (before, measured_at) = peer.activity.left_behind;
                let added = if advances { now.since(measured_at) } else { Duration::ZERO };
                peer.activity.left_behind = (before.saturating_add(added).min(silence), now);
            }
        }
    }

    /// Returns whether a member has made no progress for `voter_timeout`, while the group has.
    pub(super) fn is_dead(&self, node: NodeId) -> bool {
        let left_behind = self.peer(node).map_or(Duration::ZERO, |peer| peer.activity.left_behind.0);
        self.config.voters > 0 && left_behind >= self.config.voter_timeout
    }

    fn activity_of(&self, peer: &Progress) -> Activity {
        let (before, match_index) = (peer.activity, peer.match_index());
        let empty_since = peer.only_empty.map(|(first, _)| before.empty_since.unwrap_or(first));
        let watched = Activity {
            watched_since: before.watched_since.or(Some(self.now)),
            match_index,
            empty_since,
            ..before
        };
        let snapshot_bytes = peer.snapshot.as_ref().map_or(0, SnapshotTransfer::stored_bytes);
        let follows = match_index > before.match_index || match_index >= self.commit_index;
        if (follows && self.is_able(peer)) || snapshot_bytes > before.snapshot_bytes {
            Activity { progressed_at: peer.last_reply(), snapshot_bytes, ..watched }
        } else {
            watched
        }
    }

    pub(super) fn peer_is_busy(&mut self, node: NodeId) {
        let until = self.now.after(self.config.election_timeout_max);
        if let Some(peer) = self.leadership_mut().and_then(|leadership| leadership.peers.get_mut(&node)) {
            peer.activity.busy_until = until;
        }
    }

    pub(super) fn peer_stops(&mut self, node: NodeId) {
        let (first, now) = (self.stopped_since(node).unwrap_or(self.now), self.now);
        if let Some(peer) = self.leadership_mut().and_then(|leadership| leadership.peers.get_mut(&node)) {
            peer.activity.stops_at = Some((first, now));
        }
    }

    pub(super) fn peers_are_missed(&mut self, nodes: &BTreeSet<NodeId>) {
        let now = self.now;
        let peers = self.leadership_mut().into_iter().flat_map(|leadership| &mut leadership.peers);
        peers
            .filter(|(node, _)| nodes.contains(node))
            .for_each(|(_, peer)| peer.activity.missed_at = Some(now));
    }

    /// Returns when a member has announced its stop, unless it has returned. It repeats that while it runs.
    pub(super) fn stopped_since(&self, node: NodeId) -> Option<Time> {
        let Some(Progress { activity, .. }) = self.peer(node) else {
            return self.stopping_since.filter(|_| node == self.id);
        };
        let (first, last) = activity.stops_at?;
        (activity.progressed_at < Some(last.after(self.config.election_timeout_min))).then_some(first)
    }

    pub(super) fn has_stopped(&self, node: NodeId) -> bool {
        self.stopped_since(node).is_some()
    }

    /// Returns whether a member is silent while another one waits to stop without it.
    pub(super) fn is_missed(&self, node: NodeId) -> bool {
        let timeout = self.config.election_timeout_max;
        let missed_at = self.peer(node).and_then(|peer| peer.activity.missed_at);
        missed_at.is_some_and(|at| self.now.since(at) < timeout) && self.silence_of(node) >= timeout
    }

    /// Returns whether a peer reports that it can store and apply entries, at the latest after its turn.
    fn is_able(&self, peer: &Progress) -> bool {
        self.is_ready(peer) || self.now < peer.activity.busy_until
    }

    /// Returns for how long a member has made no progress under this leader. An empty node with its id counts
    /// as progress for as long as a repair needs to begin.
    pub(super) fn silence_of(&self, node: NodeId) -> Duration {
        let Some(peer) = self.leadership().and_then(|it| it.peers.get(&node)) else { return Duration::ZERO };
        let Activity { progressed_at, watched_since, empty_since, .. } = peer.activity;
        let grace = self.repair_wait().saturating_mul(2);
        let empty_at =
            peer.only_empty.map(|(first, last)| last.min(empty_since.unwrap_or(first).after(grace)));
        let last = progressed_at.max(empty_at).or(watched_since);
        last.map_or(Duration::ZERO, |last| self.now.since(last))
    }

    /// Returns whether a member stores entries, even if it is behind or fenced.
    pub(super) fn makes_progress(&self, node: NodeId) -> bool {
        let Some(peer) = self.leadership().and_then(|it| it.peers.get(&node)) else {
            return node == self.id && !self.is_log_full() && self.disk_stalled_for(self.now).is_none();
        };
        peer.activity.progressed_at.is_some_and(|at| self.now.since(at) < self.config.election_timeout_max)
            && self.is_able(peer)
    }

    /// Returns whether a member keeps up with the log, and could vote in an election.
    pub(super) fn works(&self, node: NodeId) -> bool {
        let Some(peer) = self.leadership().and_then(|it| it.peers.get(&node)) else {
            return self.makes_progress(node);
        };
        // Under load, a distant peer always lacks some entries, so its retention never ends.
        let is_rebuilding = peer.snapshot.is_some()
            || (peer.retention.is_some_and(|it| it.lasts(self.now)) && !self.is_close(peer));
        self.makes_progress(node) && !(is_rebuilding || peer.is_disconnected || peer.is_fenced)
    }

    pub(super) fn is_close(&self, peer: &Progress) -> bool {
        self.commit_index.0.saturating_sub(peer.match_index().0) <= self.config.promotion_lag_max
    }

    /// Returns whether this node leads, the membership is settled, and every member works. A learner that is
    /// gone does not count, because a replaced voter stays one. In a data group, it may be a stuck
    /// successor, which only a leader that stays for `voter_timeout` reports.
    pub(crate) fn is_cluster_healthy(&self) -> bool {
        let (log_id, members) = self.log.membership();
        let all_count = self.config.voters > 0 && self.is_data_group();
        let counts = |node: &NodeId| {
            all_count
                || members.is_voter(*node)
                || members.pending_promotions().contains(node)
                || self.responds(*node)
        };
        self.leadership().is_some()
            && !members.is_joint()
            && log_id.index <= self.commit_index
            && members.nodes().filter(counts).all(|node| self.works(node))
    }
}

//! Whether the members work, as their leader sees it. Roles, turns and the status all use this.
//!
//! A response proves little: a node also responds while its disk is full or hangs, and while its state
//! machine hangs. So the leader measures the time since a member was last up to date, or has stored more.

use std::{collections::BTreeMap, time::Duration};

use super::roles::Member;
use crate::{
    core::protocol::{Follower, Protocol},
    model::types::{LogIndex, NodeId, Role, Term, Time},
};

/// The status names a stalled peer after this many election timeouts.
const STALL_TIMEOUTS: u32 = 3;

/// Writes fail at once if full peers have prevented a quorum for this many.
const FULL_TIMEOUTS: u32 = 2;

#[derive(Clone, Debug, Default)]
pub(super) struct Health {
    peers: BTreeMap<NodeId, Activity>,
    /// Set while this node waits for a stand-in before it stops.
    pub(super) stopping_since: Option<Time>,
}

/// What the leader has seen of a peer at its heartbeats, and has heard about it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Activity {
    /// The record counts only in this [`Follower::epoch`].
    epoch: (Term, u64),
    watched_since: Option<Time>,
    /// The last response that has shown progress.
    progressed_at: Option<Time>,
    /// Since when the peer responds, but stores none of the entries that it lacks.
    stalled_since: Option<Time>,
    /// The first response of an empty node with the peer's id, until the peer itself responds.
    empty_since: Option<Time>,
    match_index: LogIndex,
    /// The most that the peer has stored of a snapshot. An attempt that fails and restarts is no progress.
    snapshot_bytes: u64,
    /// The part of the peer's silence during which a quorum has made progress, and when that was measured.
    left_behind: (Duration, Time),
    /// Until this time, the peer's turn explains why it declines leadership.
    pub(super) busy_until: Time,
    /// When the peer has first and last announced that it stops.
    pub(super) stops_at: Option<(Time, Time)>,
    /// When a node has last reported that it can't stop without the peer.
    pub(super) missed_at: Option<Time>,
    /// When the data groups last allowed the repair of the peer's disk.
    pub(super) repair_allowed: Option<Time>,
}

impl Activity {
    fn watch(&mut self, view: &Protocol, node: NodeId, peer: &Follower) {
        let stores = peer.match_index > self.match_index || peer.match_index >= view.last_log_id().index;
        let is_stalled = !stores && !peer.replaces_log && view.responds(node);
        self.stalled_since = is_stalled.then(|| self.stalled_since.unwrap_or(view.now()));
        if (stores && self.is_able(view, peer)) || peer.snapshot_bytes > self.snapshot_bytes {
            (self.progressed_at, self.snapshot_bytes) = (peer.last_reply, peer.snapshot_bytes);
        }
        self.watched_since.get_or_insert(view.now());
        self.match_index = peer.match_index;
        self.empty_since = peer.only_empty.map(|(first, _)| self.empty_since.unwrap_or(first));
    }

    /// Returns whether the peer reports that it can store and apply entries, at the latest after its turn.
    fn is_able(&self, view: &Protocol, peer: &Follower) -> bool {
        peer.is_ready || view.now() < self.busy_until
    }

    /// An empty node with the peer's id counts as progress for as long as a repair needs to begin.
    fn silence(&self, view: &Protocol, peer: &Follower) -> Duration {
        let Activity { progressed_at, watched_since, empty_since, .. } = *self;
        let grace = view.repair_wait().saturating_mul(2);
        let empty_at =
            peer.only_empty.map(|(first, last)| last.min(empty_since.unwrap_or(first).after(grace)));
        let last = progressed_at.max(empty_at).or(watched_since);
        last.map_or(Duration::ZERO, |last| view.now().since(last))
    }

    /// Returns when the peer has announced its stop, unless it has returned. It repeats that while it runs.
    pub(super) fn stopped_since(&self, view: &Protocol) -> Option<Time> {
        let (first, last) = self.stops_at?;
        (self.progressed_at < Some(last.after(view.config().election_timeout_min))).then_some(first)
    }
}

impl Health {
    fn get(&self, view: &Protocol, node: NodeId) -> Option<(Activity, Follower)> {
        let peer = view.follower(node)?;
        let known = self.peers.get(&node).filter(|it| it.epoch == peer.epoch).copied();
        Some((known.unwrap_or(Activity { epoch: peer.epoch, ..Activity::default() }), peer))
    }

    /// Does nothing unless this node leads `node`.
    pub(super) fn update(
        &mut self,
        view: &Protocol,
        node: NodeId,
        change: impl FnOnce(&mut Activity, &Follower),
    ) {
        if let Some((mut activity, peer)) = self.get(view, node) {
            change(&mut activity, &peer);
            self.peers.insert(node, activity);
        }
    }

    /// Called at each heartbeat.
    pub(super) fn watch(&mut self, view: &Protocol) {
        self.peers.retain(|node, _| view.peers().contains_key(node));
        for node in view.peers().keys() {
            self.update(view, *node, |activity, peer| activity.watch(view, *node, peer));
        }
        if view.config().voters == 0 {
            return;
        }
        // A fault that stops the whole group is no reason to replace the member that recovers last.
        let advances = view.membership().has_quorum(|node| self.makes_progress(view, node));
        for node in view.membership().nodes() {
            self.update(view, node, |activity, peer| {
                let (before, measured_at) = activity.left_behind;
                // The build is at fault, and a replacement would let the rolling upgrade continue.
                let counts: bool = advances && !(peer.has_mismatch && view.responds(node));
                let added = if counts { view.now().since(measured_at) } else { Duration::ZERO };
                activity.left_behind =
                    (before.saturating_add(added).min(activity.silence(view, peer)), view.now());
            });
        }
    }

    fn stalled_for(&self, view: &Protocol, timeouts: u32) -> impl Iterator<Item = (NodeId, Follower)> {
        self.peers.iter().filter(|(_, it)| it.stalled_since.is_some()).filter_map(move |(node, _)| {
            let (activity, peer) = self.get(view, *node)?;
            let limit = view.config().election_timeout_max.saturating_mul(timeouts);
            let has_lasted = view.now().since(activity.stalled_since?) >= limit;
            (has_lasted && peer.match_index == activity.match_index).then_some((*node, peer))
        })
    }

    pub(super) fn stalled_peers(&self, view: &Protocol) -> impl Iterator<Item = NodeId> {
        self.stalled_for(view, STALL_TIMEOUTS).map(|(node, _)| node)
    }

    /// A follower can't report that its log is full, but it then stalls and declines leadership at once.
    pub(super) fn full_peers(&self, view: &Protocol) -> impl Iterator<Item = NodeId> {
        self.stalled_for(view, FULL_TIMEOUTS).filter(|(_, peer)| peer.is_blocked).map(|(node, _)| node)
    }

    fn makes_progress(&self, view: &Protocol, node: NodeId) -> bool {
        let Some((activity, peer)) = self.get(view, node) else {
            return node == view.id() && !view.is_log_full() && view.disk_stalled_for(view.now()).is_none();
        };
        activity.progressed_at.is_some_and(|at| view.now().since(at) < view.config().election_timeout_max)
            && activity.is_able(view, &peer)
    }

    pub(super) fn is_dead(&self, view: &Protocol, node: NodeId) -> bool {
        let config = view.config();
        config.voters > 0
            && self.get(view, node).is_some_and(|(it, _)| it.left_behind.0 >= config.voter_timeout)
    }

    pub(super) fn member(&self, view: &Protocol, node: NodeId) -> Member {
        let (config, now) = (view.config(), view.now());
        let common =
            Member { responds: view.responds(node), has_state: view.has_state(node), ..Member::default() };
        let Some((activity, peer)) = self.get(view, node) else {
            let works = self.makes_progress(view, node);
            return Member { makes_progress: works, works, stopped_since: self.stopping_since, ..common };
        };
        let is_recent =
            |time: Option<Time>| time.is_some_and(|at| now.since(at) < config.election_timeout_max);
        let makes_progress = self.makes_progress(view, node);
        let silence = activity.silence(view, &peer);
        Member {
            makes_progress,
            works: makes_progress && peer.is_intact,
            silence,
            is_dead: self.is_dead(view, node),
            is_missed: is_recent(activity.missed_at) && silence >= config.election_timeout_max,
            stopped_since: activity.stopped_since(view),
            last_reply: peer.last_reply,
            has_caught_up: view.check_can_vote(node).is_ok(),
            has_membership: peer.match_index >= view.membership_log_id().index,
            is_empty: is_recent(peer.only_empty.map(|(_, last)| last)),
            has_lost_disk: view.has_lost_disk(node),
            is_repair_allowed: is_recent(activity.repair_allowed),
            is_ahead: peer.is_ahead,
            ..common
        }
    }

    /// Returns whether this node leads, the membership is settled, and every member works. A learner that is
    /// gone does not count, because a replaced voter stays one. In a data group, it may be a stuck
    /// successor, which only a leader that stays for `voter_timeout` reports.
    pub(super) fn is_cluster_healthy(&self, view: &Protocol) -> bool {
        let members = view.membership();
        let all_count = view.config().voters > 0 && view.is_data_group();
        let counts = |node: &NodeId| {
            all_count
                || members.is_voter(*node)
                || members.pending_promotions().contains(node)
                || view.responds(*node)
        };
        view.role() == Role::Leader
            && !members.is_joint()
            && view.membership_log_id().index <= view.commit_index()
            && members.nodes().filter(counts).all(|node| self.member(view, node).works)
    }
}

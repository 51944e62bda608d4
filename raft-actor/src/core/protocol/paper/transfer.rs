//! Leadership transfer (thesis §3.10), also away from a leader whose disk is too slow.
//!
//! A leader commits entries that a quorum has flushed, even if its own disk is not part of the quorum (thesis
//! §10.2.1). But it applies only entries that are on its own disk. So a leader whose disk hangs still
//! exchanges messages with all nodes, but does not answer any client. Raft itself has no rule that replaces
//! such a leader.
//!
//! So a leader transfers leadership if its disk has been behind the disks of a quorum for a whole election
//! timeout. If the disks of the other nodes are just as slow, no quorum is ahead of the leader, and it
//! continues to lead.

use std::{cmp::Reverse, mem, time::Duration};

use super::{
    progress::Progress,
    state::{Protocol, Transfer},
};
use crate::{
    core::Effect,
    membership::TransferError,
    message::{Message, TimeoutNow},
    types::{NodeId, Role, Time},
};

impl Protocol {
    /// Starts a leadership transfer. If one is already in progress, its result also answers this request.
    pub(super) fn start_transfer(&mut self, to: Option<NodeId>) {
        if self.leadership().is_some_and(|leadership| leadership.transfer.is_some()) {
            return;
        }
        let deadline = self.now.after(self.config.election_timeout_max);
        match self.find_successor(to) {
            Ok(to) => {
                if let Some(leadership) = self.leadership_mut() {
                    leadership.transfer =
                        Some(Transfer { to, deadline, asked_at: None, is_planned: false, is_delayed: false });
                }
            }
            Err(reason) => self.effects.push(Effect::TransferEnded { outcome: Err(reason) }),
        }
    }

    pub(super) fn start_planned_transfer(&mut self, to: NodeId) {
        self.start_transfer(Some(to));
        if let Some(transfer) = self.leadership_mut().and_then(|leadership| leadership.transfer.as_mut()) {
            transfer.is_planned = true;
        }
    }

    /// Returns the requested successor if it can lead, or the reason why it can't.
    fn find_successor(&self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        if self.role() != Role::Leader {
            return Err(TransferError::NotLeader { leader: self.leader });
        }
        let Some(to) = to else { return self.best_successor().ok_or(TransferError::NoCandidate) };
        if let Some(error) = TransferError::against(self.membership(), self.id, to) {
            return Err(error);
        }
        let peer = self.leadership().and_then(|leadership| leadership.peers.get(&to));
        let is_unready = |peer: &Progress| peer.last_reply().is_some() && !self.can_succeed(peer);
        if peer.is_some_and(is_unready) { Err(TransferError::NotReady(to)) } else { Ok(to) }
    }

    /// Returns whether the state machine of a peer can apply the log.
    pub(super) fn is_ready(&self, peer: &Progress) -> bool {
        peer.readiness.needs_snapshot.is_none() && peer.readiness.version >= self.membership().version()
    }

    /// A peer that has failed on a later entry than this leader can still send the snapshot for this one.
    /// And any failed peer can append a decision, unlike a leader whose disk is full or hangs.
    fn can_succeed(&self, peer: &Progress) -> bool {
        self.is_ready(peer)
            || self.is_overtaken_by(peer)
            || self.holds_back(peer)
            || (self.disk_is_behind_quorum() && peer.has_failed())
    }

    /// Returns the best of the voters that could lead and have answered recently: a connected one with the
    /// longest matching log, and among equals the one with the highest priority.
    pub(crate) fn best_successor(&self) -> Option<NodeId> {
        let membership = self.membership();
        let peers = self.leadership().into_iter().flat_map(|leadership| &leadership.peers);
        let timeout = self.config.election_timeout_min;
        let able = peers.filter(|(node, peer)| {
            membership.can_lead(**node)
                && peer.has_responded_within(timeout, self.now)
                && self.can_succeed(peer)
        });
        // If several nodes are equal, choose the lowest ID, so that the same state always gives the same
        // result. With several groups, the choice depends on the group.
        let order = |node: NodeId| self.group.map_or(node.0, |_| self.turn_of(node, self.id).0.into());
        let best = able.max_by_key(|(node, peer)| {
            (!peer.is_disconnected, peer.match_index(), membership.priority(**node), Reverse(order(**node)))
        });
        best.map(|(node, _)| *node)
    }

    /// Asks the successor to start an election as soon as it has the whole log, and this leader has answered
    /// its clients. Repeats the request after each heartbeat interval, because the message may be lost.
    pub(super) fn ask_successor(&mut self) {
        let Some(transfer) = self.leadership_mut().and_then(|it| it.transfer.as_mut()) else { return };
        let (is_planned, is_delayed) = (transfer.is_planned, mem::take(&mut transfer.is_delayed));
        let (now, term, last) = (self.now, self.term(), self.log.last().index);
        // The last entries may be those that fill the disks. A quorum that has stored them can also vote.
        if is_delayed || (is_planned && self.commit_index < last) {
            return;
        }
        let repeat_after = self.config.heartbeat_interval;
        // If the state machine is slow, don't wait for it longer than half of the time for the transfer.
        let wait_max = self.config.election_timeout_max / 2;
        let to_apply = if is_planned { last } else { self.commit_index.min(self.log.flushed()) };
        let has_answered = self.applied_index >= to_apply || !self.can_serve();
        let Some(leadership) = self.leadership_mut() else { return };
        let Some(transfer) = &mut leadership.transfer else { return };
        let is_ready = leadership.peers.get(&transfer.to).is_some_and(|peer| peer.match_index() == last);
        let is_asked = transfer.asked_at.is_some_and(|asked| now.since(asked) < repeat_after);
        let is_late = transfer.deadline.since(now) < wait_max;
        if is_ready && !is_asked && (has_answered || is_late) {
            transfer.asked_at = Some(now);
            leadership.reads.is_lease_over = true;
            let to = transfer.to;
            self.send(to, Message::TimeoutNow(TimeoutNow { term }));
        }
    }

    /// Starts an election immediately and without a pre-vote, because the leader transfers leadership to this
    /// node.
    pub(super) fn handle_timeout_now(&mut self, from: NodeId) {
        let is_from_leader = self.leader.is_none_or(|leader| leader == from);
        if is_from_leader && self.role() != Role::Leader && self.can_start_election() {
            self.start_election(true);
        }
    }

    /// thesis §3.10: if the transfer takes longer than an election timeout, the leader continues to lead.
    pub(super) fn expire_transfer(&mut self) {
        let now = self.now;
        let Some(leadership) = self.leadership_mut() else { return };
        let Some(transfer) = leadership.transfer.take_if(|transfer| now >= transfer.deadline) else { return };
        self.end_transfer(Some(transfer), false);
        if self.is_removed() || self.disk_is_behind_quorum() {
            // Step down even without a successor. This leader was removed from the cluster (Raft §6), or
            // its disk is so slow that it cannot answer clients. In both cases, any other leader is better.
            self.become_follower(self.term(), None);
        }
    }

    /// Reports the result of a transfer. If the term is newer, another node has been elected or will be soon,
    /// so the transfer counts as successful.
    pub(super) fn end_transfer(&mut self, transfer: Option<Transfer>, is_newer_term: bool) {
        if let Some(Transfer { to, .. }) = transfer {
            let outcome = if is_newer_term { Ok(()) } else { Err(TransferError::TimedOut(to)) };
            self.effects.push(Effect::TransferEnded { outcome });
        }
    }
}

// Slow disks.
impl Protocol {
    /// Returns how long the disk has been hanging, or `None` if it works. A disk hangs if writes are pending
    /// and it has completed none of them for the longest election timeout. While its disk hangs, a node does
    /// not start elections. A full disk does not hang.
    pub(crate) fn disk_stalled_for(&self, now: Time) -> Option<Duration> {
        let silence = self.disk.busy_since.map(|since| now.since(since));
        silence.filter(|silence| *silence >= self.config.election_timeout_max && !self.is_log_full())
    }

    /// Compares the progress of this node's disk with that of a quorum.
    pub(super) fn watch_disk(&mut self) {
        if self.commit_index <= self.log.flushed() {
            self.disk.behind_since = None;
        } else {
            self.disk.behind_since.get_or_insert(self.now);
        }
    }

    /// Returns whether a quorum has been ahead of this node's disk for the longest election timeout.
    fn disk_is_behind_quorum(&self) -> bool {
        let since = self.disk.behind_since;
        since.is_some_and(|since| self.now.since(since) >= self.config.election_timeout_max)
    }

    /// Returns whether a voter waits for a snapshot that this leader does not have.
    fn owes_snapshot(&self) -> bool {
        let mut peers = self.leadership().into_iter().flat_map(|leadership| &leadership.peers);
        peers.any(|(node, peer)| {
            peer.needs_snapshot
                && peer.snapshot.is_none()
                && self.membership().is_voter(*node)
                && self.responds(*node)
        })
    }

    /// Transfers leadership if a quorum has been ahead of the leader's disk for too long. The transfer needs
    /// no write on that disk. If no other node can lead, the leader stays.
    pub(super) fn replace_slow_leader(&mut self) {
        // If only a purge has found no space, no quorum ever gets ahead, because the leader accepts nothing.
        // Neither does one that needs a voter for which this leader can't write a snapshot.
        let is_stuck = (self.log.is_idle() || self.owes_snapshot()) && self.stays_full(self.now);
        if (self.disk_is_behind_quorum() || is_stuck) && self.best_successor().is_some() {
            self.start_transfer(None);
        }
    }
}

//! Leadership transfer (thesis §3.10).

use std::{cmp::Reverse, mem};

use super::{
    progress::Progress,
    state::{Protocol, RoleState, Transfer},
};
use crate::{
    core::Effect,
    model::{
        membership::TransferError,
        message::{Message, TimeoutNow},
        types::{NodeId, Role},
    },
};

impl Protocol {
    /// Starts a leadership transfer. If one is already in progress, its result also answers this request.
    pub(super) fn start_transfer(&mut self, to: Option<NodeId>, is_planned: bool) {
        if self.leadership().is_some_and(|leadership| leadership.transfer.is_some()) {
            return;
        }
        let (began, deadline) = (self.now, self.now.after(self.config.election_timeout_max));
        match self.find_successor(to) {
            Ok(to) => {
                if let Some(leadership) = self.leadership_mut() {
                    leadership.transfer =
                        Some(Transfer { to, began, deadline, asked_at: None, is_planned, is_delayed: false });
                }
            }
            Err(reason) => self.effects.push(Effect::TransferEnded { outcome: Err(reason) }),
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
        self.reports_usable_state(peer) && peer.readiness.version >= self.membership().version()
    }

    /// A peer that has failed on a later entry than this leader can still send the snapshot for this one.
    /// And any failed peer can append a decision, unlike a leader whose disk is full or hangs. In a store,
    /// the peers can be impaired by the rows of this leader, which must then be able to leave.
    fn can_succeed(&self, peer: &Progress) -> bool {
        self.is_ready(peer)
            || (self.executes
                && peer.readiness.is_impaired()
                && peer.readiness.version >= self.membership().version())
            || self.is_overtaken_by(peer)
            || self.holds_back(peer)
            || (self.disk_is_behind_quorum() && peer.has_failed())
    }

    /// Returns the best of the voters that could lead and have answered recently: a connected one that can
    /// serve at once, with the longest matching log, and among equals the one with the highest priority.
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
            let serves = !self.is_peer_behind(peer) && self.is_close(peer);
            (
                !peer.is_disconnected,
                !peer.readiness.is_impaired(),
                serves,
                peer.match_index(),
                membership.priority(**node),
                Reverse(order(**node)),
            )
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
        let to_apply = to_apply.max(self.last_to_record());
        let has_answered = self.applied_index >= to_apply || !self.can_serve();
        // After an election, other nodes soon stop waiting for the responses to their forwarded writes.
        let has_backlog = self.has_backlog_through(last) && !self.has_lost_state;
        let is_applying = is_planned && has_backlog && !self.applying.is_housekeeping;
        let RoleState::Leader(leadership) = &mut self.role else { return };
        let Some(transfer) = &mut leadership.transfer else { return };
        if is_applying {
            // Without new writes, the queue ends. But those writes may also wait for the successor to apply
            // the same commands, so a long command is not worth waiting for.
            let since = self.applying.timed.map_or(now, |(_, since)| since);
            let limit = self.config.request_timeout;
            let latest = transfer.began.after(limit / 2).min(since.after(limit * 2 / 5));
            transfer.deadline = transfer.deadline.max(latest.min(now.after(wait_max)));
            return;
        }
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
            self.elections.chosen_by = Some(from);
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

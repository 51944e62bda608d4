//! Decides from which nodes a node accepts messages, and repairs a node that has lost a part of its log.
//!
//! # Incarnations
//!
//! A node that has lost its disk has also lost its vote and the entries that it acknowledged. If the other
//! nodes still treated it as the same voter, a term could have two leaders, or committed entries could be
//! lost.
//!
//! So the leader records the incarnation of each member's log in the membership. If a node with the same id
//! sends another incarnation, the other nodes reject its messages until the member has been removed and added
//! again, or [repaired](super::lost_disks). A node does not start elections if the membership records a
//! different incarnation for it.
//!
//! After a member was removed and added again, messages from before its removal can still arrive, and the
//! node can even return with its old data directory. So the leader records an incarnation only after the node
//! has answered a round of heartbeats that began after the node was added. Until then, the leader ignores the
//! node's replies. From then on, the leader rejects messages with any other incarnation.
//!
//! # Genesis
//!
//! Two clusters can be created separately with the same cluster id, and even their first entries can look the
//! same. The genesis distinguishes such clusters. It is computed from the initial members. If a cluster is
//! recovered from a single node, it gets a new genesis.
//!
//! # Nodes that join
//!
//! A node that joins a cluster first receives the old entries of the log. They can contain outdated
//! information about other nodes, and about an earlier node with the same id. So until its own incarnation is
//! recorded, the new node sends no genesis, rejects no messages, and does not start elections. The exception
//! is a node whose own first entry lacks the mark of the first layout: it rejects its cluster.
//!
//! # Fences
//!
//! Raft relies on overlapping majorities: for each committed entry, the majority that elects a leader
//! includes a node that has acknowledged the entry. This node rejects candidates that lack the entry (Raft
//! §5.4.3). A node that has lost the entry would not reject them. So the node is *fenced*:
//! [`HardState::fence`](crate::types::HardState::fence) is the last term in which it may have acknowledged
//! the lost entries. A fenced node does not vote, grants no pre-vote, and does not start elections. Otherwise
//! it works as before: the entries that it flushes from now on count for commit, and its answers to
//! heartbeats count for reads, leases and check-quorum.
//!
//! The repair of a damaged log sets the fence. A node also fences itself if a heartbeat shows that the node
//! has acknowledged an entry that is not in its log. Then its data directory is an old copy, or the disk has
//! lost flushed data. This only limits the damage: before that heartbeat, the node may already have voted. So
//! never start a node with an old copy of its data directory.
//!
//! The node lifts the fence as soon as its log on disk has an entry from a later term than the fence. This is
//! safe for the following reasons:
//!
//! * The leader of that later term was elected while this node was fenced, so the majority that elected the
//!   leader does not include this node.
//! * That majority shares a node with every majority that acknowledged an entry in a term up to the fence,
//!   and the log of the shared node is complete. So the leader has every entry from those terms that is
//!   committed, or can still be committed.
//! * This node's log is equal to the leader's up to the new entry.
//!
//! An entry that is covered by a snapshot from the leader has the same effect.
//!
//! If a majority of the voters is fenced, no leader can be elected, and no fence can be lifted. The lost
//! entries may then be lost permanently, and only an operator can accept that
//! ([`ClusterRecovery`](crate::node::ClusterRecovery)).

use super::{
    apply_failures::end_of,
    membership_checks::Amendment,
    progress::Progress,
    state::{Protocol, RoleState},
};
use crate::{
    core::Effect,
    model::{
        membership::Membership,
        message::{AppendEntries, AppendOutcome, IdentityMismatch, Message},
        types::{LogIndex, NodeId, SenderIdentity},
    },
};

/// The maximum number of rejected peers that are reported within an election timeout.
const REJECTED_MAX: usize = 64;

// Identities.
impl Protocol {
    pub(crate) fn joining(mut self) -> Protocol {
        self.identity.is_joining = true;
        self
    }

    /// Returns the identity that this node sends with every message.
    pub(crate) fn identity(&self) -> SenderIdentity {
        let genesis = if self.is_recorded() { self.membership().genesis() } else { 0 };
        SenderIdentity { incarnation: self.identity.incarnation, genesis }
    }

    /// Returns why this node rejects messages from `peer` with this identity, or `None` if it accepts them.
    pub(crate) fn identity_mismatch(
        &self,
        peer: NodeId,
        identity: SenderIdentity,
    ) -> Option<IdentityMismatch> {
        let has_vouched = || self.identity.vouched.get(&peer) == Some(&identity.incarnation);
        let is_excused =
            |reason: &_| matches!(reason, IdentityMismatch::ReplacedDisk { .. }) && has_vouched();
        self.differs_from_records(peer, identity).filter(|reason| !is_excused(reason))
    }

    /// Returns the incarnation that this node's log records for a peer, or 0 if it can't rely on that log.
    pub(crate) fn expected_incarnation(&self, peer: NodeId) -> u64 {
        if self.is_recorded() { self.membership().incarnation(peer) } else { 0 }
    }

    pub(super) fn differs_from_records(
        &self,
        peer: NodeId,
        identity: SenderIdentity,
    ) -> Option<IdentityMismatch> {
        if !self.is_recorded() {
            // The leader would not replace a first entry that this node has written itself, because the ids
            // match. Without the mark, this node would misread the commands that follow.
            let (id, membership) = self.log.membership();
            let lacks_mark = id.index == LogIndex(1) && membership.lacks_mark_of(identity.genesis);
            // The advice to start with an empty directory is for this node.
            let reason = IdentityMismatch::DifferentCluster { node: self.id, refused_by: peer };
            return lacks_mark.then_some(reason);
        }
        let differ = |ours: u64, theirs: u64| ours != 0 && theirs != 0 && ours != theirs;
        if self.was_always_alone() || differ(self.membership().genesis(), identity.genesis) {
            return Some(IdentityMismatch::DifferentCluster { node: peer, refused_by: self.id });
        }
        let incarnation = match self.membership().incarnation(peer) {
            0 => self.reported_incarnation(peer),
            recorded => recorded,
        };
        let has_other_disk = differ(incarnation, identity.incarnation);
        has_other_disk.then_some(IdentityMismatch::ReplacedDisk { node: peer })
    }

    /// Returns whether this node accepts a message from `peer` with this identity. If not, also reports the
    /// reason, at most once per election timeout.
    pub(super) fn accepts_identity(
        &mut self,
        peer: NodeId,
        identity: SenderIdentity,
        message: &Message,
    ) -> bool {
        let mismatch = match message {
            // These count towards quorums.
            Message::RequestVoteReply(_)
            | Message::AppendEntriesReply(_)
            | Message::InstallSnapshotReply(_) => self.differs_from_records(peer, identity),
            _ => self.identity_mismatch(peer, identity),
        };
        let Some(reason) = mismatch else { return true };
        let (now, pause) = (self.now, self.config.election_timeout_min);
        let rejected = &mut self.identity.rejected;
        rejected.retain(|_, reported| now.since(*reported) < pause);
        if rejected.len() < REJECTED_MAX && !rejected.contains_key(&peer) {
            rejected.insert(peer, now);
            self.effects.push(Effect::PeerRejected { peer, reason });
        }
        false
    }

    /// Returns whether this node, with its current log, belongs to the cluster. Either its incarnation is
    /// recorded, or no incarnation is recorded yet and the node is one of the initial members.
    pub(super) fn is_recorded(&self) -> bool {
        // A node that leaves checks identities while it counts votes or acknowledgements. Otherwise, it
        // accepts any leader, because it may have been added again, and its records may be outdated.
        let counts_replies = match &self.role {
            RoleState::Follower => false,
            RoleState::PreCandidate { votes, .. } => !votes.is_empty(),
            RoleState::Candidate { .. } | RoleState::Leader(_) => true,
        };
        self.is_recorded_in(if counts_replies { self.own_membership() } else { self.membership() })
    }

    /// Returns whether new member lists are changes by an operator, and not a part of the cluster's past or
    /// of its first start.
    pub(crate) fn is_settled_member(&self) -> bool {
        self.membership().is_changed() && self.is_recorded()
    }

    fn is_recorded_in(&self, membership: &Membership) -> bool {
        let own = self.identity.incarnation;
        match membership.incarnation(self.id) {
            // A node in the repair of its disk may have restarted without `join`, and with a part of the log.
            0 if self.config.self_repair && own != 0 && !membership.is_voter(self.id) => false,
            0 => !self.identity.is_joining,
            recorded => recorded == own || own == 0,
        }
    }

    /// Returns whether the other members accept messages of this node, as far as it knows.
    pub(super) fn is_accepted(&self) -> bool {
        self.identity.incarnation == 0 || self.is_recorded_in(self.own_membership())
    }

    /// If this node leads and no membership change is in progress, records the missing incarnations of the
    /// members.
    ///
    /// The leader waits up to one election timeout for members that have not answered, so that one new entry
    /// is normally enough for all.
    pub(super) fn record_incarnations(&mut self) {
        let membership = self.membership();
        let is_known = |node: NodeId| self.reported_incarnation(node) != 0;
        if self.leadership().is_none()
            || !membership.unrecorded().any(is_known)
            || !self.is_membership_final()
        {
            self.identity.unrecorded_since = None;
            return;
        }
        let are_all_known = membership.unrecorded().all(is_known);
        let since = *self.identity.unrecorded_since.get_or_insert(self.now);
        if are_all_known || self.now.since(since) >= self.config.election_timeout_max {
            self.identity.unrecorded_since = None;
            _ = self.append_membership(Amendment::Incarnations);
        }
    }

    /// Adds the missing incarnations to the membership, as far as this node knows them.
    pub(super) fn with_known_incarnations(&self, membership: Membership) -> Membership {
        self.with_incarnations_of(membership.unrecorded().collect(), membership)
    }

    /// Like [`Protocol::with_known_incarnations`], but only for voters. A learner that is added again may
    /// have another disk.
    pub(super) fn with_known_voters(&self, membership: Membership) -> Membership {
        let unrecorded: Vec<NodeId> =
            membership.unrecorded().filter(|node| membership.is_voter(*node)).collect();
        self.with_incarnations_of(unrecorded, membership)
    }

    fn with_incarnations_of(&self, nodes: Vec<NodeId>, membership: Membership) -> Membership {
        nodes.into_iter().fold(membership, |membership, node| {
            membership.with_incarnation(node, self.reported_incarnation(node))
        })
    }

    /// Returns the incarnation that a node has sent to this leader since the node was added, or 0 if that is
    /// unknown.
    fn reported_incarnation(&self, node: NodeId) -> u64 {
        if node == self.id {
            return self.identity.incarnation;
        }
        let peer = self.leadership().and_then(|leadership| leadership.peers.get(&node));
        peer.map_or(0, Progress::incarnation)
    }

    /// Returns whether the leader has appended the newest membership by itself, to record incarnations or a
    /// version. Such a membership does not change any quorum, so the next change can start before this one is
    /// committed.
    pub(super) fn has_previous_members(&self) -> bool {
        let (now, before) = (self.membership(), self.log.previous_membership());
        now.has_members_of(before) && now.has_plans_of(before)
    }
}

// Fences.
impl Protocol {
    /// Returns whether the leader's request shows that this node has acknowledged an entry that its log
    /// lacks.
    ///
    /// Delayed messages do no harm, because an acknowledged entry stays in the log at least until the term
    /// ends. A new node with a reused ID is not mistaken for an old copy, because the leader asks only nodes
    /// whose identity it accepts.
    pub(super) fn lacks_acknowledged(&self, request: &AppendEntries) -> bool {
        let (last, prev) = (self.log.last(), request.prev_log_id);
        let lacks_prev = prev.index <= request.match_index
            && prev.index >= self.log.purged().index
            && !self.log.holds(prev);
        last.index < request.match_index || lacks_prev
    }

    /// Sets the fence, moves to the next term, and informs the leader.
    ///
    /// The new term makes the leader step down. It remembers for its whole term which entries this node has
    /// acknowledged, and would never send the lost ones again. The next leader asks how far the log goes.
    ///
    /// If this node knows which entries it has acknowledged, the leader is wrong, or was replaced before the
    /// node started. Then the node sets no fence. Otherwise, forged messages could fence a healthy majority.
    pub(super) fn handle_lost_entries(&mut self, leader: NodeId, acknowledged: LogIndex) {
        let Some(fenced) = self.hard_state.fenced() else { return };
        self.become_follower(fenced.term, None);
        // A new cluster has nothing to lose yet. Forged messages could permanently fence all of its nodes.
        let is_new = self.log.last().index <= LogIndex(1);
        let is_fenced = !self.identity.knows_its_log && !is_new;
        if is_fenced {
            self.hard_state.fence = fenced.fence;
        }
        self.effects.push(Effect::EntriesLost { leader, acknowledged, fenced: is_fenced });
        self.answer_append(leader, AppendOutcome::StaleTerm);
    }

    /// Returns whether this node may have lost entries that it had acknowledged.
    pub(super) fn is_fenced(&self) -> bool {
        self.hard_state.fence.is_some()
    }

    /// Lifts the fence as soon as that is safe. The next write stores the change.
    pub(super) fn lift_fence(&mut self) {
        let Some(fence) = self.hard_state.fence else { return };
        // Terms never decrease within a log, so only the last flushed entry needs to be checked.
        if self.log.terms().term_at(self.log.flushed()).is_some_and(|term| term > fence) {
            self.hard_state.fence = None;
            self.failures.earlier_runs = self.failures.earlier_runs.max(end_of(fence));
            self.hard_state_changed = true;
            self.effects.push(Effect::FenceLifted { fence });
        }
    }
}

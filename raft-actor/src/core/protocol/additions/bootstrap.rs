//! Bootstrapping: an empty node forms no cluster while there is evidence that the cluster already exists.
//!
//! A node is *new* while its log contains only what it wrote at its first start: the initial members, or a
//! backup. It is *empty* until its log contains a command or a membership change. New nodes without a backup
//! send no rejections, so a rejection is evidence: it comes from a node that has a history.
//!
//! * A new node asks before it acts. Its pre-vote needs all voters, or a quorum and some time in which
//!   no voter has objected.
//! * An empty node that is rejected sets a [fence](super::identity), so the evidence survives restarts. If
//!   the evidence came from a stray node, the next entry from the real leader lifts the fence.
//! * If the node is already a recorded member of a second cluster, it *retires* instead. Its entries can have
//!   the same ids as other entries of the real cluster, so it must never follow a leader again.
//!
//! Nodes with data ignore rejections, so a stray node cannot stop them. The exception is a cluster that has
//! never had a second member: any other leader with its genesis proves that it has forgotten how it grew.
//! A fenced log proves nothing of this kind, because the growth may be in the part that is lost.

use std::time::Duration;

use super::state::{Protocol, RoleState, Votes};
use crate::{
    core::Effect,
    model::{
        message::{IdentityMismatch, Message, RequestVote},
        snapshot_meta::LOWER_HALF,
        types::{HardState, LogId, LogIndex, NOBODY, NodeId, SenderIdentity, Term},
    },
};

/// The entry that every initial member writes itself.
const FIRST: LogId = LogId { term: Term(1), index: LogIndex(1) };

/// How long a new quorum waits for silent voters after its first election timeout. With default settings, a
/// write that waits for the first leader does not time out.
const OBJECTION_TIME: Duration = Duration::from_secs(1);

impl Protocol {
    /// Switches the rules of this module on. They rely on the messages between consensus actors, so a bare
    /// core runs without them.
    pub(crate) fn guarding_bootstrap(mut self) -> Protocol {
        self.identity.guards_bootstrap = true;
        self
    }

    /// Continues a join that a restart has interrupted.
    ///
    /// If a cluster began with one node, the start of its log has that node as the only voter. After a lost
    /// disk, the node must not take a copy of this for a new cluster. A new cluster of one node raises its
    /// term only by voting for itself, so any other later term comes from a leader.
    pub(crate) fn resuming_join(mut self) -> Protocol {
        let (last_term, members) = (self.log.last().term, self.membership());
        let is_alone = members.incarnation(self.id) == 0 && members.has_quorum(|node| node == self.id);
        let has_followed = self.term() > last_term && self.voted_for() != Some(self.id);
        // Yielding and repairing also raise the term, but their fence holds.
        let may_campaign = self.fence().is_none_or(|fence| fence < last_term);
        self.identity.is_joining |=
            self.identity.incarnation != 0 && is_alone && has_followed && may_campaign;
        self
    }

    /// Returns whether this node is an initial member, and the members have never changed.
    fn is_initial(&self) -> bool {
        self.identity.guards_bootstrap && !self.membership().is_changed() && self.is_recorded()
    }

    fn is_new(&self) -> bool {
        let ((id, membership), last) = (self.log.membership(), self.log.last());
        let is_backup = || last == self.log.purged() && membership.unrecorded().eq(membership.nodes());
        id == last && (last == FIRST || is_backup()) && self.is_initial()
    }

    /// Returns whether this node would yield to evidence of another cluster.
    pub(crate) fn is_empty(&self) -> bool {
        self.is_new() || (self.is_initial() && !self.identity.is_joining && self.log.has_only_elections())
    }

    /// Returns whether this node proves to an empty node with this genesis that a cluster exists. A backup
    /// proves nothing to a node that has restored it, too.
    pub(crate) fn is_evidence_for(&self, genesis: u64) -> bool {
        self.has_history() && !(self.is_new() && self.membership().genesis() ^ genesis <= LOWER_HALF)
    }

    /// Returns whether the members of this node's cluster cannot vouch that it is the only one.
    pub(crate) fn may_be_second_cluster(&self) -> bool {
        let lacks_member =
            || self.identity.incarnation != 0 && self.membership().unrecorded().next().is_some();
        self.was_always_alone() || (self.is_empty() && lacks_member())
    }

    /// Returns whether this node has entries from a leader, or a backup.
    pub(crate) fn has_history(&self) -> bool {
        self.log.last() > FIRST && !self.has_yielded()
    }

    /// Returns whether this node has led a cluster that has never had another member.
    pub(super) fn was_always_alone(&self) -> bool {
        let is_complete: bool = !self.is_fenced() || self.is_retired();
        self.membership().members().len() == 1 && self.is_initial() && !self.is_new() && is_complete
    }

    /// Returns whether the fence stands for lost entries, and not for evidence of another cluster.
    fn is_repaired(&self) -> bool {
        self.is_fenced() && !self.has_yielded()
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.hard_state.is_retired()
    }

    /// Returns whether this node has seen evidence of another cluster, and must not serve its own state.
    pub(crate) fn has_yielded(&self) -> bool {
        // A recorded member yields only by retiring, so any other fence comes from lost entries.
        let is_unrecorded = || self.membership().incarnation(self.id) == 0;
        self.is_retired()
            || (self.fence() == Some(self.log.last().term)
                && self.is_empty()
                && is_unrecorded()
                && !self.has_lost_applied())
    }

    /// Returns whether a quorum of pre-votes is not enough yet, because a silent voter may still object.
    pub(super) fn awaits_objections(&self, pre_votes: &Votes) -> bool {
        self.is_new() && self.membership().all_voters().any(|node| pre_votes.get(&node) != Some(&true))
    }

    /// Called at each election timeout. Returns whether a quorum has granted its pre-vote for long enough,
    /// and no voter has objected.
    pub(super) fn remains_unopposed(&mut self) -> bool {
        let RoleState::PreCandidate { pre_votes, .. } = &self.role else { return false };
        if !self.is_new() || pre_votes.values().any(|is_granted| !is_granted) {
            self.identity.unopposed_since = None;
            return false;
        }
        self.membership().has_quorum(|node| pre_votes.contains_key(&node))
            && self.now.since(*self.identity.unopposed_since.get_or_insert(self.now)) >= OBJECTION_TIME
    }

    /// Returns whether this node neither supports nor opposes the first election. It has no entries, but was
    /// told to join, or has been repaired.
    fn abstains(&self) -> bool {
        self.identity.guards_bootstrap
            && self.log.last() <= FIRST
            && (self.identity.is_joining || self.is_repaired())
    }

    /// Yields if a message is evidence of another cluster. Returns whether the node goes on to handle it.
    pub(super) fn check_evidence(&mut self, from: NodeId, sender: SenderIdentity, message: &Message) -> bool {
        let is_evidence: bool = match message {
            _ if self.is_retired() => return false,
            Message::RequestVote(RequestVote { last_log_id: FIRST, .. }) => {
                self.reject_if_removed(from, sender);
                return !self.abstains();
            }
            // A node that has yielded to this backup and joins denies every pre-vote. That is no objection,
            // unless it has seen a later term.
            Message::RequestVoteReply(reply)
                if reply.pre_vote && sender.genesis == 0 && self.is_new() && self.log.last() > FIRST =>
            {
                return reply.term > self.log.last().term;
            }
            Message::IdentityMismatch(reason) => self.is_empty() && self.is_evidence(from, sender, reason),
            Message::AppendEntries(_) | Message::InstallSnapshot(_) if self.was_always_alone() => {
                self.membership().genesis() == sender.genesis
                    || self.membership().lacks_mark_of(sender.genesis)
            }
            _ => false,
        };
        if is_evidence && from != self.id && !self.has_yielded() {
            self.yield_to_cluster();
        }
        !is_evidence
    }

    /// An initial member that was removed and has started empty passes the identity check: its genesis is
    /// right, and no incarnation is recorded for it. Only its request for a first election gives it away.
    fn reject_if_removed(&mut self, peer: NodeId, sender: SenderIdentity) {
        let is_removed: bool =
            self.membership().genesis() == sender.genesis && !self.membership().contains(peer);
        if is_removed && self.identity.guards_bootstrap && self.is_settled_member() {
            self.effects
                .push(Effect::PeerRejected { peer, reason: IdentityMismatch::ReplacedDisk { node: peer } });
        }
    }

    fn is_evidence(&self, from: NodeId, sender: SenderIdentity, reason: &IdentityMismatch) -> bool {
        let genesis: u64 = self.membership().genesis();
        match *reason {
            // This cluster has accepted a node with that id, so the message is late, or its sender is stray.
            _ if self.membership().incarnation(from) != 0 => false,
            IdentityMismatch::ReplacedDisk { node } => node == self.id && self.identity.incarnation != 0,
            IdentityMismatch::DifferentCluster { node, .. } => {
                // A restore replaces the old cluster on purpose. It yields only to an earlier restore of the
                // same backup.
                let is_replaced = self.log.purged() != LogId::ZERO && genesis ^ sender.genesis > LOWER_HALF;
                node == self.id && genesis != sender.genesis && !is_replaced
            }
        }
    }

    /// Lets a node join that has only its backup, and a fence: the cluster has continued from this backup
    /// with another disk of the node. The backup is the start of that history, so the node keeps it.
    pub(super) fn join_if_restored_again(&mut self) {
        if self.is_fenced() && self.skip.is_some() && self.is_new() {
            self.identity.is_joining = true;
            // The connections must send the new identity.
            self.effects.push(Effect::PeersChanged { peers: self.peers.addresses.clone() });
            self.report_repair("skips the restore and joins, because the cluster exists".to_owned());
        }
    }

    fn yield_to_cluster(&mut self) {
        if self.is_repaired() {
            return;
        }
        let retires: bool = self.membership().incarnation(self.id) != 0 || self.was_always_alone();
        let fence: Term = if retires { self.term() } else { self.log.last().term };
        let Some(later) = fence.next() else { return };
        self.become_follower(later.max(self.term()), None);
        self.hard_state = HardState {
            voted_for: if retires { Some(NOBODY) } else { self.voted_for() },
            fence: self.fence().max(Some(fence)),
            ..self.hard_state
        };
        self.hard_state_changed = true;
    }
}

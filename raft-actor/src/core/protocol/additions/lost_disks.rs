//! When a member that has lost its disk may get its role back, if [`Config::self_repair`](crate::Config) is
//! on.
//!
//! The node has forgotten its vote and its acknowledgements, so the others reject its new
//! [incarnation](super::identity). The leader takes the steps that an operator would take:
//!
//! 1. It demotes the member, and records a pending promotion. The old voters commit this without the node.
//! 2. Once the member is a learner in a committed membership, it clears the incarnation and the progress.
//! 3. As for any new member, it records the new incarnation, and promotes the node when it has caught up.
//!
//! So an incarnation changes only while it is in no quorum. Each step follows from the membership, so the
//! next leader continues. The demotion never costs a quorum, because the node already counts as failed.
//!
//! Only a node that sends no genesis is repaired: its own log does not list it as a member with this disk.
//! Any other directory stays rejected, because it may be an old copy, or belong to a second cluster.
//! So group 0 of a sharded cluster waits until the data groups can do without the former disk.
//!
//! # Members that have missed a repair
//!
//! A member with an older log still expects the old incarnation, and can't tell the new one from a node of a
//! second cluster. But a second cluster has no record of the member's own incarnation, because the member
//! rejects it. So a rejected node that has this record *vouches* for itself, and the member then handles its
//! requests. The member still counts none of its votes and acknowledgements, because its own membership is
//! outdated.

use std::time::Duration;

use super::{log::Cut, state::Protocol};
use crate::{
    core::Effect,
    model::{
        message::{IdentityMismatch, Message, RequestVoteReply},
        types::{LogIndex, NodeId, SenderIdentity},
    },
};

/// For this long, and for two election timeouts, only the new incarnation must respond. The recorded one may
/// just be restarting, while a stray process has its id.
const WAIT_MIN: Duration = Duration::from_secs(5);

impl Protocol {
    /// Lets a node without `join` do the same as one with it, once it has evidence that the cluster exists.
    /// Its first entry is its own guess at the initial members, which the leader would not replace.
    pub(super) fn join_if_yielded(&mut self) {
        let is_guess = self.log.last().index == LogIndex(1) && self.commit_index == LogIndex(0);
        if is_guess && self.has_yielded() && !self.is_retired() {
            self.log.truncate(Cut::From(LogIndex(1)), self.commit_index);
            self.identity.is_joining = true;
            self.report_repair("joins the cluster, because it is empty and the cluster exists".to_owned());
        }
    }

    /// Called for each message that this node rejects because of its sender's identity.
    pub(super) fn notice_lost_disk(&mut self, from: NodeId, sender: SenderIdentity, message: &Message) {
        // An earlier term could be a late message of an incarnation that has been replaced since.
        let is_reply = matches!(message, Message::AppendEntriesReply(reply) if reply.term >= self.term());
        let (now, wait) = (self.now, self.repair_wait());
        if let Some(peer) = self.leadership_mut().and_then(|it| it.peers.get_mut(&from))
            && is_reply
            && sender.genesis == 0
        {
            let ongoing = peer.only_empty.filter(|(_, last)| now.since(*last) < wait);
            peer.only_empty = Some((ongoing.map_or(now, |(first, _)| first), now));
        }
    }

    /// Returns whether an empty node responds to this leader in the place of a member.
    pub(crate) fn has_empty_disk(&self, node: NodeId) -> bool {
        let replies = self.leadership().and_then(|leadership| leadership.peers.get(&node)?.only_empty);
        replies.is_some_and(|(_, last)| self.now.since(last) < self.config.election_timeout_max)
    }

    pub(crate) fn has_lost_disk(&self, node: NodeId) -> bool {
        self.peer(node).and_then(|peer| peer.only_empty).is_some_and(|(first, last)| {
            last.since(first) >= self.repair_wait() && self.now.since(last) < self.config.election_timeout_max
        })
    }

    /// Returns whether this node can vouch for itself to a peer that has rejected its incarnation.
    pub(crate) fn can_vouch(&self, peer: NodeId, identity: SenderIdentity) -> bool {
        let recorded = self.membership().incarnation(peer);
        // A second cluster can record a node that joins, but a repair has changed the members.
        let was_repaired = self.config.self_repair && self.is_settled_member();
        was_repaired && recorded != 0 && recorded == identity.incarnation
    }

    /// Returns the incarnation for which a peer has vouched.
    pub(crate) fn vouched_incarnation(&self, peer: NodeId) -> Option<u64> {
        self.identity.vouched.get(&peer).copied()
    }

    pub(super) fn note_voucher(&mut self, from: NodeId, sender: SenderIdentity, message: &Message) {
        if *message == Message::IdentityMismatch(IdentityMismatch::ReplacedDisk { node: from })
            && self.config.self_repair
            && self.membership().contains(from)
            && self.membership().genesis() == sender.genesis
        {
            self.identity.vouched.insert(from, sender.incarnation);
        }
    }

    /// Returns whether a vote comes from a node that joins, and whose incarnation this node does not know. A
    /// promotion records the incarnation, so that voter may have lost its disk, and its vote must not count.
    pub(super) fn is_unknown_voter(
        &self,
        from: NodeId,
        sender: SenderIdentity,
        reply: RequestVoteReply,
    ) -> bool {
        let members = self.membership();
        let joins = sender.genesis == 0 && sender.incarnation != 0 && members.genesis() != 0;
        self.config.self_repair && reply.vote_granted && joins && members.incarnation(from) == 0
    }

    pub(super) fn report_ignored_vote(&mut self, from: NodeId) {
        if self.membership().is_voter(from) && self.identity.ignored_voters.insert(from) {
            self.report_repair(format!("ignores the vote of node {from}, because it may have lost its disk"));
        }
    }

    pub(crate) fn repair_wait(&self) -> Duration {
        WAIT_MIN.max(self.config.election_timeout_max.saturating_mul(2))
    }

    pub(super) fn report_repair(&mut self, action: String) {
        if self.config.self_repair {
            self.effects.push(Effect::SelfRepair { action });
        }
    }
}

//! How the consensus actor introduces this node to others, and handles rejections in both directions.

use super::Consensus;
use crate::{
    core::Input,
    message::{IdentityMismatch, Message, RequestVoteReply},
    types::{NodeId, SenderIdentity, Time},
};

impl Consensus {
    /// A peer may be silent only because it does not know where this node is. Followers have nothing else to
    /// send to each other, so this also shows whether they could elect a leader together.
    pub(super) fn announce_to_silent_peers(&mut self, now: Time) {
        let mut silent: Vec<NodeId> = self.raft.unresponsive_peers(now);
        let leader: Option<NodeId> = self.raft.leader();
        if now >= self.next_announcement && (leader.is_none() || self.raft.is_main_group()) {
            self.next_announcement = now.after(self.config.election_timeout_max);
            if leader != Some(self.raft.id()) {
                silent.extend(self.raft.peers().keys().filter(|peer| Some(**peer) != leader));
            }
            if leader.is_none() && self.raft.peers().is_empty() {
                // Otherwise, a stray node would keep displacing the connection of the member with its id.
                self.peers.close_others(&self.raft);
            }
            // The first write changes whether this node listens to strangers.
            self.peers.update_expected(&self.raft);
        }
        for peer in silent {
            self.peers.announce_address(peer, &self.raft);
        }
    }

    /// The core reports a rejection at most once per election timeout, so two nodes cannot flood each other.
    pub(super) fn core_rejected(&mut self, peer: NodeId, reason: IdentityMismatch, now: Time) {
        // The genesis of the peer is unknown here. It arrives with the peer's address.
        self.reject(peer, self.raft.membership().genesis(), reason, now);
        if self.raft.leader().is_none() || self.raft.unresponsive_peers(now).contains(&peer) {
            self.peers.look_elsewhere(peer);
        }
        if self.raft.is_empty() {
            // The peer's reply shows whether its cluster is older.
            self.peers.announce_address(peer, &self.raft);
        }
    }

    /// Sends a peer the reason why this node rejects it. A node without a history reports the mismatch as its
    /// own problem instead.
    pub(super) fn reject(&mut self, peer: NodeId, genesis: u64, reason: IdentityMismatch, now: Time) {
        let own = IdentityMismatch::DifferentCluster { node: self.raft.id(), refused_by: peer };
        if reason != own && self.raft.is_evidence_for(genesis) {
            self.rejections.sent(peer, &reason, &self.raft);
            self.peers.send(peer, Message::IdentityMismatch(reason));
        } else if !self.raft.has_yielded() {
            self.rejections.received(peer, own, &self.raft, now);
        }
    }

    pub(super) fn rejected_by(
        &mut self,
        from: NodeId,
        identity: SenderIdentity,
        reason: IdentityMismatch,
        now: Time,
    ) {
        self.rejections.received(from, reason.clone(), &self.raft, now);
        if let Some(to) = self.outdated_members.successor(from, identity, &reason, &self.raft, now) {
            self.inputs.push(Input::Transfer { to: Some(to) });
        }
        if self.raft.is_empty() && !self.raft.has_yielded() {
            self.inputs.push(Input::Receive { from, identity, message: Message::IdentityMismatch(reason) });
        }
    }

    /// Called when the transport of a peer refuses this node, because the peer follows a leader without it.
    pub(super) fn connection_refused(&mut self, peer: NodeId, now: Time) {
        if !self.raft.is_empty() {
            return;
        }
        let identity = SenderIdentity::default();
        if self.raft.is_main_group() {
            let reason = IdentityMismatch::DifferentCluster { node: self.raft.id(), refused_by: peer };
            return self.rejected_by(peer, identity, reason, now);
        }
        // The peer may not have started this group yet, so its refusal only counts while it lasts.
        let denial = RequestVoteReply { term: self.raft.term(), vote_granted: false, pre_vote: true };
        self.inputs.push(Input::Receive { from: peer, identity, message: Message::RequestVoteReply(denial) });
    }
}

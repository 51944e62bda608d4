//! How the consensus actor introduces this node to others, and handles rejections in both directions.

use std::time::Duration;

use super::Peers;
use crate::{
    core::{Input, Raft},
    message::{IdentityMismatch, Message, RequestVoteReply},
    types::{NodeId, SenderIdentity, Time},
};

impl Peers {
    /// A peer may be silent only because it does not know where this node is. Followers have nothing else to
    /// send to each other, so this also shows whether they could elect a leader together.
    pub(crate) fn announce_to_silent(&mut self, raft: &Raft, interval: Duration, now: Time) {
        let mut silent: Vec<NodeId> = raft.unresponsive_peers(now);
        let leader: Option<NodeId> = raft.leader();
        if now >= self.next_announcement && (leader.is_none() || raft.is_main_group()) {
            self.next_announcement = now.after(interval);
            if leader != Some(raft.id()) {
                silent.extend(raft.peers().keys().filter(|peer| Some(**peer) != leader));
            }
            if leader.is_none() && raft.peers().is_empty() {
                // Otherwise, a stray node would keep displacing the connection of the member with its id.
                self.close_others(raft);
            }
            // The first write changes whether this node listens to strangers.
            self.update_expected(raft);
        }
        for peer in silent {
            self.announce_address(peer, raft);
        }
    }

    /// The core reports a rejection at most once per election timeout, so two nodes cannot flood each other.
    pub(crate) fn core_rejected(&mut self, peer: NodeId, reason: IdentityMismatch, raft: &Raft, now: Time) {
        // The genesis of the peer is unknown here. It arrives with the peer's address.
        self.reject(peer, raft.membership().genesis(), reason, raft, now);
        if raft.leader().is_none() || raft.unresponsive_peers(now).contains(&peer) {
            self.look_elsewhere(peer);
        }
        if raft.is_empty() {
            // The peer's reply shows whether its cluster is older.
            self.announce_address(peer, raft);
        }
    }

    /// Sends a peer the reason why this node rejects it. A node without a history reports the mismatch as its
    /// own problem instead.
    pub(crate) fn reject(
        &mut self,
        peer: NodeId,
        genesis: u64,
        reason: IdentityMismatch,
        raft: &Raft,
        now: Time,
    ) {
        let own = IdentityMismatch::DifferentCluster { node: raft.id(), refused_by: peer };
        if reason != own && raft.is_evidence_for(genesis) {
            self.rejections.sent(peer, &reason, raft);
            self.send(peer, Message::IdentityMismatch(reason));
        } else if !raft.has_yielded() {
            self.rejections.received(peer, own, raft, now);
        }
    }

    pub(crate) fn rejected_by(
        &mut self,
        from: NodeId,
        identity: SenderIdentity,
        reason: IdentityMismatch,
        raft: &Raft,
        inputs: &mut Vec<Input>,
        now: Time,
    ) {
        // To vouch for itself, a node returns the reason why it was rejected.
        if reason == (IdentityMismatch::ReplacedDisk { node: from }) {
            return inputs.push(Input::Receive {
                from,
                identity,
                message: Message::IdentityMismatch(reason),
            });
        }
        if reason == (IdentityMismatch::ReplacedDisk { node: raft.id() }) && raft.can_vouch(from, identity) {
            self.send(from, Message::IdentityMismatch(reason.clone()));
        }
        self.rejections.received(from, reason.clone(), raft, now);
        if let Some(to) = self.outdated_members.successor(from, identity, &reason, raft, now) {
            inputs.push(Input::Transfer { to: Some(to) });
        }
        if raft.is_empty() && !raft.has_yielded() {
            inputs.push(Input::Receive { from, identity, message: Message::IdentityMismatch(reason) });
        }
    }

    /// Called when the transport of a peer refuses this node, because the peer follows a leader without it.
    pub(crate) fn connection_refused(
        &mut self,
        peer: NodeId,
        raft: &Raft,
        inputs: &mut Vec<Input>,
        now: Time,
    ) {
        if !raft.is_empty() {
            return;
        }
        let identity = SenderIdentity::default();
        if raft.is_main_group() {
            let reason = IdentityMismatch::DifferentCluster { node: raft.id(), refused_by: peer };
            return self.rejected_by(peer, identity, reason, raft, inputs, now);
        }
        // The peer may not have started this group yet, so its refusal only counts while it lasts.
        let denial = RequestVoteReply { term: raft.term(), vote_granted: false, pre_vote: true };
        inputs.push(Input::Receive { from: peer, identity, message: Message::RequestVoteReply(denial) });
    }
}

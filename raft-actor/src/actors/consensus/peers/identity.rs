//! How the consensus actor introduces this node to others, and handles rejections in both directions.

use std::time::Duration;

use super::{Peer, Peers};
use crate::{
    actors::messages::ToReplicator,
    core::{Input, Raft},
    model::{
        message::{IdentityMismatch, Message, RequestVoteReply},
        types::{NodeId, SenderIdentity, Time},
    },
};

impl Peers {
    /// A peer may be silent only because it does not know where this node is. Followers have nothing else to
    /// send to each other, so this also shows whether they could elect a leader together.
    pub(crate) fn announce_to_silent(&mut self, raft: &Raft, interval: Duration, now: Time) {
        for node in self.addresses.follow_disks(raft, now) {
            self.update_route(node, raft);
        }
        let mut silent: Vec<NodeId> = raft.unresponsive_peers(now);
        let leader: Option<NodeId> = raft.leader();
        if now >= self.next_announcement && (leader.is_none() || raft.is_main_group()) {
            self.next_announcement = now.after(interval);
            if leader != Some(raft.id()) {
                silent.extend(raft.peers().keys().filter(|peer| Some(**peer) != leader));
            }
            if leader.is_none() && raft.peers().is_empty() {
                // An older release keeps one connection per id, so a stray node would displace the member.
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
        // The identity of the peer is unknown here. It arrives with the peer's address.
        self.reject(peer, None, reason, raft, now);
        if raft.leader().is_none() || raft.unresponsive_peers(now).contains(&peer) {
            self.look_elsewhere(peer);
        }
        if raft.standing().is_empty {
            // The peer's reply shows whether its cluster is older.
            self.announce_address(peer, raft);
        }
    }

    /// Sends a peer the reason why this node rejects it. A node without a history reports the mismatch as its
    /// own problem instead.
    pub(crate) fn reject(
        &mut self,
        peer: NodeId,
        sender: Option<SenderIdentity>,
        reason: IdentityMismatch,
        raft: &Raft,
        now: Time,
    ) {
        let own = IdentityMismatch::DifferentCluster { node: raft.id(), refused_by: peer };
        let genesis = sender.map_or(raft.membership().genesis(), |sender| sender.genesis);
        if reason != own && raft.is_evidence_for(genesis) {
            self.rejections.sent(peer, &reason, raft);
            self.send_rejection(peer, sender.map(|sender| sender.incarnation), reason, raft, now);
        } else if !raft.has_yielded() {
            self.rejections.received(peer, own, raft, now);
        }
    }

    /// Sends the reason to the rejected process, and not to a member with the same id.
    pub(super) fn send_rejection(
        &mut self,
        peer: NodeId,
        disk: Option<u64>,
        reason: IdentityMismatch,
        raft: &Raft,
        now: Time,
    ) {
        let (expected, reached) = (self.addresses.expected(peer), self.addresses.reached(peer));
        let reaches_sender = match (reached, disk) {
            (Some(reached), Some(disk)) => reached == disk,
            (Some(reached), None) => reached != expected.incarnation,
            (None, _) => !raft.contact(peer).is_in_contact,
        };
        if reaches_sender {
            self.send(peer, Message::IdentityMismatch(reason.clone()));
        }
        let Some(Peer { replicator, is_reachable, .. }) = self.connected.get(&peer) else { return };
        let needs_connection = |disk: &u64| match reached {
            Some(reached) if *is_reachable => reached != *disk,
            _ => raft.is_main_group() && expected.is_other(*disk),
        };
        let Some(disk) = disk.filter(needs_connection) else { return };
        for address in self.addresses.due_rejections(peer, disk, *is_reachable, now) {
            let _ = replicator.try_send(ToReplicator::Reject { address, disk, reason: reason.clone() });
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
        // A member that follows this node means another process with this id. Nor does another disk speak for
        // the leader.
        let is_other_disk = self.addresses.expected(from).is_other(identity.incarnation);
        if !raft.standing().is_empty
            && (raft.contact(from).is_in_contact || (is_other_disk && raft.leader() == Some(from)))
        {
            return;
        }
        if reason == (IdentityMismatch::ReplacedDisk { node: raft.id() }) && raft.can_vouch(from, identity) {
            self.send(from, Message::IdentityMismatch(reason.clone()));
        }
        self.rejections.received(from, reason.clone(), raft, now);
        if let Some(to) = self.outdated_members.successor(from, identity, &reason, raft, now) {
            inputs.push(Input::Transfer { to: Some(to) });
        }
        if raft.standing().is_empty && !raft.has_yielded() {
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
        if !raft.standing().is_empty {
            self.removal.refused_by = Some(peer);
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

//! Helps a member that has missed the replacement of the leader's disk.
//!
//! Its log still has the old incarnation of the leader, so it rejects the entries that contain the new one.
//! It must, because it can't tell this leader from that of a second cluster. So the leader transfers
//! leadership, and the member catches up with the successor. With `self_repair`, the leader first
//! vouches for itself, and transfers only if that does not help.

use std::time::Duration;

use crate::{
    core::Raft,
    model::{
        config::Config,
        membership::Membership,
        message::IdentityMismatch,
        types::{NodeId, Role, SenderIdentity, Time},
    },
};

/// The member may reject every successor, so the pause between transfers doubles up to this many times.
const DOUBLINGS_MAX: u32 = 8;

pub(super) struct OutdatedMembers {
    first_pause: Duration,
    transfers: u32,
    not_before: Time,
    vouches: bool,
    last_rejection: Option<Time>,
}

impl OutdatedMembers {
    pub(super) fn new(config: &Config) -> OutdatedMembers {
        let first_pause: Duration = config.election_timeout_max.saturating_mul(2);
        OutdatedMembers {
            first_pause,
            transfers: 0,
            not_before: Time(0),
            vouches: config.self_repair,
            last_rejection: None,
        }
    }

    /// Called when a peer rejects this node. Returns the voter that should lead instead, if any.
    pub(super) fn successor(
        &mut self,
        from: NodeId,
        identity: SenderIdentity,
        reason: &IdentityMismatch,
        raft: &Raft,
        now: Time,
    ) -> Option<NodeId> {
        let members: &Membership = raft.membership();
        // A replacement changes the members. Without a change, this node may lead a second cluster.
        let is_outdated: bool = *reason == IdentityMismatch::ReplacedDisk { node: raft.id() }
            && members.is_changed()
            && members.contains(from)
            && raft.identity_mismatch(from, identity).is_none();
        if raft.role() != Role::Leader || !is_outdated {
            return None;
        }
        let is_first: bool =
            self.last_rejection.replace(now).is_none_or(|last| now.since(last) > self.first_pause);
        if self.vouches && is_first {
            self.not_before = self.not_before.max(now.after(self.first_pause));
        }
        if now < self.not_before {
            return None;
        }
        let silent: Vec<NodeId> = raft.unresponsive_peers(now);
        let can_help = |node: &NodeId| {
            ![raft.id(), from].contains(node) && members.can_lead(*node) && !silent.contains(node)
        };
        let voters: Vec<NodeId> = members.voters().into_iter().filter(can_help).collect();
        // Other voters may have new disks too, so they take turns.
        let to: NodeId = *voters.get(self.transfers as usize % voters.len().max(1))?;
        self.not_before = now.after(self.first_pause.saturating_mul(1 << self.transfers.min(DOUBLINGS_MAX)));
        self.transfers = self.transfers.saturating_add(1);
        tracing::warn!(
            node = %raft.id(), peer = %from, %to,
            "transferring leadership, because a member has missed the replacement of this node's disk"
        );
        Some(to)
    }
}

//! Nodes that ask to join a cluster, and the removed nodes that must not.

use std::collections::BTreeSet;

use super::{Membership, MembershipChange, MembershipError};
use crate::model::types::NodeId;

/// A membership remembers this many removed nodes. It forgets the lowest ids first.
const REMOVED_MAX: usize = 256;

impl MembershipChange {
    /// Creates the change with which an empty node asks to become a learner. It can have no other steps. The
    /// server of `raft-net-http` sends it by itself. With another transport, authenticate the node first.
    ///
    /// If `node` is a member, the change succeeds and has no effect, so the node can repeat it. The leader
    /// refuses with these errors:
    ///
    /// * `Removed` if the node was [removed](Membership::removed).
    /// * `AlreadyAMember` if a member with this id responds at another address.
    /// * `NotAMember` if the leader lacks [`Config::self_repair`](crate::Config::self_repair), or may lead a
    ///   second cluster. That is a cluster without `join` that has never had another member, or that has
    ///   neither a write nor all its initial members.
    pub fn join(node: NodeId, address: &str) -> MembershipChange {
        MembershipChange::with_requested_join(node, address)
    }
}

impl Membership {
    /// Returns the former members that can't [join](MembershipChange::join) by themselves. Only a leader with
    /// [`Config::self_repair`](crate::Config::self_repair) records a removal. `==` ignores these nodes,
    /// because a copy of this membership that an older release has stored lacks them.
    pub fn removed(&self) -> &BTreeSet<NodeId> {
        &self.removed.0
    }

    /// Returns the members after `node` has asked to join.
    pub(crate) fn admit(&self, node: NodeId, address: &str) -> Result<Membership, MembershipError> {
        if self.contains(node) {
            // Adding a learner again would cancel its pending promotion.
            return Ok(self.clone());
        }
        if self.removed().contains(&node) {
            return Err(MembershipError::Removed(node));
        }
        self.apply(&MembershipChange::new().add_learner(node, address))
    }

    /// Records the members of `before` that this membership lacks.
    pub(crate) fn with_removals_since(mut self, before: &Membership) -> Membership {
        self.removed.0.extend(before.nodes().filter(|node| !self.members.contains_key(node)));
        while self.removed.0.len() > REMOVED_MAX {
            self.removed.0.pop_first();
        }
        self
    }
}

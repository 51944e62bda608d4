//! Pending promotions: learners that the leader makes voters once they have caught up.

use std::collections::BTreeSet;

use super::{MemberRole, Membership, MembershipChange, MembershipStep};
use crate::model::types::NodeId;

impl MembershipChange {
    /// Lets the leader make the learner `node` a voter as soon as it has caught up. The same change may add
    /// the learner. If `node` is not a learner after the change, this has no effect.
    ///
    /// The log records the request, so it survives restarts and leader changes. A later change cancels it if
    /// it removes or demotes the node, or adds it as a learner again.
    /// [`Node::promote_when_ready`](crate::Node::promote_when_ready) differs: it only waits and retries.
    pub fn promote_when_ready(self, node: NodeId) -> MembershipChange {
        self.with_requested_promotion(node)
    }
}

impl Membership {
    /// Returns the learners that become voters as soon as they have caught up. `==` ignores them, because a
    /// copy of this membership that an older release has stored lacks them.
    pub fn pending_promotions(&self) -> &BTreeSet<NodeId> {
        &self.pending.0
    }

    /// Returns the voters and the learners that await a vote, as a voter does while its disk is repaired.
    pub(crate) fn voters_and_pending(&self) -> BTreeSet<NodeId> {
        &self.voters() | self.pending_promotions()
    }

    /// Records and cancels promotions, after the other steps of `change` have been applied.
    pub(super) fn update_promotions(&mut self, change: &MembershipChange) {
        for step in change.steps() {
            if !matches!(step, MembershipStep::SetAddress { .. } | MembershipStep::SetPriority { .. }) {
                self.pending.0.remove(&step.node());
            }
        }
        self.add_promotions(change.requested_promotions());
    }

    pub(crate) fn add_promotions(&mut self, nodes: impl Iterator<Item = NodeId>) {
        let is_learner =
            |node: &NodeId| self.members.get(node).is_some_and(|it| it.role == MemberRole::Learner);
        self.pending.0.extend(nodes.filter(is_learner));
    }
}

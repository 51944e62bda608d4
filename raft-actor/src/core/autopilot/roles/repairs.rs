//! Repairs a member that has lost its disk, and completes pending promotions. The protocol's `lost_disks.rs`
//! explains why the steps are safe.

use super::{Cluster, Next, Wait, first_step};
use crate::{
    core::protocol::Action,
    model::{membership::MembershipChange, types::NodeId},
};

impl Cluster<'_> {
    pub(super) fn repair_lost_disk(&self) -> Next {
        let lost = self.observed.iter().filter(|(_, it)| it.is_empty && self.wanted.repairs_disks);
        first_step(lost.map(|(&node, member)| {
            // The volume may only be unmounted, and have the last copy of a data group.
            if !member.has_lost_disk {
                Some(Err(Wait::Volume(node)))
            } else if self.data_nodes.contains(&node) && !member.is_repair_allowed {
                Some(Err(Wait::FormerDisk(node)))
            } else if self.members.is_voter(node) {
                let text = format!("demotes node {node} for now, because it has returned without its data");
                self.repair_step(node, MembershipChange::new().demote(node).promote_when_ready(node), text)
            } else {
                let text = format!("sends node {node} the data again, because it has a new disk");
                Some(Ok(Action::ForgetDisk { node, text }))
            }
        }))
    }

    /// A new role ends the loans of a node. But this one keeps its vote, so its data groups must return.
    fn repair_step(&self, node: NodeId, change: MembershipChange, text: String) -> Next {
        let mut plan = self.members.apply(&change).ok()?.plan().clone();
        plan.lent_data.extend(self.members.plan().lent_data.get_key_value(&node));
        self.step(change, Some(plan), text)
    }

    pub(super) fn promote_pending(&self) -> Next {
        first_step(self.members.pending_promotions().iter().map(|node| {
            let text = format!("promotes node {node}, because it has caught up");
            self.repair_step(*node, MembershipChange::new().promote(*node), text)
        }))
    }
}

//! What a group should look like, as far as its members don't show it: its size, and who replaces whom.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Membership, MembershipChange, MembershipStep};
use crate::model::types::NodeId;

/// No quorum depends on these facts, so an older release may drop them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Plan {
    /// The wanted number of voters. See [`Status::wanted_voters`](crate::Status::wanted_voters).
    pub(crate) size: Option<u64>,
    /// Each node that has stopped cleanly, and the voter that has its vote until it returns.
    pub(crate) stand_ins: BTreeMap<NodeId, NodeId>,
    /// Each node that is gone, and the node that takes over its data groups.
    pub(crate) successors: BTreeMap<NodeId, NodeId>,
    /// Each node that was away while others stopped, and the node that has or gets its data groups. While
    /// they return, that is the node itself.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) lent_data: BTreeMap<NodeId, NodeId>,
    /// The lenders that have been away for `voter_timeout`. Their loans last, but nobody waits for them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) overdue: BTreeSet<NodeId>,
    /// The nodes that have got a successor although they responded, because they were stuck in a data group.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) unfit: BTreeSet<NodeId>,
    /// The highest number of voters before any recovery from a lost majority.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) former_size: Option<u64>,
}

impl Plan {
    /// A recovery can't tell to which group a log belongs. So it records the former size in every group, and
    /// the main group ignores that in favour of the setting `voters`.
    pub(crate) fn recorded_size(&self, is_main_group: bool) -> Option<u64> {
        self.size.or(self.former_size.filter(|_| !is_main_group))
    }

    /// Returns each lender of a vote that is not overdue, with its stand-in.
    pub(crate) fn vote_borrowers(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        self.stand_ins
            .iter()
            .map(|(lender, holder)| (*lender, *holder))
            .filter(|it| !self.overdue.contains(&it.0))
    }

    /// Returns each lender of data groups that is not overdue, with another node that still has some of them.
    pub(crate) fn data_borrowers(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        self.lent_data.iter().filter(|it| !self.overdue.contains(it.0)).filter_map(|(lender, holder)| {
            let predecessor = || Some(self.successors.iter().find(|(_, new)| *new == lender)?.0);
            Some((*lender, *Some(holder).filter(|it| *it != lender).or_else(predecessor)?))
        })
    }

    /// Forgets what a step has overruled.
    pub(super) fn follow(&mut self, step: &MembershipStep) {
        let stays = |old: &NodeId, new: &mut NodeId| ![*old, *new].contains(&step.node());
        if !matches!(step, MembershipStep::SetAddress { .. } | MembershipStep::SetPriority { .. }) {
            self.stand_ins.retain(stays);
            self.lent_data.retain(stays);
        }
        if matches!(step, MembershipStep::Remove { .. }) {
            self.successors.retain(stays);
            self.unfit.remove(&step.node());
        }
    }

    /// An operator declares a node repaired by setting only its priority. Larger changes set priorities, too.
    pub(super) fn follow_repair(&mut self, change: &MembershipChange) {
        if let [MembershipStep::SetPriority { node, priority: 1.. }] = change.steps() {
            self.unfit.remove(node);
        }
    }
}

impl MembershipChange {
    /// Creates the change that records the [wanted number of voters](crate::Status::wanted_voters). It can
    /// have no other steps, and changes no member. The number replaces [`Config::voters`](crate::Config) in
    /// this group for good.
    ///
    /// The leader refuses 0 with `NoVoters`.
    pub fn want_voters(count: u64) -> MembershipChange {
        MembershipChange::with_requested_size(count)
    }
}

impl Membership {
    pub(crate) fn plan(&self) -> &Plan {
        &self.plan.0
    }

    pub(crate) fn plan_mut(&mut self) -> &mut Plan {
        &mut self.plan.0
    }

    /// Returns whether the parts that `==` ignores would lead to the same automatic changes.
    pub(crate) fn has_plans_of(&self, other: &Membership) -> bool {
        self.pending_promotions() == other.pending_promotions() && self.plan() == other.plan()
    }
}

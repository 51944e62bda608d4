//! Gives the data groups of a node that is gone to one *successor*: a working node that has none.
//!
//! The leader of group 0 records the pair, so the next leader continues. The [sharded node](crate::shards)
//! then asks the data groups in turn. In each of them, the leader adds the successor as a learner, and later
//! exchanges the two nodes in one change. So no group ever has fewer voters.
//!
//! A node is gone after `voter_timeout`, even if it has stopped cleanly, because a restart must copy nothing.
//! It is gone at once if another node is about to stop, and a group would then lose its quorum. The whole
//! cluster may be stopping, so that node only lends its groups, as it [lends its vote](super::stand_ins).
//!
//! Group 0 is small and mostly idle, so a node can work there while it has no space or memory for its data.
//! So the node is also gone if the leader of a data group reports it as *stuck* for the same time.
//! Without data, it would look as good as any spare, so the plan records it as *unfit*. It is then the last
//! choice, and gets a successor for being stuck again only if that one is fit. So the data never circles.
//! Only an operator clears the record, because a node may be able to copy data that it can't run with.

use std::cmp::Reverse;

use super::{Cluster, Next, TakeOver, Wait, cluster::record, first_step};
use crate::model::{
    membership::{MembershipChange, plan::Plan},
    types::NodeId,
};

/// Gives `new` all that `old` has borrowed, or was about to take over.
fn redirect(plan: &mut Plan, old: NodeId, new: NodeId) {
    plan.successors.remove(&new);
    let holders = plan.successors.values_mut().chain(plan.lent_data.values_mut());
    holders.filter(|node| **node == old).for_each(|node| *node = new);
}

// Group 0.
impl Cluster<'_> {
    fn has_data(&self, node: NodeId) -> bool {
        self.data_nodes.contains(&node)
    }

    fn can_take_data(&self, node: NodeId) -> bool {
        self.member(node).works && self.member(node).stuck_in.is_none()
    }

    fn is_away(&self, node: NodeId) -> bool {
        self.member(node).is_dead || self.member(node).is_missed
    }

    fn is_unfit(&self, node: NodeId) -> bool {
        self.members.plan().unfit.contains(&node)
    }

    /// Returns the nodes that can become successors, the best one first.
    pub(crate) fn vacant_nodes(&self) -> Vec<NodeId> {
        let members = self.members;
        let is_vacant = |node: &NodeId| {
            !self.has_data(*node)
                && !members.plan().successors.values().any(|successor| successor == node)
                && members.priority(*node) > 0
                && self.can_take_data(*node)
                && self.member(*node).stopped_since.is_none()
        };
        let has_shards = self.wanted.uses_spares && !self.data_nodes.is_empty();
        let mut nodes = Vec::from_iter(members.nodes().filter(|node| has_shards && is_vacant(node)));
        // The spare that has got the vote also gets the data.
        nodes.sort_by_key(|it| (self.is_unfit(*it), Reverse((members.is_voter(*it), members.priority(*it)))));
        nodes
    }

    fn successor_for(&self, old: NodeId) -> Option<NodeId> {
        let successors = &self.members.plan().successors;
        // If a successor is gone, its predecessor may have returned, and can take the groups back.
        let predecessors = successors.iter().filter(|(node, it)| **it == old && self.can_take_data(**node));
        let candidates = predecessors.map(|(node, _)| *node).chain(self.vacant_nodes());
        let best = candidates.min_by_key(|node| self.is_unfit(*node))?;
        (self.is_away(old) || !(self.is_unfit(old) && self.is_unfit(best))).then_some(best)
    }

    pub(super) fn choose_successor(&self) -> Next {
        let needs_one = |old: &NodeId| {
            let fails = self.is_away(*old) || self.member(*old).stuck_in.is_some();
            fails && self.has_data(*old) && !self.members.plan().successors.contains_key(old)
        };
        first_step(self.members.nodes().filter(needs_one).map(|old| {
            self.successor_for(old).map_or(Some(Err(Wait::VacantNode(old))), |new| self.succeed(old, new))
        }))
    }

    fn succeed(&self, old: NodeId, new: NodeId) -> Next {
        let (mut plan, member) = (self.members.plan().clone(), self.member(old));
        let lends: bool = match member.is_dead {
            true => !self.is_unfit(old),
            false => member.stuck_in.is_none(),
        };
        if !lends {
            plan.lent_data.remove(&old);
        } else if !plan.lent_data.values().any(|borrower| *borrower == old) {
            plan.lent_data.insert(old, new);
        }
        redirect(&mut plan, old, new);
        plan.successors.insert(old, new);
        self.expire_loans(&mut plan);
        let cause = match member.stuck_in {
            Some(group) if member.responds && !member.is_dead => {
                plan.unfit.insert(old);
                format!(
                    "it has made no progress in group {group} for {} s",
                    self.wanted.voter_timeout.as_secs()
                )
            }
            None if !member.is_dead => "it is away, and another node wants to stop".to_owned(),
            _ => self.describe_silence(old),
        };
        record(plan, Some(format!("gives the data groups of node {old} to node {new}, because {cause}")))
    }

    pub(super) fn end_succession(&self) -> Next {
        let pairs = self.members.plan().successors.iter().filter(|_| !self.data_nodes.is_empty());
        first_step(pairs.map(|(&old, &new)| {
            let text = if !self.has_data(old) {
                format!("has moved all data groups off node {old}")
            } else if !self.has_data(new) && self.is_away(new) {
                format!("no longer gives the data groups of node {old} to node {new}, which is gone")
            } else {
                return Some(Err(Wait::Succession(old)));
            };
            let mut plan = self.members.plan().clone();
            plan.successors.remove(&old);
            if self.has_data(old) && plan.lent_data.values().any(|borrower| *borrower == new) {
                redirect(&mut plan, new, old);
            }
            record(plan, Some(text))
        }))
    }

    /// Ends the loans if no lender waits for its groups. They last until then, because it can stop again.
    /// An overdue lender keeps only its own loan open.
    pub(super) fn return_data(&self) -> Next {
        let plan = self.members.plan();
        if plan.lent_data.is_empty() || self.is_leader_new || self.data_nodes.is_empty() {
            return None;
        }
        let can_return = |(lender, borrower): &(&NodeId, &NodeId)| {
            // A move that has begun turns around. Any other one ends first.
            let is_moving = plan.successors.iter().eq([(*lender, *borrower)]);
            self.has_data(**borrower)
                && (is_moving || (plan.successors.is_empty() && !self.has_data(**lender)))
        };
        let loans = Vec::from_iter(plan.lent_data.iter().filter(can_return));
        if plan.successors.is_empty() && loans.iter().all(|(lender, _)| plan.overdue.contains(lender)) {
            let mut lent_data = plan.lent_data.clone();
            lent_data.retain(|lender, holder| !loans.is_empty() && lender != holder);
            if lent_data != plan.lent_data {
                return record(Plan { lent_data, ..plan.clone() }, None);
            }
        }
        first_step(loans.into_iter().map(|(&lender, &borrower)| {
            let mut plan = plan.clone();
            // While another node is away, the lender may have to succeed that one.
            let fails = |it: &NodeId| !self.can_take_data(*it) || self.member(*it).stopped_since.is_some();
            let needed = self.members.nodes().filter(|it| self.has_data(*it) && *it != borrower);
            if let Some(node) = [lender].into_iter().chain(needed).find(fails) {
                return self.await_lender(node);
            }
            redirect(&mut plan, borrower, lender);
            plan.successors.insert(borrower, lender);
            let text =
                format!("returns the data groups of node {lender} from node {borrower}, because it works");
            record(plan, Some(text))
        }))
    }
}

// A data group.
impl Cluster<'_> {
    pub(super) fn take_over(&self) -> Next {
        let (members, change) = (self.members, MembershipChange::new());
        let TakeOver { old, new, address } =
            self.wanted.take_over.clone().filter(|it| members.contains(it.old))?;
        let voters = members.voters_and_pending();
        let prepare = |change| self.step(change, None, format!("prepares node {new} to replace node {old}"));
        let change = match members.contains(new) {
            false => return prepare(change.add_learner(new, address)),
            // Only an operator gives both a vote. Removing one would thin the group out.
            true if voters.contains(&new) && voters.contains(&old) => return None,
            true if voters.contains(&new) => change,
            // A voter with priority 0 adds no fault tolerance, and no operator has chosen that for `new`.
            true if members.priority(old) > 0 && members.priority(new) != members.priority(old) => {
                return prepare(change.set_priority(new, members.priority(old)));
            }
            true if !self.member(new).works => return Some(Err(Wait::CatchUp(new))),
            true if voters.contains(&old) || voters.len() < self.wanted.voters => change.promote(new),
            true => change,
        };
        self.step(change.remove(old), None, format!("replaces node {old} with node {new}, its successor"))
    }
}

//! Lends the vote of a node that stops cleanly to a [spare](super::spares), its *stand-in*.
//!
//! Nobody knows whether the node will return. If it does not, the cluster has lost no fault tolerance. If it
//! does, it gets its vote back, so a rolling restart keeps the voters in their zones.
//!
//! A dead voter is a lender too. The plan marks it as *overdue*, so that the status shows a complete cluster
//! without it.

use std::collections::BTreeMap;

use super::{Cluster, Next, Wait, cluster::record, first_step};
use crate::model::{
    membership::{MembershipChange, plan::Plan},
    types::NodeId,
};

/// Records that `new` takes the place of `old`. `loans` maps each lender to its borrower.
///
/// If `old` is a borrower, its loan passes on, or ends if `new` is the lender. Otherwise, `old` becomes a
/// lender. If `new` is the lender of another loan, its borrower holds the place of `old` instead.
fn pass_on(loans: &mut BTreeMap<NodeId, NodeId>, old: NodeId, new: NodeId) {
    let borrower = loans.remove(&new).unwrap_or(new);
    match loans.values_mut().find(|node| **node == old) {
        Some(former) => *former = borrower,
        None if borrower != old => drop(loans.insert(old, borrower)),
        None => {}
    }
}

impl Cluster<'_> {
    pub(super) fn lend_vote(&self) -> Next {
        let stops =
            |node: &NodeId| self.member(*node).stopped_since.is_some() && !self.members.is_witness(*node);
        let old = self.members.all_voters().find(stops)?;
        // With one or two voters, the change can't commit if the spare has just failed.
        let is_alive = |node: &NodeId| self.member(*node).last_reply > self.member(old).stopped_since;
        // In a quick rolling restart, the previous node is back, but does not have its vote yet.
        let stand_ins = &self.members.plan().stand_ins;
        let new = self.spares().into_iter().filter(is_alive).min_by_key(|node| !stand_ins.contains_key(node));
        new.map_or(Some(Err(Wait::Spare(old))), |new| self.lend(old, new, "it stops"))
    }

    /// A former leader can be a spare by the time that all voters fail on an entry which it has applied.
    pub(super) fn lend_vote_of_halted(&self) -> Next {
        let spare = self.spares().into_iter().find(|node| self.member(*node).is_ahead)?;
        self.lend(self.leader, spare, "no voter can apply the log")
    }

    fn lend(&self, old: NodeId, new: NodeId, reason: &str) -> Next {
        self.pass_vote(old, new, format!("gives the vote of node {old} to node {new}, because {reason}"))
    }

    /// The step has its own plan, because a new role would end all loans of both nodes.
    pub(super) fn pass_vote(&self, old: NodeId, new: NodeId, text: String) -> Next {
        let mut plan = self.members.plan().clone();
        pass_on(&mut plan.stand_ins, old, new);
        self.expire_loans(&mut plan);
        self.step(MembershipChange::new().promote(new).demote(old), Some(plan), text)
    }

    /// Marks dead lenders as overdue. Ends all loans once spares are off.
    pub(super) fn expire_loans(&self, plan: &mut Plan) {
        let Plan { stand_ins, lent_data, overdue, .. } = plan;
        overdue.extend(self.members.nodes().filter(|node| self.member(*node).is_dead));
        if !self.wanted.uses_spares {
            stand_ins.clear();
            lent_data.clear();
        }
        overdue.retain(|node| stand_ins.contains_key(node) || lent_data.contains_key(node));
    }

    pub(super) fn end_loans(&self) -> Next {
        let mut plan = self.members.plan().clone();
        self.expire_loans(&mut plan);
        if plan == *self.members.plan() { None } else { record(plan, None) }
    }

    pub(super) fn await_lender(&self, lender: NodeId) -> Next {
        (!self.members.plan().overdue.contains(&lender)).then_some(Err(Wait::Recovery(lender)))
    }

    pub(super) fn return_vote(&self) -> Next {
        first_step(self.members.plan().stand_ins.iter().map(|(&lender, &borrower)| {
            if self.is_leader_new || !self.can_get_vote(lender) {
                return self.await_lender(lender);
            }
            // While another voter fails, the change would only risk the quorum.
            if let Some(node) =
                self.members.all_voters().find(|it| *it != borrower && !self.member(*it).works)
            {
                return Some(Err(Wait::Voter(node)));
            }
            let text =
                format!("gives node {lender} its vote back from node {borrower}, because it has returned");
            self.pass_vote(borrower, lender, text)
        }))
    }
}

//! Lends the vote of a node that stops cleanly to a [spare](super::spares), its *stand-in*.
//!
//! Nobody knows whether the node will return. If it does not, the cluster has lost no fault tolerance. If it
//! does within `voter_timeout`, it gets its vote back, so a rolling restart keeps the voters in their zones.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{interface::Effect, progress::Progress, state::Raft};
use crate::{
    extensions::{Extensions, Tagged, tag},
    membership::MembershipChange,
    message::Message,
    types::{NodeId, Role},
};

/// A voter repeats this message until a spare has its vote.
#[derive(Serialize, Deserialize)]
pub(super) struct Stopping;

impl Tagged for Stopping {
    const TAG: u32 = tag::STOPPING;
}

// The node that stops.
impl Raft {
    /// Returns the nodes that could take the vote of this one, or are taking it. Only the leader knows
    /// whether they work.
    pub(crate) fn possible_stand_ins(&self) -> Vec<NodeId> {
        let members = self.membership();
        let is_needed = members.is_voter(self.id) || self.role() == Role::Leader;
        if !self.uses_spares() || members.is_witness(self.id) || !is_needed {
            return Vec::new();
        }
        match members.voters() {
            voters if !voters.contains(&self.id) => voters.into_iter().collect(),
            _ => members.learners().into_iter().filter(|node| self.may_be_spare(*node)).collect(),
        }
    }

    /// The message to a possible stand-in only shows whether that node is reachable.
    pub(super) fn announce_stop(&mut self) {
        self.stopping_since.get_or_insert(self.now);
        let receivers = BTreeSet::from_iter(self.possible_stand_ins().into_iter().chain(self.leader));
        for to in receivers.into_iter().filter(|node| *node != self.id) {
            self.effects.push(Effect::Send { to, message: Message::Extension(Extensions::of(&Stopping)) });
        }
    }
}

// The leader.
impl Raft {
    /// Returns whether it has begun a change.
    pub(super) fn lend_vote(&mut self, spares: &[NodeId]) -> bool {
        let members = self.membership();
        let stops = |node: &NodeId| self.has_stopped(*node) && !members.is_witness(*node);
        let Some(old) = members.voters().into_iter().find(stops) else { return false };
        let stand_ins = &members.plan().stand_ins;
        // With one or two voters, the change can't commit if the spare has just failed.
        let is_alive =
            |node: &&NodeId| self.peer(**node).and_then(Progress::last_reply) > self.stopped_since(old);
        // In a quick rolling restart, the previous node is back, but does not have its vote yet.
        let new = spares.iter().filter(is_alive).min_by_key(|node| !stand_ins.contains_key(node));
        new.is_some_and(|new| self.lend(old, *new, "it stops"))
    }

    /// A former leader can be a spare by the time that all voters fail on an entry which it has applied.
    pub(super) fn lend_vote_of_halted(&mut self) {
        let has_applied = |node: &NodeId| self.peer(*node).is_some_and(|peer| self.is_overtaken_by(peer));
        if self.check_can_decide().is_ok()
            && self.best_successor().is_none()
            && !self.is_removed()
            && let Some(spare) = self.spares().into_iter().find(has_applied)
        {
            self.lend(self.id, spare, "no voter can apply the log");
        }
    }

    fn lend(&mut self, old: NodeId, new: NodeId, reason: &str) -> bool {
        let mut stand_ins = self.membership().plan().stand_ins.clone();
        let stand_in = stand_ins.remove(&new).unwrap_or(new);
        match stand_ins.values_mut().find(|node| **node == old) {
            Some(borrower) => *borrower = stand_in,
            None if stand_in != old => drop(stand_ins.insert(old, stand_in)),
            None => {}
        }
        let Some(mut target) = self.voters_after(&MembershipChange::new().promote(new).demote(old)) else {
            return false;
        };
        target.plan_mut().stand_ins = stand_ins;
        self.repair_members(target, format!("gives the vote of node {old} to node {new}, because {reason}"));
        true
    }

    /// Ends one loan. Returns whether it has begun a change.
    pub(super) fn return_vote(&mut self) -> bool {
        let members = self.membership();
        let mut loans = members.plan().stand_ins.iter().map(|(old, new)| (*old, *new));
        if let Some((old, _)) = loans.clone().find(|(old, _)| self.is_dead(*old)) {
            let mut target = members.clone();
            target.plan_mut().stand_ins.remove(&old);
            self.append_membership(target);
            return true;
        }
        // A new leader has not heard that the node stops.
        let is_settled = self.serving_for(self.now) >= Some(self.config.election_timeout_max);
        // While another voter fails, the change would only risk the quorum.
        let can_return = |(old, new): &(NodeId, NodeId)| {
            is_settled
                && self.can_get_vote(*old)
                && members.voters().into_iter().all(|node| node == *new || self.works(node))
        };
        let Some((old, new)) = loans.find(can_return) else { return false };
        let action = format!("gives node {old} its vote back from node {new}, because it has returned");
        self.change_voters(&MembershipChange::new().promote(old).demote(new), action)
    }
}

//! Keeps the wanted number of working voters, if [`Config::voters`](crate::Config) is set.
//!
//! A *spare* is a learner that has caught up, and that could lead. The leader uses spares in three ways:
//!
//! * If a voter has made no [progress](super::health) for `voter_timeout`, one joint change promotes a spare
//!   and demotes that voter. So the number of voters never falls, and a dead voter never raises the quorum.
//!   If the machine recovers, it returns as a spare.
//! * If a voter stops cleanly, a spare [stands in](super::stand_ins) for it at once.
//! * If there are too few voters, and all of them work, one joint change promotes spares. It never ends at
//!   an even number below the wanted one, because that voter would raise the quorum for nothing.
//!
//! All changes pass the checks of an operator's change. Each leader measures the silence by itself, from its
//! election on. With shards, it also chooses [successors](super::successors) for the data groups.

use std::{cmp::Reverse, collections::BTreeSet};

use super::{
    stand_ins::Stopping,
    state::Raft,
    successors::{Absent, Stuck},
};
use crate::{
    extensions::Extensions,
    membership::{Membership, MembershipChange},
    types::NodeId,
};

impl Raft {
    /// Returns whether this node is set to keep the voters of its group.
    pub(super) fn uses_spares(&self) -> bool {
        self.config.voters > 0 && self.is_main_group()
    }

    pub(super) fn receive_about_spares(&mut self, from: NodeId, extensions: &Extensions) {
        if let Some(Stopping) = extensions.get() {
            self.peer_stops(from);
        }
        if let Some(Absent(nodes)) = extensions.get() {
            self.peers_are_missed(&nodes);
        }
        if let Some(Stuck(nodes)) = extensions.get() {
            self.nodes_are_stuck(nodes);
        }
    }

    /// Starts at most one change per heartbeat, if this node leads.
    pub(super) fn keep_voters(&mut self) {
        if self.is_halt_overdue() {
            return self.lend_vote_of_halted();
        }
        if !self.leadership().is_some_and(|it| it.is_heartbeat_due) || !self.can_repair_members() {
            return;
        }
        let spares = self.spares();
        let is_changing = self.lend_vote(&spares)
            || self.replace_dead_voter(&spares)
            || self.return_vote()
            || self.add_voters(&spares);
        if !is_changing {
            self.choose_successor();
        }
    }

    /// Returns whether this node leads, and can commit a change now.
    pub(super) fn can_repair_members(&self) -> bool {
        let (log_id, members) = self.log.membership();
        if log_id.index > self.commit_index || self.check_can_change().is_err() {
            return false;
        }
        // Otherwise, the change would not commit, and the cluster could not recover without the spare.
        members.has_quorum(|node| self.makes_progress(node))
    }

    fn replace_dead_voter(&mut self, spares: &[NodeId]) -> bool {
        let members = self.membership();
        let counted: BTreeSet<NodeId> = members.voters_and_pending();
        let is_dead = |node: &NodeId| {
            (members.is_voter(*node) || counted.len() as u64 <= self.wanted_voters())
                // A witness has a place of its own, such as a third site, and would never get it back.
                && !members.is_witness(*node)
                && self.is_dead(*node)
        };
        let Some((&best, dead)) = spares.first().zip(counted.iter().copied().find(is_dead)) else {
            return false;
        };
        let action =
            format!("replaces node {dead} with node {best}, because {}", self.describe_silence(dead));
        self.change_voters(&MembershipChange::new().promote(best).demote(dead), action)
    }

    fn add_voters(&mut self, spares: &[NodeId]) -> bool {
        if spares.is_empty() {
            return false;
        }
        let (members, wanted) = (self.membership(), self.wanted_voters() as usize);
        let counted: BTreeSet<NodeId> = members.voters_and_pending();
        let mut count = wanted.saturating_sub(counted.len()).min(spares.len());
        if counted.len() + count < wanted && (counted.len() + count).is_multiple_of(2) {
            count = count.saturating_sub(1);
        }
        if count > 0 && counted.iter().all(|node| members.is_voter(*node) && self.works(*node)) {
            let chosen = || spares.iter().copied().take(count);
            let names = Vec::from_iter(chosen().map(|node| format!("node {node}"))).join(" and ");
            let action = format!("promotes {names}, because the cluster should have {wanted} voters");
            return self
                .change_voters(&chosen().fold(MembershipChange::new(), MembershipChange::promote), action);
        }
        false
    }

    pub(super) fn describe_silence(&self, node: NodeId) -> String {
        let cause = if self.responds(node) { "made no progress" } else { "been silent" };
        format!("it has {cause} for {} s", self.silence_of(node).as_secs())
    }

    /// Returns whether the membership lets a learner be a spare.
    pub(super) fn may_be_spare(&self, node: NodeId) -> bool {
        let members = self.membership();
        members.priority(node) > 0
            && !members.is_witness(node)
            && !members.pending_promotions().contains(&node)
    }

    /// Returns whether a learner has caught up, and keeps running.
    pub(super) fn can_get_vote(&self, node: NodeId) -> bool {
        node != self.id && self.works(node) && !self.has_stopped(node) && self.check_can_vote(node).is_ok()
    }

    /// Returns the spares of this leader, the one with the highest priority first.
    pub(super) fn spares(&self) -> Vec<NodeId> {
        if !self.uses_spares() {
            return Vec::new();
        }
        let members = self.membership();
        let is_spare = |node: &NodeId| self.may_be_spare(*node) && self.can_get_vote(*node);
        let mut spares: Vec<NodeId> = members.learners().into_iter().filter(is_spare).collect();
        spares.sort_by_key(|node| Reverse(members.priority(*node)));
        spares
    }

    /// Returns whether it has begun the change.
    pub(super) fn change_voters(&mut self, change: &MembershipChange, action: String) -> bool {
        self.voters_after(change).map(|target| self.repair_members(target, action)).is_some()
    }

    /// Returns the membership after a change, if it is possible and the new voters have the current one.
    pub(super) fn voters_after(&self, change: &MembershipChange) -> Option<Membership> {
        let ((log_id, members), target) = (self.log.membership(), self.target(change).ok()?);
        let has_membership =
            |node: &NodeId| self.peer(*node).is_some_and(|peer| peer.match_index() >= log_id.index);
        target.voters().difference(&members.voters()).all(has_membership).then_some(target)
    }

    pub(super) fn repair_members(&mut self, target: Membership, action: String) {
        let (members, target) = (self.membership(), self.with_known_voters(target));
        let is_joint = target.voters() != members.voters();
        self.append_membership(if is_joint { target.enter_joint(members) } else { target });
        self.report_repair(action);
    }
}

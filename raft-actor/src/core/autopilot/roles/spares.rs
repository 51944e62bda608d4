//! Keeps the wanted number of working voters, if [`Config::voters`](crate::Config) is set.
//!
//! A *spare* is a learner that has caught up, and that could lead. The leader uses spares in three ways:
//!
//! * If a voter has made no progress for `voter_timeout`, one joint change promotes a spare
//!   and demotes that voter. So the number of voters never falls, and a dead voter never raises the quorum.
//!   If the machine recovers, it gets its vote back.
//! * If a voter stops cleanly, a spare [stands in](super::stand_ins) for it at once.
//! * If there are too few voters, and all of them work, one joint change promotes spares. It never ends at
//!   an even number below the wanted one, because that voter would raise the quorum for nothing.
//!
//! All changes pass the checks of an operator's change. Each leader measures the silence by itself, from its
//! election on. With shards, it also chooses [successors](super::successors) for the data groups.

use std::cmp::Reverse;

use super::{Cluster, Next, Wait};
use crate::model::{
    membership::{Membership, MembershipChange},
    types::NodeId,
};

/// Returns whether the membership lets a learner be a spare.
pub(crate) fn may_be_spare(members: &Membership, node: NodeId) -> bool {
    members.priority(node) > 0 && !members.is_witness(node) && !members.pending_promotions().contains(&node)
}

impl Cluster<'_> {
    /// Returns whether a learner has caught up, and keeps running.
    pub(super) fn can_get_vote(&self, node: NodeId) -> bool {
        let member = self.member(node);
        member.works && member.stopped_since.is_none() && member.has_caught_up
    }

    /// Returns the spares, the one with the highest priority first.
    pub(crate) fn spares(&self) -> Vec<NodeId> {
        let is_spare = |node: &NodeId| {
            self.wanted.uses_spares && may_be_spare(self.members, *node) && self.can_get_vote(*node)
        };
        let mut spares = Vec::from_iter(self.members.learners().into_iter().filter(is_spare));
        // Votes and data should be on the same nodes.
        spares.sort_by_key(|node| Reverse((self.members.priority(*node), self.data_nodes.contains(node))));
        spares
    }

    pub(super) fn replace_dead_voter(&self) -> Next {
        let (members, counted) = (self.members, self.members.voters_and_pending());
        let fails = |node: &NodeId| {
            (members.is_voter(*node) || counted.len() <= self.wanted.voters)
                // A witness has a place of its own, such as a third site, and would never get it back.
                && !members.is_witness(*node)
                && !self.member(*node).makes_progress
        };
        let old = counted.iter().copied().filter(fails).min_by_key(|node| !self.member(*node).is_dead)?;
        let Some(&best) = self.spares().first() else { return Some(Err(Wait::Spare(old))) };
        if !self.member(old).is_dead {
            return Some(Err(Wait::Recovery(old)));
        }
        let text = format!("replaces node {old} with node {best}, because {}", self.describe_silence(old));
        self.pass_vote(old, best, text)
    }

    pub(super) fn add_voters(&self) -> Next {
        let (counted, wanted) = (self.members.voters_and_pending(), self.wanted.voters);
        let missing = wanted.checked_sub(counted.len()).filter(|missing| *missing > 0)?;
        let mut chosen = self.spares();
        chosen.truncate(missing);
        if chosen.len() < missing && (counted.len() + chosen.len()).is_multiple_of(2) {
            chosen.pop();
        }
        if chosen.is_empty() {
            return Some(Err(Wait::Spares));
        }
        if let Some(node) =
            counted.iter().find(|it| !(self.members.is_voter(**it) && self.member(**it).works))
        {
            return Some(Err(Wait::Voter(*node)));
        }
        let names = Vec::from_iter(chosen.iter().map(|node| format!("node {node}"))).join(" and ");
        let text = format!("promotes {names}, because the cluster should have {wanted} voters");
        self.step(chosen.into_iter().fold(MembershipChange::new(), MembershipChange::promote), None, text)
    }
}

//! Gives the data groups of a node that is gone to one *successor*: a working node that has none.
//!
//! The leader of group 0 records the pair, so the next leader continues. The [sharded node](crate::shards)
//! then asks the data groups in turn. In each of them, the leader adds the successor as a learner, and later
//! exchanges the two nodes in one change. So no group ever has fewer voters.
//!
//! A node is gone after `voter_timeout`, even if it has stopped cleanly, because a restart must copy nothing.
//! It is gone at once if another node is about to stop, and a group would then lose its quorum.

use std::{cmp::Reverse, collections::BTreeSet};

use serde::{Deserialize, Serialize};

use super::{interface::Effect, state::Raft};
use crate::{
    extensions::{Extensions, Tagged, tag},
    membership::MembershipChange,
    message::Message,
    types::NodeId,
};

/// The sender can't stop until these nodes are replaced.
#[derive(Serialize, Deserialize)]
pub(super) struct Absent(pub(super) BTreeSet<NodeId>);

impl Tagged for Absent {
    const TAG: u32 = tag::ABSENT;
}

// Group 0.
impl Raft {
    pub(super) fn report_absent(&mut self, nodes: BTreeSet<NodeId>) {
        match self.leader.filter(|leader| *leader != self.id) {
            Some(to) => {
                let message = Message::Extension(Extensions::of(&Absent(nodes)));
                self.effects.push(Effect::Send { to, message });
            }
            None => self.peers_are_missed(&nodes),
        }
    }

    /// Returns the nodes that this leader would make successors, the best one first.
    pub(super) fn vacant_nodes(&self) -> Vec<NodeId> {
        let members = self.membership();
        let is_vacant = |node: &NodeId| {
            !self.data_nodes.contains(node)
                && !members.plan().successors.values().any(|successor| successor == node)
                && members.priority(*node) > 0
                && self.works(*node)
                && !self.has_stopped(*node)
        };
        let has_data: bool = self.uses_spares() && self.leadership().is_some() && !self.data_nodes.is_empty();
        let mut nodes: Vec<NodeId> = members.nodes().filter(|node| has_data && is_vacant(node)).collect();
        // The spare that has got the vote also gets the data.
        nodes.sort_by_key(|node| Reverse((members.is_voter(*node), members.priority(*node))));
        nodes
    }

    /// Records or forgets one successor.
    pub(super) fn choose_successor(&mut self) {
        let members = self.membership();
        let mut successors = members.plan().successors.clone();
        let has_data = |node: NodeId| self.data_nodes.contains(&node);
        let is_away = |node: NodeId| self.is_dead(node) || self.is_missed(node);
        let is_gone = |node: &NodeId| has_data(*node) && !successors.contains_key(node) && is_away(*node);
        // If a successor is gone, its predecessor may have returned, and can take the groups back.
        let choose = |old: NodeId| {
            let predecessor = successors.iter().find(|(node, it)| **it == old && self.works(**node));
            Some((old, predecessor.map(|(node, _)| *node).or_else(|| self.vacant_nodes().first().copied())?))
        };
        let is_over =
            |(old, new): &(&NodeId, &NodeId)| !has_data(**old) || (!has_data(**new) && is_away(**new));
        let action = if let Some((old, new)) = members.nodes().filter(is_gone).find_map(choose) {
            successors.remove(&new);
            successors.values_mut().filter(|it| **it == old).for_each(|it| *it = new);
            successors.insert(old, new);
            let cause = match self.is_dead(old) {
                true => self.describe_silence(old),
                false => "it is away, and another node wants to stop".to_owned(),
            };
            format!("gives the data groups of node {old} to node {new}, because {cause}")
        } else if let Some((&old, &new)) =
            successors.iter().find(is_over).filter(|_| !self.data_nodes.is_empty())
        {
            successors.remove(&old);
            match has_data(old) {
                true => format!("no longer gives the data groups of node {old} to node {new}, which is gone"),
                false => format!("has moved all data groups off node {old}"),
            }
        } else {
            return;
        };
        let mut target = members.clone();
        target.plan_mut().successors = successors;
        self.repair_members(target, action);
    }
}

// A data group.
impl Raft {
    /// Takes the next step to give `new` the role of `old`, if this node leads.
    pub(super) fn take_over(&mut self, old: NodeId, new: NodeId, address: String) {
        let (members, change) = (self.membership(), MembershipChange::new());
        if !members.contains(old) || !self.can_repair_members() {
            return;
        }
        let voters = members.voters_and_pending();
        let change = match members.contains(new) {
            false => change.add_learner(new, address),
            // Only an operator gives both a vote. Removing one would thin the group out.
            true if voters.contains(&new) && voters.contains(&old) => return,
            true if voters.contains(&new) => change.remove(old),
            true if members.priority(new) != members.priority(old) => {
                change.set_priority(new, members.priority(old))
            }
            true if !self.works(new) => return,
            true if voters.contains(&old) || (voters.len() as u64) < self.wanted_voters() => {
                change.promote(new).remove(old)
            }
            true => change.remove(old),
        };
        let Some(target) = self.voters_after(&change) else { return };
        let action = match target.contains(old) {
            true => format!("prepares node {new} to replace node {old}"),
            false => format!("replaces node {old} with node {new}, its successor"),
        };
        self.repair_members(target, action);
    }
}

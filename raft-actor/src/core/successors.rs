//! Gives the data groups of a node that is gone to one *successor*: a working node that has none.
//!
//! The leader of group 0 records the pair, so the next leader continues. The [sharded node](crate::shards)
//! then asks the data groups in turn. In each of them, the leader adds the successor as a learner, and later
//! exchanges the two nodes in one change. So no group ever has fewer voters.
//!
//! A node is gone after `voter_timeout`, even if it has stopped cleanly, because a restart must copy nothing.
//! It is gone at once if another node is about to stop, and a group would then lose its quorum.
//!
//! Group 0 is small and mostly idle, so a node can work there while it has no space or memory for its data.
//! So the node is also gone if the leader of a data group reports it as *stuck* for the same time.
//! Without data, it would look as good as any spare, so the plan records it as *unfit*. It is then the last
//! choice, and gets a successor for being stuck again only if that one is fit. So the data never circles.
//! Only an operator clears the record, because a node may be able to copy data that it can't run with.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{interface::Effect, state::Raft};
use crate::{
    extensions::{Extensions, Tagged, tag},
    membership::{MembershipChange, plan::Plan},
    message::Message,
    types::{GroupId, NodeId},
};

/// A node repeats its report of stuck nodes several times in this time.
const REPORT_TIME: Duration = Duration::from_secs(1);

/// The sender can't stop until these nodes are replaced.
#[derive(Serialize, Deserialize)]
pub(super) struct Absent(pub(super) BTreeSet<NodeId>);

impl Tagged for Absent {
    const TAG: u32 = tag::ABSENT;
}

/// Nodes that are stuck in a data group that the sender leads, each with such a group.
#[derive(Serialize, Deserialize)]
pub(super) struct Stuck(pub(super) BTreeMap<NodeId, GroupId>);

impl Tagged for Stuck {
    const TAG: u32 = tag::STUCK;
}

// Group 0.
impl Raft {
    pub(super) fn report_absent(&mut self, nodes: BTreeSet<NodeId>) {
        self.tell_leader(&Absent(nodes));
    }

    pub(super) fn report_stuck(&mut self, nodes: BTreeMap<NodeId, GroupId>) {
        self.tell_leader(&Stuck(nodes));
    }

    fn tell_leader(&mut self, report: &impl Tagged) {
        let extensions = Extensions::of(report);
        match self.leader.filter(|leader| *leader != self.id) {
            Some(to) => self.effects.push(Effect::Send { to, message: Message::Extension(extensions) }),
            None => self.receive_about_spares(self.id, &extensions),
        }
    }

    pub(super) fn nodes_are_stuck(&mut self, nodes: BTreeMap<NodeId, GroupId>) {
        self.stuck_nodes.extend(nodes.into_iter().map(|(node, group)| (node, (group, self.now))));
        self.stuck_nodes.retain(|node, _| self.data_nodes.contains(node));
    }

    /// Returns a data group in which a node is stuck now.
    fn stuck_in(&self, node: NodeId) -> Option<GroupId> {
        let (group, reported_at) = self.stuck_nodes.get(&node)?;
        let lifetime = REPORT_TIME.saturating_add(self.config.election_timeout_max);
        (self.now.since(*reported_at) < lifetime).then_some(*group)
    }

    fn can_take_data(&self, node: NodeId) -> bool {
        self.works(node) && self.stuck_in(node).is_none()
    }

    fn is_away(&self, node: NodeId) -> bool {
        self.is_dead(node) || self.is_missed(node)
    }

    fn is_unfit(&self, node: NodeId) -> bool {
        self.membership().plan().unfit.contains(&node)
    }

    /// Returns the nodes that this leader would make successors, the best one first.
    pub(super) fn vacant_nodes(&self) -> Vec<NodeId> {
        let members = self.membership();
        let is_vacant = |node: &NodeId| {
            !self.data_nodes.contains(node)
                && !members.plan().successors.values().any(|successor| successor == node)
                && members.priority(*node) > 0
                && self.can_take_data(*node)
                && !self.has_stopped(*node)
        };
        let has_data: bool = self.uses_spares() && self.leadership().is_some() && !self.data_nodes.is_empty();
        let mut nodes: Vec<NodeId> = members.nodes().filter(|node| has_data && is_vacant(node)).collect();
        // The spare that has got the vote also gets the data.
        nodes.sort_by_key(|it| (self.is_unfit(*it), Reverse((members.is_voter(*it), members.priority(*it)))));
        nodes
    }

    /// Returns the node that should take over the data groups of `old` now, if any.
    fn successor_for(&self, old: NodeId) -> Option<NodeId> {
        let successors = &self.membership().plan().successors;
        let fails = self.is_away(old) || self.stuck_in(old).is_some();
        if !fails || !self.data_nodes.contains(&old) || successors.contains_key(&old) {
            return None;
        }
        // If a successor is gone, its predecessor may have returned, and can take the groups back.
        let predecessors = successors.iter().filter(|(node, it)| **it == old && self.can_take_data(**node));
        let candidates = predecessors.map(|(node, _)| *node).chain(self.vacant_nodes());
        let best = candidates.min_by_key(|node| self.is_unfit(*node))?;
        (self.is_away(old) || !(self.is_unfit(old) && self.is_unfit(best))).then_some(best)
    }

    /// Records or forgets one successor.
    pub(super) fn choose_successor(&mut self) {
        let members = self.membership();
        let Plan { mut successors, mut unfit, .. } = members.plan().clone();
        let has_data = |node: NodeId| self.data_nodes.contains(&node);
        let is_over =
            |(old, new): &(&NodeId, &NodeId)| !has_data(**old) || (!has_data(**new) && self.is_away(**new));
        let chosen = members.nodes().find_map(|old| Some((old, self.successor_for(old)?)));
        let action = if let Some((old, new)) = chosen {
            successors.remove(&new);
            successors.values_mut().filter(|it| **it == old).for_each(|it| *it = new);
            successors.insert(old, new);
            let cause = match self.stuck_in(old) {
                Some(group) if self.responds(old) && !self.is_dead(old) => {
                    unfit.insert(old);
                    let seconds = self.config.voter_timeout.as_secs();
                    format!("it has made no progress in group {group} for {seconds} s")
                }
                None if !self.is_dead(old) => "it is away, and another node wants to stop".to_owned(),
                _ => self.describe_silence(old),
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
        (target.plan_mut().successors, target.plan_mut().unfit) = (successors, unfit);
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
            // A voter with priority 0 adds no fault tolerance, and no operator has chosen that for `new`.
            true if members.priority(old) > 0 && members.priority(new) != members.priority(old) => {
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

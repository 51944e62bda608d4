//! The health model: a pure function from the evidence of all nodes to a verdict.

use std::collections::{BTreeMap, BTreeSet};

use super::{Alarm, Cause, Evidence, GroupHealth, Impact, problems, release};
use crate::model::types::{GroupId, NodeId, ShardId};

/// The health of a cluster. Tools, probes and metrics all derive from it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// Each group that a node runs, or that the shard map lists.
    pub groups: BTreeMap<GroupId, GroupHealth>,
    /// Each alarm, and the nodes that report it.
    pub alarms: BTreeMap<Alarm, BTreeSet<NodeId>>,
    /// Whether the application is sharded, but no node has reported the map.
    pub lacks_map: bool,
    /// The shards that need a group that is not writable, that await a backup, or that their group has not
    /// found.
    pub unavailable_shards: BTreeSet<ShardId>,
}

impl Health {
    /// Judges a cluster by the evidence of the nodes that have just responded. Never pass older evidence: a
    /// node that is missing here counts as failed, whatever the other nodes remember about it.
    pub fn of(nodes: &BTreeMap<NodeId, Evidence>) -> Health {
        let layout = nodes.values().filter_map(|node| node.layout.as_ref()).max_by_key(|it| it.revision);
        let lacks_map = layout.is_some_and(|layout| layout.members.is_empty());
        let mut health = Health { lacks_map, ..Health::default() };
        let mut expected = layout.map(|layout| layout.members.clone()).unwrap_or_default();
        let has_map = !expected.is_empty();
        health.unavailable_shards.extend(layout.iter().flat_map(|layout| &layout.awaiting_backup));
        // With a map, a running group that it does not list has left, except for the group of the map.
        let running = nodes.values().flat_map(|node| node.groups.keys().copied());
        for group in running.filter(|_| !has_map).chain(has_map.then_some(GroupId(0))) {
            expected.entry(group).or_default();
        }
        for (id, assigned) in expected {
            let statuses = nodes.iter().map(|(node, evidence)| (*node, evidence.groups.get(&id))).collect();
            let group = GroupHealth::of(&statuses, &assigned, id == GroupId(0));
            let shards = layout.and_then(|layout| layout.shards.get(&id)).filter(|_| !group.is_writable);
            health.unavailable_shards.extend(shards.into_iter().flatten());
            let of_leader = group.leader.and_then(|it| nodes.get(&it)?.unconfirmed_shards.get(&id));
            health.unavailable_shards.extend(of_leader.into_iter().flatten());
            health.groups.insert(id, group);
        }
        health.alarms.extend(older_nodes(nodes));
        // A node that was removed keeps its last state, and with it the alarms of that time.
        let is_member = |node: NodeId| health.groups.values().any(|group| group.members.contains(node));
        let has_production =
            nodes.iter().any(|(node, it)| is_member(*node) && !it.groups.is_empty() && !it.is_drill());
        for (node, evidence) in nodes.iter().filter(|(node, _)| is_member(**node)) {
            health.unavailable_shards.extend(&evidence.missing_shards);
            let of_logs = evidence.groups.iter().filter_map(|(id, status)| {
                health.groups.get(id).filter(|group| group.members.contains(*node))?;
                let group = (health.groups.len() > 1 || id.0 > 0).then_some(*id);
                Some(problems::alarms_of_replica(status, group))
            });
            let of_drill = (has_production && evidence.is_drill()).then(|| {
                let message = "The setting `drill` is on, but not on all members. While such a node leads, \
                               nothing is delivered. Use the same value on every node.";
                problems::ProblemKind::PartialDrill.alarm(message)
            });
            let of_node = problems::alarms_of_application(evidence).into_iter().chain(of_drill);
            for alarm in evidence.alarms.iter().cloned().chain(of_logs.flatten()).chain(of_node) {
                health.alarms.entry(alarm).or_default().insert(*node);
            }
        }
        health
    }

    /// Returns how many nodes can stop now, whichever they are, so that every group stays writable. Returns
    /// `None` if the cluster already rejects some writes.
    pub fn failures_tolerated(&self) -> Option<usize> {
        let lacks_data: bool = self.lacks_map || !self.unavailable_shards.is_empty();
        if lacks_data || self.alarms.keys().any(|alarm| alarm.impact > Impact::Warning) {
            return None;
        }
        self.groups.values().map(GroupHealth::failures_tolerated).min().flatten()
    }

    /// Returns whether every group is writable, and no alarm blocks writes.
    pub fn is_writable(&self) -> bool {
        self.failures_tolerated().is_some()
    }

    /// Returns whether every group stays writable if any one node stops now.
    pub fn can_lose_a_node(&self) -> bool {
        self.failures_tolerated() > Some(0)
    }

    /// Returns whether the cluster is healthy apart from [warnings](Impact::Warning).
    pub fn is_working(&self) -> bool {
        self.is_writable() && self.groups.values().all(GroupHealth::is_healthy)
    }

    /// Returns whether every group [is healthy](GroupHealth::is_healthy), and there is no alarm. A healthy
    /// cluster of one or two voters still can't lose a node.
    pub fn is_healthy(&self) -> bool {
        self.is_working() && self.alarms.is_empty()
    }

    /// Returns whether a node is a learner in each of its groups, and awaits no vote. No quorum needs it.
    /// Returns false if one of these groups is not writable, because its members may then be outdated.
    pub fn is_only_learner(&self, node: NodeId) -> bool {
        let is_in = |group: &&GroupHealth| group.members.contains(node) || group.problems.contains_key(&node);
        let mut groups = self.groups.values().filter(is_in).peekable();
        groups.peek().is_some() && groups.all(|group| group.is_writable && group.is_only_learner(node))
    }

    /// Returns the groups that keep a node from serving clients. The node's own evidence is enough for this.
    pub fn obstacles(&self, node: NodeId) -> impl Iterator<Item = (GroupId, Cause)> + '_ {
        let causes =
            self.groups.iter().filter_map(move |(id, group)| Some((*id, *group.problems.get(&node)?)));
        causes.filter(|(_, cause)| !cause.can_serve())
    }
}

/// Only the admin routes add versions to the evidence. Without any, no node counts as older.
fn older_nodes(nodes: &BTreeMap<NodeId, Evidence>) -> Option<(Alarm, BTreeSet<NodeId>)> {
    nodes.values().find(|evidence| evidence.framework_version.is_some())?;
    let older = nodes.iter().filter(|(_, it)| release::is_older_release(it.framework_version.as_deref()));
    let older: BTreeSet<NodeId> = older.map(|(node, _)| *node).collect();
    let alarm = || problems::ProblemKind::UpgradeNeeded.alarm(format!("It runs {}.", release::OLDER_RELEASE));
    (!older.is_empty()).then(|| (alarm(), older))
}

//! The state of a cluster whose nodes run several Raft groups.

use std::collections::{BTreeMap, BTreeSet};

use raft_actor::{
    status::{Cause, Evidence, Health},
    types::{GroupId, NodeId},
};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::{Cluster, NodeReport},
    describe::{
        health::{HealthReport, causes},
        phrases::{alarms, describe, list, number, phrases, unasked_leader},
        summary::Summary,
    },
    reason::replica_not_started,
    status::NodeStatus,
};

/// The state of all Raft groups: `GET /raft/v1/groups`. The node that answers has asked all others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overview {
    /// The state of all groups in plain words.
    pub summary: String,
    /// See [`Health::is_healthy`].
    pub is_healthy: bool,
    /// The number of groups.
    pub group_count: usize,
    /// The members of all groups, and the other nodes in the settings.
    pub nodes: BTreeMap<NodeId, NodeTotals>,
    /// The state of each group. A group is missing if none of its nodes responds.
    pub groups: BTreeMap<GroupId, Cluster>,
}

/// The totals of one node over all groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeTotals {
    /// The address at which the other nodes reach this one.
    pub address: String,
    /// The number of groups that have this node as a member.
    pub groups: usize,
    /// The number of groups that this node leads.
    pub leads: usize,
    /// Why the node has not responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The status of each group on one node, or the reason why the node did not respond.
pub type Statuses = Result<BTreeMap<GroupId, NodeStatus>, String>;

impl Overview {
    /// Combines the answers of the nodes at these addresses.
    pub fn new(addresses: &BTreeMap<NodeId, String>, answers: &BTreeMap<NodeId, Statuses>) -> Overview {
        let ids: BTreeSet<GroupId> = answers.values().flatten().flat_map(BTreeMap::keys).copied().collect();
        let groups: BTreeMap<GroupId, Cluster> =
            ids.into_iter().filter_map(|group| Some((group, cluster_of(group, answers)?))).collect();
        let totals = |node: &NodeId, answer: &Statuses| NodeTotals {
            address: addresses.get(node).cloned().unwrap_or_default(),
            groups: groups.values().filter(|group| group.members.addresses.contains_key(node)).count(),
            leads: groups.values().filter(|group| group.leader == Some(*node)).count(),
            error: answer.as_ref().err().cloned(),
        };
        let mut overview = Overview {
            summary: String::new(),
            is_healthy: false,
            group_count: groups.len(),
            nodes: answers.iter().map(|(node, answer)| (*node, totals(node, answer))).collect(),
            groups,
        };
        overview.judge(&overview.evidence());
        overview
    }

    /// Replaces the verdict with one that is based on `evidence`, which has more detail than the statuses.
    pub fn judge(&mut self, evidence: &BTreeMap<NodeId, Evidence>) -> HealthReport {
        let health = Health::of(evidence);
        self.groups.retain(|id, _| health.groups.contains_key(id));
        for (id, cluster) in &mut self.groups {
            let mut one = Health::default();
            one.groups.insert(*id, health.groups[id].clone());
            cluster.adopt(&one);
        }
        for (node, totals) in &mut self.nodes {
            let own = health.groups.values().filter(|it| {
                it.members.contains(*node) || it.members.voters().is_empty() && it.problems.contains_key(node)
            });
            totals.groups = own.count();
        }
        let summary =
            Summary { headline: headline(&health), meaning: self.meaning(&health), advice: String::new() };
        (self.is_healthy, self.group_count) = (health.is_healthy(), health.groups.len());
        self.summary = summary.to_string();
        HealthReport::new(summary, &health, evidence)
    }

    /// Returns the evidence that the statuses contain.
    pub(crate) fn evidence(&self) -> BTreeMap<NodeId, Evidence> {
        let of_node = |node: &NodeId| {
            let status = |group: &Cluster| Some(group.nodes.get(node)?.status.as_ref()?.into());
            let mut evidence = Evidence::default();
            evidence.groups.extend(self.groups.iter().filter_map(|(id, group)| Some((*id, status(group)?))));
            evidence
        };
        let responding = self.nodes.iter().filter(|(_, totals)| totals.error.is_none());
        responding.map(|(node, _)| (*node, of_node(node))).collect()
    }

    fn meaning(&self, health: &Health) -> String {
        let mut sentences = Vec::new();
        match Vec::from_iter(health.groups.keys().filter(|id| !self.groups.contains_key(id))).as_slice() {
            _ if health.lacks_map && health.groups.values().all(|it| it.members.voters().is_empty()) => {
                sentences.push(format!("No node that responds has joined a cluster. {FOR_EMPTY_NODES}"));
            }
            _ if health.lacks_map => sentences.push("The node that answers has no shard map yet.".to_owned()),
            [] => {}
            [group] => sentences.push(format!("No member of group {group} responds.")),
            groups => sentences.push(format!("No member of the groups {} responds.", list(groups))),
        }
        let has_leaders = health.groups.values().all(|group| group.leader.is_some());
        sentences.extend(match (health.failures_tolerated(), health.unavailable_shards.len()) {
            (None, _) if let Some(leader) = only_unasked_leaders(health) => {
                Some(unasked_leader(self.nodes.get(&leader).and_then(|it| it.error.as_ref())))
            }
            (None, 0) => has_leaders.then(|| "Writes can fail.".to_owned()),
            (None, 1) => Some("1 shard is unavailable.".to_owned()),
            (None, shards) => Some(format!("{shards} shards are unavailable.")),
            (Some(0), _) => Some("If another voter fails, a group can stop.".to_owned()),
            (Some(1), _) => Some("Each group can lose one node.".to_owned()),
            (Some(count), _) => Some(format!("Each group can lose {} nodes.", number(count))),
        });
        sentences.join(" ")
    }
}

const FOR_EMPTY_NODES: &str = "If they had data, check that their volumes are mounted. Only if no cluster \
                               exists yet, create it with `raftctl init`.";

/// If only silent leaders with followers keep the groups from counting as writable, returns one of them.
fn only_unasked_leaders(health: &Health) -> Option<NodeId> {
    let leaders = health.groups.values().filter(|group| !group.is_writable).map(|it| it.followed_leader);
    leaders.min().flatten()
}

fn headline(health: &Health) -> String {
    let leaderless = health.groups.values().filter(|it| it.leader.or(it.followed_leader).is_none()).count();
    let mut sentences = vec![match (leaderless, health.groups.len()) {
        (_, 0) => "No group has started yet.".to_owned(),
        (0, 1) => "The only group has a leader.".to_owned(),
        (_, 1) => "The only group has no leader.".to_owned(),
        (0, all) => format!("All {all} groups have a leader."),
        (1, all) => format!("1 of {all} groups has no leader."),
        (some, all) => format!("{some} of {all} groups have no leader."),
    }];
    let (silent, others): (Vec<_>, Vec<_>) =
        causes(health).into_iter().partition(|((cause, _), _)| *cause == Cause::Silent);
    let silent = Vec::from_iter(silent.into_iter().map(|((_, node), _)| node));
    sentences.extend((!silent.is_empty()).then(|| describe(Cause::Silent, &silent)));
    for ((cause, node), groups) in others {
        sentences.push(format!("In {}, node {node} {}.", count_of_groups(groups.len()), phrases(cause).0));
    }
    sentences.extend(alarms(health));
    sentences.join(" ")
}

/// Combines the statuses of the members of one group. Ignores nodes that still run it after their removal.
fn cluster_of(group: GroupId, answers: &BTreeMap<NodeId, Statuses>) -> Option<Cluster> {
    let statuses = answers.values().flatten().filter_map(|statuses| statuses.get(&group));
    let newest = statuses
        .max_by_key(|status| (status.members.log_id, status.members.addresses.contains_key(&status.id)))?;
    let members =
        answers.iter().filter(|(node, _)| newest.members.addresses.contains_key(node) || **node == newest.id);
    let reports = members.map(|(node, answer)| {
        let status = answer
            .as_ref()
            .map_err(String::clone)
            .and_then(|statuses| statuses.get(&group).ok_or_else(|| replica_not_started(*node)));
        (*node, NodeReport { status: status.clone().ok().cloned(), error: status.err() })
    });
    Some(Cluster::new(newest.cluster_id, newest.id, reports.collect()))
}

/// Describes the problem of a node without naming the node, as in "does not respond".
pub fn describe_cause(cause: Cause) -> &'static str {
    phrases(cause).0
}

/// Returns "1 group" or "8 groups".
pub fn count_of_groups(count: usize) -> String {
    format!("{count} {}", if count == 1 { "group" } else { "groups" })
}

//! The state of a cluster whose nodes run several Raft groups.

use std::collections::{BTreeMap, BTreeSet};

use raft_actor::types::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::{Cluster, NodeReport, Problem},
    status::NodeStatus,
    summary::{describe, number, phrases},
};

/// The state of all Raft groups: `GET /raft/v1/groups`. The node that answers has asked all others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overview {
    /// The state of all groups in plain words.
    pub summary: String,
    /// Whether there are groups, and each of them [is healthy](Cluster::is_healthy).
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
            is_healthy: !groups.is_empty() && groups.values().all(|group| group.is_healthy),
            group_count: groups.len(),
            nodes: answers.iter().map(|(node, answer)| (*node, totals(node, answer))).collect(),
            groups,
        };
        overview.summary = overview.sentences().join(" ");
        overview
    }

    /// Compares the groups that have responded with the [data groups](raft_actor::Groups::data_groups) of a
    /// sharded cluster. If one is missing, the cluster is not healthy.
    pub fn expect_data_groups(&mut self, expected: &BTreeSet<GroupId>) {
        let missing = expected.iter().filter(|group| !self.groups.contains_key(group));
        let missing: Vec<String> = missing.map(GroupId::to_string).collect();
        let problem = match missing.as_slice() {
            _ if expected.is_empty() => "The node that answers has no shard map yet.".to_owned(),
            [] => return,
            [group] => format!("No member of group {group} responds."),
            _ => format!("No member of the groups {} responds.", missing.join(", ")),
        };
        self.is_healthy = false;
        self.group_count += missing.len();
        let others = if self.leaderless() > 0 { self.sentences() } else { Vec::new() };
        self.summary = [others, vec![problem]].concat().join(" ");
    }

    fn leaderless(&self) -> usize {
        self.group_count - self.groups.values().filter(|group| group.leader.is_some()).count()
    }

    fn sentences(&self) -> Vec<String> {
        let leaderless = self.leaderless();
        let mut sentences = vec![match (leaderless, self.group_count) {
            (_, 0) => return vec!["No group has started yet.".to_owned()],
            (0, 1) => "The only group has a leader.".to_owned(),
            (_, 1) => "The only group has no leader.".to_owned(),
            (0, all) => format!("All {all} groups have a leader."),
            (1, all) => format!("1 of {all} groups has no leader."),
            (some, all) => format!("{some} of {all} groups have no leader."),
        }];
        let mut counts: BTreeMap<(NodeId, Problem), usize> = BTreeMap::new();
        self.groups.values().flat_map(problems).for_each(|problem| *counts.entry(problem).or_default() += 1);
        sentences.extend(counts.into_iter().map(|((node, problem), count)| {
            match self.nodes.get(&node).is_some_and(|node| node.error.is_some()) {
                true => describe(problem, &[node]),
                false => format!("In {}, node {node} {}.", count_of_groups(count), phrases(problem).0),
            }
        }));
        if leaderless == 0 {
            let tolerated = self.groups.values().map(|group| group.failures_tolerated(None)).min();
            sentences.push(match tolerated.flatten() {
                None | Some(0) => "If another voter fails, a group can stop.".to_owned(),
                Some(1) => "Each group can lose one node.".to_owned(),
                Some(count) => format!("Each group can lose {} nodes.", number(count)),
            });
        }
        sentences
    }
}

/// Combines the statuses of the members of one group. Ignores nodes that still run it after their removal.
fn cluster_of(group: GroupId, answers: &BTreeMap<NodeId, Statuses>) -> Option<Cluster> {
    let statuses = answers.values().flatten().filter_map(|statuses| statuses.get(&group));
    let newest = statuses
        .max_by_key(|status| (status.members.log_id, status.members.addresses.contains_key(&status.id)))?;
    let members =
        answers.iter().filter(|(node, _)| newest.members.addresses.contains_key(node) || **node == newest.id);
    let reports = members.map(|(node, answer)| {
        let status = answer.as_ref().map_err(String::clone).and_then(|statuses| {
            statuses.get(&group).ok_or_else(|| format!("node {node} does not run this group"))
        });
        (*node, NodeReport { status: status.clone().ok().cloned(), error: status.err() })
    });
    Some(Cluster::new(newest.cluster_id, newest.id, reports.collect()))
}

fn problems(group: &Cluster) -> impl Iterator<Item = (NodeId, Problem)> {
    group.members.addresses.keys().filter_map(|node| Some((*node, group.problem(*node)?)))
}

/// Describes the problems of a group. Returns `None` if the group has a leader and all its members work.
pub fn describe_problems(group: &Cluster) -> Option<String> {
    let leaderless = group.leader.is_none().then(|| "There is no leader.".to_owned());
    let of_nodes = problems(group).map(|(node, problem)| describe(problem, &[node]));
    let sentences: Vec<String> = leaderless.into_iter().chain(of_nodes).collect();
    (!sentences.is_empty()).then(|| sentences.join(" "))
}

/// Returns "1 group" or "8 groups".
pub fn count_of_groups(count: usize) -> String {
    format!("{count} {}", if count == 1 { "group" } else { "groups" })
}

//! Arranges the verdict of the health model by machine, group and shard, for the overview of the dashboard.

use std::collections::{BTreeMap, BTreeSet};

use raft_actor::{
    shards::MAP_GROUP,
    status::{Cause, GroupHealth, Health, ShardLayout},
    types::{ClusterId, GroupId, NodeId, ShardId},
};
use raft_actor_protocol::{
    Finding, HealthReport, OutboxBacklog,
    groups::{NodeTotals, describe_cause},
};
use serde::Serialize;

use crate::{
    state::process::Process,
    survey::{Judged, Survey},
};

/// The response to `GET /raft/v1/groups?words=true`. Only the page of the same build reads it.
#[derive(Serialize)]
pub(crate) struct OverviewWords {
    cluster_id: ClusterId,
    collected_by: NodeId,
    health: HealthReport,
    /// Set if the cluster has a single group, and this node runs it.
    only_group: Option<GroupId>,
    machines: Vec<Machine>,
    groups: Vec<Group>,
    /// The group of each shard. `None` if the application is not sharded, and empty if no node has the map.
    shards: Option<Vec<GroupId>>,
    unavailable_shards: BTreeSet<ShardId>,
    moves: Vec<Move>,
    outboxes: BTreeMap<String, OutboxBacklog>,
}

#[derive(Serialize)]
struct Machine {
    id: NodeId,
    address: String,
    /// Whether a group misses the node. A removed node can stay in the settings, and is not missed.
    is_unavailable: bool,
    /// Why the node has not responded.
    error: Option<String>,
    problems: Vec<String>,
    replicas: usize,
    leaders: usize,
    /// The number of shards of which the node has a replica.
    shards: usize,
}

#[derive(Serialize)]
struct Group {
    id: GroupId,
    /// `None` if the group is unavailable.
    failures_tolerated: Option<usize>,
    members: Vec<Member>,
    shards: usize,
    /// The node that can show the page of the group. This node is preferred, and then the leader.
    shown_by: Option<NodeId>,
}

#[derive(Serialize)]
struct Member {
    id: NodeId,
    role: Role,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<&'static str>,
}

#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Role {
    Leader,
    Witness,
    Voter,
    Learner,
    /// Only the shard map lists the node, and it does not say who votes.
    Member,
}

/// The shards that are moving between two groups.
#[derive(Serialize)]
struct Move {
    from: GroupId,
    to: GroupId,
    shards: Vec<ShardId>,
    /// The unavailable groups that the move needs.
    waits_for: Vec<GroupId>,
}

impl OverviewWords {
    pub(crate) fn new(process: &Process, survey: &Survey) -> OverviewWords {
        let Judged { state, health: report } = survey.overview();
        let (own, health, running): (NodeId, &Health, Vec<GroupId>) =
            (process.id(), &survey.health, process.running_groups());
        let no_layout: ShardLayout = ShardLayout::default();
        let layout: &ShardLayout = survey.layout().unwrap_or(&no_layout);
        let owners: BTreeMap<ShardId, GroupId> = owners(layout);
        let groups = health.groups.iter().map(|(id, group)| {
            let members: Vec<Member> = members(group, layout.members.get(id));
            let has_events = |node: &NodeId| match *node == own {
                true => running.contains(id),
                false => group.problems.get(node).is_none_or(|cause| *cause > Cause::Stopping),
            };
            let nodes = members.iter().map(|member| member.id).filter(has_events);
            Group {
                id: *id,
                failures_tolerated: group.failures_tolerated(),
                shards: owners.values().filter(|owner| *owner == id).count(),
                shown_by: nodes.max_by_key(|node| (*node == own, Some(*node) == group.leader)),
                members,
            }
        });
        let groups: Vec<Group> = groups.collect();
        let members = groups.iter().flat_map(|group| &group.members).map(|member| member.id);
        let nodes: BTreeSet<NodeId> = members.chain(state.nodes.keys().copied()).collect();
        let machine = |id: NodeId| Machine::new(id, state.nodes.get(&id), &groups, &report.problems);
        OverviewWords {
            cluster_id: process.cluster_id,
            collected_by: own,
            only_group: running.first().copied().filter(|group| survey.has_only(*group)),
            machines: nodes.into_iter().map(machine).collect(),
            shards: survey.layout().map(|_| owners.values().copied().collect()),
            unavailable_shards: health.unavailable_shards.clone(),
            moves: moves(layout, &owners, health),
            outboxes: survey.backlogs(),
            groups,
            health: report,
        }
    }
}

impl Machine {
    fn new(id: NodeId, totals: Option<&NodeTotals>, groups: &[Group], findings: &[Finding]) -> Machine {
        let findings = || findings.iter().filter(|finding| finding.nodes.contains(&id));
        let describe = |finding: &Finding| match Cause::NAMES.iter().find(|(_, name)| *name == finding.name) {
            Some((cause, _)) => describe_cause(*cause).to_owned(),
            None => finding.name.replace('_', " "),
        };
        let mut problems: Vec<String> = findings().map(describe).collect();
        problems.dedup();
        let replicas = || {
            groups.iter().filter_map(|group| Some((group, group.members.iter().find(|it| it.id == id)?.role)))
        };
        Machine {
            id,
            address: totals.map(|totals| totals.address.clone()).unwrap_or_default(),
            is_unavailable: findings().any(|finding| finding.name == Cause::Silent.name()),
            error: totals.and_then(|totals| totals.error.clone()),
            problems,
            replicas: replicas().count(),
            leaders: replicas().filter(|(_, role)| *role == Role::Leader).count(),
            shards: replicas()
                .filter(|(_, role)| *role != Role::Witness)
                .map(|(group, _)| group.shards)
                .sum(),
        }
    }
}

/// `assigned` are the members according to the shard map. They count if no member has responded.
fn members(group: &GroupHealth, assigned: Option<&BTreeSet<NodeId>>) -> Vec<Member> {
    let mut nodes: BTreeSet<NodeId> = group.members.nodes().collect();
    if nodes.is_empty() {
        nodes.extend(assigned.into_iter().flatten().chain(group.problems.keys()));
    }
    nodes.extend(group.leader);
    let role = |node: NodeId| match &group.members {
        _ if group.leader == Some(node) => Role::Leader,
        members if members.is_witness(node) => Role::Witness,
        members if members.is_voter(node) => Role::Voter,
        members if members.contains(node) => Role::Learner,
        _ => Role::Member,
    };
    let problem = |node: NodeId| group.problems.get(&node).copied().map(describe_cause);
    nodes.into_iter().map(|id| Member { id, role: role(id), problem: problem(id) }).collect()
}

/// Returns the group of each shard. A moving shard belongs to its old group.
fn owners(layout: &ShardLayout) -> BTreeMap<ShardId, GroupId> {
    let needs = layout.shards.iter().flat_map(|(group, shards)| shards.iter().map(|shard| (*shard, *group)));
    needs.filter(|(shard, group)| layout.moving_to.get(shard) != Some(group)).collect()
}

fn moves(layout: &ShardLayout, owners: &BTreeMap<ShardId, GroupId>, health: &Health) -> Vec<Move> {
    let mut pairs: BTreeMap<(GroupId, GroupId), Vec<ShardId>> = BTreeMap::new();
    for (shard, from) in owners {
        if let Some(to) = layout.moving_to.get(shard) {
            pairs.entry((*from, *to)).or_default().push(*shard);
        }
    }
    let is_unavailable = |id: &GroupId| health.groups.get(id).is_none_or(|group| !group.is_writable);
    let moves = pairs.into_iter().map(|((from, to), shards)| {
        let needed: BTreeSet<GroupId> = BTreeSet::from([MAP_GROUP, from, to]);
        Move { from, to, shards, waits_for: needed.into_iter().filter(is_unavailable).collect() }
    });
    moves.collect()
}

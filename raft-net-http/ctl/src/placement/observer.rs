//! Reads the [`Layout`] of a cluster, through whichever of the given addresses works.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::mpsc,
    thread,
};

use raft_actor::{
    NodeId,
    internal::ProblemKind,
    shards::{GroupState, MAP_GROUP, ShardMap},
    status::Cause,
};
use raft_actor_client::{ClientError, Cluster, HealthReport, Operator, cluster::Problem, groups::Overview};

use super::{
    guard::in_loans,
    layout::{Group, Layout, Replica, name_nodes, owner},
};
use crate::{
    Failure, leader,
    preflight::{can_commit, works},
    progress::{has_caught_up, is_settled, progress, reported_error},
    shards,
};

/// A node with one of these problems gets no further replicas.
const UNFIT: [Cause; 9] = [
    Cause::Silent,
    Cause::Failed,
    Cause::Stopping,
    Cause::LostData,
    Cause::OtherCluster,
    Cause::Rejected,
    Cause::DiskStalled,
    Cause::CannotReplicate,
    Cause::Storage,
];

pub(super) struct Observer {
    all: Operator,
    /// The address that has delivered the latest layout.
    current: Option<Operator>,
}

impl Observer {
    pub(super) fn new(operator: &Operator) -> Observer {
        Observer { all: operator.clone(), current: None }
    }

    /// Returns the operator for the next requests.
    pub(super) fn operator(&self) -> &Operator {
        self.current.as_ref().unwrap_or(&self.all)
    }

    pub(super) fn observe(&mut self) -> Result<Layout, Failure> {
        if let Some(Ok(layout)) = self.current.as_ref().map(read) {
            return Ok(layout);
        }
        self.current = None;
        // A node that is new, empty or removed fails only after a timeout, so ask all addresses at once.
        let (sender, results) = mpsc::channel::<(Result<Layout, Failure>, Operator)>();
        for operator in self.all.each_node() {
            let sender: mpsc::Sender<_> = sender.clone();
            thread::spawn(move || drop(sender.send((read(&operator), operator))));
        }
        drop(sender);
        let (mut tried, mut failure): (Vec<String>, Option<Failure>) = (Vec::new(), None);
        for (result, operator) in results {
            match result {
                Ok(layout) => {
                    self.current = Some(operator);
                    return Ok(layout);
                }
                Err(Failure::Client(ClientError::NoResponse { tried: more })) => tried.extend(more),
                Err(other) => failure = Some(other),
            }
        }
        Err(failure.unwrap_or(ClientError::NoResponse { tried }.into()))
    }
}

fn read(operator: &Operator) -> Result<Layout, Failure> {
    let Some((overview, health)) = operator.groups_health()? else {
        return Err(Failure::Refused("the application is not sharded; use `raftctl member`".to_owned()));
    };
    // This read is linearizable, so its success also proves that the node is a working member.
    let map: ShardMap = operator.shard_map().map_err(|error| match error {
        ClientError::NoResponse { .. } => Failure::Client(error),
        _ => Failure::Refused(format!("cannot read the shard map: {error}. {}", overview.summary)),
    })?;
    let mut layout: Layout = layout(&overview, &health, &map);
    for node in with_cause(&health, Cause::LostData) {
        mark_lost(operator, &overview, node, &mut layout)?;
    }
    Ok(layout)
}

fn with_cause(health: &HealthReport, cause: Cause) -> BTreeSet<NodeId> {
    health.problems.iter().filter(|it| it.name == cause.name()).flat_map(|it| it.nodes.clone()).collect()
}

/// Finds the groups in which a node has lost its data. The overview does not name them.
fn mark_lost(operator: &Operator, seen: &Overview, node: NodeId, layout: &mut Layout) -> Result<(), Failure> {
    let mut lacks_map: bool = false;
    for (id, group) in layout.groups.iter_mut().filter(|(_, group)| group.contains(node)) {
        let runs: bool = seen.groups.get(id).and_then(|it| it.nodes.get(&node)?.status.as_ref()).is_some();
        let is_lost: bool = match runs {
            true => {
                let (_, health): (Cluster, HealthReport) =
                    operator.clone().with_group(*id).cluster_health()?;
                with_cause(&health, Cause::LostData).contains(&node)
            }
            // A node that the group of the map rejects starts no data groups.
            false => lacks_map,
        };
        lacks_map |= is_lost && *id == MAP_GROUP;
        if is_lost {
            group.replicas.insert(node, Replica::Lost);
        }
    }
    Ok(())
}

fn layout(overview: &Overview, health: &HealthReport, map: &ShardMap) -> Layout {
    let mut layout: Layout = Layout::default();
    layout.groups.insert(MAP_GROUP, group(overview.groups.get(&MAP_GROUP), &BTreeSet::new(), health));
    for (id, listed) in &map.groups {
        let mut group: Group = group(overview.groups.get(id), &listed.members, health);
        group.map_lags = group.members() != listed.members;
        group.is_leaving = listed.state == GroupState::Leaving;
        group.shards = map.shards.iter().filter(|it| it.moving_to.unwrap_or(it.group) == *id).count();
        layout.groups.insert(*id, group);
    }
    for (member, address) in overview.groups.get(&MAP_GROUP).iter().flat_map(|it| &it.members.addresses) {
        layout.addresses.entry(owner(*member)).or_insert_with(|| address.clone());
    }
    for finding in health.problems.iter().filter(|it| UNFIT.iter().any(|cause| cause.name() == it.name)) {
        layout.unfit.extend(finding.nodes.iter().map(|node| (*node, finding.message.clone())));
    }
    for finding in health.problems.iter().filter(|it| it.name == ProblemKind::SelfRepair.name()) {
        layout.repairs.extend(finding.nodes.iter().map(|node| (*node, finding.message.clone())));
    }
    layout.unfit.extend(layout.repairs.clone());
    for finding in health.problems.iter().filter(|it| it.name == ProblemKind::Unfit.name()) {
        let working =
            Vec::from_iter(finding.nodes.iter().copied().filter(|it| !layout.unfit.contains_key(it)));
        layout.unfit.extend(working.iter().map(|node| (*node, finding.message.clone())));
        layout.only_marked.extend(working);
    }
    for (id, group) in &mut layout.groups {
        group.awaited = health.awaited_voters.get(id).cloned().unwrap_or_default();
        group.in_loans = if *id == MAP_GROUP { in_loans(health) } else { BTreeSet::new() };
        group.wanted = health.wanted_voters.get(id).map_or(0, |count| *count as usize);
    }
    layout.successors.clone_from(&health.successors);
    layout.former_groups.clone_from(&map.former_groups);
    layout.awaits_backup = map.awaiting_backup().next().is_some();
    layout.map_change = (!map.is_settled()).then(|| shards::progress(map));
    layout
}

/// `listed` are the members according to the shard map.
fn group(cluster: Option<&Cluster>, listed: &BTreeSet<NodeId>, health: &HealthReport) -> Group {
    let Some(cluster) = cluster.filter(|cluster| can_commit(cluster)) else {
        // Without a leader, the nodes that respond can have an outdated member list.
        let known = cluster.iter().flat_map(|it| it.members.addresses.keys());
        let voters: BTreeSet<NodeId> = known.chain(listed).copied().collect();
        let obstacle: String = format!(
            "no leader with a quorum responds; if this lasts, start {}, and keep the files",
            name_nodes(&voters)
        );
        let replicas = voters.iter().map(|node| (*node, Replica::Down(obstacle.clone()))).collect();
        return Group { voters, replicas, obstacle: Some(obstacle), ..Group::default() };
    };
    let is_stuck =
        |node: NodeId| matches!(cluster.problem(node), Some(Problem::CannotReplicate | Problem::DiskStalled));
    let replica = |node: NodeId| match works(cluster, node) && !is_stuck(node) {
        true if cluster.leader == Some(node) || has_caught_up(cluster, node) => Replica::Ready,
        true => Replica::Behind(progress(cluster, node, true)),
        false => Replica::Down(problem(cluster, node)),
    };
    let replicas: BTreeMap<NodeId, Replica> =
        cluster.members.addresses.keys().map(|node| (*node, replica(*node))).collect();
    Group {
        voters: cluster.members.voters.iter().copied().collect(),
        replicas,
        priorities: cluster.members.priorities.clone(),
        leadership: cluster.leader.map(|leader| (leader, leader::candidates(cluster, health))),
        obstacle: (!is_settled(cluster)).then(|| "a membership change is in progress".to_owned()),
        ..Group::default()
    }
}

fn problem(cluster: &Cluster, node: NodeId) -> String {
    let otherwise: &str = match cluster.problem(node) {
        Some(Problem::DiskStalled) => "its disk does not respond",
        _ => "it does not respond to the leader",
    };
    format!("waiting for node {node}: {}", reported_error(cluster, node).unwrap_or(otherwise))
}

//! The steps of a plan. A step keeps no state: it derives its next request from the layout. So it survives
//! lost responses, and notices changes by other commands.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, mem,
};

use raft_actor::{
    GroupId, NodeId,
    shards::{MAP_GROUP, MapChange},
};
use raft_actor_client::{Placeholder, changes::MembersChange};
use serde::Serialize;

use super::{
    guard::{pin_member, pin_voters},
    layout::{Group, Layout, Replica, name_nodes, owner},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub(super) enum Step {
    /// Adds nodes to [`MAP_GROUP`] as learners.
    AddNodes {
        nodes: BTreeMap<NodeId, String>,
    },
    StartGroup {
        group: GroupId,
        members: BTreeSet<NodeId>,
    },
    BalanceShards,
    /// Replaces a member that has lost its data with a placeholder.
    ForgetDisk {
        group: GroupId,
        node: NodeId,
        placeholder: NodeId,
    },
    /// Copies the group to the values of `moves`. Then one membership change gives them the roles of the
    /// keys, and removes the keys and the learners in `remove`.
    MoveReplicas {
        group: GroupId,
        moves: BTreeMap<NodeId, NodeId>,
        remove: BTreeSet<NodeId>,
    },
    BalanceLeaders,
    /// Changes the number of voters. Copies the group to the nodes in `promote` first.
    ChangeVoters {
        group: GroupId,
        promote: BTreeSet<NodeId>,
        demote: BTreeSet<NodeId>,
        /// The number afterwards.
        voters: usize,
    },
    RecordSize {
        group: GroupId,
        voters: usize,
    },
}

/// What a step needs next.
#[derive(Debug)]
pub(super) enum Next {
    Done,
    Send(Vec<Request>),
    /// A replica is catching up, which can take any time.
    Copy(String),
    Wait(String),
    /// Another command has changed the cluster, so the plan no longer fits.
    Replan,
}

#[derive(Clone, Debug)]
pub(super) enum Request {
    Members(GroupId, Box<MembersChange>),
    Size(GroupId, usize),
    Map(MapChange),
    Leader(GroupId, NodeId),
}

impl Step {
    /// Returns whether two adjacent steps of a plan can run at the same time.
    pub(super) fn can_overlap(&self, other: &Step) -> bool {
        let is_data_group = |step: &Step| step.group().is_some_and(|group| group != MAP_GROUP);
        mem::discriminant(self) == mem::discriminant(other) && is_data_group(self) && is_data_group(other)
    }

    pub(super) fn group(&self) -> Option<GroupId> {
        match self {
            Step::AddNodes { .. } => Some(MAP_GROUP),
            Step::StartGroup { group, .. }
            | Step::ForgetDisk { group, .. }
            | Step::ChangeVoters { group, .. }
            | Step::RecordSize { group, .. }
            | Step::MoveReplicas { group, .. } => Some(*group),
            Step::BalanceShards | Step::BalanceLeaders => None,
        }
    }

    pub(super) fn next(&self, layout: &Layout) -> Next {
        let group: Option<&Group> = self.group().and_then(|id| layout.groups.get(&id));
        if let Some(obstacle) = group.and_then(|group| group.obstacle.clone()) {
            return Next::Wait(obstacle);
        }
        match (self, group) {
            (Step::AddNodes { nodes }, Some(group)) => add_nodes(group, nodes),
            (Step::StartGroup { group, members }, None) => start_group(layout, *group, members),
            (Step::BalanceShards, _) => balance_shards(layout),
            (Step::ForgetDisk { group: id, node, placeholder }, Some(group)) => {
                forget_disk(layout, (*id, group), *node, *placeholder)
            }
            (Step::MoveReplicas { group: id, moves, remove }, Some(group)) => {
                move_replicas(layout, (*id, group), moves, remove)
            }
            (Step::ChangeVoters { group: id, promote, demote, voters }, Some(group)) => {
                change_voters(layout, (*id, group), promote, demote, *voters)
            }
            (Step::RecordSize { group, voters }, Some(_)) => Next::Send(vec![Request::Size(*group, *voters)]),
            (Step::BalanceLeaders, _) => balance_leaders(layout),
            // The new group has started, or the group of the step has left.
            _ => Next::Done,
        }
    }
}

fn add_nodes(group: &Group, nodes: &BTreeMap<NodeId, String>) -> Next {
    let mut learners: BTreeMap<NodeId, String> = nodes.clone();
    learners.retain(|node, _| !group.contains(*node));
    if !learners.is_empty() {
        return send(MAP_GROUP, MembersChange { learners, ..MembersChange::default() });
    }
    wait_for(group, nodes.keys()).unwrap_or(Next::Done)
}

fn start_group(layout: &Layout, group: GroupId, members: &BTreeSet<NodeId>) -> Next {
    if layout.former_groups.contains(&group) || !members.is_subset(&layout.nodes()) {
        return Next::Replan;
    }
    change_map(layout, MapChange::Join { group, members: members.clone() })
}

fn balance_shards(layout: &Layout) -> Next {
    match &layout.map_change {
        Some(progress) => Next::Wait(progress.clone()),
        None if layout.has_even_shards() => Next::Done,
        None => change_map(layout, MapChange::Balance),
    }
}

/// Waits for all nodes and voters first, because a shard must not move to a group that tolerates fewer
/// failures.
fn change_map(layout: &Layout, change: MapChange) -> Next {
    if let Some(problem) = layout.nodes().iter().find_map(|node| layout.unfit.get(node)) {
        return Next::Wait(problem.clone());
    }
    let wait: Option<Next> = layout.lasting_groups().find_map(|(_, it)| wait_for(it, it.voters.iter()));
    wait.unwrap_or(Next::Send(vec![Request::Map(change)]))
}

fn balance_leaders(layout: &Layout) -> Next {
    // A group that has just lost its leader to a move would be missing from the counts.
    let is_electing = |group: &Group| {
        group.obstacle.is_some() && group.voters.iter().all(|node| !layout.unfit.contains_key(node))
    };
    if let Some((id, _)) = layout.groups.iter().find(|(_, group)| is_electing(group)) {
        return Next::Wait(format!("waiting for the leader of group {id}"));
    }
    let transfers: BTreeMap<GroupId, NodeId> = layout.leader_transfers();
    match transfers.is_empty() {
        true => Next::Done,
        false => Next::Send(transfers.into_iter().map(|(group, to)| Request::Leader(group, to)).collect()),
    }
}

fn forget_disk(layout: &Layout, (id, group): (GroupId, &Group), node: NodeId, placeholder: NodeId) -> Next {
    match (group.replicas.get(&node), layout.addresses.get(&node)) {
        (Some(Replica::Lost), Some(address)) => {
            let mut change: MembersChange = MembersChange { remove: vec![node], ..MembersChange::default() };
            change.learners.extend((!group.contains(placeholder)).then(|| (placeholder, address.clone())));
            send(id, guarded(group, change))
        }
        (Some(Replica::Down(problem)), _) => Next::Wait(problem.clone()),
        (None, _) if group.contains(placeholder) => Next::Done,
        _ => Next::Replan,
    }
}

fn change_voters(
    layout: &Layout,
    (id, group): (GroupId, &Group),
    promote: &BTreeSet<NodeId>,
    demote: &BTreeSet<NodeId>,
    size: usize,
) -> Next {
    let promote: Vec<NodeId> = promote.difference(&group.voters).copied().collect();
    let demote: Vec<NodeId> = demote.iter().copied().filter(|node| group.has_vote(*node)).collect();
    if group.size() + promote.len() != size + demote.len()
        || !promote.iter().all(|it| layout.addresses.contains_key(it))
    {
        return Next::Replan;
    }
    if promote.is_empty() && demote.is_empty() {
        return Next::Done;
    }
    let new = promote.iter().filter(|node| !group.contains(**node));
    let learners: BTreeMap<NodeId, String> =
        new.map(|node| (*node, layout.addresses[node].clone())).collect();
    if !learners.is_empty() {
        return send(id, MembersChange { learners, ..MembersChange::default() });
    }
    // A placeholder has no vote that a demotion could take.
    let (demote, remove): (Vec<NodeId>, Vec<NodeId>) = demote.into_iter().partition(|it| owner(*it) == *it);
    let wait: Option<Next> = wait_for(group, promote.iter());
    let change = MembersChange { promote, demote, remove, ..MembersChange::default() };
    wait.unwrap_or_else(|| send(id, guarded(group, change)))
}

fn move_replicas(
    layout: &Layout,
    (id, group): (GroupId, &Group),
    moves: &BTreeMap<NodeId, NodeId>,
    learners: &BTreeSet<NodeId>,
) -> Next {
    let remove: Vec<NodeId> = moves.keys().chain(learners).copied().collect();
    if !remove.iter().any(|node| group.contains(*node)) {
        let lacks_vote = |(from, to): (&NodeId, &NodeId)| {
            Placeholder::of(*from).is_none_or(|it| it.is_voter) && !group.voters.contains(to)
        };
        return match moves.iter().any(lacks_vote) {
            // Another command has removed the old member.
            true => Next::Replan,
            false if group.map_lags => Next::Wait("waiting for the shard map".to_owned()),
            false => Next::Done,
        };
    }
    // The other nodes reach the replicas of a node only while it is in the group of the map.
    let is_needed =
        |node: &NodeId| owner(*node) == *node && layout.data_groups().any(|(_, it)| it.contains(*node));
    if remove.iter().any(|node| !group.contains(*node) || (id == MAP_GROUP && is_needed(node)))
        || moves.values().chain(learners).any(|node| group.voters.contains(node))
        || moves.values().any(|node| !layout.addresses.contains_key(node))
    {
        return Next::Replan;
    }
    let mut change: MembersChange = MembersChange::default();
    for (&from, &to) in moves {
        if !group.contains(to) {
            change.learners.insert(to, layout.addresses[&to].clone());
        } else if group.priority(to) != group.priority(from) {
            change.priorities.insert(to, group.priority(from));
        }
    }
    if change != MembersChange::default() {
        return send(id, change);
    }
    wait_for(group, moves.values()).unwrap_or_else(|| {
        let votes = moves.iter().filter(|(from, _)| group.has_vote(**from));
        let promote: Vec<NodeId> = votes.map(|(_, to)| *to).collect();
        // The group of the map would refuse to remove a placeholder that data groups have, too.
        let force: bool = remove.iter().all(|node| Placeholder::of(*node).is_some());
        send(id, guarded(group, MembersChange { promote, remove, force, ..MembersChange::default() }))
    })
}

/// Makes a change fail if another command has replaced a voter or a placeholder since the observation.
/// Otherwise, two commands could promote the same learner and remove one voter each.
fn guarded(group: &Group, mut change: MembersChange) -> MembersChange {
    for member in group.members() {
        if owner(member) != member && !change.remove.contains(&member) {
            pin_member(&mut change, member, &group.priorities);
        }
    }
    let voters = group.voters.iter().copied().filter(|voter| owner(*voter) == *voter);
    pin_voters(change, voters, &group.priorities, &group.in_loans)
}

fn send(group: GroupId, change: MembersChange) -> Next {
    Next::Send(vec![Request::Members(group, Box::new(change))])
}

/// Returns `None` if all these members have caught up.
fn wait_for<'a>(group: &Group, nodes: impl Iterator<Item = &'a NodeId>) -> Option<Next> {
    let waits = nodes.filter_map(|node| match group.replicas.get(node)? {
        Replica::Ready => None,
        Replica::Behind(progress) => Some(Next::Copy(progress.clone())),
        Replica::Down(problem) => Some(Next::Wait(problem.clone())),
        Replica::Lost => Some(Next::Wait(format!("node {node} has lost its data"))),
    });
    waits.min_by_key(|next| matches!(next, Next::Wait(_)))
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::AddNodes { nodes } => write!(f, "add {} to the cluster", name_nodes(nodes.keys())),
            Step::StartGroup { group, members } => {
                write!(f, "group {group}: start on {}", name_nodes(members))
            }
            Step::BalanceShards => write!(f, "spread the shards evenly over the groups"),
            Step::ForgetDisk { group, node, .. } => {
                write!(f, "group {group}: forget the old disk of node {node}")
            }
            Step::MoveReplicas { group, moves, remove } => {
                let name = |member: &NodeId| match Placeholder::of(*member) {
                    Some(placeholder) => format!("the placeholder for node {}", placeholder.node),
                    None => format!("node {member}"),
                };
                let moves = moves.iter().map(|(from, to)| match owner(*from) == *to {
                    true => format!("copy the data to node {to}, and restore its role"),
                    false => format!("replace {} with node {to}", name(from)),
                });
                let parts: Vec<String> =
                    moves.chain(remove.iter().map(|member| format!("remove {}", name(member)))).collect();
                write!(f, "group {group}: {}", parts.join(", "))
            }
            Step::ChangeVoters { group, promote, demote, .. } => match promote.is_empty() {
                true => write!(f, "group {group}: take the vote from {}", name_nodes(demote)),
                false => write!(f, "group {group}: give a vote to {}", name_nodes(promote)),
            },
            Step::RecordSize { group, voters } => {
                write!(f, "group {group}: set the wanted voters to {voters}")
            }
            Step::BalanceLeaders => write!(f, "spread the leaders evenly over the nodes"),
        }
    }
}

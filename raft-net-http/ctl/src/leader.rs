//! The commands `leader move` and `leader balance`.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io::Write,
};

use clap::ArgMatches;
use raft_actor::{
    shards::MAP_GROUP,
    status::Cause,
    types::{GroupId, NodeId},
};
use raft_actor_client::{Cluster, HealthReport, Operator, changes::LeaderChanged, groups::count_of_groups};

use crate::{Failure, flags::group, groups::change_each, status::print_json};

pub(crate) fn transfer(
    operator: &Operator,
    to: Option<NodeId>,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let leader = operator.move_leader(to)?;
    match leader {
        _ if json => return print_json(&LeaderChanged { leader }, out),
        Some(leader) => writeln!(out, "node {leader} leads now")?,
        None => writeln!(out, "the leader has stepped down, and an election is in progress")?,
    }
    Ok(())
}

pub(crate) fn balance(
    operator: &Operator,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let Some((overview, health)) = operator.groups_health()?.filter(|_| group(flags).is_none()) else {
        return Err(Failure::Refused(
            "a single Raft group has only one leader; use `leader move`".to_owned(),
        ));
    };
    let groups = overview
        .groups
        .iter()
        .filter_map(|(id, group)| Some((*id, (group.leader?, candidates(group, &health)))));
    let mut groups = BTreeMap::from_iter(groups);
    // The shard map has no load. If it counted, its leader could idle while another node leads two groups.
    groups.retain(|id, _| *id != MAP_GROUP || operator.shard_map().is_err());
    let moved = change_each(operator, &plan(&groups), |operator, to| {
        Ok(LeaderChanged { leader: operator.move_leader(Some(*to))? })
    })?;
    match moved.len() {
        _ if json => return print_json(&moved, out),
        0 => writeln!(out, "no transfer would improve the balance")?,
        count => writeln!(out, "transferred leadership in {}", count_of_groups(count))?,
    }
    Ok(())
}

/// Returns the voters that respond, have caught up, and have the highest priority among such voters.
pub(crate) fn candidates(group: &Cluster, health: &HealthReport) -> Vec<NodeId> {
    let priority = |node: &NodeId| group.members.priorities.get(node).copied().unwrap_or(1);
    let responds = |node: &NodeId| group.nodes.get(node).is_some_and(|node| node.status.is_some());
    let mut voters = group.members.voters.clone();
    // Only the report knows of a node that has the log, and still applies it.
    for finding in health.problems.iter().filter(|it| it.name == Cause::CatchingUp.name()) {
        voters.retain(|node| group.leader == Some(*node) || !finding.nodes.contains(node));
    }
    voters.retain(|node| {
        responds(node) && group.problem(*node).is_none() && !group.members.witnesses.contains(node)
    });
    let highest = voters.iter().map(priority).fold(1, u8::max);
    voters.retain(|node| priority(node) == highest);
    voters
}

/// Takes the leader and the candidates of each group, and returns the groups that should get another leader.
pub(crate) fn plan(groups: &BTreeMap<GroupId, (NodeId, Vec<NodeId>)>) -> BTreeMap<GroupId, NodeId> {
    let mut leaders: BTreeMap<GroupId, NodeId> =
        groups.iter().map(|(group, (leader, _))| (*group, *leader)).collect();
    loop {
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        leaders.values().for_each(|leader| *counts.entry(*leader).or_default() += 1);
        let count = |node: &NodeId| counts.get(node).copied().unwrap_or_default();
        let transfers = groups.iter().flat_map(|(group, (_, nodes))| nodes.iter().map(move |to| (group, to)));
        let best = transfers
            .map(|(group, to)| (count(&leaders[group]).saturating_sub(count(to)), *group, *to))
            .max();
        // With a difference of 1, the two nodes would only swap their counts.
        if let Some((2.., group, to)) = best {
            leaders.insert(group, to);
            continue;
        }
        let Some(chain) = counts.keys().find_map(|from| chain(groups, &leaders, *from, count)) else { break };
        leaders.extend(chain);
    }
    leaders.retain(|group, leader| groups[group].0 != *leader);
    leaders
}

/// Returns the shortest chain of transfers that takes one leadership from `from`, and gives one to a node
/// that has at least two fewer. The nodes in between keep their counts.
fn chain(
    groups: &BTreeMap<GroupId, (NodeId, Vec<NodeId>)>,
    leaders: &BTreeMap<GroupId, NodeId>,
    from: NodeId,
    count: impl Fn(&NodeId) -> usize,
) -> Option<Vec<(GroupId, NodeId)>> {
    let mut seen: BTreeSet<NodeId> = [from].into();
    let mut queue: VecDeque<(NodeId, Vec<(GroupId, NodeId)>)> = [(from, Vec::new())].into();
    while let Some((node, transfers)) = queue.pop_front() {
        if count(&node) + 2 <= count(&from) {
            return Some(transfers);
        }
        for (group, _) in leaders.iter().filter(|(_, leader)| **leader == node) {
            for to in groups[group].1.iter().filter(|to| seen.insert(**to)) {
                queue.push_back((*to, [transfers.as_slice(), &[(*group, *to)]].concat()));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_leaders(groups: &[(u64, &[u64])]) -> Vec<u64> {
        let groups = groups
            .iter()
            .map(|(leader, nodes)| (NodeId(*leader), nodes.iter().copied().map(NodeId).collect()));
        let mut leaders: Vec<u64> =
            plan(&(0..).map(GroupId).zip(groups).collect()).values().map(|node| node.0).collect();
        leaders.sort_unstable();
        leaders
    }

    #[test]
    fn only_as_many_leaders_move_as_the_balance_needs() {
        let all: &[u64] = &[1, 2, 3];
        assert_eq!(new_leaders(&[(1, all); 7]), [2, 2, 3, 3]);
        assert!(new_leaders(&[(1, all), (1, all), (2, all), (3, all)]).is_empty());
    }

    #[test]
    fn leadership_reaches_a_node_that_shares_no_group_with_the_busiest_one() {
        assert_eq!(new_leaders(&[(1, &[1, 2]), (1, &[1, 2]), (2, &[2, 3])]), [2, 3]);
    }

    #[test]
    fn a_leader_moves_only_to_a_candidate_of_its_group() {
        assert_eq!(new_leaders(&[(1, &[1]), (1, &[]), (1, &[1]), (1, &[1, 2]), (3, &[3])]), [2]);
    }
}

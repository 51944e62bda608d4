//! The command `member replace`.

use std::{io::Write, sync::OnceLock};

use clap::ArgMatches;
use raft_actor::{shards::MAP_GROUP, types::NodeId};
use raft_actor_client::{
    Cluster, HealthReport, Operator, changes::MembersChange, groups::count_of_groups,
    internal::is_same_address, status::Members,
};

use crate::{
    Failure,
    flags::{member_address, node},
    groups::change_each,
    preflight::{Groups, Scope, check_changes, checked_groups, works},
    progress::{Progress, has_caught_up},
    status::print_json,
    terminal::note,
};

pub(crate) fn run(
    operator: &Operator,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let (old, new) = (node(flags), NodeId(flags.get_one("new").copied().unwrap_or_default()));
    let address = member_address(flags)?;
    if old == new {
        return Err(Failure::Refused(format!(
            "the new node needs another id, but it can have the address of node {old}"
        )));
    }
    let progress = Progress::new(json);
    let spares: OnceLock<Result<bool, String>> = OnceLock::new();
    let was_voter: OnceLock<bool> = OnceLock::new();
    let plan = |cluster: &Cluster| {
        let members: &Members = &cluster.members;
        // A spare that takes over is a learner in group 0 until it gets its vote.
        let is_plain: bool = members.voters.contains(&old)
            && works(cluster, old)
            && !members.voters.contains(&new)
            && members.learners.iter().all(|it| *it == new);
        let is_heir: bool =
            !is_plain && spares.get_or_init(|| check_spares(operator, old, new, json)).clone()?;
        let is_newcomer: bool = !was_voter.get_or_init(|| members.voters.contains(&new));
        plan(cluster, (old, new), &address, is_heir || is_newcomer)
    };
    let added = |failure: Failure| {
        failure.after(&format!("node {new} was added, but node {old} is still needed; keep its files"))
    };
    // With `voters`, the cluster may make the same replacement at any moment.
    let has_vote = |members: &Members| members.voters.contains(&new) && !members.voters.contains(&old);
    let is_done = |members: &Members| has_vote(members) && !members.learners.contains(&old);
    let unless = |operator: &Operator, holds: &dyn Fn(&Members) -> bool, failure: Failure| {
        operator.cluster().ok().map(|it| it.members).filter(|it| holds(it)).ok_or(failure)
    };
    let add = |operator: &Operator, cluster: &Cluster| -> Result<Members, Failure> {
        let [add, ..] = plan(cluster).map_err(Failure::Refused)?;
        check_new(operator, cluster, new)?;
        let was_learner: bool = !cluster.members.voters.contains(&new);
        let added = operator.change_members(&add);
        added.or_else(|error| unless(operator, &|it| was_learner && has_vote(it), error.into()))
    };
    let swap = |operator: &Operator, cluster: &Cluster| -> Result<Members, Failure> {
        let [_, prioritize, mut swap] = plan(cluster).map_err(Failure::Refused)?;
        operator.change_members(&prioritize).map_err(|error| added(error.into()))?;
        // As a spare, the new node can become a voter at any time, and then the leader.
        let is_ready = |cluster: &Cluster| cluster.leader == Some(new) || has_caught_up(cluster, new);
        let members: Members = progress.wait(operator, new, is_ready)?;
        // In the meantime, a spare may have got the vote of the old node.
        let is_voter: bool = members.voters.contains(&old) || is_due_a_vote(operator, old).map_err(added)?;
        // If the old node has stopped cleanly, a spare has only borrowed its vote.
        let (_, health) = operator.cluster_health().map_err(|error| added(error.into()))?;
        let stand_in: Option<NodeId> = health.stand_ins.get(&old).copied();
        swap.promote = Vec::from_iter((is_voter || stand_in.is_some()).then_some(new));
        swap.demote = Vec::from_iter(stand_in.filter(|_| !members.voters.contains(&new)));
        operator.change_members(&swap).or_else(|error| unless(operator, &is_done, added(error.into())))
    };
    let replace =
        |operator: &Operator, cluster: &Cluster| add(operator, cluster).and_then(|_| swap(operator, cluster));
    let check = |group: &Cluster| match plan(group)? {
        _ if is_done(&group.members) => Ok(()),
        changes => check_changes(group, &changes),
    };
    let (members, place) = match checked_groups(operator, flags, Scope::WithMember(old), check)? {
        Some(groups) => {
            // In a sharded cluster, a node needs the group of the map for as long as it runs any other group.
            let (map, others): (Groups, Groups) =
                groups.into_iter().partition(|(group, _)| *group == MAP_GROUP);
            change_each(operator, &map, add)?;
            let partial = |failure| if map.is_empty() { failure } else { added(failure) };
            let mut members = change_each(operator, &others, replace).map_err(partial)?;
            members.extend(change_each(operator, &map, swap).map_err(partial)?);
            (serde_json::json!(members), format!(" in {}", count_of_groups(members.len())))
        }
        None => (serde_json::json!(replace(operator, &operator.cluster()?)?), String::new()),
    };
    if json {
        return print_json(&members, out);
    }
    Ok(writeln!(out, "node {new} has replaced node {old}{place}")?)
}

/// Refuses to work against the cluster's own replacements. Returns whether one of them is the same.
fn check_spares(operator: &Operator, old: NodeId, new: NodeId, json: bool) -> Result<bool, String> {
    // The command reports a cluster that does not respond later, with more detail.
    let of_all = operator.groups_health().ok().flatten().map(|(_, health)| health);
    let health = of_all.or_else(|| Some(operator.cluster_health().ok()?.1)).unwrap_or_default();
    if let Some(other) = health.successors.get(&old).filter(|other| **other != new) {
        return Err(format!(
            "node {other} is already taking over the data groups of node {old}; run `raftctl shard drain \
             {old}` instead"
        ));
    }
    if let Some(other) = health.lent_data.get(&old).filter(|other| **other != new) {
        if health.successors.get(other) == Some(&old) {
            return Err(format!(
                "node {old} is getting its data groups back; run `raftctl health --wait` first"
            ));
        }
        note(&format!("warning: node {other} keeps the data groups that node {old} has lent to it"), json);
    }
    let mut pairs = health.stand_ins.iter().chain(&health.successors).filter(|(_, it)| **it == new);
    match (pairs.clone().any(|(node, _)| *node == old), pairs.next()) {
        (false, Some((other, _))) => Err(format!("node {new} is replacing node {other}; use another node")),
        (is_same, _) => Ok(is_same),
    }
}

/// A voter is a learner while the cluster repairs its disk. The repair can end at any time, so both facts
/// come from one response.
fn is_due_a_vote(operator: &Operator, learner: NodeId) -> Result<bool, Failure> {
    let (cluster, health) = operator.cluster_health()?;
    let is_awaited: bool = health.awaited_voters.values().any(|nodes| nodes.contains(&learner));
    Ok(is_awaited || cluster.members.voters.contains(&learner))
}

/// Adding such a node again would cancel its promotion.
fn check_new(operator: &Operator, cluster: &Cluster, new: NodeId) -> Result<(), Failure> {
    let is_awaited = |health: HealthReport| health.awaited_voters.values().any(|nodes| nodes.contains(&new));
    match cluster.members.learners.contains(&new) && is_awaited(operator.cluster_health()?.1) {
        true => {
            Err(Failure::Refused(format!("node {new} already awaits a vote of its own; use another node")))
        }
        false => Ok(()),
    }
}

/// Returns the changes that add the new node as a learner, give it the priority of the old node, and swap the
/// two. So the number of voters stays the same, and an interrupted command can be repeated.
fn plan(
    cluster: &Cluster,
    (old, new): (NodeId, NodeId),
    address: &str,
    is_heir: bool,
) -> Result<[MembersChange; 3], String> {
    let members: &Members = &cluster.members;
    if !members.addresses.contains_key(&old) {
        return Err(format!("node {old} is not a member of the cluster"));
    }
    if members.witnesses.contains(&old) {
        return Err(format!("node {old} is a witness; use `member add --witness` and `member remove`"));
    }
    let promote = if members.voters.contains(&old) { vec![new] } else { Vec::new() };
    // As a spare, the new node may already have the vote of the old one. After a timeout, no record says so.
    let has_vote: bool = !members.voters.contains(&old) && members.voters.contains(&new);
    if has_vote && !is_heir {
        return Err(format!(
            "node {new} is already a voter; if it has replaced node {old}, run `raftctl member remove {old}`"
        ));
    }
    let has_taken_over: bool = has_vote && members.addresses.get(&new).is_some_and(|known| known == address);
    let priorities = members.priorities.get(&old).map(|priority| (new, *priority)).into_iter().collect();
    let learners = (!has_taken_over).then(|| (new, address.to_owned())).into_iter().collect();
    let has_old_address: bool = members.addresses.get(&old).is_some_and(|it| is_same_address(it, address));
    let force: bool = has_old_address && !works(cluster, old);
    Ok([
        MembersChange { learners, force, ..MembersChange::default() },
        MembersChange { priorities, ..MembersChange::default() },
        MembersChange { promote, remove: vec![old], ..MembersChange::default() },
    ])
}

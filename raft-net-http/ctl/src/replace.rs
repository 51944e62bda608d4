//! The command `member replace`.

use std::io::Write;

use clap::ArgMatches;
use raft_actor::{shards::MAP_GROUP, types::NodeId};
use raft_actor_client::{
    Cluster, HealthReport, Operator, changes::MembersChange, groups::count_of_groups, status::Members,
};

use crate::{
    Failure,
    flags::{member_address, node},
    groups::change_each,
    preflight::{Groups, Scope, check_changes, checked_groups},
    progress::{Progress, has_caught_up},
    status::print_json,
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
    let health = operator.groups_health().ok().flatten().map(|(_, health)| health);
    if health.or_else(|| Some(operator.cluster_health().ok()?.1)).is_some_and(|it| is_awaited(&it, new)) {
        return Err(Failure::Refused(format!(
            "node {new} already awaits a vote of its own; use another node"
        )));
    }
    let progress = Progress::new(json);
    let plan = |cluster: &Cluster| plan(&cluster.members, old, new, &address);
    let added = |failure: Failure| {
        failure.after(&format!("node {new} was added, but node {old} is still needed; keep its files"))
    };
    let replace = |operator: &Operator, _: &Cluster| -> Result<Members, Failure> {
        // A voter is a learner while the cluster repairs its disk, so both facts must be from one moment.
        let (cluster, health) = operator.cluster_health()?;
        let [add, prioritize, mut swap] = plan(&cluster).map_err(Failure::Refused)?;
        if is_awaited(&health, old) {
            swap.promote = vec![new];
        }
        operator.change_members(&add)?;
        operator.change_members(&prioritize).map_err(|error| added(error.into()))?;
        progress.wait(operator, new, |cluster| has_caught_up(cluster, new))?;
        operator.change_members(&swap).map_err(|error| added(error.into()))
    };
    let check = |group: &Cluster| check_changes(group, &plan(group)?);
    let (members, place) = match checked_groups(operator, flags, Scope::WithMember(old), check)? {
        Some(groups) => {
            // In a sharded cluster, a node needs the group of the map for as long as it runs any other group.
            let (map, others): (Groups, Groups) =
                groups.into_iter().partition(|(group, _)| *group == MAP_GROUP);
            change_each(operator, &map, |operator, map| {
                Ok(operator.change_members(&plan(map).map_err(Failure::Refused)?[0])?)
            })?;
            let partial = |failure| if map.is_empty() { failure } else { added(failure) };
            let mut members = change_each(operator, &others, replace).map_err(partial)?;
            members.extend(change_each(operator, &map, replace).map_err(partial)?);
            (serde_json::json!(members), format!(" in {}", count_of_groups(members.len())))
        }
        None => (serde_json::json!(replace(operator, &operator.cluster()?)?), String::new()),
    };
    if json {
        return print_json(&members, out);
    }
    Ok(writeln!(out, "node {new} has replaced node {old}{place}")?)
}

fn is_awaited(health: &HealthReport, node: NodeId) -> bool {
    health.awaited_voters.values().any(|nodes| nodes.contains(&node))
}

/// Returns the changes that add the new node as a learner, give it the priority of the old node, and swap the
/// two. So the number of voters stays the same, and an interrupted command can be repeated.
fn plan(members: &Members, old: NodeId, new: NodeId, address: &str) -> Result<[MembersChange; 3], String> {
    if !members.addresses.contains_key(&old) {
        return Err(format!("node {old} is not a member of the cluster"));
    }
    if members.witnesses.contains(&old) {
        return Err(format!("node {old} is a witness; use `member add --witness` and `member remove`"));
    }
    let priorities = members.priorities.get(&old).map(|priority| (new, *priority)).into_iter().collect();
    let promote = if members.voters.contains(&old) { vec![new] } else { Vec::new() };
    Ok([
        MembersChange { learners: [(new, address.to_owned())].into(), ..MembersChange::default() },
        MembersChange { priorities, ..MembersChange::default() },
        MembersChange { promote, remove: vec![old], ..MembersChange::default() },
    ])
}

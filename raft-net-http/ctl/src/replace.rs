//! The command `member replace`.

use std::io::Write;

use clap::ArgMatches;
use raft_actor::{shards::MAP_GROUP, status::PeerState, types::NodeId};
use raft_actor_client::{
    Cluster, Operator, changes::MembersChange, groups::count_of_groups, status::Members,
};

use crate::{
    Failure,
    commands::node,
    groups::change_each,
    members::{Groups, Progress, all_groups, groups_of},
    status::print_json,
};

pub(crate) fn run(
    operator: &Operator,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let (old, new) = (node(flags), NodeId(flags.get_one("new").copied().unwrap_or_default()));
    let address = flags.get_one::<String>("address").cloned().unwrap_or_default();
    if old == new {
        return Err(Failure::Refused(format!(
            "the new node needs another id; to keep the id, remove node {old} and add it again"
        )));
    }
    let progress = Progress::default();
    let replace = |operator: &Operator, cluster: &Cluster| {
        replace(operator, &cluster.members, old, (new, &address), &progress)
    };
    let (members, place) = match all_groups(operator, flags)? {
        Some(groups) => {
            // In a sharded cluster, a node needs the group of the map for as long as it runs any other group.
            let (map, others): (Groups, Groups) =
                groups_of(old, groups)?.into_iter().partition(|(group, _)| *group == MAP_GROUP);
            change_each(operator, &map, |operator, map| {
                add_successor(operator, &map.members, old, (new, &address))
            })?;
            let mut members = change_each(operator, &others, replace)?;
            members.extend(change_each(operator, &map, replace)?);
            (serde_json::json!(members), format!(" in {}", count_of_groups(members.len())))
        }
        None => (serde_json::json!(replace(operator, &operator.cluster()?)?), String::new()),
    };
    if json {
        return print_json(&members, out);
    }
    Ok(writeln!(out, "node {new} has replaced node {old}{place}")?)
}

/// Adds the new node as a learner. When it has caught up, a single change gives it the vote of the old node.
/// So the number of voters stays the same, and an interrupted command can be repeated.
fn replace(
    operator: &Operator,
    members: &Members,
    old: NodeId,
    (new, address): (NodeId, &str),
    progress: &Progress,
) -> Result<Members, Failure> {
    add_successor(operator, members, old, (new, address))?;
    progress.wait(operator, new, |cluster| {
        cluster.problem(new).is_none()
            && cluster.progress(new).is_some_and(|peer| peer.state == PeerState::Replicate)
    });
    let promote = if members.voters.contains(&old) { vec![new] } else { Vec::new() };
    Ok(operator.change_members(&MembersChange { promote, remove: vec![old], ..MembersChange::default() })?)
}

/// Adds the new node as a learner, with the priority of the old node.
fn add_successor(
    operator: &Operator,
    members: &Members,
    old: NodeId,
    (new, address): (NodeId, &str),
) -> Result<(), Failure> {
    if !members.addresses.contains_key(&old) {
        return Err(Failure::Refused(format!("node {old} is not a member of the cluster")));
    }
    if members.witnesses.contains(&old) {
        return Err(Failure::Refused(format!(
            "node {old} is a witness; use `member add --witness` and `member remove`"
        )));
    }
    let learners = [(new, address.to_owned())].into();
    operator.change_members(&MembersChange { learners, ..MembersChange::default() })?;
    if let Some(priority) = members.priorities.get(&old) {
        let priorities = [(new, *priority)].into();
        operator.change_members(&MembersChange { priorities, ..MembersChange::default() })?;
    }
    Ok(())
}

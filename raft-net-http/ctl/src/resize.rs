//! The command `resize`. With shards, the [planner](crate::placement) carries it out.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    io::Write,
};

use clap::{Arg, ArgMatches, Command};
use raft_actor::NodeId;
use raft_actor_client::{Cluster, HealthReport, Operator, changes::MembersChange, status::Members};

use crate::{
    Failure,
    flags::{group, integer, invalid, node_ids, switch},
    groups::change_each,
    placement::{self, NO_WANTED_SIZE, in_loans, name_nodes, pin_voters},
    preflight::{Scope, check_changes, checked_groups, is_sharded, works},
    status::print_json,
};

pub(crate) fn command() -> Command {
    let voters = Arg::new("voters").required(true).value_parser(integer::<usize>(1..=999));
    let remove = Arg::new("remove").long("remove").num_args(1..).value_delimiter(',').value_name("ID");
    Command::new("resize")
        .about("Give each group this number of voters, and record it as the wanted number")
        .after_help("From then on, the recorded number counts instead of that in the setting `voters`.")
        .arg(voters.help("Number of voters. With shards, it is also the number of replicas of each shard"))
        .arg(remove.help("Nodes that leave the cluster. Other nodes take over what is still needed"))
        .arg(switch("dry-run", "Print the plan, and change nothing"))
}

/// `whole` ignores `--group`.
pub(crate) fn run(
    (operator, whole): (&Operator, &Operator),
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let size: usize = flags.get_one("voters").copied().unwrap_or_default();
    let removed: BTreeSet<NodeId> = node_ids(flags, "remove")?.into_iter().collect();
    if group(flags).is_some() && !removed.is_empty() {
        return Err(invalid("--remove", &"a node leaves all groups; omit `--group`"));
    }
    if is_sharded(whole)? {
        return placement::resize(whole, size, removed, flags, json, out);
    }
    let operator: &Operator = &through_member(operator);
    let plan = |cluster: &Cluster| plan(cluster, size, &removed);
    let resize = |operator: &Operator, cluster: &Cluster| -> Result<(serde_json::Value, String), Failure> {
        let change: MembersChange = plan(cluster).map_err(Failure::Refused)?;
        let health: HealthReport = check_health(operator, &removed)?;
        let planned: Vec<NodeId> = cluster.after(&change).members.voters;
        if flags.get_flag("dry-run") {
            return Ok((serde_json::json!(change), format!("the voters would be {}", name_nodes(&planned))));
        }
        let guarded = guarded(change, &cluster.members, &in_loans(&health));
        let members: Members = carry_out(operator, cluster, &guarded, size)?;
        // A node that has removed itself may not have heard of that yet.
        let voters = if members.voters == cluster.members.voters { &planned } else { &members.voters };
        Ok((serde_json::json!(members), format!("the voters are {}", name_nodes(voters))))
    };
    let (result, text, clusters) = match checked_groups(operator, flags, Scope::All, |it| plan(it).map(drop))?
    {
        Some(groups) => {
            let results = change_each(operator, &groups, resize)?;
            let lines = crate::groups::lines(results.iter().map(|(id, (_, text))| (*id, text.clone())));
            let results = BTreeMap::from_iter(results.into_iter().map(|(id, (result, _))| (id, result)));
            (serde_json::json!(results), lines.join("\n"), Vec::from_iter(groups.into_values()))
        }
        None => {
            let cluster: Cluster = operator.cluster()?;
            let (result, text) = resize(operator, &cluster)?;
            (result, text, vec![cluster])
        }
    };
    if json {
        return print_json(&result, out);
    }
    writeln!(out, "{text}")?;
    let is_member = |node: &NodeId| clusters.iter().any(|it| it.members.addresses.contains_key(node));
    let (removed, strangers): (Vec<NodeId>, Vec<NodeId>) = removed.iter().copied().partition(is_member);
    strangers.iter().try_for_each(|node| writeln!(out, "node {node} is not a member of the cluster"))?;
    if !removed.is_empty() && !flags.get_flag("dry-run") {
        writeln!(out, "the cluster no longer needs {0}; stop {0}", name_nodes(&removed))?;
    }
    Ok(())
}

/// If the command is repeated, the first address can be that of a node that it has removed.
fn through_member(operator: &Operator) -> Operator {
    let is_member =
        |it: &Operator| it.cluster().is_ok_and(|it| it.members.addresses.contains_key(&it.collected_by));
    match operator.cluster() {
        Ok(cluster) if !cluster.members.addresses.contains_key(&cluster.collected_by) => {
            operator.each_node().into_iter().find(is_member).unwrap_or_else(|| operator.clone())
        }
        _ => operator.clone(),
    }
}

fn check_health(operator: &Operator, removed: &BTreeSet<NodeId>) -> Result<HealthReport, Failure> {
    let (_, health) = operator.cluster_health()?;
    if health.wanted_voters.is_empty() {
        return Err(Failure::Refused(NO_WANTED_SIZE.to_owned()));
    }
    // A learner that awaits a vote would add to the voters later.
    match health.awaited_voters.values().flatten().find(|node| !removed.contains(node)) {
        Some(node) => {
            Err(Failure::Refused(format!("node {node} awaits its vote; wait for it, start it, or remove it")))
        }
        None => Ok(health),
    }
}

fn guarded(change: MembersChange, members: &Members, in_loans: &BTreeSet<NodeId>) -> MembersChange {
    if change == MembersChange::default() {
        return change;
    }
    pin_voters(change, members.voters.iter().copied(), &members.priorities, in_loans)
}

/// Keeps the lower number in force during the change, so that the leader promotes no spares by itself.
fn carry_out(
    operator: &Operator,
    cluster: &Cluster,
    change: &MembersChange,
    size: usize,
) -> Result<Members, Failure> {
    if size > cluster.members.voters.len() {
        operator.change_members(change)?;
        let recorded = operator.want_voters(size as u64);
        return recorded.map_err(|error| Failure::from(error).after("the voters have changed"));
    }
    let members: Members = operator.want_voters(size as u64)?;
    if *change == MembersChange::default() {
        return Ok(members);
    }
    operator.change_members(change).map_err(|error| Failure::from(error).after("the number is recorded"))
}

/// Returns the change that leaves `size` voters. A voter stays if it can.
fn plan(cluster: &Cluster, size: usize, removed: &BTreeSet<NodeId>) -> Result<MembersChange, String> {
    let members: &Members = &cluster.members;
    if !members.addresses.contains_key(&cluster.collected_by) {
        return Err(format!("node {} is not a member; pass another one in `--node`", cluster.collected_by));
    }
    if cluster.leader.is_none() {
        return Err(format!("the members can't change without a leader. {}", cluster.summary));
    }
    let priority = |node: &NodeId| members.priorities.get(node).copied().unwrap_or(1);
    let is_voter = |node: &NodeId| members.voters.contains(node);
    let can_vote = |node: &NodeId| is_voter(node) || (works(cluster, *node) && priority(node) > 0);
    let mut nodes: Vec<NodeId> =
        members.addresses.keys().copied().filter(|node| !removed.contains(node) && can_vote(node)).collect();
    if nodes.len() < size {
        return Err(format!(
            "only {} of {size} voters are available; first start more nodes, and let them join",
            nodes.len()
        ));
    }
    nodes.sort_by_key(|node| {
        let is_full: bool = !members.witnesses.contains(node);
        let is_leader: bool = cluster.leader == Some(*node);
        Reverse((is_voter(node), works(cluster, *node), is_full, priority(node), is_leader))
    });
    let (voters, others): (&[NodeId], &[NodeId]) = nodes.split_at(size);
    let change = MembersChange {
        promote: voters.iter().copied().filter(|node| !is_voter(node)).collect(),
        demote: others.iter().copied().filter(is_voter).collect(),
        remove: removed.iter().copied().filter(|node| members.addresses.contains_key(node)).collect(),
        ..MembersChange::default()
    };
    check_changes(cluster, std::slice::from_ref(&change)).map(|()| change)
}

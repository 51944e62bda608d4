//! The commands `member add`, `promote`, `demote`, `remove`, `move` and `priority`.
//!
//! If the program has several Raft groups, they change all groups of the node, unless `--group` names one.

use std::{
    io::{self, Write},
    slice,
};

use clap::ArgMatches;
use raft_actor::shards::MAP_GROUP;
use raft_actor_client::{Cluster, Operator, changes::MembersChange, groups::count_of_groups};

use crate::{
    Failure,
    flags::{group, member_address, node},
    groups::change_each,
    preflight::{Groups, Scope, check_changes, checked_groups},
    progress::{Progress, is_settled},
    replace,
    status::print_json,
    terminal::note,
};

const CHECK_SIZES: &str = "`raftctl health` shows whether a group lacks voters afterwards";

pub(crate) fn run(
    operator: &Operator,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let Some((command, flags)) = flags.subcommand() else { return Ok(()) };
    if command == "replace" {
        return replace::run(operator, flags, json, out);
    }
    let (node, (change, done)) = (node(flags), change_of(command, flags, member_address(flags)?));
    let waits = command == "add" && !flags.get_flag("learner") && !flags.get_flag("no-wait");
    let progress = Progress::new(json);
    let wait_for_vote = |operator: &Operator| {
        progress.wait(operator, node, |cluster| cluster.members.voters.contains(&node) && is_settled(cluster))
    };
    let has_vote = format!("node {node} has caught up, and is a voter now");
    let scope = if command == "add" { Scope::WithoutVoter(node) } else { Scope::WithMember(node) };
    let check = |group: &Cluster| check_changes(group, slice::from_ref(&change));
    if let Some(groups) = checked_groups(operator, flags, scope, check)? {
        if groups.values().any(|group| leaves_no_spare(group, &change)) {
            note(&format!("without node {node}, a group stops if another voter fails"), json);
        }
        if command == "remove" && groups.values().any(|group| group.members.voters.contains(&node)) {
            note(&format!("this does not replace node {node}; {CHECK_SIZES}"), json);
        }
        let change_group = |operator: &Operator, _: &Cluster| {
            let members = operator.change_members(&change)?;
            if waits { wait_for_vote(operator) } else { Ok(members) }
        };
        // In a sharded cluster, the other nodes can reach a node's shards only while it is in the group of
        // the map. So remove it from that group last, and only if it has left all others.
        let (last, first): (Groups, Groups) =
            groups.into_iter().partition(|(group, _)| command == "remove" && *group == MAP_GROUP);
        let mut members = change_each(operator, &first, change_group)?;
        members.extend(change_each(operator, &last, change_group).map_err(|failure| match first.len() {
            0 => failure,
            count => failure.after(&format!("node {node} has already left {}", count_of_groups(count))),
        })?);
        if json {
            return print_json(&members, out);
        }
        return Ok(writeln!(
            out,
            "{}: {}",
            count_of_groups(members.len()),
            if waits { has_vote } else { done }
        )?);
    }
    if ["remove", "demote"].contains(&command) && leaves_no_spare(&operator.cluster()?, &change) {
        note(&format!("without node {node}, the cluster stops if another voter fails"), json);
    }
    let members = operator.change_members(&change)?;
    if json {
        return print_json(&if waits { wait_for_vote(operator)? } else { members }, out);
    }
    let printed: io::Result<()> = writeln!(out, "{done}");
    if waits {
        // The cluster promotes the node even if this command is interrupted.
        wait_for_vote(operator)?;
        writeln!(out, "{has_vote}")?;
    }
    Ok(printed?)
}

/// Returns the change that a command asks for, and the words that report its success.
fn change_of(command: &str, flags: &ArgMatches, address: String) -> (MembersChange, String) {
    let node = node(flags);
    let (mut change, is_learner) = (MembersChange::default(), command == "add" && flags.get_flag("learner"));
    change.force = ["remove", "demote"].contains(&command) && flags.get_flag("force");
    let done = match command {
        "add" => {
            let kind = match (is_learner, flags.get_flag("witness")) {
                (true, _) => &mut change.learners,
                (_, true) => &mut change.witnesses,
                _ => &mut change.voters,
            };
            kind.insert(node, address);
            format!("node {node} was added as a learner")
        }
        "promote" => {
            change.promote.push(node);
            format!("node {node} is a voter now")
        }
        "demote" => {
            change.demote.push(node);
            format!("node {node} is a learner now")
        }
        "remove" => {
            change.remove.push(node);
            match group(flags) {
                Some(group) => format!("node {node} was removed from group {group}"),
                None => format!("node {node} was removed; stop its process, if it still runs"),
            }
        }
        "move" => {
            change.addresses.insert(node, address.clone());
            format!("node {node} has the address {address} now")
        }
        _ => {
            let priority = flags.get_one::<u8>("priority").copied().unwrap_or_default();
            change.priorities.insert(node, priority);
            format!("node {node} has priority {priority} now")
        }
    };
    (change, done)
}

/// Returns whether a change takes a vote away, so that the cluster stops as soon as another voter fails.
fn leaves_no_spare(cluster: &Cluster, change: &MembersChange) -> bool {
    let after = cluster.after(change);
    let takes_vote = after.members.voters.len() < cluster.members.voters.len();
    cluster.leader.is_some() && takes_vote && after.failures_tolerated(None) == Some(0)
}

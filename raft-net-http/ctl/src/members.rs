//! The commands `member add`, `promote`, `demote`, `remove`, `move` and `priority`.
//!
//! If the program has several Raft groups, they change all groups of the node, unless `--group` names one.

use std::{
    collections::BTreeMap,
    io::{IsTerminal, Write, stderr},
    sync::{Mutex, PoisonError},
    thread,
    time::Duration,
};

use clap::ArgMatches;
use raft_actor::{
    shards::MAP_GROUP,
    types::{GroupId, NodeId},
};
use raft_actor_client::{
    Cluster, Operator, changes::MembersChange, cluster::Problem, groups::count_of_groups,
};

use crate::{
    Failure,
    commands::{group, node},
    groups::change_each,
    replace,
    status::print_json,
};

/// How often a command looks at a new node.
const CHECK_EVERY: Duration = Duration::from_millis(500);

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
    let (node, (change, done)) = (node(flags), change_of(command, flags));
    let waits = command == "add" && !json && !flags.get_flag("learner") && !flags.get_flag("no-wait");
    let progress = Progress::default();
    let wait_for_vote =
        |operator: &Operator| progress.wait(operator, node, |cluster| cluster.members.voters.contains(&node));
    let has_vote = format!("node {node} has caught up, and is a voter now");
    if let Some(groups) = all_groups(operator, flags)? {
        let groups =
            if command == "add" { groups_without_voter(node, groups)? } else { groups_of(node, groups)? };
        if groups.values().any(|group| leaves_no_spare(group, &change)) {
            eprintln!("without node {node}, a group stops if another voter fails");
        }
        let change_group = |operator: &Operator, _: &Cluster| {
            let members = operator.change_members(&change)?;
            if waits {
                wait_for_vote(operator);
            }
            Ok(members)
        };
        // In a sharded cluster, the other nodes can reach a node's shards only while it is in the group of
        // the map. So remove it from that group last, and only if it has left all others.
        let (last, first): (Groups, Groups) =
            groups.into_iter().partition(|(group, _)| command == "remove" && *group == MAP_GROUP);
        let mut members = change_each(operator, &first, change_group)?;
        members.extend(change_each(operator, &last, change_group)?);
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
        eprintln!("without node {node}, the cluster stops if another voter fails");
    }
    let members = operator.change_members(&change)?;
    if json {
        return print_json(&members, out);
    }
    writeln!(out, "{done}")?;
    if waits {
        // The cluster promotes the node even if this command is interrupted.
        wait_for_vote(operator);
        writeln!(out, "{has_vote}")?;
    }
    Ok(())
}

/// Returns the change that a command asks for, and the words that report its success.
fn change_of(command: &str, flags: &ArgMatches) -> (MembersChange, String) {
    let node = node(flags);
    let address = || flags.get_one::<String>("address").cloned().unwrap_or_default();
    let (mut change, is_learner) = (MembersChange::default(), command == "add" && flags.get_flag("learner"));
    change.force = ["remove", "demote"].contains(&command) && flags.get_flag("force");
    let done = match command {
        "add" => {
            let kind = match (is_learner, flags.get_flag("witness")) {
                (true, _) => &mut change.learners,
                (_, true) => &mut change.witnesses,
                _ => &mut change.voters,
            };
            kind.insert(node, address());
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
            change.addresses.insert(node, address());
            format!("node {node} has the address {} now", address())
        }
        _ => {
            let priority = flags.get_one::<u8>("priority").copied().unwrap_or_default();
            change.priorities.insert(node, priority);
            format!("node {node} has priority {priority} now")
        }
    };
    (change, done)
}

pub(crate) type Groups = BTreeMap<GroupId, Cluster>;

/// Returns all groups if the program has several and the command line names none.
pub(crate) fn all_groups(operator: &Operator, flags: &ArgMatches) -> Result<Option<Groups>, Failure> {
    match group(flags) {
        Some(_) => Ok(None),
        None => Ok(operator.groups()?.map(|overview| overview.groups)),
    }
}

/// Returns the groups that have this member.
pub(crate) fn groups_of(node: NodeId, mut groups: Groups) -> Result<Groups, Failure> {
    groups.retain(|_, group| group.members.addresses.contains_key(&node));
    if groups.is_empty() {
        return Err(Failure::Refused(format!("node {node} is not a member of any group")));
    }
    Ok(groups)
}

fn groups_without_voter(node: NodeId, mut groups: Groups) -> Result<Groups, Failure> {
    groups.retain(|_, group| !group.members.voters.contains(&node));
    if groups.is_empty() {
        return Err(Failure::Refused(format!("node {node} is already a member of every group")));
    }
    Ok(groups)
}

/// Returns whether a change takes a vote away, so that the cluster stops as soon as another voter fails.
fn leaves_no_spare(cluster: &Cluster, change: &MembersChange) -> bool {
    let after = cluster.after(change);
    let takes_vote = after.members.voters.len() < cluster.members.voters.len();
    cluster.leader.is_some() && takes_vote && after.failures_tolerated(None) == Some(0)
}

/// Shows on standard error how far a new node is. All groups share the last line, so they don't repeat it.
#[derive(Default)]
pub(crate) struct Progress(Mutex<String>);

impl Progress {
    /// Shows the progress of `node` until the cluster meets a condition.
    pub(crate) fn wait(&self, operator: &Operator, node: NodeId, is_done: impl Fn(&Cluster) -> bool) {
        let is_terminal = stderr().is_terminal();
        loop {
            // An error means that no node responds at the moment.
            if let Ok(cluster) = operator.cluster() {
                if is_done(&cluster) {
                    break;
                }
                let progress = progress(&cluster, node, is_terminal);
                let mut shown = self.0.lock().unwrap_or_else(PoisonError::into_inner);
                if is_terminal {
                    eprint!("\r\x1b[K{progress}");
                } else if progress != *shown {
                    eprintln!("{progress}");
                }
                *shown = progress;
            }
            thread::sleep(CHECK_EVERY);
        }
        if is_terminal {
            eprint!("\r\x1b[K");
        }
    }
}

fn progress(cluster: &Cluster, node: NodeId, with_numbers: bool) -> String {
    if cluster.problem(node) == Some(Problem::Silent) {
        return format!("waiting for node {node}: if it does not run yet, start it with the setting `join`");
    }
    match cluster.progress(node) {
        Some(progress) if with_numbers => match progress.snapshot {
            Some(snapshot) => {
                let percent = snapshot.bytes * 100 / snapshot.size_bytes.max(1);
                format!("node {node} is catching up: it has received {percent} % of a snapshot")
            }
            None => format!("node {node} is catching up: it is {} entries behind", progress.lag),
        },
        _ => format!("node {node} is catching up"),
    }
}

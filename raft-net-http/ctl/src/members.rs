//! The commands `member add`, `promote`, `demote`, `remove`, `move` and `priority`.
//!
//! If the program has several Raft groups, they change all groups of the node, unless `--group` names one.

use std::{
    io::{IsTerminal, Write, stderr},
    slice,
    sync::{Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};

use clap::ArgMatches;
use raft_actor::{shards::MAP_GROUP, status::PeerState, types::NodeId};
use raft_actor_client::{
    Cluster, Operator, changes::MembersChange, cluster::Problem, groups::count_of_groups, status::Members,
};

use crate::{
    Failure,
    commands::{group, node},
    groups::change_each,
    preflight::{Groups, Scope, check_changes, checked_groups},
    replace,
    status::print_json,
};

/// How often a command looks at a new node.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// A command stops waiting if no node responds for this long, or if nobody promotes a node that is ready.
const STALLED_AFTER: Duration = Duration::from_secs(60);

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
    let waits = command == "add" && !flags.get_flag("learner") && !flags.get_flag("no-wait");
    let progress = Progress::default();
    let wait_for_vote = |operator: &Operator| {
        progress.wait(operator, node, |cluster| cluster.members.voters.contains(&node) && is_settled(cluster))
    };
    let has_vote = format!("node {node} has caught up, and is a voter now");
    let scope = if command == "add" { Scope::WithoutVoter(node) } else { Scope::WithMember(node) };
    let check = |group: &Cluster| check_changes(group, slice::from_ref(&change));
    if let Some(groups) = checked_groups(operator, flags, scope, check)? {
        if groups.values().any(|group| leaves_no_spare(group, &change)) {
            eprintln!("without node {node}, a group stops if another voter fails");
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
        eprintln!("without node {node}, the cluster stops if another voter fails");
    }
    let members = operator.change_members(&change)?;
    if json {
        return print_json(&if waits { wait_for_vote(operator)? } else { members }, out);
    }
    writeln!(out, "{done}")?;
    if waits {
        // The cluster promotes the node even if this command is interrupted.
        wait_for_vote(operator)?;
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

/// Returns whether the member list is final and committed.
fn is_settled(cluster: &Cluster) -> bool {
    let Members { outgoing, log_id, .. } = &cluster.members;
    let mut statuses = cluster.nodes.values().filter_map(|node| node.status.as_ref());
    outgoing.is_empty() && statuses.any(|it| it.members.log_id == *log_id && it.commit_index >= log_id.index)
}

pub(crate) fn has_caught_up(cluster: &Cluster, node: NodeId) -> bool {
    cluster.problem(node).is_none()
        && cluster.progress(node).is_some_and(|peer| {
            peer.state == PeerState::Replicate && peer.match_index >= cluster.members.log_id.index
        })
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
    /// Shows the progress of the added `node` until the cluster meets a condition. Returns its members then.
    pub(crate) fn wait(
        &self,
        operator: &Operator,
        node: NodeId,
        is_done: impl Fn(&Cluster) -> bool,
    ) -> Result<Members, Failure> {
        let (is_terminal, mut last_busy, mut was_member) = (stderr().is_terminal(), Instant::now(), false);
        let outcome = loop {
            let cluster = operator.cluster();
            if let Ok(cluster) = &cluster {
                if is_done(cluster) {
                    break Ok(cluster.members.clone());
                }
                let is_member = cluster.members.addresses.contains_key(&node);
                if was_member && !is_member && cluster.leader.is_some() && is_settled(cluster) {
                    break Err("another command has removed it".to_owned());
                }
                was_member |= is_member;
                if is_member && !has_caught_up(cluster, node) {
                    last_busy = Instant::now();
                }
                let progress = progress(cluster, node, is_terminal);
                let mut shown = self.0.lock().unwrap_or_else(PoisonError::into_inner);
                // A long line wraps, so rewriting it would fill the terminal.
                match is_terminal {
                    _ if progress == *shown => {}
                    true => eprint!("\r\x1b[K{progress}"),
                    false => eprintln!("{progress}"),
                }
                *shown = progress;
            }
            if last_busy.elapsed() > STALLED_AFTER {
                break Err(cluster.map_or_else(
                    |error| error.to_string(),
                    |_| "the leader does not promote it".to_owned(),
                ));
            }
            thread::sleep(CHECK_EVERY);
        };
        if is_terminal {
            eprint!("\r\x1b[K");
        }
        outcome.map_err(|reason| Failure::Incomplete {
            message: format!("node {node} was added, but {reason}; check `raftctl status`, then repeat this"),
            is_unknown: true,
        })
    }
}

fn progress(cluster: &Cluster, node: NodeId, with_numbers: bool) -> String {
    let report = cluster.nodes.get(&node);
    let error = report.and_then(|report| match &report.status {
        Some(it) => it.failure.as_ref().or(it.refusal.as_ref()).or(it.replication_error.as_ref()),
        None => report.error.as_ref(),
    });
    // The text can come from any server at that address.
    let error = error.map(|error| error.replace(char::is_control, " "));
    match (cluster.problem(node), error) {
        // A sharded node starts its replica when the map lists it.
        (Some(Problem::Silent), error)
            if !error.as_ref().is_some_and(|it| it.ends_with("run this group")) =>
        {
            return format!(
                "waiting for node {node}: {}; it must run with the setting `join`, and the address must be \
                 its `peer_address` if it has one (`raftctl member move {node} ADDRESS` corrects it)",
                error.as_deref().unwrap_or("it does not respond to the leader")
            );
        }
        (Some(_), Some(error)) => return format!("waiting for node {node}: {error}"),
        _ => {}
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

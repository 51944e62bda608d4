//! The phrases and number formats that all descriptions share.

use std::collections::BTreeSet;

use raft_actor::{
    status::{Cause, GroupHealth, Health, Impact},
    types::NodeId,
};

pub(crate) fn describe_group(group: &GroupHealth) -> Option<String> {
    let leaderless = group.leader.is_none().then(|| describe_leader(group));
    let of_nodes = group.problems.iter().map(|(node, problem)| describe(*problem, &[*node]));
    let sentences: Vec<String> =
        leaderless.into_iter().chain(of_nodes).chain(missing_voters(group)).collect();
    (!sentences.is_empty()).then(|| sentences.join(" "))
}

pub(crate) fn describe_leader(group: &GroupHealth) -> String {
    match (group.leader, group.followed_leader) {
        (Some(leader), _) => format!("Node {leader} leads."),
        (None, Some(leader)) => format!("Node {leader} leads, according to a follower."),
        (None, None) => "There is no leader.".to_owned(),
    }
}

/// `error` says why the node that has collected the statuses could not ask the leader.
pub(crate) fn unasked_leader(error: Option<&String>) -> String {
    let error = error.map(|it| format!(" ({})", it.replace(char::is_control, " "))).unwrap_or_default();
    format!("Writes may work, but this check can't reach the leader{error}.")
}

pub(crate) fn missing_voters(group: &GroupHealth) -> Option<String> {
    match group.missing_voters {
        0 => None,
        1 => Some("A voter is missing.".to_owned()),
        count => Some(format!("{count} voters are missing.")),
    }
}

/// Names each alarm once, as in "Alarm: store full."
pub(crate) fn alarms(health: &Health) -> BTreeSet<String> {
    let sentences = health.alarms.keys().map(|alarm| {
        let kind = if alarm.impact == Impact::Warning { "Warning" } else { "Alarm" };
        format!("{kind}: {}.", alarm.name.replace(|c: char| !c.is_alphanumeric(), " "))
    });
    sentences.collect()
}

pub(crate) fn describe(problem: Cause, nodes: &[NodeId]) -> String {
    let (one, several) = phrases(problem);
    match nodes {
        [node] => format!("Node {node} {one}."),
        _ => format!("Nodes {} {several}.", list(nodes)),
    }
}

/// Describes a problem of one node, and of several nodes.
pub(crate) fn phrases(problem: Cause) -> (&'static str, &'static str) {
    match problem {
        Cause::Silent => ("does not respond", "do not respond"),
        Cause::Failed => ("has stopped after an error", "have stopped after an error"),
        Cause::Rejected => ("is rejected by the others", "are rejected by the others"),
        Cause::CannotReplicate => ("cannot apply the log", "cannot apply the log"),
        Cause::DiskStalled => ("waits for its disk", "wait for their disks"),
        Cause::Fenced => {
            ("has lost log entries, and does not vote yet", "have lost log entries, and do not vote yet")
        }
        Cause::CatchingUp => ("is catching up", "are catching up"),
        Cause::NotStarted => ("has not started its replica", "have not started their replicas"),
        Cause::Stopping => ("is shutting down", "are shutting down"),
        Cause::LostData => (
            "is rejected for an empty or wrong data directory",
            "are rejected for empty or wrong data directories",
        ),
        Cause::OtherCluster => ("belongs to another cluster", "belong to another cluster"),
        Cause::NoContact => ("has no contact with the leader", "have no contact with the leader"),
        Cause::ApplyStalled => ("waits for its state machine", "wait for their state machines"),
        Cause::ReplicationStalled => ("stores no new entries", "store no new entries"),
        Cause::Storage => ("has a storage problem", "have storage problems"),
        Cause::Partitioned => ("cannot reach another voter", "cannot reach all other voters"),
        Cause::Disputed => ("has met a second cluster", "have met a second cluster"),
        Cause::Diverged => ("has diverged", "have diverged"),
        _ => ("has a problem", "have problems"),
    }
}

/// Returns "2", "2 and 3", or "2, 3 and 5".
pub(crate) fn list(nodes: &[impl ToString]) -> String {
    let names: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    match names.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
        None => String::new(),
    }
}

pub(crate) fn number(count: usize) -> String {
    let words = ["no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten"];
    words.get(count).map_or_else(|| count.to_string(), |word| (*word).to_owned())
}

/// Formats a number with commas: 9,216.
pub(crate) fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut grouped = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

/// Formats a time span in milliseconds.
pub(crate) fn span(milliseconds: u64) -> String {
    match milliseconds {
        0..1000 => format!("{milliseconds} ms"),
        1000..10_000 => format!("{}.{} s", milliseconds / 1000, milliseconds % 1000 / 100),
        10_000..120_000 => format!("{} s", milliseconds / 1000),
        _ => format!("{} min", milliseconds / 60_000),
    }
}

/// Formats a number of bytes.
pub(crate) fn size(bytes: u64) -> String {
    match bytes {
        0..1000 => format!("{bytes} bytes"),
        1000..1_000_000 => format!("{} KB", bytes / 1000),
        _ => format!("{} MB", grouped(bytes / 1_000_000)),
    }
}

//! Says in plain words how a cluster is.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use raft_actor::{
    status::{Cause, Health, Impact},
    types::NodeId,
};
use serde::{Deserialize, Serialize};

use crate::{cluster::Cluster, describe::advice};

/// The state of a cluster in a few short sentences.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Who leads, and which nodes have problems.
    pub headline: String,
    /// What this means for the cluster.
    pub meaning: String,
    /// What to do, if the cluster needs help.
    pub advice: String,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [&self.headline, &self.meaning, &self.advice];
        f.write_str(
            &parts
                .map(String::as_str)
                .into_iter()
                .filter(|part| !part.is_empty())
                .collect::<Vec<_>>()
                .join(" "),
        )
    }
}

/// Describes the state of a cluster: who leads, which nodes have problems, and how many more nodes may fail.
/// If the cluster accepts no writes, also says what to do.
pub fn summary(cluster: &Cluster) -> Summary {
    summarize(cluster, &Health::of(&cluster.evidence()))
}

/// `health` contains only the group of `cluster`.
pub(crate) fn summarize(cluster: &Cluster, health: &Health) -> Summary {
    let asked = cluster.collected_by;
    let group = health.groups.values().next().cloned().unwrap_or_default();
    if cluster.members.voters.is_empty() && group.problems.is_empty() {
        return Summary {
            headline: format!("Node {asked} has not joined a cluster yet."),
            advice: "Add it through one of the members.".to_owned(),
            ..Summary::default()
        };
    }
    let (mut headline, mut meaning) = (Vec::new(), Vec::new());
    if !cluster.members.addresses.contains_key(&asked) && !group.problems.contains_key(&asked) {
        headline.push(format!("Node {asked} is not a member of the cluster, so its data may be old."));
    }
    headline.push(match group.leader {
        Some(leader) => format!("Node {leader} leads."),
        None => "There is no leader.".to_owned(),
    });
    let mut problems: BTreeMap<Cause, Vec<NodeId>> = BTreeMap::new();
    group.problems.iter().for_each(|(node, cause)| problems.entry(*cause).or_default().push(*node));
    headline.extend(problems.iter().map(|(cause, nodes)| describe(*cause, nodes)));
    headline.extend(alarms(health));
    meaning.extend(waiting_version(cluster));
    let advice = advice::for_quorum(&group);
    match health.failures_tolerated() {
        Some(spare) if problems.is_empty() && meaning.is_empty() => {
            headline.push(spare_nodes(cluster, spare, false))
        }
        Some(spare) => meaning.push(spare_nodes(cluster, spare, !problems.is_empty())),
        None if group.leader.is_some() || !problems.keys().copied().all(advice::is_down) => {
            meaning.push("Writes fail.".to_owned());
        }
        None if advice.is_some() => meaning.push("No acknowledged write is lost.".to_owned()),
        None => meaning.push("An election usually takes less than a second.".to_owned()),
    }
    Summary { headline: headline.join(" "), meaning: meaning.join(" "), advice: advice.unwrap_or_default() }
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
        Cause::CannotReplicate => {
            ("cannot read the data of the leader", "cannot read the data of the leader")
        }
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
        _ => ("has a problem", "have problems"),
    }
}

/// If some nodes can apply a newer version of the application, names those that cannot.
fn waiting_version(cluster: &Cluster) -> Option<String> {
    let members = &cluster.members;
    let version_of = |node: &NodeId| Some(cluster.nodes.get(node)?.status.as_ref()?.version);
    let full = || members.addresses.keys().copied().filter(|node| !members.witnesses.contains(node));
    let newest = full().filter_map(|node| version_of(&node)).max()?;
    let older: Vec<NodeId> = full().filter(|node| version_of(node).is_none_or(|it| it < newest)).collect();
    let is_waiting = newest > members.version && !older.is_empty();
    let nodes = if older.len() == 1 { "node" } else { "nodes" };
    is_waiting.then(|| format!("Version {newest} of the application waits for {nodes} {}.", list(&older)))
}

fn spare_nodes(cluster: &Cluster, spare: usize, has_problems: bool) -> String {
    let more = if has_problems { " more" } else { "" };
    match spare {
        _ if cluster.members.voters.len() == 1 => "If it fails, the cluster stops.".to_owned(),
        0 => "If another voter fails, the cluster stops.".to_owned(),
        1 => format!("The cluster can lose one{more} node."),
        count => format!("The cluster can lose {}{more} nodes.", number(count)),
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

#[cfg(test)]
pub(crate) mod tests;

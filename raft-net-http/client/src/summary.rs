//! Says in plain words how a cluster is.

use std::{collections::BTreeMap, fmt};

use raft_actor::types::NodeId;
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Problem};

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
    let asked = cluster.collected_by;
    if cluster.members.voters.is_empty() {
        return Summary {
            headline: format!("Node {asked} has not joined a cluster yet."),
            advice: "Add it through one of the members.".to_owned(),
            ..Summary::default()
        };
    }
    let (mut headline, mut meaning) = (Vec::new(), Vec::new());
    if !cluster.members.addresses.contains_key(&asked) {
        headline.push(format!("Node {asked} is not a member of the cluster, so its data may be old."));
    }
    headline.push(match cluster.leader {
        Some(leader) => format!("Node {leader} leads."),
        None => "There is no leader.".to_owned(),
    });
    let mut problems: BTreeMap<Problem, Vec<NodeId>> = BTreeMap::new();
    for node in cluster.members.addresses.keys() {
        if let Some(problem) = cluster.problem(*node) {
            problems.entry(problem).or_default().push(*node);
        }
    }
    headline.extend(problems.iter().map(|(problem, nodes)| describe(*problem, nodes)));
    meaning.extend(waiting_version(cluster));
    let mut advice = String::new();
    if cluster.leader.is_none() {
        match missing_nodes(cluster) {
            Some(missing) => {
                meaning.push("No acknowledged write is lost.".to_owned());
                advice = missing;
            }
            None => meaning.push("An election usually takes less than a second.".to_owned()),
        }
    } else if problems.is_empty() && meaning.is_empty() {
        headline.push(spare_nodes(cluster, false));
    } else {
        meaning.push(spare_nodes(cluster, !problems.is_empty()));
    }
    Summary { headline: headline.join(" "), meaning: meaning.join(" "), advice }
}

/// If too few voters respond to elect a leader, says which nodes to start.
fn missing_nodes(cluster: &Cluster) -> Option<String> {
    let silent = |node: &&NodeId| cluster.problem(**node) == Some(Problem::Silent);
    let voters = &cluster.members.voters;
    let silent: Vec<NodeId> = voters.iter().filter(silent).copied().collect();
    let missing = (voters.len() / 2 + 1).saturating_sub(voters.len() - silent.len());
    Some(match (missing, silent.as_slice()) {
        (0, _) => return None,
        (_, [node]) => format!("Start node {node} with its data."),
        (1, nodes) => format!("Start any one of the nodes {} with its data.", list(nodes)),
        (all, nodes) if all == nodes.len() => format!("Start the nodes {} with their data.", list(nodes)),
        (some, nodes) => format!("Start any {} of the nodes {} with their data.", number(some), list(nodes)),
    })
}

pub(crate) fn describe(problem: Problem, nodes: &[NodeId]) -> String {
    let (one, several) = phrases(problem);
    match nodes {
        [node] => format!("Node {node} {one}."),
        _ => format!("Nodes {} {several}.", list(nodes)),
    }
}

/// Describes a problem of one node, and of several nodes.
pub(crate) fn phrases(problem: Problem) -> (&'static str, &'static str) {
    match problem {
        Problem::Silent => ("does not respond", "do not respond"),
        Problem::Failed => ("has stopped after an error", "have stopped after an error"),
        Problem::Rejected => ("is rejected by the others", "are rejected by the others"),
        Problem::CannotReplicate => {
            ("cannot read the data of the leader", "cannot read the data of the leader")
        }
        Problem::DiskStalled => ("waits for its disk", "wait for their disks"),
        Problem::Fenced => {
            ("has lost log entries, and does not vote yet", "have lost log entries, and do not vote yet")
        }
        Problem::CatchingUp => ("is catching up", "are catching up"),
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

fn spare_nodes(cluster: &Cluster, has_problems: bool) -> String {
    let more = if has_problems { " more" } else { "" };
    match cluster.failures_tolerated(None) {
        _ if cluster.members.voters.len() == 1 => "If it fails, the cluster stops.".to_owned(),
        None | Some(0) => "If another voter fails, the cluster stops.".to_owned(),
        Some(1) => format!("The cluster can lose one{more} node."),
        Some(count) => format!("The cluster can lose {}{more} nodes.", number(count)),
    }
}

/// Returns "2", "2 and 3", or "2, 3 and 5".
pub(crate) fn list(nodes: &[NodeId]) -> String {
    let names: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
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

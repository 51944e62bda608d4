//! Says in plain words how a cluster is.

use std::{collections::BTreeMap, fmt};

use raft_actor::{
    status::{Cause, Health},
    types::NodeId,
};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::Cluster,
    describe::{
        advice,
        phrases::{alarms, describe, describe_leader, list, missing_voters, number, unasked_leader},
    },
};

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
            advice: "If it had data, check that its volume is mounted. Otherwise, add it through one of the \
                     members. Only if no cluster exists yet, create it with `raftctl init`."
                .to_owned(),
            ..Summary::default()
        };
    }
    let (mut headline, mut meaning) = (Vec::new(), Vec::new());
    if !cluster.members.addresses.contains_key(&asked) && !group.problems.contains_key(&asked) {
        headline.push(format!("Node {asked} is not a member of the cluster, so its data may be old."));
    }
    headline.push(describe_leader(&group));
    let mut problems: BTreeMap<Cause, Vec<NodeId>> = BTreeMap::new();
    group.problems.iter().for_each(|(node, cause)| problems.entry(*cause).or_default().push(*node));
    headline.extend(problems.iter().map(|(cause, nodes)| describe(*cause, nodes)));
    headline.extend(missing_voters(&group));
    headline.extend(alarms(health));
    meaning.extend(waiting_version(cluster));
    let advice = advice::for_quorum(&group);
    match health.failures_tolerated() {
        Some(spare) if problems.is_empty() && meaning.is_empty() => {
            headline.push(spare_nodes(cluster, spare, false))
        }
        Some(spare) => meaning.push(spare_nodes(cluster, spare, !problems.is_empty())),
        None if let Some(leader) = group.followed_leader => {
            meaning.push(unasked_leader(cluster.nodes.get(&leader).and_then(|it| it.error.as_ref())));
        }
        None if group.leader.is_some() || !problems.keys().copied().all(advice::is_down) => {
            meaning.push("Writes fail.".to_owned());
        }
        None if advice.is_some() => {
            meaning.push("No acknowledged write is lost if a quorum returns with its data.".to_owned());
        }
        None => {
            meaning.push("An election usually takes less than a second.".to_owned());
            meaning.extend(empty_voters(cluster));
        }
    }
    Summary { headline: headline.join(" "), meaning: meaning.join(" "), advice: advice.unwrap_or_default() }
}

/// The vote of an empty node with `join` may not count, because it may have lost its disk.
fn empty_voters(cluster: &Cluster) -> Option<String> {
    let status = |node: &NodeId| cluster.nodes.get(node)?.status.as_ref();
    let is_empty = |node: &NodeId| status(node).is_some_and(|it| it.members.voters.is_empty());
    let empty = Vec::from_iter(cluster.members.voters.iter().copied().filter(is_empty));
    (!empty.is_empty()).then(|| {
        format!(
            "These voters have no data: {}. If this lasts, check their volumes. Only to create or restore a \
             cluster, start all initial members with the same options.",
            list(&empty)
        )
    })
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
        _ if cluster.members.voters.len() == 1 => "If this node fails, the cluster stops.".to_owned(),
        0 => "If another voter fails, the cluster stops.".to_owned(),
        1 => format!("The cluster can lose one{more} node."),
        count => format!("The cluster can lose {}{more} nodes.", number(count)),
    }
}

#[cfg(test)]
pub(crate) mod tests;

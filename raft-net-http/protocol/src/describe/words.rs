//! Describes each node of a cluster in plain words, and says what happens if an operator changes it.

use std::collections::BTreeMap;

use raft_actor::{
    status::{Cause, GroupHealth},
    types::{ClusterId, GroupId, NodeId, Role, Term},
};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::Cluster,
    describe::{
        phrases::{grouped, number, phrases},
        story::Sentence,
        summary::Summary,
    },
    status::NodeStatus,
};

/// The data of an `event: words`: everything that the dashboard says about a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("DashboardState", "ClusterView"))]
pub struct Words {
    /// The id of the cluster.
    pub cluster_id: ClusterId,
    /// The node that sends this.
    pub collected_by: NodeId,
    /// The leader, if there is one.
    pub leader: Option<NodeId>,
    /// The term of that leader, or else the highest one.
    pub term: Term,
    /// The state of the whole cluster.
    pub summary: Summary,
    /// How fast the cluster works.
    #[serde(flatten)]
    pub pace: Pace,
    /// All members.
    pub nodes: BTreeMap<NodeId, NodeWords>,
    /// What has happened, from the latest event to the earliest.
    pub story: Vec<Sentence>,
    /// Whether the page can stop nodes. See [`Fault`](crate::changes::Fault).
    pub has_faults: bool,
    /// The Raft groups that this node runs. Empty if the program has a single group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<GroupId>,
}

/// How fast a cluster works.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("Throughput"))]
pub struct Pace {
    /// How many entries the cluster commits per second.
    pub entries_per_second: u64,
    /// How long writes take, or `None` if there were none in the last second.
    pub write_times: Option<WriteTimes>,
}

/// The average time from the moment at which the leader receives a write, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("WriteLatency"))]
pub struct WriteTimes {
    /// Until the write is on the leader's disk.
    pub flush_us: u64,
    /// Until a majority has the write on disk.
    pub commit_us: u64,
    /// Until the write is applied, and the client has its answer.
    pub apply_us: u64,
}

/// Describes one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("NodeView"))]
pub struct NodeWords {
    /// The address at which the other nodes reach this one.
    pub address: String,
    /// The role in one word, such as "follower" or "learner". Empty if the node does not respond.
    pub role: String,
    /// The state, such as "up to date" or "9,216 entries behind".
    pub state: String,
    /// Whether the state needs attention.
    pub has_problem: bool,
    /// Explains the problem or a special setting.
    pub note: Option<String>,
    /// What an operator can do with the node.
    pub actions: Vec<Action>,
}

/// A change that an operator can make.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Action {
    /// What to do.
    pub kind: ActionKind,
    /// The text of the button.
    pub label: String,
    /// What will happen.
    pub effect: String,
    /// The reason why the action is unavailable, or `None` if it is available.
    pub obstacle: Option<String>,
}

/// The kind of an [`Action`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ActionKind {
    /// Transfers leadership to the node.
    Lead,
    /// Makes a learner a voter.
    Promote,
    /// Removes the node from the cluster.
    Remove,
}

fn entries(count: u64) -> String {
    if count == 1 { "1 entry".to_owned() } else { format!("{} entries", grouped(count)) }
}

/// Returns the verdict that follows from the statuses alone.
pub fn verdict(cluster: &Cluster) -> (Summary, GroupHealth) {
    (crate::summary(cluster), cluster.health())
}

impl Words {
    /// Describes a cluster with this verdict, which alone decides who leads. `story` is what has happened.
    pub fn new(
        cluster: &Cluster,
        mut summary: Summary,
        health: &GroupHealth,
        pace: Pace,
        story: Vec<Sentence>,
    ) -> Words {
        if pace.entries_per_second > 0 {
            let space = if summary.meaning.is_empty() { "" } else { " " };
            summary
                .meaning
                .push_str(&format!("{space}It commits {} per second.", entries(pace.entries_per_second)));
        }
        if let Some(times) = pace.write_times {
            let (ms, tenths) = (times.apply_us / 1000, times.apply_us % 1000 / 100);
            summary.meaning.push_str(&format!(" A write takes {ms}.{tenths} ms on average."));
        }
        let cluster = &Cluster { leader: health.leader.or(health.followed_leader), ..cluster.clone() };
        let statuses = || cluster.nodes.values().filter_map(|node| node.status.as_ref());
        let led = statuses().filter(|status| status.leader.is_some() && status.leader == cluster.leader);
        let term = led.map(|status| status.term).max().or_else(|| statuses().map(|status| status.term).max());
        let nodes = cluster.members.addresses.keys().map(|node| {
            (
                *node,
                NodeWords::new(cluster, *node, health.problems.get(node).copied(), pace.entries_per_second),
            )
        });
        Words {
            cluster_id: cluster.cluster_id,
            collected_by: cluster.collected_by,
            leader: cluster.leader,
            term: term.unwrap_or_default(),
            summary,
            pace,
            nodes: nodes.collect(),
            story,
            has_faults: false,
            groups: Vec::new(),
        }
    }
}

impl NodeWords {
    fn new(cluster: &Cluster, node: NodeId, problem: Option<Cause>, entries_per_second: u64) -> NodeWords {
        let status = cluster.nodes.get(&node).and_then(|node| node.status.as_ref());
        // The statuses are newer than the verdict, and a leader does not always know that it was replaced.
        let problem: Option<Cause> = problem.or(status.is_none().then_some(Cause::Silent));
        let is_unconfirmed: bool =
            status.is_some_and(|it| it.role == Role::Leader) && cluster.leader != Some(node);
        let state = match problem {
            None if cluster.leader == Some(node) => format!("{}/s", entries(entries_per_second)),
            None if is_unconfirmed => "claims to lead".to_owned(),
            _ => state(cluster, node, status, problem),
        };
        NodeWords {
            address: cluster.members.addresses.get(&node).cloned().unwrap_or_default(),
            role: match status {
                Some(_) if is_unconfirmed => "unconfirmed".to_owned(),
                Some(status) => role(cluster, status),
                None => String::new(),
            },
            state,
            has_problem: problem.is_some(),
            note: note(cluster, node),
            actions: actions(cluster, node),
        }
    }
}

/// Returns the role of a node in one word.
pub fn role(cluster: &Cluster, status: &NodeStatus) -> String {
    match status.role {
        Role::Follower if cluster.members.learners.contains(&status.id) => "learner".to_owned(),
        Role::Follower if cluster.members.witnesses.contains(&status.id) => "witness".to_owned(),
        role => role.to_string(),
    }
}

fn state(cluster: &Cluster, node: NodeId, status: Option<&NodeStatus>, problem: Option<Cause>) -> String {
    let progress = cluster.progress(node);
    match (problem, status) {
        (Some(Cause::CatchingUp), _) => match progress.map(|progress| (progress.snapshot, progress.lag)) {
            Some((Some(snapshot), _)) => {
                let percent = snapshot.bytes * 100 / snapshot.size_bytes.max(1);
                format!("receives a snapshot, {percent} %")
            }
            Some((None, lag @ 1..)) => format!("{} behind", entries(lag)),
            _ => "is catching up".to_owned(),
        },
        (Some(Cause::Silent), _) if cluster.leader.is_some() && cluster.members.learners.contains(&node) => {
            "has no vote, and is silent".to_owned()
        }
        (Some(Cause::LostData), _) => "lacks its data".to_owned(),
        (Some(Cause::Fenced), _) => "does not vote yet".to_owned(),
        (Some(problem), _) => phrases(problem).0.to_owned(),
        (None, Some(status)) if cluster.leader.is_none() => match (status.role, status.voted_for) {
            (Role::Candidate, _) => "asks for votes".to_owned(),
            (_, Some(candidate)) if candidate != node => format!("voted for node {candidate}"),
            _ => "waits for a leader".to_owned(),
        },
        _ => "up to date".to_owned(),
    }
}

/// Describes a problem or a special setting of a node.
pub fn note(cluster: &Cluster, node: NodeId) -> Option<String> {
    let report = cluster.nodes.get(&node)?;
    let Some(status) = &report.status else { return report.error.clone() };
    let problem = status.failure.as_ref().or(status.refusal.as_ref()).or(status.replication_error.as_ref());
    let hangs =
        || status.disk_hangs_for_ms.map(|for_ms| format!("its disk has not responded for {for_ms} ms"));
    let fenced = || {
        let fence = status.fence?;
        Some(format!(
            "has lost log entries; does not vote until its log has an entry from a term after {fence}"
        ))
    };
    let priority = || Some(format!("has priority {}", cluster.members.priorities.get(&node)?));
    problem.cloned().or_else(hangs).or_else(fenced).or_else(priority)
}

fn actions(cluster: &Cluster, node: NodeId) -> Vec<Action> {
    let members = &cluster.members;
    let is_leader = cluster.leader == Some(node);
    let mut actions = Vec::new();
    if members.learners.contains(&node) {
        actions.push(promote(cluster, node));
    } else if !is_leader {
        actions.push(lead(cluster, node));
    }
    actions.push(remove(cluster, node));
    if cluster.leader.is_none() {
        for action in &mut actions {
            action.obstacle = Some("This needs a leader.".to_owned());
        }
    }
    actions
}

fn lead(cluster: &Cluster, node: NodeId) -> Action {
    let before = cluster.leader.map(|leader| format!(" from node {leader}")).unwrap_or_default();
    let members = &cluster.members;
    let obstacle = match cluster.cause(node) {
        _ if members.witnesses.contains(&node) => {
            Some("A witness has no data, so it cannot lead.".to_owned())
        }
        _ if members.priorities.get(&node) == Some(&0) => {
            Some("The priority of this node is 0, so it never leads.".to_owned())
        }
        Some(Cause::CatchingUp) => Some("It can lead as soon as it has caught up.".to_owned()),
        Some(problem) => Some(format!("It cannot lead, because it {}.", phrases(problem).0)),
        None => None,
    };
    Action {
        kind: ActionKind::Lead,
        label: "Make leader".to_owned(),
        effect: format!("Node {node} takes over{before}. Writes wait for a moment, and none is lost."),
        obstacle,
    }
}

fn promote(cluster: &Cluster, node: NodeId) -> Action {
    let problem = cluster.cause(node);
    let voters = cluster.members.voters.len() + 1;
    Action {
        kind: ActionKind::Promote,
        label: "Make voter".to_owned(),
        effect: format!("Node {node} gets a vote. Then the cluster has {} voters.", number(voters)),
        obstacle: problem.map(|problem| match problem {
            Cause::CatchingUp => "It can vote as soon as it has caught up.".to_owned(),
            problem => format!("It cannot vote yet, because it {}.", phrases(problem).0),
        }),
    }
}

fn remove(cluster: &Cluster, node: NodeId) -> Action {
    let mut effect = vec![format!("Node {node} leaves the cluster.")];
    let mut obstacle = None;
    let voters = &cluster.members.voters;
    if voters.contains(&node) {
        match cluster.failures_tolerated(Some(node)) {
            _ if voters.len() == 1 => obstacle = Some("It is the only voter.".to_owned()),
            None => {
                obstacle =
                    Some(format!("Without node {node}, too few voters respond, so the cluster would stop."));
            }
            Some(0) => effect.push("After that, the cluster stops if another voter fails.".to_owned()),
            Some(1) => effect.push("After that, the cluster can lose one node.".to_owned()),
            Some(count) => effect.push(format!("After that, the cluster can lose {} nodes.", number(count))),
        }
        if cluster.leader == Some(node) {
            effect.push("Another node becomes the leader.".to_owned());
        }
    }
    effect.push("Stop its process afterwards.".to_owned());
    Action { kind: ActionKind::Remove, label: "Remove".to_owned(), effect: effect.join(" "), obstacle }
}

#[cfg(test)]
mod tests;

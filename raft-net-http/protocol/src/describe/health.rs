//! The verdict of the [health model](Health) as JSON, with the next step for each problem.

use std::collections::{BTreeMap, BTreeSet};

use raft_actor::{
    internal::ProblemKind,
    shards::MAP_GROUP,
    status::{ArchiveStatus, Cause, Evidence, GroupHealth, Health},
    types::{ClusterId, GroupId, NodeId, ShardId},
};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::{Cluster, NodeReport},
    describe::{
        advice::{self, Replacement},
        comparison,
        phrases::{describe_group, list, phrases},
        summary::{Summary, summarize},
    },
    placeholder::Placeholder,
};

/// The field `health` of `GET /raft/v1/cluster` and `GET /raft/v1/groups`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HealthReport {
    /// The verdict in plain words.
    pub summary: Summary,
    /// See [`Health::is_healthy`].
    pub is_healthy: bool,
    /// See [`Health::is_working`].
    pub is_working: bool,
    /// See [`Health::failures_tolerated`].
    pub failures_tolerated: Option<usize>,
    /// Everything that needs attention.
    pub problems: Vec<Finding>,
    /// A short description of each group that has problems.
    pub groups: BTreeMap<GroupId, String>,
    /// The framework's version on each node that has responded, or `None` for a node that is older than
    /// 0.1.3.
    #[serde(default)]
    pub framework_versions: BTreeMap<NodeId, Option<String>>,
    /// An id of the executable on each node that has responded. Copies of an executable have the same id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub builds: BTreeMap<NodeId, String>,
    /// The groups whose states in memory have replicas of different builds. This is public only for
    /// `raftctl`.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub groups_with_builds: BTreeSet<GroupId>,
    /// What each node that [archives its log](raft_actor::Config::log_archive) knows about the archive.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub archives: BTreeMap<NodeId, ArchiveStatus>,
    /// The [awaited voters](raft_actor::status::GroupHealth::awaited_voters) of each group that has any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub awaited_voters: BTreeMap<GroupId, BTreeSet<NodeId>>,
    /// The [wanted number of voters](raft_actor::Status::wanted_voters) of each group whose leader reports
    /// it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub wanted_voters: BTreeMap<GroupId, u64>,
    /// The [stand-ins](GroupHealth::stand_ins) of group 0.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stand_ins: BTreeMap<NodeId, NodeId>,
    /// Its [successors](GroupHealth::successors).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub successors: BTreeMap<NodeId, NodeId>,
    /// Its [loans of data groups](GroupHealth::lent_data).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lent_data: BTreeMap<NodeId, NodeId>,
    /// See [`Health::unavailable_shards`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unavailable_shards: BTreeSet<ShardId>,
    /// The [missing shards](Evidence::missing_shards) of all groups.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub missing_shards: BTreeSet<ShardId>,
}

/// A problem, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// The name of a [`Cause`], of an alarm or of a [notice](Evidence::notices), or of another finding
    /// such as `no_quorum`. "Problems of health" in the book lists them all.
    pub name: String,
    /// The nodes that have the problem.
    pub nodes: Vec<NodeId>,
    /// One line that describes the problem and the next step.
    pub message: String,
}

impl Finding {
    fn new(name: &str, nodes: Vec<NodeId>, message: &str) -> Finding {
        // Alarms and errors can contain any text, and tools print this to a terminal.
        Finding { name: name.to_owned(), nodes, message: message.replace(char::is_control, " ") }
    }

    fn of_nodes(name: &str, nodes: &BTreeSet<NodeId>, message: &str) -> Finding {
        let nodes = Vec::from_iter(nodes.iter().copied());
        let subject = if nodes.len() == 1 { "Node" } else { "Nodes" };
        let message = format!("{subject} {}: {message}", list(&nodes));
        Finding::new(name, nodes, &message)
    }
}

impl HealthReport {
    pub(crate) fn new(
        summary: Summary,
        health: &Health,
        evidence: &BTreeMap<NodeId, Evidence>,
    ) -> HealthReport {
        let mut without_quorum: BTreeMap<String, Vec<GroupId>> = BTreeMap::new();
        let mut groups = BTreeMap::new();
        let is_sharded = evidence.values().any(|node| node.layout.is_some());
        for (id, group) in &health.groups {
            let mut group = group.clone();
            group.problems.iter_mut().for_each(|(node, cause)| *cause = root_cause(health, *node, *cause));
            groups.extend(describe_group(&group).map(|text| (*id, text)));
            let empty = advice::for_empty_group(&group).filter(|_| is_sharded && *id != MAP_GROUP);
            if let Some(advice) =
                advice::for_quorum(&group).or(empty).filter(|advice| *advice != summary.advice)
            {
                without_quorum.entry(advice).or_default().push(*id);
            }
        }
        let mut problems = Vec::new();
        for (advice, groups) in without_quorum {
            let subject = if groups.len() == 1 { "group" } else { "groups" };
            let message = format!("There is no quorum in {subject} {}. {advice}", list(&groups));
            problems.push(Finding::new(ProblemKind::NoQuorum.name(), Vec::new(), &message));
        }
        problems.extend(missing_voters(health, evidence));
        problems.extend(comparisons(health));
        let mut causes =
            Vec::from_iter(causes(health).into_iter().filter(|((it, _), _)| *it != Cause::Diverged));
        causes.sort_by_key(|((cause, node), groups)| (*cause, led_group(*node, groups, health).is_none()));
        problems.extend(causes.iter().map(|(problem, groups)| finding(*problem, groups, health, evidence)));
        if !problems.is_empty() {
            problems.extend(waiting_repair(health, evidence));
        }
        problems.extend(successions(health));
        problems.extend(unfit_nodes(health));
        problems.extend(voters_without_priority(health));
        let alarms = health.alarms.iter();
        problems.extend(alarms.map(|(alarm, nodes)| Finding::of_nodes(&alarm.name, nodes, &alarm.message)));
        problems.extend(notices(evidence));
        let awaited = health.groups.iter().map(|(id, group)| (*id, group.awaited_voters.clone()));
        let wanted = health.groups.iter().map(|(id, group)| (*id, group.wanted_voters));
        HealthReport {
            summary,
            is_healthy: health.is_healthy(),
            is_working: health.is_working(),
            failures_tolerated: health.failures_tolerated(),
            problems,
            groups,
            // Evidence that was derived from statuses has no version, whatever the node runs.
            framework_versions: BTreeMap::new(),
            builds: BTreeMap::new(),
            groups_with_builds: groups_with_builds(health, evidence),
            archives: BTreeMap::new(),
            awaited_voters: awaited.filter(|(_, nodes)| !nodes.is_empty()).collect(),
            wanted_voters: wanted.filter(|(_, count)| *count > 0).collect(),
            stand_ins: health.groups.values().flat_map(|it| it.stand_ins.clone()).collect(),
            successors: health.groups.values().flat_map(|it| it.successors.clone()).collect(),
            lent_data: health.groups.values().flat_map(|it| it.lent_data.clone()).collect(),
            unavailable_shards: health.unavailable_shards.clone(),
            missing_shards: evidence.values().flat_map(|it| &it.missing_shards).copied().collect(),
        }
    }
}

fn groups_with_builds(health: &Health, evidence: &BTreeMap<NodeId, Evidence>) -> BTreeSet<GroupId> {
    let replicas = evidence.values().flat_map(|node| &node.groups);
    replicas
        .filter(|(id, it)| it.compares_builds && health.groups.contains_key(id))
        .map(|(id, _)| *id)
        .collect()
}

impl Cluster {
    /// Combines the reports of all nodes. Uses the members and the leader that the newest report names.
    pub fn new(cluster_id: ClusterId, collected_by: NodeId, nodes: BTreeMap<NodeId, NodeReport>) -> Cluster {
        let statuses = || nodes.values().filter_map(|node| node.status.as_ref());
        let newest = statuses().map(|status| &status.members).max_by_key(|members| members.log_id);
        let members = newest.cloned().unwrap_or_default();
        let term = statuses().map(|status| status.term).max();
        let leader = statuses().filter(|status| Some(status.term) == term).find_map(|status| status.leader);
        let mut cluster = Cluster {
            summary: String::new(),
            is_healthy: false,
            cluster_id,
            collected_by,
            leader,
            members,
            nodes,
        };
        cluster.judge(&cluster.evidence());
        cluster
    }

    /// Replaces the verdict with one that is based on `evidence`, which has more detail than the reports. It
    /// must contain only this group.
    pub fn judge(&mut self, evidence: &BTreeMap<NodeId, Evidence>) -> HealthReport {
        let health = Health::of(evidence);
        HealthReport::new(self.adopt(&health), &health, evidence)
    }

    pub(crate) fn adopt(&mut self, health: &Health) -> Summary {
        let leader = health.groups.values().find_map(|group| self.nodes.get(&group.leader?)?.status.as_ref());
        if let Some(leader) = leader {
            (self.leader, self.members) = (Some(leader.id), leader.members.clone());
        }
        let summary = summarize(self, health);
        (self.is_healthy, self.summary) = (health.is_healthy(), summary.to_string());
        summary
    }
}

/// Returns one of `groups` that the node leads. Followers that can't apply an entry only wait, and their
/// leader names the remedy.
fn led_group(node: NodeId, groups: &[GroupId], health: &Health) -> Option<GroupId> {
    groups.iter().copied().find(|id| health.groups[id].leader == Some(node))
}

/// Describes the cause that a node has in these groups.
fn finding(
    (cause, node): (Cause, NodeId),
    groups: &[GroupId],
    health: &Health,
    evidence: &BTreeMap<NodeId, Evidence>,
) -> Finding {
    let status = |group: &GroupId| evidence.get(&node).and_then(|evidence| evidence.groups.get(group));
    if groups.iter().all(|id| advice::heals_by_itself(cause, node, &health.groups[id], status(id))) {
        let problem: &str = if cause == Cause::LostData { "has lost its data" } else { phrases(cause).0 };
        let mut message =
            format!("Node {node} {problem}. This heals by itself. Keep the other nodes running.");
        if cause == Cause::LostData {
            // A successor stops asking to join while its predecessor responds.
            message += " If it has started while its old machine was running, restart it.";
        }
        return Finding::new(ProblemKind::SelfRepair.name(), vec![node], &message);
    }
    let affected = || health.groups.values().filter(|it| it.problems.contains_key(&node));
    let is_sharded = evidence.values().any(|node| node.layout.is_some());
    let main = health.groups.get(&MAP_GROUP);
    let leader = main.and_then(|main| evidence.get(&main.leader?)?.groups.get(&MAP_GROUP));
    let has_successor = main.is_some_and(|main| main.successors.contains_key(&node));
    let has_spare = |(id, group): (&GroupId, &GroupHealth)| match *id {
        _ if !group.problems.contains_key(&node) => true,
        MAP_GROUP if is_sharded && !group.members.is_voter(node) => true,
        MAP_GROUP => {
            group.members.is_voter(node) && !group.members.is_witness(node) && !group.spares.is_empty()
        }
        _ => leader.is_some_and(|leader| !leader.vacant_nodes.is_empty()),
    };
    let replacement = if affected().any(|group| !group.is_writable) {
        Replacement::Impossible
    } else if has_successor {
        Replacement::Successor
    } else if cause == Cause::Silent && !health.is_only_learner(node) && health.groups.iter().all(has_spare) {
        Replacement::Spare { is_sharded }
    } else if affected().all(|group| group.self_repair) {
        Replacement::SelfRepair { is_sharded }
    } else if is_sharded {
        Replacement::Sharded
    } else {
        Replacement::Plain
    };
    let group = led_group(node, groups, health).unwrap_or(groups[0]);
    let detail = status(&group).and_then(|status| advice::detail(cause, status));
    let detail = detail.map(|detail| format!(": {}", detail.trim_end_matches('.'))).unwrap_or_default();
    // A placeholder is a learner, too, but stands for a node that the cluster needs.
    let is_needless = health.is_only_learner(node) && Placeholder::of(node).is_none();
    let (place, advice) = match is_needless && !omits_groups(evidence) {
        true => (" has no vote, and", advice::for_learner(cause, node, replacement, is_sharded)),
        false => ("", advice::for_node(cause, node, replacement)),
    };
    let mut message = format!("Node {node}{place} {}{detail}. {advice}", phrases(cause).0);
    if matches!(replacement, Replacement::Impossible)
        && cause == Cause::LostData
        && status(&MAP_GROUP).is_some_and(|it| it.last_log_id.index.0 > 1)
    {
        message += " If this is its former volume, don't empty it, but follow \"A volume that returns\" in \
                    the book.";
    }
    Finding::new(cause.name(), vec![node], &message)
}

/// Advice that is right for one group can thin out the others.
fn omits_groups(evidence: &BTreeMap<NodeId, Evidence>) -> bool {
    evidence.values().any(|node| node.omits_groups)
}

/// Returns one finding for all groups that lack the same number of voters.
fn missing_voters(health: &Health, evidence: &BTreeMap<NodeId, Evidence>) -> impl Iterator<Item = Finding> {
    let is_sharded = evidence.values().any(|node| node.layout.is_some());
    let mut short: BTreeMap<(bool, usize, u64), Vec<GroupId>> = BTreeMap::new();
    for (id, group) in health.groups.iter().filter(|(_, group)| group.missing_voters > 0) {
        let voters = group.members.voters().len() + group.awaited_voters.len();
        short.entry((is_sharded && *id != MAP_GROUP, voters, group.wanted_voters)).or_default().push(*id);
    }
    let is_only_group = health.groups.keys().eq([&MAP_GROUP]) && !is_sharded && !omits_groups(evidence);
    short.into_iter().map(move |((holds_shards, voters, wanted), groups)| {
        let (subject, option) = match groups[..] {
            _ if is_only_group => ("The cluster has".to_owned(), String::new()),
            [group] => (format!("Group {group} has"), format!(" --group {group}")),
            _ => (format!("Groups {} have", list(&groups)), " --group ID".to_owned()),
        };
        let step = match holds_shards {
            true => "Run `raftctl shard spread`".to_owned(),
            false => format!(
                "Add nodes. Unless they get a vote by themselves, run `raftctl resize {wanted}{option}`"
            ),
        };
        let message = format!(
            "{subject} {voters} of {wanted} voters. {step}. To accept fewer, pass that number to `raftctl \
             resize{option}`."
        );
        Finding::new(ProblemKind::TooFewVoters.name(), Vec::new(), &message)
    })
}

fn waiting_repair(health: &Health, evidence: &BTreeMap<NodeId, Evidence>) -> Option<Finding> {
    // Group 0 comes first, and decides for the data groups.
    let (id, group) = health.groups.first_key_value()?;
    let reason = evidence.get(&group.leader?)?.groups.get(id)?.repair_waits.as_ref()?;
    let message = format!("Before its next repair, the leader waits {reason}.");
    Some(Finding::new(ProblemKind::RepairWaits.name(), Vec::new(), &message))
}

fn successions(health: &Health) -> impl Iterator<Item = Finding> {
    let pairs =
        health.groups.values().flat_map(|group| group.successors.iter().map(move |pair| (group, pair)));
    pairs.map(|(main, (old, new))| {
        let is_down = |node: &NodeId| main.problems.get(node).copied().is_some_and(advice::is_down);
        let remaining =
            health.groups.iter().filter(|(id, it)| **id != MAP_GROUP && it.members.contains(*old));
        let message = match (is_down(new), remaining.count()) {
            (true, _) => format!(
                "Node {new} should take over the data groups of node {old}, but is down. Start it, or run \
                 `raftctl shard drain {new}`."
            ),
            // A view of group 0 alone has no data groups.
            (false, 0) => format!("Node {new} is taking over the data groups of node {old}."),
            (false, count) => format!(
                "Node {new} is taking over the data groups of node {old}, with {count} to go. Keep the other \
                 nodes running. If this does not advance, the log of node {new} or of group 0's leader says \
                 why. Then repair node {new}, or start another machine."
            ),
        };
        Finding::new(ProblemKind::Succession.name(), vec![*old, *new], &message)
    })
}

/// Such a node has no other problem once its data is gone. The plans of `raftctl` avoid it by this finding.
fn unfit_nodes(health: &Health) -> impl Iterator<Item = Finding> {
    let nodes =
        health.groups.values().flat_map(|main| main.unfit_nodes.iter().map(move |node| (main, *node)));
    nodes.map(|(main, node)| {
        let message = format!(
            "Node {node} got a successor, because it made no progress in a data group. Find the cause in its \
             log. After a repair, run `raftctl member priority {node} {}`. Otherwise, run `raftctl shard \
             drain {node}` once it takes part in no succession.",
            main.members.priority(node).max(1)
        );
        Finding::new(ProblemKind::Unfit.name(), vec![node], &message)
    })
}

/// Explains why a healthy group of three or more voters can't lose a node.
fn voters_without_priority(health: &Health) -> impl Iterator<Item = Finding> {
    let fragile = health.groups.values().filter(|group| {
        group.is_healthy() && group.members.voters().len() > 2 && group.failures_tolerated() == Some(0)
    });
    let nodes =
        fragile.flat_map(|it| it.members.voters().into_iter().filter(|node| it.members.priority(*node) == 0));
    BTreeSet::from_iter(nodes).into_iter().map(|node| {
        let message = format!(
            "Node {node} votes, but has priority 0, so it can block an election and adds no fault tolerance. \
             To let it lead, run `raftctl member priority {node} 1`."
        );
        Finding::new(ProblemKind::PriorityZero.name(), vec![node], &message)
    })
}

/// Returns one finding for each group whose replicas differ, and says which builds are not compared.
fn comparisons(health: &Health) -> Vec<Finding> {
    let mut findings: Vec<Finding> = Vec::new();
    for (id, group) in &health.groups {
        if let Some(divergence) = &group.comparison.divergence {
            let message =
                comparison::divergence(divergence, (health.groups.len() > 1 || id.0 > 0).then_some(*id));
            let odd = Vec::from_iter(divergence.odd.iter().copied());
            findings.push(Finding::new(Cause::Diverged.name(), odd, &message));
        }
    }
    // All groups of a process have the same build.
    let builds: Option<String> =
        health.groups.values().find_map(|group| comparison::builds(&group.comparison));
    findings.extend(builds.map(|it| Finding::new(ProblemKind::NotCompared.name(), Vec::new(), &it)));
    findings
}

fn notices(evidence: &BTreeMap<NodeId, Evidence>) -> impl Iterator<Item = Finding> {
    let mut notices: BTreeMap<(&String, &String), BTreeSet<NodeId>> = BTreeMap::new();
    for (node, evidence) in evidence {
        evidence.notices.iter().for_each(|notice| _ = notices.entry(notice).or_default().insert(*node));
    }
    notices.into_iter().map(|((name, message), nodes)| Finding::of_nodes(name, &nodes, message))
}

/// Returns the groups in which each node has each cause.
pub(crate) fn causes(health: &Health) -> BTreeMap<(Cause, NodeId), Vec<GroupId>> {
    let mut causes: BTreeMap<_, Vec<GroupId>> = BTreeMap::new();
    for (id, group) in &health.groups {
        for (node, cause) in &group.problems {
            causes.entry((root_cause(health, *node, *cause), *node)).or_default().push(*id);
        }
    }
    causes
}

/// A node that the group of the shard map rejects never starts its data groups.
fn root_cause(health: &Health, node: NodeId, cause: Cause) -> Cause {
    let root = health.groups.get(&MAP_GROUP).and_then(|map| map.problems.get(&node)).copied();
    root.filter(|root| cause == Cause::NotStarted && *root <= Cause::Rejected).unwrap_or(cause)
}

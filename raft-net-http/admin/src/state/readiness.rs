//! Decides whether this node can serve clients.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::try_join_all;
use raft_actor::{
    internal::is_mismatch,
    status::{Cause, Evidence, Health, Impact},
    types::GroupId,
};
use tokio::{
    sync::Mutex,
    time::{Instant, timeout},
};

use super::process::Process;

/// How long the leader may take to confirm a linearizable read.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// How long all callers share one result.
const SHARED_FOR: Duration = Duration::from_millis(500);

/// The result of the last check, and until when it holds.
#[derive(Default)]
pub(crate) struct Readiness(Mutex<Option<(Instant, Result<(), String>)>>);

impl Readiness {
    /// Returns a recent result of [`read_all`].
    pub(crate) async fn check(&self, process: &Process) -> Result<(), String> {
        let arrived = Instant::now();
        let mut last = self.0.lock().await;
        if let Some((until, result)) = &*last
            && arrived < *until
        {
            return result.clone();
        }
        let began = Instant::now();
        let result = match read_all(process).await {
            Err(reason) => Err(with_place(process, reason).await),
            ready => ready,
        };
        // The callers that have waited for a slow check share it. Otherwise, each would wait for all others.
        *last = Some(((began + SHARED_FOR).max(Instant::now()), result.clone()));
        result
    }
}

/// Returns an error unless the health model sees no obstacle on this node, and the node can serve a
/// linearizable read in each of its groups. Problems of other nodes and warnings don't count, because they
/// would take all nodes out of service together.
async fn read_all(process: &Process) -> Result<(), String> {
    let (id, evidence) = (process.id(), process.evidence().await);
    // A build that changes results must not pass a rolling upgrade, even if its other groups work.
    let mut errors = evidence.groups.values().filter_map(|it| it.replication_error.as_ref());
    if let Some(mismatch) = errors.find(|it| is_mismatch(it)) {
        return Err(format!("{}: {mismatch}", Cause::CannotReplicate.name()));
    }
    let health = Health::of(&[(id, evidence.clone())].into());
    // This route is public, so it leaves the details to one that needs a role.
    let see_more = |problem: &str| format!("{problem}; run `raftctl health`");
    // With shards, other nodes serve that group's reads. Between builds, a rollback must not wait for this.
    if process.groups().is_none() && evidence.groups.values().any(|it| it.differs_within_build) {
        return Err(see_more(Cause::Diverged.name()));
    }
    let ignored = waiting_groups(&evidence);
    if let Some((group, cause)) = health.obstacles(id).find(|(group, _)| !ignored.contains(group)) {
        return Err(with_group(process, group, see_more(cause.name())));
    }
    if let Some(alarm) = health.alarms.keys().find(|alarm| alarm.impact == Impact::NoService) {
        return Err(see_more(&alarm.name));
    }
    if health.lacks_map {
        return Err(see_more("this node has not read the shard map yet"));
    }
    let assigned = evidence.layout.unwrap_or_default().members;
    let mut nodes = process.statuses().await;
    // A node can serve its other groups while it waits to be added to one, or after it has left one.
    nodes.retain(|(node, status)| {
        let is_assigned = assigned.get(&node.group()).is_some_and(|members| members.contains(&id));
        process.groups().is_none()
            || is_assigned
            || status.failure.is_some()
            || status.membership.contains(id)
    });
    if nodes.is_empty() {
        return Err("this node is not a member of any group".to_owned());
    }
    nodes.retain(|(_, status)| !status.membership.is_witness(status.id));
    if nodes.is_empty() {
        return Err("this node is a witness: it votes, but serves no clients".to_owned());
    }
    nodes.retain(|(node, _)| !ignored.contains(&node.group()));
    let reads = nodes.iter().map(async |(node, _)| {
        let began = Instant::now();
        let read = match timeout(READ_TIMEOUT, node.catch_up()).await {
            Ok(read) => read.map_err(|error| error.to_string()),
            // A slow command delays the reads on all nodes, so a load balancer would have none left.
            Err(_) if node.status().await.read_confirmed_ago.is_some_and(|it| it <= began.elapsed()) => {
                Ok(())
            }
            Err(_) => Err(format!("a read has no answer after {READ_TIMEOUT:?}")),
        };
        read.map_err(|reason| with_group(process, node.group(), reason))
    });
    try_join_all(reads).await?;
    // The entries that the reads have waited for can contain a shard that this build can't restore.
    for (node, _) in &nodes {
        if node.status().await.replication_error.is_some() {
            return Err(with_group(process, node.group(), see_more(Cause::CannotReplicate.name())));
        }
    }
    Ok(())
}

/// Returns the groups whose leader waits at an entry, unless no other group has data. No node can serve them,
/// so a load balancer would lose all nodes, and the other groups with them.
fn waiting_groups(evidence: &Evidence) -> BTreeSet<GroupId> {
    let waits = |group: &GroupId| {
        evidence.groups.get(group).is_some_and(|it| it.is_group_waiting && it.failure.is_none())
    };
    let (waiting, working): (BTreeSet<_>, BTreeSet<_>) = match &evidence.layout {
        Some(layout) => layout.members.keys().copied().filter(|group| *group != GroupId(0)).partition(waits),
        None => evidence.groups.keys().copied().partition(waits),
    };
    if working.is_empty() { BTreeSet::new() } else { waiting }
}

/// Says first if the node is outside of the cluster, because that usually explains the reason.
async fn with_place(process: &Process, reason: String) -> String {
    let statuses = process.statuses().await;
    let members = || statuses.iter().map(|(_, status)| &status.membership);
    match members().any(|members| !members.members().is_empty()) {
        _ if statuses.is_empty() || members().any(|members| members.contains(process.id())) => reason,
        true => format!("this node has left the cluster, or has not joined it yet: {reason}"),
        false => format!("this node has not joined a cluster yet: {reason}"),
    }
}

/// Adds the group to a reason, if the program has several groups.
pub(crate) fn with_group(process: &Process, group: GroupId, reason: String) -> String {
    match process.groups() {
        Some(_) => format!("group {group}: {reason}"),
        None => reason,
    }
}

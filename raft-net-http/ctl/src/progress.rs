//! Waits until a new member has caught up, and shows its progress.

use std::{
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use raft_actor::{status::PeerState, types::NodeId};
use raft_actor_client::{Cluster, Operator, Reason, cluster::Problem, status::Members};

use crate::{
    Failure,
    terminal::{can_replace_line, note, replace_line},
};

/// How often a command looks at a new node.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// A command stops waiting if no node responds for this long, or if nobody promotes a node that is ready.
const STALLED_AFTER: Duration = Duration::from_secs(60);

/// Returns whether the member list is final and committed.
pub(crate) fn is_settled(cluster: &Cluster) -> bool {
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

/// Shows on standard error how far a new node is. All groups share the last line, so they don't repeat it.
pub(crate) struct Progress {
    shown: Mutex<String>,
    json: bool,
}

impl Progress {
    pub(crate) fn new(json: bool) -> Progress {
        Progress { shown: Mutex::default(), json }
    }

    /// Shows the progress of the added `node` until the cluster meets a condition. Returns its members then.
    pub(crate) fn wait(
        &self,
        operator: &Operator,
        node: NodeId,
        is_done: impl Fn(&Cluster) -> bool,
    ) -> Result<Members, Failure> {
        let (is_terminal, mut last_busy, mut was_member) =
            (can_replace_line(self.json), Instant::now(), false);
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
                let mut shown = self.shown.lock();
                // A long line wraps, so rewriting it would fill the terminal.
                match is_terminal {
                    _ if progress == *shown => {}
                    true => replace_line(&progress, self.json),
                    false => note(&progress, self.json),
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
        replace_line("", self.json);
        outcome.map_err(|reason| Failure::Incomplete {
            message: format!("node {node} was added, but {reason}; check `raftctl status`, then repeat this"),
            is_unknown: true,
        })
    }
}

pub(crate) fn progress(cluster: &Cluster, node: NodeId, with_numbers: bool) -> String {
    match (cluster.problem(node), reported_error(cluster, node)) {
        // A sharded node starts its replica when the map lists it.
        (Some(Problem::Silent), error) if error.and_then(Reason::of) != Some(Reason::ReplicaNotStarted) => {
            return format!(
                "waiting for node {node}: {}; it must run with the setting `join`, and the address must be \
                 that of its transport, such as its `peer_address` (`raftctl member move {node} ADDRESS` \
                 corrects it)",
                error.unwrap_or("it does not respond to the leader")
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
            None if progress.lag == 0 => format!("node {node} is catching up: it applies its log"),
            None => format!("node {node} is catching up: it is {} entries behind", progress.lag),
        },
        _ => format!("node {node} is catching up"),
    }
}

/// Returns the error that a node reports, or why it does not respond.
pub(crate) fn reported_error(cluster: &Cluster, node: NodeId) -> Option<&str> {
    let report = cluster.nodes.get(&node)?;
    let Some(status) = &report.status else { return report.error.as_deref() };
    status.failure.as_deref().or(status.refusal.as_deref()).or(status.replication_error.as_deref())
}

//! Makes the nodes take snapshots, read them back and compare their states after a few commands. With the
//! default settings, a mistake in that code would first show in production.

use std::{
    collections::BTreeMap,
    sync::mpsc::{Receiver, channel},
    thread,
    time::{Duration, Instant},
};

use raft_actor::types::GroupId;
use raft_actor_client::{Cluster, Operator, Reason};

/// How many new entries cause a check.
const ENTRIES_MIN: u64 = 3;

/// The pause after a check. It doubles up to [`PAUSE_MAX`], so that the checks hardly slow a load test.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

const TIMEOUT: Duration = Duration::from_secs(60);

/// The checks of one Raft group.
struct Schedule {
    /// The commit index at the last check.
    index: u64,
    not_before: Instant,
    pause: Duration,
}

/// Starts the checks on a thread, which ends with the process. Returns the mistakes that they find.
pub(super) fn start(addresses: Vec<String>) -> Receiver<String> {
    let (sender, mistakes) = channel();
    thread::spawn(move || {
        let operator = Operator::new(addresses, TIMEOUT);
        let mut schedules: BTreeMap<Option<GroupId>, Schedule> = BTreeMap::new();
        loop {
            thread::sleep(PAUSE_MIN);
            for (group, cluster) in groups(&operator) {
                let Some(index) = commit_index(&cluster) else { continue };
                // Starting at 0 also checks the data of an earlier run, and the initial state.
                let first = Schedule { index: 0, not_before: Instant::now(), pause: PAUSE_MIN };
                let schedule: &mut Schedule = schedules.entry(group).or_insert(first);
                if index < schedule.index + ENTRIES_MIN || Instant::now() < schedule.not_before {
                    continue;
                }
                if check(&operator, group).into_iter().any(|mistake| sender.send(mistake).is_err()) {
                    return;
                }
                let pause: Duration = (schedule.pause * 2).min(PAUSE_MAX);
                *schedule = Schedule { index, not_before: Instant::now() + schedule.pause, pause };
            }
        }
    });
    mistakes
}

/// Returns nothing if no node responds, or if the program has no routes for operators.
fn groups(operator: &Operator) -> Vec<(Option<GroupId>, Cluster)> {
    match operator.groups() {
        Ok(Some(overview)) => overview.groups.into_iter().map(|(id, cluster)| (Some(id), cluster)).collect(),
        Ok(None) => Vec::from_iter(operator.cluster().ok().map(|cluster| (None, cluster))),
        Err(_) => Vec::new(),
    }
}

fn commit_index(cluster: &Cluster) -> Option<u64> {
    Some(cluster.nodes.get(&cluster.leader?)?.status.as_ref()?.commit_index.0)
}

/// Returns the application's mistakes. The summary already shows nodes that are down.
fn check(operator: &Operator, group: Option<GroupId>) -> Vec<String> {
    let operator: Operator = group.into_iter().fold(operator.clone(), Operator::with_group);
    let failed = operator.take_snapshots().unwrap_or_default().failed.into_iter();
    let mut failed = failed.filter(|(_, reason)| Reason::of(reason) == Some(Reason::SnapshotFailed));
    // All nodes run the same code, so one message is enough.
    let snapshot: Option<String> = failed.next().map(|(node, reason)| format!("node {node}: {reason}"));
    snapshot.into_iter().chain(operator.compare().ok().and_then(|it| it.divergence(group))).collect()
}

//! Logs that replicas have diverged. Nodes exchange their digests only in a survey, and without this task,
//! only a request of an operator or of Prometheus starts one.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use raft_actor::{
    status::{Divergence, StateDigest},
    types::{GroupId, NodeId},
};
use tokio::time::sleep;

use crate::state::shared::Shared;

const CHECK_EVERY: Duration = Duration::from_secs(5);

/// A new digest causes this many surveys, because the other nodes may need longer for theirs.
const SURVEYS_PER_DIGEST: u32 = 2;

/// Runs until the server stops.
pub(crate) async fn log_divergences(shared: Arc<Shared>) {
    let (mut known, mut surveys_left) = (Vec::new(), 0);
    let mut logged: BTreeSet<GroupId> = BTreeSet::new();
    loop {
        sleep(CHECK_EVERY).await;
        let statuses = shared.process.statuses().await;
        let latest: Vec<StateDigest> =
            statuses.iter().filter_map(|(_, status)| status.digests.last().copied()).collect();
        if latest != known {
            (known, surveys_left) = (latest, SURVEYS_PER_DIGEST);
        }
        if surveys_left == 0 {
            continue;
        }
        surveys_left -= 1;
        for (id, group) in shared.survey(None).await.health.groups {
            match &group.comparison.divergence {
                Some(divergence) if logged.insert(id) => log(shared.process.id(), id, divergence),
                // A node that does not respond may still differ.
                None if group.problems.is_empty() => _ = logged.remove(&id),
                _ => {}
            }
        }
    }
}

fn log(node: NodeId, group: GroupId, Divergence { index, odd, .. }: &Divergence) {
    let differing = Vec::from_iter(odd.iter().map(NodeId::to_string)).join(",");
    tracing::error!(
        %node, %group, %index, %differing,
        "replicas have diverged, so clients can get different results from them; `raftctl health` shows the \
         usual causes and the next step"
    );
}

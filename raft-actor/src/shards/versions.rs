//! Decides the version of the application for the whole cluster.
//!
//! A version is decided once every node allows it. Each data group then puts it in force. No log stores the
//! decision. A node learns it from any group that has the version in force, or from any node that knows it.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use super::{
    requests::{Release, Reply, Request, Target},
    routing::Router,
    state::allowed_version,
};
use crate::{
    environment::runtime::{sleep, timeout},
    model::types::NodeId,
};

/// How often a node asks the others while the cluster uses an older version than its own.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// Raises the version of the cluster up to that of this node.
pub(super) async fn follow_versions(router: Arc<Router>) {
    router.map.wait_for(|map| !map.shards.is_empty()).await;
    let mut logged: Vec<NodeId> = Vec::new();
    loop {
        let Release { version, decided, .. } = release(&router);
        if decided < version {
            let nodes: Vec<NodeId> = agree_on_version(&router, version).await;
            if nodes != logged && router.replicas.decided_version() < version {
                tracing::info!(node = %router.groups.id(), version, ?nodes, "a new version waits for nodes");
                logged = nodes;
            }
        }
        sleep(router.runtime(), ASK_EVERY).await;
    }
}

pub(super) fn release(router: &Router) -> Release {
    let (version, allowed): (u32, u32) =
        (router.application.version(), allowed_version(router.application, &router.config));
    Release {
        build: router.application.build(),
        version,
        allowed,
        decided: router.replicas.decided_version(),
    }
}

/// Returns `None` if the node does not respond.
pub(super) async fn probe(router: &Router, node: NodeId) -> Option<Release> {
    let ask = router.send_to_node(node, Target::NODE, Request::Release);
    match timeout(router.runtime(), router.config.election_timeout_max, ask).await {
        Some(Ok(Reply::Release(release))) => Some(release),
        _ => None,
    }
}

async fn all_nodes(router: &Router) -> Vec<NodeId> {
    router.map_node.membership().await.nodes().collect()
}

/// Asks all nodes for their versions. Returns those that do not allow `wanted`.
async fn agree_on_version(router: &Router, wanted: u32) -> Vec<NodeId> {
    let replicas = router.replicas.all();
    for replica in replicas.values() {
        router.replicas.decide(replica.membership().await.version());
    }
    let nodes: Vec<NodeId> = all_nodes(router).await;
    let mut allowed: Vec<(u32, NodeId)> = Vec::new();
    for &node in &nodes {
        let Some(release) = probe(router, node).await else {
            allowed.push((1, node));
            continue;
        };
        router.replicas.decide(release.decided);
        allowed.push((release.allowed, node));
    }
    let lowest: u32 = allowed.iter().min().map_or(1, |(version, _)| *version);
    // The linearizable read shows that no node has joined without this one knowing it.
    if lowest > router.replicas.decided_version()
        && router.map_node.read(|_| ()).await.is_ok()
        && all_nodes(router).await == nodes
    {
        router.replicas.decide(lowest);
    }
    // A replica that is still loading may have the version in force.
    let is_loading: bool = (router.map.get().groups.iter())
        .any(|(id, group)| group.members.contains(&router.groups.id()) && !replicas.contains_key(id));
    let rounds: u32 = router.version_rounds.load(Ordering::Relaxed);
    router.version_rounds.store(rounds.saturating_add(u32::from(!is_loading)), Ordering::Relaxed);
    allowed.into_iter().filter(|(version, _)| *version < wanted).map(|(_, node)| node).collect()
}

//! Delays the stop of a node while one of its groups would lose its quorum, and a
//! [successor](super::succession) can change that.
//!
//! Nodes that stop together need mutual exclusion. Each one raises a flag, and then asks the others for
//! theirs, so at least one of two sees the other. The one with the higher id lowers its flag, and waits.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    pin::pin,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use futures_util::future::join_all;

use super::succession::succession_timeout;
use crate::{
    environment::runtime::{sleep, timeout},
    model::{
        membership::Membership,
        types::{NodeId, Time},
    },
    node::AnyNode,
    shards::{
        concurrent::try_for_each,
        requests::{Reply, Request, Target},
        routing::Router,
    },
};

const CHECK_EVERY: Duration = Duration::from_millis(100);

/// A node stops despite its groups if none of them gets a new replica for this long.
const COPY_TIMEOUT: Duration = Duration::from_secs(600);

/// What the other nodes have responded.
#[derive(Default)]
struct Others {
    silent: BTreeSet<NodeId>,
    leaving: BTreeSet<NodeId>,
}

/// The progress of a wait.
struct Wait {
    /// When a successor was last at work.
    copied: Time,
    /// The lowest number of endangered groups, and when it was reached.
    fewest: (usize, Time),
}

/// Waits until the requests between this node and the others have ended, and prevents new ones.
pub(crate) async fn prepare_stop(router: &Router, is_leaving: &AtomicBool) {
    await_successors(router, is_leaving).await;
    announce_stop(router).await;
    timeout(router.runtime(), router.config.election_timeout_max, router.peers.close()).await;
}

/// Tells the other nodes that this one stops, and waits until their requests to it have ended.
async fn announce_stop(router: &Router) {
    if router.map_node.has_stopped() {
        return;
    }
    let announce = |node: NodeId| async move {
        // A node that is down sends no requests.
        let _ = router.forward(node, Target::NODE, Request::Stopping(router.groups.id())).await;
        Ok::<(), Infallible>(())
    };
    let mut announced = pin!(try_for_each(router.peers.others(), usize::MAX, announce));
    let limit = router.config.election_timeout_max;
    if timeout(router.runtime(), limit, announced.as_mut()).await.is_some() {
        return;
    }
    // Wait longer for a slow state machine, but not for a silent node or a quorum.
    let applied = async {
        if is_applying(router).await {
            let _ = announced.await;
        }
    };
    timeout(router.runtime(), router.config.final_apply_timeout().saturating_sub(limit), applied).await;
}

/// Returns whether any group has committed entries to apply, and a state machine that does not hang.
async fn is_applying(router: &Router) -> bool {
    for node in router.groups.nodes().into_values() {
        let status = node.status().await;
        if status.applied_index < status.commit_index && status.apply_stalled_for.is_none() {
            return true;
        }
    }
    false
}

pub(super) async fn await_successors(router: &Router, is_leaving: &AtomicBool) {
    is_leaving.store(true, Ordering::Relaxed);
    if router.config.voters > 0 && !keeps_quorums(router, is_leaving).await {
        tracing::error!(
            node = %router.groups.id(),
            "this node stops, although a group needs it for its quorum; keep its files"
        );
    }
    is_leaving.store(true, Ordering::Relaxed);
}

/// Waits as long as that helps. Returns false if it has found a group that can't do without this node.
async fn keeps_quorums(router: &Router, is_leaving: &AtomicBool) -> bool {
    let (id, mut wait) = (router.groups.id(), None::<Wait>);
    while !router.map_node.has_stopped() {
        let (status, map) = (router.map_node.status().await, router.map.get());
        let (nodes, data_nodes) = (&status.membership, map.data_nodes());
        let successors = &nodes.plan().successors;
        let is_vacant = |node: &NodeId| nodes.priority(*node) > 0 && !data_nodes.contains(node);
        let candidates = Vec::from_iter(nodes.nodes().filter(is_vacant).chain(successors.values().copied()));
        if candidates.is_empty() && wait.is_none() {
            break;
        }
        let Others { silent, leaving } = &ask(router, nodes).await;
        let mut absent: BTreeSet<NodeId> = silent | leaving;
        let replicas = router.replicas.all();
        let mut groups = join_all(replicas.values().map(|replica| replica.membership())).await;
        let has_quorum = |members: &Membership| members.has_quorum(|node| !silent.contains(&node));
        // Once this node waits, only a timeout ends that. A silent node may just be restarting.
        groups.retain(|it| wait.is_some() || has_quorum(it));
        let endangered = Vec::from_iter(groups.iter().filter(|it| needs(it, id, &absent)));
        let earlier = BTreeSet::from_iter(silent.iter().chain(leaving.range(..id)).copied());
        let yields = endangered.iter().any(|it| needs(it, id, &earlier));
        if is_leaving.swap(!yields, Ordering::Relaxed) && endangered.is_empty() {
            return groups.iter().all(|it| it.has_quorum(|node| node != id));
        }
        let can_help = |node: &NodeId| *node != id && (wait.is_some() || !absent.contains(node));
        if !endangered.is_empty() && !candidates.iter().any(can_help) {
            return false;
        }
        let has_candidate = candidates.iter().any(|node| *node != id && !absent.contains(node));
        absent.retain(|node| endangered.iter().any(|it| it.is_voter(*node)));
        let now = router.runtime().now();
        let wait = wait.get_or_insert_with(|| {
            tracing::warn!(
                node = %id, ?absent, groups = endangered.len(),
                "this node stops once a spare has the replicas of the absent nodes, because its groups \
                 would lose their quorum"
            );
            Wait { copied: now, fewest: (endangered.len(), now) }
        });
        let is_copying = |(old, new): (&NodeId, &NodeId)| {
            !silent.contains(new)
                && map.groups.values().any(|it| it.members.contains(old) && it.members.contains(new))
        };
        let can_advance = status.leader.is_some() && endangered.iter().copied().any(has_quorum);
        if endangered.len() < wait.fewest.0 {
            (wait.copied, wait.fewest) = (now, (endangered.len(), now));
        } else if can_advance && successors.iter().any(is_copying) {
            wait.copied = now;
        }
        // A successor that waits for a stuck group goes on to the next one after one timeout. If all
        // candidates are absent, the whole cluster may be stopping, so wait only for a restart.
        let limit = succession_timeout(router).saturating_mul(if has_candidate { 2 } else { 1 });
        if now.since(wait.copied) > limit || now.since(wait.fewest.1) > COPY_TIMEOUT {
            return false;
        }
        absent.extend(successors.values().filter(|new| silent.contains(new)));
        router.map_node.report_absent(absent);
        sleep(router.runtime(), CHECK_EVERY).await;
    }
    true
}

async fn ask(router: &Router, nodes: &Membership) -> Others {
    let requests = nodes.nodes().filter(|node| *node != router.groups.id()).map(async |node| {
        let response = router.send_to_node(node, Target::NODE, Request::IsLeaving);
        (node, timeout(router.runtime(), router.config.election_timeout_max, response).await)
    });
    let mut others = Others::default();
    for (node, response) in join_all(requests).await {
        match response {
            Some(Ok(Reply::IsLeaving(true))) => others.leaving.insert(node),
            Some(Ok(_)) => continue,
            _ => others.silent.insert(node),
        };
    }
    others
}

/// Returns whether a group needs the node `id` only because other voters are absent.
fn needs(members: &Membership, id: NodeId, absent: &BTreeSet<NodeId>) -> bool {
    members.all_voters().any(|node| absent.contains(&node))
        && members.is_voter(id)
        && !members.has_quorum(|node| node != id && !absent.contains(&node))
}

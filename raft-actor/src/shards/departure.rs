//! Delays the stop of a node while one of its groups would lose its quorum, and a
//! [successor](super::succession) can change that.
//!
//! Nodes that stop together need mutual exclusion. Each one raises a flag, and then asks the others for
//! theirs, so at least one of two sees the other. The one with the higher id lowers its flag, and waits.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use futures_util::future::join_all;

use super::{
    requests::{Reply, Request},
    routing::{Router, Target},
};
use crate::{
    error::WriteError,
    membership::Membership,
    node::AnyNode,
    runtime::{sleep, timeout},
    types::{NodeId, Time},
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

impl Router {
    pub(super) async fn await_successors(&self) {
        let (id, mut wait) = (self.groups.id(), None::<Wait>);
        self.is_leaving.store(true, Ordering::Relaxed);
        while self.config.voters > 0 && !self.map_node.has_stopped() {
            let (status, map) = (self.map_node.status().await, self.map.get());
            let (nodes, data_nodes) = (&status.membership, map.data_nodes());
            let successors = &nodes.plan().successors;
            let is_vacant = |node: &NodeId| nodes.priority(*node) > 0 && !data_nodes.contains(node);
            let candidates =
                Vec::from_iter(nodes.nodes().filter(is_vacant).chain(successors.values().copied()));
            if candidates.is_empty() {
                break;
            }
            let Others { silent, leaving } = self.ask_others(nodes).await;
            let mut absent: BTreeSet<NodeId> = &silent | &leaving;
            if candidates.iter().all(|node| *node == id || absent.contains(node)) {
                break;
            }
            let groups: Vec<Membership> = self.groups_with_quorum(&silent).await;
            let endangered = Vec::from_iter(groups.iter().filter(|it| needs(it, id, &absent)));
            let earlier = BTreeSet::from_iter(silent.iter().chain(leaving.range(..id)).copied());
            let yields = endangered.iter().any(|it| needs(it, id, &earlier));
            if self.is_leaving.swap(!yields, Ordering::Relaxed) && endangered.is_empty() {
                if groups.iter().any(|it| !it.has_quorum(|node| node != id)) {
                    tracing::error!(node = %id, "a group needs this node for its quorum; start it again");
                }
                break;
            }
            absent.retain(|node| endangered.iter().any(|it| it.is_voter(*node)));
            let now = self.runtime().now();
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
            let has_advanced = endangered.len() < wait.fewest.0;
            if has_advanced || (status.leader.is_some() && successors.iter().any(is_copying)) {
                wait.copied = now;
            }
            if has_advanced {
                wait.fewest = (endangered.len(), now);
            }
            // A successor that waits for a stuck group goes on to the next one sooner than this.
            let patience = self.succession_timeout().saturating_mul(2);
            if now.since(wait.copied) > patience || now.since(wait.fewest.1) > COPY_TIMEOUT {
                tracing::error!(
                    node = %id, ?absent,
                    "this node stops, although its groups lose their quorum; keep its files, and start it \
                     again"
                );
                break;
            }
            absent.extend(successors.values().filter(|new| silent.contains(new)));
            self.map_node.report_absent(absent);
            sleep(self.runtime(), CHECK_EVERY).await;
        }
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    async fn ask_others(&self, nodes: &Membership) -> Others {
        let requests = nodes.nodes().filter(|node| *node != self.groups.id()).map(async |node| {
            let request = self.send_to_node(node, Target::NODE, Request::IsLeaving);
            (node, timeout(self.runtime(), self.config.election_timeout_max, request).await)
        });
        let mut others = Others::default();
        for (node, response) in join_all(requests).await {
            match response {
                Some(Ok(Reply::IsLeaving(true))) => others.leaving.insert(node),
                // An older release can't decode the request.
                Some(Ok(_) | Err(WriteError::Malformed | WriteError::Rejected { .. })) => continue,
                _ => others.silent.insert(node),
            };
        }
        others
    }

    async fn groups_with_quorum(&self, silent: &BTreeSet<NodeId>) -> Vec<Membership> {
        let replicas = self.routes().replicas.clone();
        let mut groups = join_all(replicas.values().map(|replica| replica.membership())).await;
        groups.retain(|members| members.has_quorum(|node| !silent.contains(&node)));
        groups
    }
}

/// Returns whether a group needs the node `id` only because other voters are absent.
fn needs(members: &Membership, id: NodeId, absent: &BTreeSet<NodeId>) -> bool {
    members.all_voters().any(|node| absent.contains(&node))
        && members.is_voter(id)
        && !members.has_quorum(|node| node != id && !absent.contains(&node))
}

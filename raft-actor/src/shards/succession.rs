//! Moves the replicas of a node that is gone to the successor that group 0 has recorded, one at a time.
//!
//! A node that stops waits for this if one of its groups would otherwise lose its quorum.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;

use super::{
    ShardMap,
    data_group::Owner,
    replica::Replica,
    requests::{Reply, Request},
    routing::{Router, Target},
};
use crate::{
    core::Input,
    membership::Membership,
    node::AnyNode,
    runtime::{sleep, timeout},
    status::Status,
    types::{GroupId, NodeId, Role, Time},
};

const CHECK_EVERY: Duration = Duration::from_millis(100);

/// A node stops despite its groups if none of them gets a new replica for this long.
const COPY_TIMEOUT: Duration = Duration::from_secs(600);

/// The task of the map's leader. It keeps no state that the next leader would need.
pub(super) async fn lead_successions(router: Arc<Router>) {
    let mut failing_since: BTreeMap<(GroupId, NodeId), Time> = BTreeMap::new();
    loop {
        sleep(router.runtime(), CHECK_EVERY).await;
        let (status, map) = (router.map_node.status().await, router.map.get());
        let successors = &status.membership.plan().successors;
        failing_since
            .retain(|(_, new), _| successors.values().any(|it| it == new) && responds(&status, *new));
        if status.membership_log_id.index > status.commit_index {
            continue;
        }
        for new in BTreeSet::from_iter(successors.values().copied().filter(|new| responds(&status, *new))) {
            for (group, old) in remaining(&map, successors, new) {
                let Err(reason) = router.request_take_over(group, old, new).await else {
                    failing_since.remove(&(group, new));
                    break;
                };
                // A group that is stuck must not keep the others short of a replica. An election may.
                let (now, limit) = (router.runtime().now(), router.succession_timeout());
                let since = failing_since.entry((group, new)).or_insert_with(|| {
                    tracing::debug!(%group, %old, %new, reason, "a replica does not move yet");
                    now
                });
                if now.since(*since) < limit {
                    break;
                }
            }
        }
    }
}

/// Returns the groups that `new` must still take over, and from which node. Those that it has begun are
/// first.
fn remaining(map: &ShardMap, successors: &BTreeMap<NodeId, NodeId>, new: NodeId) -> Vec<(GroupId, NodeId)> {
    let is_succeeded = |node: &&NodeId| successors.get(node) == Some(&new);
    let groups = map.groups.iter();
    let mut moves = Vec::from_iter(
        groups.flat_map(|(id, it)| it.members.iter().filter(is_succeeded).map(|old| (*id, *old))),
    );
    moves.sort_by_key(|(id, _)| !map.groups[id].members.contains(&new));
    moves
}

/// Returns whether a node is this leader, or has responded to it.
fn responds(leader: &Status, node: NodeId) -> bool {
    let silence = leader.peers.get(&node).and_then(|peer| peer.last_contact);
    node == leader.id || (silence.is_some() && silence <= leader.election_timeout)
}

impl Router {
    /// How long a succession may make no progress. This allows for elections, and for the start of a replica.
    fn succession_timeout(&self) -> Duration {
        self.config.election_timeout_max.saturating_mul(10)
    }

    async fn request_take_over(&self, group: GroupId, old: NodeId, new: NodeId) -> Result<(), String> {
        let target = Target { owner: Owner { generation: 0, group }, ..Target::NODE };
        let mut reason = "no member responds".to_owned();
        let mut members: Vec<NodeId> = self.members(group);
        members.sort_by_key(|node| *node == old);
        for node in members {
            let request = self.send_to_node(node, target, Request::TakeOver { old, new });
            match timeout(self.runtime(), self.config.election_timeout_max, request).await {
                Some(Ok(Reply::Step(Ok(())))) => return Ok(()),
                Some(Ok(Reply::Step(Err(cause)))) => reason = format!("node {node}: {cause}"),
                _ => {}
            }
        }
        Err(reason)
    }

    /// Succeeds if this replica leads, and the move is complete or advances.
    pub(super) async fn take_over(&self, replica: &Replica, old: NodeId, new: NodeId) -> Result<(), String> {
        let address = self.peers.address(new).ok_or("the successor is unknown")?;
        replica.tell(Input::TakeOver { old, new, address });
        let status = replica.status().await;
        let (members, is_stalled) = (&status.membership, status.stalled_peers.contains(&new));
        let is_copying = responds(&status, new) && !is_stalled && !members.is_voter(new);
        match status.role {
            Role::Leader if !members.contains(old) || members.is_joint() => Ok(()),
            Role::Leader if is_copying && status.replication_error.is_none() => Ok(()),
            Role::Leader => Err("the successor does not catch up".to_owned()),
            _ => Err("the node does not lead".to_owned()),
        }
    }

    /// Waits while a group would lose its quorum without this node, and a successor can change that.
    pub(super) async fn await_successors(&self) {
        let (runtime, id) = (self.runtime(), self.groups.id());
        // When a successor was last at work, and when the number of endangered groups has last fallen.
        let (mut active, mut advanced, mut fewest) = (runtime.now(), runtime.now(), None);
        while self.config.voters > 0 && !self.map_node.has_stopped() {
            let status = self.map_node.status().await;
            let (nodes, data_nodes) = (&status.membership, self.map.get().data_nodes());
            let successors = &nodes.plan().successors;
            let can_succeed = |node: &NodeId| {
                (nodes.priority(*node) > 0 && !data_nodes.contains(node))
                    || successors.values().any(|it| it == node)
            };
            if !nodes.nodes().any(|node| can_succeed(&node)) {
                break;
            }
            let probes = nodes.nodes().map(async |node| self.probe(node).await.is_silent().then_some(node));
            let silent: BTreeSet<NodeId> = join_all(probes).await.into_iter().flatten().collect();
            let endangered: Vec<BTreeSet<NodeId>> = self.endangered_groups(&silent, fewest.is_some()).await;
            let absent: BTreeSet<NodeId> = endangered.iter().flatten().copied().collect();
            if absent.is_empty() || nodes.nodes().filter(can_succeed).all(|node| silent.contains(&node)) {
                break;
            }
            if fewest.is_none() {
                tracing::warn!(
                    node = %id, ?absent, groups = endangered.len(),
                    "this node stops once a spare has the replicas of the absent nodes, because its groups \
                     would lose their quorum"
                );
            }
            let is_succeeded = |old: &NodeId| successors.get(old).is_some_and(|new| !silent.contains(new));
            let now = runtime.now();
            if status.leader.is_some() && absent.iter().any(is_succeeded) {
                active = now;
            }
            if fewest.is_none_or(|fewest| endangered.len() < fewest) {
                (advanced, fewest) = (now, Some(endangered.len()));
            }
            if now.since(active) > self.succession_timeout() || now.since(advanced) > COPY_TIMEOUT {
                return tracing::error!(
                    node = %id, ?absent,
                    "this node stops, although its groups lose their quorum; keep its files, and start it \
                     again"
                );
            }
            self.map_node.tell(Input::Absent { nodes: absent });
            self.announce_stop().await;
            sleep(runtime, CHECK_EVERY).await;
        }
    }

    /// Returns the absent voters of each group that has a quorum only with this node. Of several nodes that
    /// wait to stop, the one with the lowest id leaves first, so it counts as absent for the others.
    async fn endangered_groups(&self, silent: &BTreeSet<NodeId>, waits: bool) -> Vec<BTreeSet<NodeId>> {
        let id = self.groups.id();
        let leaves_first = |node: NodeId| waits && node < id && self.peers.stopping_since(node).is_some();
        let is_absent = |node: NodeId| silent.contains(&node) || leaves_first(node);
        let (replicas, mut absent) = (self.routes().replicas.clone(), Vec::new());
        for replica in replicas.values() {
            let members: Membership = replica.membership().await;
            if members.has_quorum(|node| !silent.contains(&node))
                && !members.has_quorum(|node| node != id && !is_absent(node))
            {
                let voters = BTreeSet::from_iter(members.all_voters().filter(|node| is_absent(*node)));
                absent.extend(Some(voters).filter(|voters| !voters.is_empty()));
            }
        }
        absent
    }
}

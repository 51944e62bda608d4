//! Moves the replicas of a node that is gone to the successor that group 0 has recorded, one at a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use crate::{
    environment::runtime::{sleep, timeout},
    model::{
        status::Status,
        types::{GroupId, NodeId, Role, Time},
    },
    shards::{
        requests::{NOT_LEADER, Owner, Reply, Request, Target},
        routing::Router,
        state::{Replica, ShardMap},
    },
};

const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The task of the map's leader. It keeps no state that the next leader would need.
pub(crate) async fn lead_successions(router: Arc<Router>) {
    let mut failing_since: BTreeMap<(GroupId, NodeId), Time> = BTreeMap::new();
    let mut is_stuck = false;
    loop {
        // Each round in which no group moves logs a warning.
        let pause = if std::mem::take(&mut is_stuck) { succession_timeout(&router) } else { CHECK_EVERY };
        sleep(router.runtime(), pause).await;
        let (status, map) = (router.map_node.status().await, router.map.get());
        let successors = &status.membership.plan().successors;
        failing_since
            .retain(|(_, new), _| successors.values().any(|it| it == new) && responds(&status, *new));
        if status.membership_log_id.index > status.commit_index {
            continue;
        }
        for new in BTreeSet::from_iter(successors.values().copied().filter(|new| responds(&status, *new))) {
            let mut moves = remaining(&map, successors, new).into_iter().peekable();
            while let Some((group, old)) = moves.next() {
                let Err(reason) = request_take_over(&router, group, old, new).await else {
                    failing_since.remove(&(group, new));
                    break;
                };
                // A group that is stuck must not keep the others short of a replica. An election may.
                let now = router.runtime().now();
                if now.since(*failing_since.entry((group, new)).or_insert(now)) < succession_timeout(&router)
                {
                    break;
                }
                if moves.peek().is_none() {
                    tracing::warn!(
                        %group, %old, %new, reason,
                        "no group moves to the successor; retrying"
                    );
                    is_stuck = successors.values().all(|it| *it == new);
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

/// How long a succession may make no progress. This allows for elections, and for the start of a replica.
pub(super) fn succession_timeout(router: &Router) -> Duration {
    router.config.election_timeout_max.saturating_mul(10)
}

async fn request_take_over(router: &Router, group: GroupId, old: NodeId, new: NodeId) -> Result<(), String> {
    let target = Target { owner: Owner { generation: 0, group }, ..Target::NODE };
    let mut reason = "its leader does not respond".to_owned();
    let mut members: Vec<NodeId> = router.members(group);
    members.sort_by_key(|node| *node == old);
    for node in members {
        let request = router.send_to_node(node, target, Request::TakeOver { old, new });
        match timeout(router.runtime(), router.config.election_timeout_max, request).await {
            Some(Ok(Reply::Step(Ok(())))) => return Ok(()),
            Some(Ok(Reply::Step(Err(cause)))) if cause != NOT_LEADER => reason = cause,
            _ => {}
        }
    }
    Err(reason)
}

/// Succeeds if this replica leads, and the move is complete or advances.
pub(crate) async fn take_over(
    router: &Router,
    replica: &Replica,
    old: NodeId,
    new: NodeId,
) -> Result<(), String> {
    let address = router.peers.address(new).ok_or("the successor is unknown")?;
    replica.take_over(old, new, address);
    let status = replica.status().await;
    let (members, is_stalled) = (&status.membership, status.stalled_peers.contains(&new));
    let is_copying = responds(&status, new) && !is_stalled && !members.is_voter(new);
    match status.role {
        Role::Leader if !members.contains(old) || members.is_joint() => Ok(()),
        Role::Leader if is_copying && status.replication_error.is_none() => Ok(()),
        Role::Leader => Err("the successor does not catch up".to_owned()),
        _ => Err(NOT_LEADER.to_owned()),
    }
}

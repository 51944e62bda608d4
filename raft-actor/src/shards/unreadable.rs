//! A replica with a shard that its build can't restore.
//!
//! The replica votes, stores the log, and serves its other shards. It takes no snapshots, so its files still
//! contain the whole shard, and a build that can read the shard restores it after a restart.

use std::sync::Arc;

use super::{Sharded, data_group::Shards, routing::Router};
use crate::{
    error::ReadError,
    node::Node,
    runtime::sleep,
    status::Status,
    types::{NodeId, Role},
};

/// While the replica has an unreadable shard, reports that, and transfers leadership. Ends with the replica.
pub(super) async fn watch<S: Sharded>(router: Arc<Router<S>>, replica: Node<Shards<S>>) {
    loop {
        match replica.wait_for(|shards| shards.has_unreadable().then_some(())).await {
            Ok(()) => react(&router, &replica).await,
            Err(ReadError::Stopped) => return,
            Err(_) => {}
        }
        // If no member can read the shard, this limits the transfers of leadership.
        sleep(router.runtime(), router.config.election_timeout_max.saturating_mul(2)).await;
    }
}

async fn react<S: Sharded>(router: &Router<S>, replica: &Node<Shards<S>>) {
    let status: Status = replica.status().await;
    let others: Vec<NodeId> = status.membership.voters().into_iter().filter(|it| *it != status.id).collect();
    if status.role == Role::Leader && !others.is_empty() {
        // The choice is random, so that two such replicas don't keep choosing each other.
        let successor: NodeId = others[router.runtime().random() as usize % others.len()];
        // If the transfer fails, the next round repeats it.
        let _ = replica.transfer_leadership(Some(successor)).await;
    }
    if status.snapshot_error.is_none() {
        // The snapshot fails. That puts the reason into the status, and raises an alarm.
        let _ = replica.snapshot().await;
    }
}

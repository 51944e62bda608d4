//! Lets a local read see the writes that this node has acknowledged, as in etcd.
//!
//! A follower acknowledges a forwarded write when the leader has applied it, so its own store can still lack
//! the write. Waiting for the store would slow down every such write. So a local read waits instead.

use std::{
    sync::atomic::{AtomicI64, Ordering},
    time::Duration,
};

use raft_actor::BatchStateMachine;
use tokio::time::timeout;

use super::{Api, error::ApiError};
use crate::store::Summary;

/// How long a read waits for the store. A node that has lost its leader may never catch up.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The highest revisions that this node is known to have acknowledged, and to have applied.
#[derive(Default)]
pub(super) struct OwnWrites {
    acknowledged: AtomicI64,
    applied: AtomicI64,
}

impl OwnWrites {
    /// Call this before the client can learn the outcome of the write.
    pub(super) fn acknowledge(&self, revision: i64) {
        self.acknowledged.fetch_max(revision, Ordering::AcqRel);
    }
}

impl<S: BatchStateMachine> Api<S> {
    /// Waits until the store has every revision that this node has acknowledged. This asks no other node.
    pub(super) async fn apply_own_writes(&self) -> Result<(), ApiError> {
        let goal: i64 = self.own_writes.acknowledged.load(Ordering::Acquire);
        if self.own_writes.applied.load(Ordering::Acquire) >= goal {
            return Ok(());
        }
        let summary: fn(&S) -> Summary = self.summary;
        let reached = move |store: &S| Some(summary(store).revision).filter(|revision| *revision >= goal);
        let applied: i64 =
            timeout(TIMEOUT, self.node.wait_for(reached)).await.map_err(|_| ApiError::timed_out())??;
        self.own_writes.applied.fetch_max(applied, Ordering::AcqRel);
        Ok(())
    }
}

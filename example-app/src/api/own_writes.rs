//! Lets a local read see the writes that this node has acknowledged, as in etcd.
//!
//! A follower receives the output of a forwarded write when the leader has applied it, so its own store can
//! still lack the write. The follower waits for its store before it responds. So reads never wait.

use std::{sync::Arc, time::Duration};

use raft_actor::{Node, ReadError, Sessions};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

use super::error::ApiError;
use crate::store::Store;

/// How long a write waits for the store. A node that has lost its leader may never catch up.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before the next attempt if the node has too many waiting calls.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The revision of this node's store. All writes share one call of [`Node::wait_for`], because the node
/// limits these calls, and each one slows it down.
#[derive(Default)]
pub(super) struct OwnWrites {
    /// Is up to date only while a write waits.
    applied: watch::Sender<i64>,
    is_awaited: Notify,
}

impl OwnWrites {
    /// Follows the store while writes wait for it, until the node stops.
    pub(super) async fn follow(self: Arc<OwnWrites>, node: Node<Sessions<Store>>) {
        loop {
            if self.applied.receiver_count() == 0 {
                self.is_awaited.notified().await;
            }
            let seen: i64 = *self.applied.borrow();
            let newer = move |store: &Sessions<Store>| {
                Some(store.machine().summary().revision).filter(|revision| *revision > seen)
            };
            match node.wait_for(newer).await {
                Ok(revision) => _ = self.applied.send_replace(revision),
                Err(ReadError::Overloaded) => sleep(RETRY_PAUSE).await,
                Err(_) => break,
            }
        }
        // A stopped node serves no reads, so no write has to wait.
        self.applied.send_replace(i64::MAX);
    }

    /// Waits until the store has a revision. The error says that the write may have been applied.
    pub(super) async fn reach(&self, revision: i64) -> Result<(), ApiError> {
        if *self.applied.borrow() >= revision {
            return Ok(());
        }
        let mut applied: watch::Receiver<i64> = self.applied.subscribe();
        self.is_awaited.notify_one();
        // `wait_for` can't fail, because `self` owns the sender.
        let reached = async { applied.wait_for(|applied| *applied >= revision).await.is_ok() };
        timeout(TIMEOUT, reached).await.map(drop).map_err(|_| ApiError::timed_out())
    }
}

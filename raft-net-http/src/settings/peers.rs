//! Refuses a start among older members, while the previous program can still open the data.

use std::{collections::BTreeSet, path::PathBuf, thread, time::Duration};

use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;
use raft_actor::{internal::older_release, types::NodeId};
use tokio::{runtime::Builder, time::timeout};

use super::Settings;
use crate::common::reactor::with_reactor;

/// How long silent members can delay a start. The links still refuse one that responds later.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The data directories whose check has passed, so that a start waits for silent members only once.
static PASSED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

impl Settings {
    /// Asks the other `members` for their release, for at most a second. [`Settings::of_this_process`] and a
    /// `Service` do this. A program that reads its own sources calls it before it opens its data.
    ///
    /// # Errors
    ///
    /// At least half of `members` respond as a release before 0.2.0, so this node would find no quorum.
    pub fn check_peers(&self) -> BoxFuture<'_, Result<(), String>> {
        let passed = || PASSED.lock();
        Box::pin(async move {
            if passed().contains(&self.data) {
                return Ok(());
            }
            let older = with_reactor(async { timeout(RESPONSE_TIMEOUT, self.older_half()).await }).await;
            if let Ok(Ok(Some(older))) = older {
                return Err(older_release(&older));
            }
            passed().insert(self.data.clone());
            Ok(())
        })
    }

    /// The caller may be inside a runtime, so this uses a thread. Without one, the links remain the guard.
    pub(super) fn check_peers_blocking(&self) -> Result<(), String> {
        let check =
            || Some(Builder::new_current_thread().enable_all().build().ok()?.block_on(self.check_peers()));
        thread::scope(|scope| thread::Builder::new().spawn_scoped(scope, check).ok()?.join().ok()?)
            .unwrap_or(Ok(()))
    }

    /// Returns as soon as the remaining responses can't change the result.
    async fn older_half(&self) -> Option<Vec<NodeId>> {
        let (transport, half) = (self.transport(), self.members.len().div_ceil(2).max(1));
        let mut responses = FuturesUnordered::new();
        for (peer, address) in self.members.iter().filter(|(peer, _)| **peer != self.node_id) {
            let response = transport.is_older(*peer, address);
            responses.push(async move { matches!(response.await, Ok(true)).then_some(*peer) });
        }
        let mut older: Vec<NodeId> = Vec::new();
        while older.len() < half && older.len() + responses.len() >= half {
            older.extend(responses.next().await?);
        }
        older.sort_unstable();
        (older.len() >= half).then_some(older)
    }
}

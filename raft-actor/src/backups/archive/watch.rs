//! The task that follows a node without touching the destination.

use std::{sync::Arc, time::Duration};

use super::{Archiver, TICK};
use crate::{
    environment::runtime::{sleep, timeout},
    model::{
        status::Status,
        types::{LogIndex, Time},
    },
    node::AnyNode,
};

/// A slower read says too little about the time of its entries. An idle node reads this often.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(1);

impl Archiver {
    pub(super) async fn watch(self: Arc<Archiver>) {
        let mut marked: (Option<LogIndex>, Time) = (None, self.runtime.now());
        while !self.node.0.has_stopped() {
            let status: Status = self.node.0.status().await;
            let (members, now) = (&status.membership, self.runtime.now());
            let rank = members.nodes().filter(|node| !members.is_witness(*node) && *node < status.id).count();
            self.state().rank = rank as u32;
            self.state().follow(status.first_index.previous(), status.applied_index, now);
            self.state().follow_build(status.build_change, now);
            if marked.0 != Some(status.applied_index) || now.since(marked.1) >= READ_TIMEOUT {
                marked = (self.mark().await, self.runtime.now());
            }
            sleep(&*self.runtime, TICK).await;
        }
    }

    /// Notes where the log ends now. A node that lags applies late, so only a linearizable read shows that.
    pub(in crate::backups) async fn mark(&self) -> Option<LogIndex> {
        let (node, began) = (&self.node.0, self.runtime.now());
        let read = async {
            node.status().await.leader?;
            node.catch_up().await.ok()?;
            Some(node.status().await.applied_index)
        };
        let index: LogIndex = timeout(&*self.runtime, READ_TIMEOUT, read).await??;
        let time_ms = self.runtime.unix_time().as_millis() as u64;
        // A frozen process can get the result before its timer fires.
        (self.runtime.now().since(began) <= READ_TIMEOUT).then(|| self.state().mark(index, time_ms))?;
        Some(index)
    }
}

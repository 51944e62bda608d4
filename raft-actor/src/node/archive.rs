//! What the log archive of `raft-net-http` needs from a node.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::oneshot;

use super::{Node, Untyped};
use crate::{
    actors::messages::ToConsensus,
    core::{Input, Unarchived},
    entry::Entries,
    membership::Membership,
    runtime::BoxFuture,
    types::{LogId, LogIndex},
};

/// Applied entries. They are committed, so every node has the same ones.
pub struct AppliedEntries {
    /// The entry before them. It is later than the requested one if the log has been compacted.
    pub previous: LogId,
    /// Empty if the node has applied no further entry.
    pub entries: Entries,
    /// The last applied entry.
    pub applied: LogIndex,
    /// The newest membership.
    pub members: Membership,
    /// What a replayer must follow before it applies the entries.
    pub skips: Vec<Membership>,
    /// Whether log compaction or a purge waits for the archive.
    pub is_awaited: bool,
}

/// Lets a purge wait for the archive.
pub(super) struct ArchiveSignals {
    pub(super) is_on: bool,
    saved: AtomicU64,
    wanted: AtomicU64,
}

impl ArchiveSignals {
    pub(super) fn new(is_on: bool) -> ArchiveSignals {
        ArchiveSignals { is_on, saved: AtomicU64::new(0), wanted: AtomicU64::new(0) }
    }

    /// Returns whether a running archive still lacks this entry, and then asks for it.
    pub(super) fn lacks(&self, index: LogIndex) -> bool {
        self.wanted.fetch_max(index.0, Ordering::Relaxed);
        (1..index.0).contains(&self.saved.load(Ordering::Relaxed))
    }
}

/// Returns `None` while the node has not applied the entry `after`.
pub(super) fn read_applied(
    node: Node<Untyped>,
    after: LogIndex,
    bytes_max: u64,
) -> BoxFuture<'static, Result<Option<AppliedEntries>, String>> {
    Box::pin(async move {
        let ((range, found), (entries, read)) = (oneshot::channel(), oneshot::channel());
        node.0.consensus.send(ToConsensus::ReadApplied { after, bytes_max, range, entries });
        let Ok((Unarchived { previous, last, skips, is_awaited }, members)) = found.await else {
            return Ok(None);
        };
        let entries: Entries = read.await.unwrap_or_else(|_| Ok(Entries::empty()))?;
        let ArchiveSignals { saved, wanted, .. } = &node.0.archive;
        let is_awaited = is_awaited || wanted.load(Ordering::Relaxed) > saved.load(Ordering::Relaxed);
        Ok(Some(AppliedEntries { previous, entries, applied: last, members, skips, is_awaited }))
    })
}

pub(super) fn record_archived(node: &Node<Untyped>, through: LogIndex) {
    // Nothing needs the first entry, because every backup contains it.
    node.0.archive.saved.fetch_max(through.0.max(1), Ordering::Relaxed);
    node.0.consensus.send(Input::Archived { through }.into());
}

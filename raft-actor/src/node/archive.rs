//! What the scheduled backups and the log archive need from a node.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::oneshot;

use super::{Node, Untyped};
use crate::{
    actors::{
        messages::{ToConsensus, ToLogStore},
        shutdown_state::{ARCHIVE, ActorGuard},
    },
    core::{Input, Unarchived},
    model::{
        entry::Entries,
        membership::Membership,
        types::{LogId, LogIndex, Time},
    },
};

/// A node of this crate, whatever its state machine is.
#[derive(Clone)]
pub struct BackupNode(pub(crate) Node<Untyped>);

/// Applied entries. They are committed, so every node has the same ones.
pub(crate) struct AppliedEntries {
    /// The entry before them. It is later than the requested one if the log has been compacted.
    pub(crate) previous: LogId,
    /// Empty if the node has applied no further entry.
    pub(crate) entries: Entries,
    /// The last applied entry.
    pub(crate) applied: LogIndex,
    /// The newest membership.
    pub(crate) members: Membership,
    /// What a replayer must follow before it applies the entries.
    pub(crate) skips: Vec<Membership>,
    /// Whether log compaction or a purge waits for the archive.
    pub(crate) is_awaited: bool,
}

/// Lets a purge wait for the archive.
pub(super) struct ArchiveSignals {
    is_on: bool,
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

impl BackupNode {
    /// Lets a purge and a shutdown wait for the archive. Returns `None` without `log_archive`, for a witness,
    /// and for one of several groups.
    pub(crate) fn begin_archive(&self) -> Option<ActorGuard> {
        self.0.0.archive.is_on.then(|| {
            self.record_archived(LogIndex(0));
            ActorGuard::added(ARCHIVE, &self.0.0.shutdown)
        })
    }

    /// Reads about `bytes_max` of the applied entries after an index, also after a clean stop. Returns `None`
    /// while the node has not applied that entry.
    pub(crate) async fn read_applied(
        &self,
        after: LogIndex,
        bytes_max: u64,
    ) -> Result<Option<AppliedEntries>, String> {
        let node = &self.0.0;
        let ((range, found), (entries, read)) = (oneshot::channel(), oneshot::channel());
        match node.shutdown.last_entries().map(|it| it.entries) {
            None => node.consensus.send(ToConsensus::ReadApplied { after, bytes_max, range, entries }),
            Some(left) => {
                if let Some(previous) = left.previous(after).filter(|it| it.index < left.last) {
                    let (first, last) = (previous.index.next(), left.last);
                    node.log_store.send(ToLogStore::Replay { first, last, bytes_max, reply: entries });
                }
                let _ = range.send(left);
            }
        }
        let Ok(found) = found.await else { return Ok(None) };
        let Some(previous) = found.previous(after) else { return Ok(None) };
        let Unarchived { last, members, skips, is_awaited, .. } = found;
        let entries: Entries = match previous.index < last {
            true => read.await.map_err(|_| "the log is closed")??,
            false => Entries::empty(),
        };
        let skips = skips.into_iter().filter(|(at, _)| *at > previous.index).map(|(_, skip)| skip).collect();
        let ArchiveSignals { saved, wanted, .. } = &node.archive;
        let is_awaited = is_awaited || wanted.load(Ordering::Relaxed) > saved.load(Ordering::Relaxed);
        Ok(Some(AppliedEntries { previous, entries, applied: last, members, skips, is_awaited }))
    }

    /// Lets the node compact its log up to this entry.
    pub(crate) fn record_archived(&self, through: LogIndex) {
        // Nothing needs the first entry, because every backup contains it.
        self.0.0.archive.saved.fetch_max(through.0.max(1), Ordering::Relaxed);
        self.0.0.consensus.send(Input::Archived { through }.into());
    }

    /// Waits until the node takes no more entries.
    pub(crate) async fn core_stopped(&self) {
        self.0.0.shutdown.ended("consensus").await;
    }

    /// After a clean stop, returns the last entry to archive, and when to give up.
    pub(crate) fn last_to_archive(&self) -> Option<(LogIndex, Time)> {
        self.0.0.shutdown.last_entries().map(|it| (it.entries.last, it.until))
    }
}

//! What describes a snapshot, and how a node recognizes one that comes from a backup.

use std::io;

use serde::{Deserialize, Serialize};

use crate::model::{
    membership::{Membership, digest},
    types::{ClusterTime, LogId},
};

/// Describes a snapshot: a copy of the state, up to a certain committed entry (Raft §7).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// A random number. Two nodes can write different bytes for the same state, so their snapshots have
    /// different ids.
    pub id: u64,
    /// The last entry that the snapshot contains (`lastIncludedIndex` and `lastIncludedTerm`).
    pub last: LogId,
    /// The time of that entry.
    pub time: ClusterTime,
    /// The members at that entry. The box keeps messages small.
    pub membership: Box<Membership>,
    /// The entry that contained this member list.
    pub membership_log_id: LogId,
    /// The size of the state in bytes.
    pub size_bytes: u64,
    /// Whether the snapshot has no state, only the position in the log. Witnesses write and receive such
    /// snapshots. A node whose state machine stores its state itself also writes them, but does not send them
    /// to full members.
    pub without_state: bool,
}

/// How many terms and log entries a restored cluster skips without a usable clock (see
/// `core/protocol/additions/terms_after_restore.rs`). Release 9cbe1214 always adds these numbers to the
/// position of the backup.
pub(crate) const TERMS_SKIPPED: u64 = 1_000_000;
pub(crate) const ENTRIES_SKIPPED: u64 = 1_000_000_000;

/// The lower half of a genesis.
pub(crate) const LOWER_HALF: u64 = u32::MAX as u64;

/// Returns the upper half of the genesis of a cluster that starts from a backup. It depends only on the
/// backup, so a node recognizes this backup even if the members have changed since. The lower half depends on
/// the initial members.
pub(crate) fn genesis_of(backup_id: u64, last: LogId) -> u64 {
    digest([backup_id, last.term.0, last.index.0]) & !LOWER_HALF
}

impl SnapshotMeta {
    /// Returns a description with which a state machine knows that it restores a backup.
    pub(crate) fn of_any_backup() -> SnapshotMeta {
        let membership: Membership = Membership::default().with_genesis(genesis_of(0, LogId::ZERO));
        SnapshotMeta { membership: Box::new(membership), ..SnapshotMeta::default() }
    }

    /// Returns whether this snapshot is the backup from which the cluster starts, at its original position.
    /// This method is public only for `raft-storage-file` and `raft-service`.
    #[doc(hidden)]
    pub fn is_backup_before_skip(&self) -> bool {
        let backup_id = self.id.wrapping_sub(u64::from(self.without_state));
        self.membership_log_id == self.last
            && genesis_of(backup_id, self.last) == self.membership.genesis() & !LOWER_HALF
    }
}

/// A function that writes a consistent copy of the state. The function runs on another thread, while the
/// state machine continues to apply commands.
pub type SnapshotView = Box<dyn FnOnce(&mut dyn io::Write) -> io::Result<()> + Send>;

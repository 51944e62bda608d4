//! Turns the storage of a node that is not running into a new cluster, after the quorum is lost for good.

use std::time::Duration;

use super::startup::{check, continue_after, read, refuse};
use crate::{
    core::first_term,
    environment::{
        runtime::system_unix_time,
        storage::{LogStorage, SnapshotStorage, StorageError},
    },
    model::{
        entry::{Entry, LogState, LogWrite, Payload, SnapshotMeta},
        membership::{Membership, digest},
        types::{ClusterTime, HardState, LogId, LogIndex, NodeId},
    },
};

/// Why a cluster could not be recovered from this node. If the storage failed during the write, the recovery
/// may have taken effect, and it is safe to repeat. After any other error, nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The storage could not be opened, or its files are damaged.
    /// What to do: Stop the node if it still runs. If files are damaged, use another surviving node.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The log is empty: the node was never part of a cluster, or has lost all entries.
    /// What to do: Use the data directory of another node, or restore a backup.
    #[error(
        "the log is empty: this node was never part of a cluster, or has lost all entries; recover from \
         another node, or restore a backup"
    )]
    Empty,
    /// The members in the log do not include this node: it was removed, or never added.
    /// What to do: Use a node that was a member.
    #[error("the log of node {node} does not list it as a member; recover from a node that is a member")]
    NotAMember {
        /// The node.
        node: NodeId,
    },
    /// The log ends with the highest possible term or index. This cannot happen in normal operation.
    /// What to do: Use another surviving node.
    #[error("the last entry, {last}, has the highest possible term or index; recover from another node")]
    Overflow {
        /// The last entry of the log.
        last: LogId,
    },
}

/// Recovers a cluster that has permanently lost its majority: a single remaining node becomes a new cluster.
///
/// This procedure is not part of Raft, and gives up the guarantees of Raft. Acknowledged writes that are not
/// in the log of the remaining node are lost. All entries in its log become committed, even if they were not
/// committed before. Follow these rules:
///
/// * Recover a cluster only if the other nodes are gone and never come back.
/// * If several nodes remain, use the node with the highest [`ClusterRecovery::last_log_id`].
/// * Never do this on more than one node.
/// * If the state machine stores its state in a database, keep that database. This procedure does not read
///   it.
///
/// The remaining node is the only member of the new cluster. The new cluster starts in a later term, and has
/// a new genesis. So if old members come back, the new cluster rejects their messages, and they reject its
/// messages. The old members can join the new cluster as learners, with their old ids or new ones, but only
/// with empty directories.
pub struct ClusterRecovery<'a> {
    log: &'a mut dyn LogStorage,
    state: LogState,
    snapshot: Option<SnapshotMeta>,
    applied: LogId,
    unix_time: Duration,
}

impl<'a> ClusterRecovery<'a> {
    /// Reads the storage, with the same checks as when a node starts. Changes nothing.
    ///
    /// # Errors
    ///
    /// [`RecoveryError::Storage`] if the storage is damaged or incomplete, and [`RecoveryError::Empty`] if it
    /// is empty.
    pub async fn inspect(
        log: &'a mut dyn LogStorage,
        snapshots: Option<&dyn SnapshotStorage>,
    ) -> Result<ClusterRecovery<'a>, RecoveryError> {
        let (state, snapshot) = read(log, snapshots).await?;
        // A snapshot without state is enough if the state machine stores its state itself.
        check(&state, snapshot.as_ref(), true)?;
        // Such a node has started empty, and has stored only its member list and the evidence of the cluster.
        let has_yielded: bool =
            state.last().index == LogIndex(1) && state.hard_state.fence == Some(state.last().term);
        if (state.last() == LogId::ZERO && snapshot.is_none()) || has_yielded {
            return Err(RecoveryError::Empty);
        }
        let applied: LogId = log.last_applied().await.unwrap_or_default();
        Ok(ClusterRecovery { log, state, snapshot, applied, unix_time: system_unix_time() })
    }

    /// Sets the wall-clock time that determines the first term of the new cluster. In a simulation, pass
    /// [`Runtime::unix_time`](crate::runtime::Runtime::unix_time). Default: the system clock.
    pub fn with_unix_time(self, unix_time: Duration) -> ClusterRecovery<'a> {
        ClusterRecovery { unix_time, ..self }
    }

    /// Returns the term and the vote of the node.
    pub fn hard_state(&self) -> HardState {
        self.state.hard_state
    }

    /// Returns the log ID of the last entry. Choose the node with the highest log ID: compare the terms
    /// first, then the indexes.
    pub fn last_log_id(&self) -> LogId {
        self.state.last().max(self.committed())
    }

    /// Returns the last entry that was certainly committed, because a snapshot covers it. Later entries may
    /// be committed too, but the log does not record that.
    pub fn committed(&self) -> LogId {
        self.snapshot.as_ref().map_or(LogId::ZERO, |snapshot| snapshot.last)
    }

    /// Returns the last entry that the node had applied, if its log has lost that entry, as after a repair.
    /// The new cluster would lack the entries through this one, so prefer another node or a newer backup.
    pub fn lost_entry(&self) -> Option<LogId> {
        Some(self.applied).filter(|applied| *applied > self.last_log_id())
    }

    /// Returns the time of the last entry.
    fn time(&self) -> ClusterTime {
        let of_snapshot = self.snapshot.as_ref().map_or(ClusterTime(0), |snapshot| snapshot.time);
        self.state.tail.last().map_or(of_snapshot, |entry| entry.time)
    }

    /// Returns the newest member list that the node knows, committed or not.
    pub fn membership(&self) -> Membership {
        let newest = self.state.memberships.last().map(|(_, membership)| membership.clone());
        let of_snapshot = || self.snapshot.as_ref().map(|snapshot| (*snapshot.membership).clone());
        newest.or_else(of_snapshot).unwrap_or_default()
    }

    /// Turns `node`, the owner of this storage, into a new cluster. Returns the new member list, and the log
    /// ID of the entry that contains this list.
    ///
    /// The change is atomic and durable: after a crash, the storage is either unchanged or complete. After
    /// this call, start the node as usual. The node elects itself, and commits every entry in its log.
    /// If it has snapshots, it then skips the log indexes that the old cluster may have used.
    ///
    /// # Errors
    ///
    /// [`RecoveryError::NotAMember`] if `node` is not a member, and [`RecoveryError::Overflow`] if the last
    /// entry has the highest possible term or index. In both cases, the storage is unchanged.
    /// [`RecoveryError::Storage`] if the storage fails, or if the node is a witness without the whole log.
    pub async fn force_new_cluster(mut self, node: NodeId) -> Result<(LogId, Membership), RecoveryError> {
        if let Some(snapshot) = &self.snapshot {
            continue_after(snapshot, self.log, &mut self.state).await?;
        }
        let before = self.membership();
        if self.snapshot.as_ref().is_some_and(|snapshot| snapshot.without_state) && before.is_witness(node) {
            refuse::<()>(format!(
                "node {node} is a witness and has no state, so a new cluster can't start from it; recover \
                 from a full node"
            ))?;
        }
        let last = self.state.last();
        let LogState { incarnation, hard_state, .. } = self.state;
        let mut after = before.only(node).ok_or(RecoveryError::NotAMember { node })?;
        let voters = before.voters_and_pending().len() as u64;
        after.plan_mut().former_size = before.plan().former_size.max(Some(voters));
        let next_index = last.index.0.checked_add(1).filter(|index| *index < u64::MAX);
        let next_term =
            Some(first_term(hard_state.term.max(last.term), self.unix_time)).filter(|term| term.0 < u64::MAX);
        let (Some(_), Some(term)) = (next_index, next_term) else {
            return Err(RecoveryError::Overflow { last });
        };
        // This genesis differs from that of every other cluster, including clusters that were recovered from
        // other nodes, or earlier from this node.
        let genesis = digest([before.genesis(), node.0, incarnation, last.term.0, last.index.0]);
        let after = after.with_genesis(genesis).with_incarnation(node, incarnation);
        let log_id = LogId::new(term, last.index.next());
        let entry = Entry::new(log_id, Payload::Membership(Box::new(after.clone()))).with_time(self.time());
        let write = LogWrite {
            // The node has voted for itself, so no candidate of the old cluster can get its vote in this
            // term.
            hard_state: Some(HardState { term, voted_for: Some(node), fence: None }),
            entries: vec![entry].into(),
            ..LogWrite::default()
        };
        self.log.write(&[write]).await?;
        Ok((log_id, after))
    }
}

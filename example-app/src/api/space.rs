//! Keeps the store within its quota.
//!
//! If old versions need too much memory, the leader deletes the older ones. If a write does not fit anyway,
//! its node rejects it and raises the alarm `NOSPACE`, as in etcd. Deletions still work.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use raft_actor::{Consistency, Node, Sessions, error::WriteError, sessions::SessionCommand};

use super::{Keys, error::ApiError};
use crate::store::{AlarmAction, AlarmKind, AlarmRequest, Command, Compact, Store, StoreError};

/// How many bytes of writes a node accepts before it checks the size of the store again. So the store can
/// exceed the quota by this size per node, plus the writes in flight.
const STEP_BYTES: u64 = 16 << 20;

/// How often the leader checks whether old versions need too much memory.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The limits of the store.
pub(super) struct Space {
    pub(super) bytes_max: u64,
    revisions: i64,
    /// How many bytes this node can accept before the next check.
    unchecked_bytes: AtomicU64,
}

impl Space {
    pub(super) fn new(bytes_max: u64, revisions: u64) -> Space {
        let revisions = i64::try_from(revisions).unwrap_or(i64::MAX);
        Space { bytes_max, revisions, unchecked_bytes: AtomicU64::new(0) }
    }
}

/// Starts a task that deletes old versions whenever this node is the leader.
pub fn compact_automatically(keys: &Keys) {
    let Space { bytes_max, revisions, .. } = keys.space;
    let node = keys.node().clone();
    let due = move |store: &Sessions<Store>| store.machine().due_compaction(bytes_max, revisions);
    keys.node().while_leading("compaction", move |leading| {
        let node = node.clone();
        async move {
            loop {
                if let Ok(Some(revision)) = node.read_with(Consistency::Local, due).await {
                    match compact(&node, revision).await {
                        Ok(()) => tracing::info!(revision, "deleted old versions of keys"),
                        Err(error) => tracing::warn!(%error, "cannot delete old versions; will retry"),
                    }
                }
                leading.sleep(CHECK_EVERY).await;
            }
        }
    });
}

async fn compact(node: &Node<Sessions<Store>>, revision: i64) -> Result<(), WriteError> {
    compact_before(node, revision).await?;
    write(node, Command::Compact(Compact { revision })).await
}

/// Compacts up to a revision shortly before `revision`, in several commands. Other writes can run between
/// them. After this, compacting at `revision` itself takes only some milliseconds.
/// Returns whether there were any steps.
pub(super) async fn compact_before(node: &Node<Sessions<Store>>, revision: i64) -> Result<bool, WriteError> {
    let steps = move |store: &Sessions<Store>| store.machine().compaction_steps(revision);
    let steps = node.read_with(Consistency::Local, steps).await.unwrap_or_default();
    for &revision in &steps {
        write(node, Command::Compact(Compact { revision })).await?;
    }
    Ok(!steps.is_empty())
}

/// Ignores the output of the command, because another node or a client may have done the same already.
async fn write(node: &Node<Sessions<Store>>, command: Command) -> Result<(), WriteError> {
    node.write(SessionCommand::WithoutSession(command)).await.map(drop)
}

impl Keys {
    /// Returns an error if the command needs space and the store is full.
    pub(super) async fn check_space(&self, command: &Command) -> Result<(), ApiError> {
        let bytes = command.bytes();
        let Space { bytes_max, ref unchecked_bytes, .. } = self.space;
        let subtract = |left: u64| left.checked_sub(bytes);
        if unchecked_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, subtract).is_ok() {
            return Ok(());
        }
        let read = move |store: &Sessions<Store>| {
            (store.machine().summary(), store.machine().due_compaction(bytes_max, 0))
        };
        loop {
            // A linearizable read, because this node may be behind.
            let (summary, due) = self.api.unless_rejected(self.node().read(read)).await?;
            if let Some(left) = bytes_max.checked_sub(summary.bytes + bytes) {
                unchecked_bytes.store(left.min(STEP_BYTES), Ordering::Relaxed);
                return Ok(());
            }
            match due {
                _ if summary.alarm.is_some() => return Err(StoreError::NoSpace.into()),
                // Fast writers can fill the store between two checks of the leader.
                Some(revision) => compact(self.node(), revision).await?,
                None => self.raise_alarm().await?,
            }
        }
    }

    async fn raise_alarm(&self) -> Result<(), WriteError> {
        tracing::warn!("the store is full; delete keys, compact the store, and deactivate the alarm NOSPACE");
        let member = self.node().id().0.cast_signed();
        let alarm = AlarmRequest { action: AlarmAction::Activate, member, alarm: AlarmKind::NoSpace };
        write(self.node(), Command::Alarm(alarm)).await
    }
}

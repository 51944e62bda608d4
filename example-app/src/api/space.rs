//! Keeps the store within its quota.
//!
//! If old versions need too much memory, the leader deletes the older ones. If the store is full anyway,
//! nodes reject writes that need space before these writes enter the log. Deletions still work.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use actix_web::web;
use raft_actor::{
    error::{ReadError, WriteError},
    node::Consistency,
    sessions::{SessionCommand, SessionOutput, Sessions},
    types::Role,
};

use super::{Keys, error::ApiError};
use crate::store::{Command, Compact, Response, Store, StoreError};

/// How many bytes of writes a node accepts before it checks the size of the store again. So the store can
/// exceed the quota by this size per node, plus the writes in flight.
const STEP_BYTES: u64 = 16 << 20;

/// How often the leader checks whether old versions need too much memory.
pub(super) const CHECK_EVERY: Duration = Duration::from_secs(1);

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

/// Deletes old versions when this is due, if this node is the leader. Returns when the node has stopped.
pub async fn compact_automatically(keys: web::Data<Keys>) {
    let Space { bytes_max, revisions, .. } = keys.space;
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let due = move |store: &Sessions<Store>| store.machine().due_compaction(bytes_max, revisions);
        let revision = match keys.node().read_with(Consistency::Local, due).await {
            Ok(Some(revision)) => revision,
            Err(ReadError::Stopped) => return,
            _ => continue,
        };
        if keys.node().status().await.role != Role::Leader {
            continue;
        }
        match keys.compact(revision).await {
            Ok(SessionOutput::Output(Response { result: Ok(_), .. })) => {
                tracing::info!(revision, "deleted old versions of keys");
            }
            // A client has compacted a later revision in the meantime.
            Ok(_) => {}
            Err(error) => tracing::warn!(revision, %error, "cannot delete old versions of keys; will retry"),
        }
    }
}

impl Keys {
    async fn compact(&self, revision: i64) -> Result<SessionOutput<Response>, WriteError> {
        self.compact_before(revision).await?;
        self.write_compact(revision).await
    }

    /// Compacts up to a revision shortly before `revision`, in several commands. Other writes can run between
    /// them. After this, compacting at `revision` itself takes only some milliseconds.
    pub(super) async fn compact_before(&self, revision: i64) -> Result<(), WriteError> {
        let steps = move |store: &Sessions<Store>| store.machine().compaction_steps(revision);
        for step in self.node().read_with(Consistency::Local, steps).await.unwrap_or_default() {
            self.write_compact(step).await?;
        }
        Ok(())
    }

    async fn write_compact(&self, revision: i64) -> Result<SessionOutput<Response>, WriteError> {
        self.node().write(SessionCommand::WithoutSession(Command::Compact(Compact { revision }))).await
    }

    /// Returns an error if the command needs space and the store is full.
    pub(super) async fn check_space(&self, command: &Command) -> Result<(), ApiError> {
        let bytes = command.bytes();
        let Space { bytes_max, unchecked_bytes, .. } = &self.space;
        let subtract = |left: u64| left.checked_sub(bytes);
        if unchecked_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, subtract).is_ok() {
            return Ok(());
        }
        // A linearizable read, because this node may be behind, and its store smaller than that of the
        // others.
        let size =
            self.api.unless_rejected(self.node().read(|store| store.machine().summary().bytes)).await?;
        let left = bytes_max.saturating_sub(size).checked_sub(bytes).ok_or(StoreError::NoSpace)?;
        unchecked_bytes.store(left.min(STEP_BYTES), Ordering::Relaxed);
        Ok(())
    }
}

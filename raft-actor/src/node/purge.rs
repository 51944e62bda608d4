//! Removes the history of a node from its files, so that data which the state has deleted is really gone.
//!
//! The groups of a process can share files. So each of them purges its log, and only then do they erase it.

use std::time::Duration;

use tokio::sync::oneshot;

use super::{AnyNode, Node, Untyped};
use crate::{
    actors::messages::{ToApplier, ToLogStore, ToSnapshotter},
    core::Input,
    environment::{
        runtime::{BoxFuture, Runtime as _, sleep},
        storage::{Erasure, StorageError},
    },
    model::{
        error::SnapshotError,
        status::{Status, missing::Method},
        types::{LogIndex, Role},
    },
    state::state_machine::BatchStateMachine,
};

const PAUSE: Duration = Duration::from_millis(5);

/// How often a step may take `request_timeout`.
const TIMEOUTS_MAX: u32 = 4;

const STOPPED: &str = "the node has stopped";

/// Replaces all entries so far with a snapshot, and a database with a copy. Returns the last of the entries.
pub(super) fn purge_log(node: Node<Untyped>) -> BoxFuture<'static, Result<LogIndex, String>> {
    Box::pin(async move {
        node.catch_up().await.map_err(|error| format!("cannot catch up: {error}"))?;
        erase(&node, Erasure::Begin).await?;
        let began: LogIndex = node.status().await.last_log_id.index;
        // The next leader can remove entries that were not committed.
        let end = |status: &Status| began.min(status.last_log_id.index);
        let status = wait(&node, "has not applied its log", |it| it.applied_index >= end(it)).await?;
        let last: LogIndex = end(&status);
        // A follower that lacks a purged entry would need the whole state.
        let timeout = Some(node.0.config.election_timeout_max);
        let is_replicated = |status: &Status| {
            let mut responding = status.peers.values().filter(|it| it.last_contact.is_some());
            responding.all(|peer| peer.last_contact > timeout || peer.match_index >= last)
        };
        let _ = wait(&node, "", is_replicated).await;
        take_snapshot(&node, last).await?;
        let deadline = node.0.runtime.now().after(node.0.config.request_timeout);
        while node.0.archive.lacks(last) && node.0.runtime.now() < deadline {
            sleep(&node.0.runtime, PAUSE).await;
        }
        node.0.consensus.send(Input::DropTrailing { through: last }.into());
        wait(&node, "keeps its log for a member that is behind", |it| it.first_index > last).await?;
        if node.0.has_database {
            rewrite_database(&node).await?;
        }
        Ok(last)
    })
}

/// Deletes the files that still contain purged entries, and the copies of the feed.
pub(super) fn erase_purged(node: Node<Untyped>) -> BoxFuture<'static, Result<(), String>> {
    node.0.feeds.purge();
    Box::pin(async move {
        erase(&node, Erasure::Finish).await?;
        let Some(snapshotter) = &node.0.snapshotter else { return Ok(()) };
        let (reply, result) = oneshot::channel();
        snapshotter.send(ToSnapshotter::Erase(reply));
        match result.await.map_err(|_| STOPPED)? {
            Ok(()) => {}
            // The purge warns about each node whose status names this method.
            Err(StorageError::Unsupported) => node.0.missing.add_if(true, Method::SnapshotErase),
            Err(error) => return Err(format!("cannot erase old snapshots: {error}")),
        }
        Ok(())
    })
}

impl<S: BatchStateMachine> Node<S> {
    /// Compacts the first entry of the log in the background, and then calls `done`. A new replica then needs
    /// a snapshot, and can't replay the log. This is public only for `raft-service`.
    #[doc(hidden)]
    pub fn compact_first_entry(&self, done: Box<dyn FnOnce() + Send>) {
        self.0.spawn_apart("first entry", compact_first_entry(self.cast(), done));
    }
}

fn compact_first_entry(node: Node<Untyped>, done: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
    const FIRST: LogIndex = LogIndex(1);
    Box::pin(async move {
        node.0.consensus.send(Input::DropTrailing { through: FIRST }.into());
        while !node.has_stopped() {
            let _ = take_snapshot(&node, FIRST).await;
            if wait(&node, "", |it| it.first_index > FIRST).await.is_ok() {
                return done();
            }
        }
    })
}

async fn erase(node: &Node<Untyped>, step: Erasure) -> Result<(), String> {
    loop {
        let (reply, result) = oneshot::channel();
        node.0.log_store.send(ToLogStore::Erase(step, reply));
        match result.await.map_err(|_| STOPPED)? {
            Ok(true) => sleep(&node.0.runtime, PAUSE).await,
            Ok(false) => return Ok(()),
            // The compaction of the log needs no help from the storage.
            Err(StorageError::Unsupported) if step == Erasure::Begin => return Ok(()),
            Err(StorageError::Unsupported) => {
                node.0.missing.add_if(true, Method::LogErase);
                return Err(
                    "cannot erase the files of the log: `LogStorage::erase` is not implemented".into()
                );
            }
            Err(error) => return Err(format!("cannot erase the files of the log: {error}")),
        }
    }
}

/// A snapshot that is already in progress can be too old.
async fn take_snapshot(node: &Node<Untyped>, last: LogIndex) -> Result<(), String> {
    let mut reason = String::new();
    for _ in 0..TIMEOUTS_MAX {
        reason = match node.snapshot().await {
            Ok(snapshot) if snapshot.last.index >= last => return Ok(()),
            Ok(snapshot) => format!("the snapshot ends at {}", snapshot.last),
            Err(error @ SnapshotError::Busy) => error.to_string(),
            Err(error) => return Err(error.to_string()),
        };
        sleep(&node.0.runtime, node.0.config.election_timeout_min).await;
    }
    Err(reason)
}

/// The free pages of a database still contain deleted rows.
async fn rewrite_database(node: &Node<Untyped>) -> Result<(), String> {
    // The node applies nothing during the copy. If no other node can lead, clients wait.
    if node.status().await.role == Role::Leader {
        let _ = node.transfer_leadership(None).await;
    }
    let (reply, result) = oneshot::channel();
    node.0.applier.send(ToApplier::RewriteDatabase(reply));
    result.await.map_err(|_| STOPPED)??;
    // The next node must not pause before this one is back.
    let commit: LogIndex = node.status().await.commit_index;
    let _ = wait(node, "", |it| it.applied_index >= commit).await;
    Ok(())
}

async fn wait(
    node: &Node<Untyped>,
    problem: &str,
    holds: impl Fn(&Status) -> bool,
) -> Result<Status, String> {
    let runtime = &node.0.runtime;
    let deadline = runtime.now().after(node.0.config.request_timeout.saturating_mul(TIMEOUTS_MAX));
    loop {
        match node.status().await {
            status if holds(&status) => return Ok(status),
            _ if node.has_stopped() => return Err(STOPPED.to_owned()),
            _ if runtime.now() >= deadline => return Err(format!("the node {problem}")),
            _ => sleep(runtime, PAUSE).await,
        }
    }
}

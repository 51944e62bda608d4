//! A node with any type of state machine.

use std::{marker::PhantomData, path::PathBuf, sync::Arc};

use async_trait::async_trait;
use tokio::sync::oneshot;

use super::{Consistency, Node, ShutdownOutcome, archive::BackupNode, creation, outbox, purge};
use crate::{
    actors::{
        events::Events,
        messages::{DigestReply, ToConsensus},
    },
    codec::backup_file::Backup,
    environment::runtime::{BoxFuture, mailbox::Addr},
    model::{
        config::Config,
        entry::SnapshotMeta,
        error::{DigestError, ReadError, SnapshotError, WriteError},
        membership::{ChangeError, Membership, MembershipChange, TransferError},
        meters::Meters,
        status::{StateDigest, Status},
        types::{ClusterTime, GroupId, LogId, LogIndex, NodeId},
    },
    state::state_machine::{BatchStateMachine, Position, StateMachine},
};

/// The methods of a [`Node`] that do not depend on its state machine. Use this trait to handle
/// [groups](crate::groups::Groups::nodes) with different state machines in the same way.
#[async_trait]
#[allow(missing_docs, reason = "`Node` documents the methods with the same names")]
pub trait AnyNode: Send + Sync {
    fn id(&self) -> NodeId;
    fn group(&self) -> GroupId;
    fn accepts_peer(&self, peer: NodeId) -> bool;
    fn events(&self, capacity: usize) -> Events;
    async fn status(&self) -> Status;
    async fn meters(&self) -> Option<Meters>;
    async fn membership(&self) -> Membership;
    async fn change_membership(&self, change: MembershipChange) -> Result<LogId, ChangeError>;
    async fn promote_when_ready(&self, node: NodeId) -> Result<LogId, ChangeError>;
    async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<(), TransferError>;
    async fn snapshot(&self) -> Result<SnapshotMeta, SnapshotError>;
    async fn backup(&self, consistency: Consistency) -> Result<Backup, SnapshotError>;
    async fn digest(&self, time: ClusterTime) -> Result<StateDigest, DigestError> {
        let _ = time;
        Err(DigestError::Unsupported)
    }
    /// Like `digest`, but a leader with a large state digests a later entry in its turn, together with a
    /// follower. This is public only for the admin routes.
    #[doc(hidden)]
    fn digest_in_turn(&self, time: ClusterTime) -> BoxFuture<'_, Result<StateDigest, DigestError>> {
        self.digest(time)
    }
    async fn skip_command(&self, index: LogIndex) -> Result<LogId, ChangeError> {
        let reason = format!("this kind of node can't skip the command at index {index}");
        Err(ChangeError::FailedCommand { reason })
    }
    async fn shutdown(&self) -> ShutdownOutcome;
    async fn stopped(&self) -> Option<String>;
    /// Waits until this node has applied every write that succeeded before the call. Returns the same errors
    /// as [`Node::read`].
    async fn catch_up(&self) -> Result<(), ReadError>;
    /// Starts a clean shutdown, and returns immediately.
    fn start_shutdown(&self);
    /// Returns whether the node has stopped, cleanly or after an error.
    fn has_stopped(&self) -> bool;
    /// Publishes an event about an automatic action. This is public only for shards and backups.
    #[doc(hidden)]
    fn publish_self_repair(&self, action: String) {
        let _ = action;
    }
    /// The first step of `raftctl purge`. This and the next method are public only for the admin routes.
    #[doc(hidden)]
    fn purge_log(&self) -> BoxFuture<'_, Result<LogIndex, String>> {
        Box::pin(async { Err("this kind of node can't purge its log".to_owned()) })
    }
    /// The second step, after all groups of the process have taken the first one.
    #[doc(hidden)]
    fn erase_purged(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { Err("this kind of node can't erase its log".to_owned()) })
    }
    /// Returns the oldest events in an outbox, or the failing ones. This and the next method are public only
    /// for the admin routes.
    #[doc(hidden)]
    fn waiting_events(
        &self,
        _outbox: String,
        _only_failing: bool,
    ) -> BoxFuture<'_, Result<Vec<outbox::ListedEvent>, String>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// Returns the keys of the events that this group has skipped.
    #[doc(hidden)]
    fn skip_events(
        &self,
        _outbox: String,
        _keys: Vec<String>,
    ) -> BoxFuture<'_, Result<Vec<String>, WriteError>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// Founds a cluster with these members, unless this node has a history. Returns whether it has done so.
    /// This is public only for the admin routes.
    #[doc(hidden)]
    fn found_cluster(&self, _: Membership, _backup: Option<PathBuf>) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async { Err("this kind of node can't found a cluster".to_owned()) })
    }
    /// This is public only for the scheduled backups.
    #[doc(hidden)]
    fn for_backups(&self) -> Option<BackupNode> {
        None
    }
    /// This is public only for the admin routes, whose timeouts follow it.
    #[doc(hidden)]
    fn known_config(&self) -> Option<&Config> {
        None
    }
}

/// Hides the type of the state machine. The result compiles faster than `Arc::new(node.clone())`.
impl<S: BatchStateMachine> From<&Node<S>> for Arc<dyn AnyNode> {
    fn from(node: &Node<S>) -> Arc<dyn AnyNode> {
        boxed(node.cast())
    }
}

impl<S: BatchStateMachine> Node<S> {
    /// Returns a handle with another type. Never write or read through it unless `T` is the node's state
    /// machine.
    pub(crate) fn cast<T: BatchStateMachine>(&self) -> Node<T> {
        Node(self.0.clone(), PhantomData)
    }
}

/// This function has no type parameter, so the methods of the result are compiled in this crate.
fn boxed(node: Node<Untyped>) -> Arc<dyn AnyNode> {
    Arc::new(node)
}

/// Takes the place of the state machine in a handle that uses only methods without its types.
pub(crate) struct Untyped;

impl StateMachine for Untyped {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {}
}

#[async_trait]
impl<S: BatchStateMachine> AnyNode for Node<S> {
    fn id(&self) -> NodeId {
        Node::id(self)
    }

    fn group(&self) -> GroupId {
        Node::group(self)
    }

    fn known_config(&self) -> Option<&Config> {
        Some(self.config())
    }

    fn accepts_peer(&self, peer: NodeId) -> bool {
        Node::accepts_peer(self, peer)
    }

    fn events(&self, capacity: usize) -> Events {
        Node::events(self, capacity)
    }

    async fn status(&self) -> Status {
        Node::status(self).await
    }

    async fn meters(&self) -> Option<Meters> {
        Node::meters(self).await
    }

    async fn membership(&self) -> Membership {
        Node::membership(self).await
    }

    async fn change_membership(&self, change: MembershipChange) -> Result<LogId, ChangeError> {
        Node::change_membership(self, change).await
    }

    async fn promote_when_ready(&self, node: NodeId) -> Result<LogId, ChangeError> {
        Node::promote_when_ready(self, node).await
    }

    async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<(), TransferError> {
        Node::transfer_leadership(self, to).await
    }

    async fn snapshot(&self) -> Result<SnapshotMeta, SnapshotError> {
        Node::snapshot(self).await
    }

    async fn backup(&self, consistency: Consistency) -> Result<Backup, SnapshotError> {
        Node::backup(self, consistency).await
    }

    async fn digest(&self, time: ClusterTime) -> Result<StateDigest, DigestError> {
        Node::digest(self, time).await
    }

    fn digest_in_turn(&self, time: ClusterTime) -> BoxFuture<'_, Result<StateDigest, DigestError>> {
        digest(&self.0.consensus, time, true)
    }

    async fn skip_command(&self, index: LogIndex) -> Result<LogId, ChangeError> {
        Node::skip_command(self, index).await
    }

    async fn shutdown(&self) -> ShutdownOutcome {
        Node::shutdown(self).await
    }

    async fn stopped(&self) -> Option<String> {
        Node::stopped(self).await
    }

    async fn catch_up(&self) -> Result<(), ReadError> {
        self.read_any(Consistency::Linearizable, |_| ()).await
    }

    fn start_shutdown(&self) {
        self.0.consensus.send(ToConsensus::Shutdown);
    }

    fn has_stopped(&self) -> bool {
        self.0.consensus.is_closed()
    }

    fn publish_self_repair(&self, action: String) {
        self.0.consensus.send(ToConsensus::Report(action));
    }

    fn found_cluster(
        &self,
        members: Membership,
        backup: Option<PathBuf>,
    ) -> BoxFuture<'_, Result<bool, String>> {
        creation::found_cluster(self.cast(), members, backup, None)
    }

    fn for_backups(&self) -> Option<BackupNode> {
        Some(BackupNode(self.cast()))
    }

    fn purge_log(&self) -> BoxFuture<'_, Result<LogIndex, String>> {
        purge::purge_log(self.cast())
    }

    fn erase_purged(&self) -> BoxFuture<'_, Result<(), String>> {
        purge::erase_purged(self.cast())
    }

    fn waiting_events(
        &self,
        outbox: String,
        only_failing: bool,
    ) -> BoxFuture<'_, Result<Vec<outbox::ListedEvent>, String>> {
        outbox::waiting_events(self.cast(), outbox, only_failing)
    }

    fn skip_events(
        &self,
        outbox: String,
        keys: Vec<String>,
    ) -> BoxFuture<'_, Result<Vec<String>, WriteError>> {
        outbox::skip_events(self.cast(), outbox, keys)
    }
}

pub(super) fn digest(
    consensus: &Addr<ToConsensus>,
    time: ClusterTime,
    in_turn: bool,
) -> BoxFuture<'static, Result<StateDigest, DigestError>> {
    let (sender, digest) = oneshot::channel();
    consensus.send(ToConsensus::Digest { time, reply: DigestReply { sender, in_turn } });
    Box::pin(async { digest.await.unwrap_or(Err(DigestError::Stopped)) })
}

//! A machine of a sharded cluster, and calls into its process.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tokio::sync::oneshot;

use super::{
    disks::Disks,
    releases::ShardedWorkload,
    server::{Seen, Server, Write, Written},
};
use crate::simulator::SimNode;
use raft_actor::{
    Consistency, GroupId, Groups, NodeId, ReadError, ShardId, Status, WriteError,
    node::AnyNode,
    runtime::{Affinity, Runtime},
};

pub(super) struct Machine<W: ShardedWorkload> {
    pub(super) id: NodeId,
    pub(super) tasks: SimNode,
    pub(super) disks: Disks,
    /// Whether the node has joined a running cluster.
    pub(super) joins: bool,
    /// A fault holds this lock while it uses the machine.
    pub(super) reservation: Arc<tokio::sync::Mutex<()>>,
    pub(super) state: Mutex<State<W>>,
}

pub(super) struct State<W: ShardedWorkload> {
    pub(super) process: Option<(Groups, Arc<dyn Server<W>>)>,
    /// Whether the next start uses the current release.
    pub(super) is_upgraded: bool,
    /// Whether any start has used the current release.
    pub(super) was_upgraded: bool,
    /// Whether a group may stop, because its disk is broken.
    pub(super) may_fail: bool,
}

impl<W: ShardedWorkload> Machine<W> {
    pub(super) fn state(&self) -> MutexGuard<'_, State<W>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_running(&self) -> bool {
        self.state().process.is_some()
    }

    /// Runs `work` on this machine. Returns `None` if the machine crashes.
    pub(super) async fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (reply, result): (oneshot::Sender<T>, oneshot::Receiver<T>) = oneshot::channel();
        self.tasks.spawn("call", Affinity::Any, Box::pin(async move { drop(reply.send(work.await)) }));
        result.await.ok()
    }

    /// Runs a call in the process. Returns `None` if the process is down or crashes.
    pub(super) async fn call<F>(
        &self,
        call: impl FnOnce(Groups, Arc<dyn Server<W>>) -> F,
    ) -> Option<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let (groups, server): (Groups, Arc<dyn Server<W>>) = self.state().process.clone()?;
        self.spawn(call(groups, server)).await
    }

    /// The same for the replica of a group.
    pub(super) async fn call_replica<F>(
        &self,
        group: GroupId,
        call: impl FnOnce(Arc<dyn AnyNode>) -> F,
    ) -> Option<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let replica: Arc<dyn AnyNode> = self.replicas().remove(&group)?;
        self.spawn(call(replica)).await
    }

    pub(super) fn replicas(&self) -> BTreeMap<GroupId, Arc<dyn AnyNode>> {
        self.state().process.as_ref().map(|(groups, _)| groups.nodes()).unwrap_or_default()
    }

    pub(super) async fn statuses(&self) -> BTreeMap<GroupId, Status> {
        self.call(|groups, _| async move { groups.status().await }).await.unwrap_or_default()
    }

    pub(super) async fn write(&self, shard: ShardId, write: Write<W>) -> Written<W> {
        if !self.is_running() {
            return Err(WriteError::Stopped);
        }
        let written: Option<Written<W>> =
            self.call(move |_, server| async move { server.write(shard, write).await }).await;
        written.unwrap_or(Err(WriteError::Unknown))
    }

    pub(super) async fn read(
        &self,
        shard: ShardId,
        level: Consistency,
        query: W::Query,
    ) -> Result<Seen<W>, ReadError> {
        let read: Option<Result<Seen<W>, ReadError>> =
            self.call(move |_, server| async move { server.read(shard, level, query).await }).await;
        read.unwrap_or(Err(ReadError::Stopped))
    }
}

/// The machines of a cluster. Clones share them.
pub(super) struct Machines<W: ShardedWorkload>(Arc<Mutex<BTreeMap<NodeId, Arc<Machine<W>>>>>);

impl<W: ShardedWorkload> Clone for Machines<W> {
    fn clone(&self) -> Machines<W> {
        Machines(self.0.clone())
    }
}

impl<W: ShardedWorkload> Machines<W> {
    pub(super) fn new() -> Machines<W> {
        Machines(Arc::default())
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<Machine<W>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn all(&self) -> Vec<Arc<Machine<W>>> {
        self.lock().values().cloned().collect()
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.lock().keys().copied().collect()
    }

    pub(super) fn get(&self, id: NodeId) -> Option<Arc<Machine<W>>> {
        self.lock().get(&id).cloned()
    }

    /// Selects a running machine that meets a condition.
    pub(super) fn pick_if(
        &self,
        random: u64,
        is_fit: impl Fn(&Machine<W>) -> bool,
    ) -> Option<Arc<Machine<W>>> {
        let mut fit: Vec<Arc<Machine<W>>> = self.all();
        fit.retain(|machine| machine.is_running() && is_fit(machine));
        fit.get((random % fit.len().max(1) as u64) as usize).cloned()
    }

    pub(super) fn pick(&self, random: u64) -> Option<Arc<Machine<W>>> {
        self.pick_if(random, |_| true)
    }
}

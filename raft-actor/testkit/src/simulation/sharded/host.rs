//! The process of a sharded node, and calls into it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::sync::oneshot;

use super::{
    disks::MonitoredGroups,
    releases::{ShardedWorkload, version_of},
    server::{self, Seen, Server, Settings, Write, Written},
};
use crate::{
    network::Network,
    simulation::{
        engine::{Engine, Machine, Process},
        monitor::CoreObserver,
    },
    simulator::SimNode,
};
use raft_actor::{
    Consistency, GroupId, Groups, NodeId, ReadError, ShardId, StartError, Status, WriteError,
    node::{AnyNode, ShutdownOutcome},
    runtime::{Affinity, Runtime, timeout},
    shards::MAP_GROUP,
    transport::Inbox,
};

/// How often a machine checks its groups for errors.
const WATCH_EVERY: Duration = Duration::from_millis(500);

/// A running node with its groups. After a crash, all calls fail.
pub(super) struct Host<W: ShardedWorkload> {
    pub(super) id: NodeId,
    tasks: SimNode,
    pub(super) groups: Groups,
    server: Arc<dyn Server<W>>,
}

impl<W: ShardedWorkload> Process for Arc<Host<W>> {
    const IS_SHARDED: bool = true;

    fn id(&self) -> NodeId {
        self.id
    }

    fn inbox(&self) -> Arc<dyn Inbox> {
        self.groups.inbox()
    }

    fn replicas(&self) -> Vec<Arc<dyn AnyNode>> {
        self.groups.nodes().into_values().collect()
    }

    async fn shutdown(&self) -> ShutdownOutcome {
        let outcome = self.call(|groups, _| async move { groups.shutdown().await }).await;
        outcome.unwrap_or_else(|| ShutdownOutcome::Failed { reason: "it panics".to_owned() })
    }

    async fn stopped(&self) -> Option<String> {
        first_failure(&self.groups, &self.tasks).await
    }
}

/// [`Process::stopped`] for a process with several groups.
pub(in crate::simulation) async fn first_failure(groups: &Groups, runtime: &dyn Runtime) -> Option<String> {
    let map = groups.nodes().remove(&MAP_GROUP)?;
    loop {
        let has_ended = timeout(runtime, WATCH_EVERY, map.stopped()).await.is_some();
        for (group, replica) in groups.nodes().into_iter().filter(|(_, it)| it.has_stopped()) {
            if let Some(reason) = replica.stopped().await {
                return Some(format!("group {group}: {reason}"));
            }
        }
        if has_ended {
            return None;
        }
    }
}

impl<W: ShardedWorkload> Host<W> {
    /// Starts the node of a machine.
    pub(super) async fn start(
        settings: Settings,
        engine: Arc<Engine<Arc<Host<W>>>>,
        index: usize,
    ) -> Result<Arc<Host<W>>, StartError> {
        let Machine { sim_node: tasks, disk, joins, is_upgraded, .. } = engine.machine(index);
        let context = engine.context(index);
        let (id, monitor, is_restored) = (context.node, context.monitor.clone(), settings.restore.is_some());
        let members = if joins { id.0..=id.0 } else { 1..=settings.setup.nodes };
        let addresses = members.map(|number| (NodeId(number), Network::address(NodeId(number))));
        // The invariants need a log without gaps, but a group that starts from a backup skips indexes.
        let observer =
            move |group| (group != MAP_GROUP || !is_restored).then(|| CoreObserver(monitor.of_group(group)));
        let groups =
            Groups::new(id, addresses, engine.network.transport(id), tasks.clone()).observed_by(observer);
        let storage = disk.open_groups(id, &context.runtime).expect("a sharded machine has `Disks`");
        let storage = MonitoredGroups(storage, context);
        let version = if is_upgraded { version_of::<W::Current>() } else { version_of::<W::Previous>() };
        engine.monitor.build_started(id, version);
        let server = match is_upgraded {
            true => server::start::<W, W::Current>(&groups, storage, settings, joins).await?,
            false => server::start::<W, W::Previous>(&groups, storage, settings, joins).await?,
        };
        Ok(Arc::new(Host { id, tasks, groups, server }))
    }

    /// Runs `work` on this machine. Returns `None` if the machine crashes.
    async fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> Option<T> {
        let (reply, result): (oneshot::Sender<T>, oneshot::Receiver<T>) = oneshot::channel();
        self.tasks.spawn("call", Affinity::Any, Box::pin(async move { drop(reply.send(work.await)) }));
        result.await.ok()
    }

    /// Runs a call in the process. Returns `None` if the process crashes.
    pub(super) async fn call<F>(
        &self,
        call: impl FnOnce(Groups, Arc<dyn Server<W>>) -> F,
    ) -> Option<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        self.spawn(call(self.groups.clone(), self.server.clone())).await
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
        let replica: Arc<dyn AnyNode> = self.groups.nodes().remove(&group)?;
        self.spawn(call(replica)).await
    }

    pub(super) async fn statuses(&self) -> BTreeMap<GroupId, Status> {
        self.call(|groups, _| async move { groups.status().await }).await.unwrap_or_default()
    }

    pub(super) async fn write(&self, shard: ShardId, write: Write<W>) -> Written<W> {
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

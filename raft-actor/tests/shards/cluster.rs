//! A simulated cluster of five sharded nodes.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use raft_actor::{
    ClientConfig, Config, Consistency, GroupId, Groups, NodeId, ReadError, ShardClient, ShardId, ShardedNode,
    WriteError,
    client::{Connection, WriteAnswer},
    runtime::{Affinity, Runtime, SharedRuntime, sleep, timeout},
    sessions::SessionCommand,
    shards::{MapChange, ShardMap},
    storage::{GroupStorage, StorageError, Storages},
};
use raft_actor_testkit::{
    Network, SimNode, SimRuntime,
    simulation::{Disk, MemoryDisk},
};
use tokio::sync::oneshot;

use super::counters::{APPLIED, Command, Counters};

pub(super) const NODES: [NodeId; 5] = [NodeId(1), NodeId(2), NodeId(3), NodeId(4), NodeId(5)];
pub(super) const SHARDS: u32 = 8;

pub(super) struct Cluster {
    pub(super) runtime: SharedRuntime,
    pub(super) network: Network,
    pub(super) machines: BTreeMap<NodeId, Machine>,
}

#[derive(Clone)]
pub(super) struct Machine {
    id: NodeId,
    pub(super) tasks: SimNode,
    pub(super) disks: Arc<Mutex<BTreeMap<GroupId, MemoryDisk>>>,
    process: Arc<Mutex<Option<Process>>>,
}

#[derive(Clone)]
pub(super) struct Process {
    pub(super) groups: Groups,
    pub(super) node: ShardedNode<Counters>,
}

impl GroupStorage for Machine {
    fn open(&self, group: GroupId) -> Result<Storages, StorageError> {
        self.disks
            .lock()
            .unwrap()
            .entry(group)
            .or_default()
            .open(self.id, &(Arc::new(self.tasks.clone()) as _))
    }

    fn remove(&self, group: GroupId) -> Result<(), StorageError> {
        self.disks.lock().unwrap().remove(&group);
        Ok(())
    }
}

impl Machine {
    /// Runs a call in the process of this machine. Returns `None` if the process is down or crashes.
    pub(super) async fn call<F>(&self, call: impl FnOnce(Process) -> F) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let call = call(self.process.lock().unwrap().clone()?);
        let (reply, result) = oneshot::channel();
        self.tasks.spawn("call", Affinity::Any, Box::pin(async move { drop(reply.send(call.await)) }));
        result.await.ok()
    }
}

impl Cluster {
    /// Starts all nodes, with the data groups 1 and 2.
    pub(super) async fn start(simulator: &SimRuntime) -> Cluster {
        APPLIED.take();
        let runtime: SharedRuntime = Arc::new(simulator.node("clients and network"));
        let machines = NODES.map(|id| {
            let tasks = simulator.node(&format!("machine {id}"));
            (id, Machine { id, tasks, disks: Arc::default(), process: Arc::default() })
        });
        let network = Network::new(runtime.clone(), simulator.seed());
        let cluster = Cluster { runtime, network, machines: machines.into() };
        for id in NODES {
            cluster.restart(id).await;
        }
        cluster.settled().await;
        cluster
    }

    pub(super) async fn restart(&self, id: NodeId) {
        self.crash(id);
        let machine = &self.machines[&id];
        machine.disks.lock().unwrap().values().for_each(Disk::end_faults);
        let addresses = NODES.map(|node| (node, Network::address(node)));
        let groups = Groups::new(id, addresses, self.network.transport(id), machine.tasks.clone());
        // With these limits, each shard moves in several parts, and snapshots catch it in every stage.
        let mut config = Config::default();
        (config.command_bytes_max, config.snapshot_entries, config.trailing_entries) = (128, 15, 5);
        let builder = ShardedNode::builder(&groups, machine.clone()).config(config);
        let node = builder.initial_groups(2).shards(SHARDS).start().await.expect("the node starts");
        self.network.attach(id, groups.inbox());
        *machine.process.lock().unwrap() = Some(Process { groups, node });
    }

    pub(super) fn crash(&self, id: NodeId) {
        let machine = &self.machines[&id];
        self.network.detach(id);
        machine.tasks.crash();
        machine.tasks.resume();
        machine.process.lock().unwrap().take();
    }

    pub(super) fn process(&self, id: u64) -> Process {
        self.machines[&NodeId(id)].process.lock().unwrap().clone().expect("the process runs")
    }

    pub(super) fn node(&self, id: u64) -> ShardedNode<Counters> {
        self.process(id).node
    }

    pub(super) fn client(&self, config: ClientConfig) -> ShardClient<Counters> {
        let connect = |shard| {
            let in_turn = self.machines.values().cycle().skip(self.runtime.random() as usize % NODES.len());
            in_turn.take(NODES.len()).map(|machine| Arc::new(Remote(machine.clone(), shard)) as _).collect()
        };
        ShardClient::new(self.runtime.clone(), SHARDS, connect, config)
    }

    /// Changes the map, and waits until all shards have arrived.
    pub(super) async fn change(&self, change: MapChange) -> ShardMap {
        self.node(1).change(change).await.expect("the map accepts the change");
        self.settled().await
    }

    pub(super) async fn settled(&self) -> ShardMap {
        let mut last = None;
        let settled = timeout(&self.runtime, Duration::from_secs(120), async {
            while !last.as_ref().is_some_and(ShardMap::is_settled) {
                self.sleep(20).await;
                last = self.node(1).map().await.ok();
            }
        });
        assert!(settled.await.is_some(), "all changes come to an end: {last:?}");
        last.unwrap()
    }

    pub(super) async fn sleep(&self, milliseconds: u64) {
        sleep(&self.runtime, Duration::from_millis(milliseconds)).await;
    }
}

pub(super) fn join(group: u32, members: &[u64]) -> MapChange {
    MapChange::Join { group: GroupId(group), members: members.iter().copied().map(NodeId).collect() }
}

pub(super) fn leave(group: u32) -> MapChange {
    MapChange::Leave { group: GroupId(group) }
}

/// The connection of a client to a machine.
struct Remote(Machine, ShardId);

#[async_trait]
impl Connection<Counters> for Remote {
    fn node(&self) -> NodeId {
        self.0.id
    }

    async fn write(&self, command: SessionCommand<Command>) -> WriteAnswer<Counters> {
        let shard = self.1;
        let write = self.0.call(|process| async move { process.node.write_to(shard, command).await });
        write.await.unwrap_or(Err(WriteError::Unknown))
    }

    async fn query(&self, consistency: Consistency, key: Option<u8>) -> Result<Counters, ReadError> {
        let shard = self.1;
        let query =
            self.0.call(|process| async move { process.node.query_in(shard, consistency, key).await });
        query.await.unwrap_or(Err(ReadError::TimedOut))
    }
}

//! A simulated cluster of five sharded nodes.

use std::{
    collections::BTreeMap,
    future::pending,
    rc::Rc,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use raft_actor::{
    ClientConfig, Config, Consistency, GroupId, Groups, Membership, MembershipChange, NodeId, ReadError,
    Role, ShardClient, ShardId, Sharded, ShardedNode, Status, WriteError,
    client::{Connection, WriteAnswer},
    entry::{Entries, LogState, LogWrite},
    internal::host::HostBuilder,
    message::{Envelope, Message},
    node::AnyNode,
    runtime::{Affinity, Runtime, timeout},
    sessions::SessionCommand,
    shards::{MAP_GROUP, MapChange, ShardMap},
    storage::{Erasure, GroupDamage, GroupStorage, LogStorage, StorageError, Storages},
    transport::Inbox,
    types::{LogId, LogIndex, Unsupported},
};
use raft_actor_testkit::{
    Network, SimNode, SimRuntime,
    internal::site::{Logs, Site},
    simulation::{Disk, MemoryDisk},
};
use tokio::sync::oneshot;

use super::counters::{APPLIED, Command, Counters};
use crate::{
    housekeeping::{Pauses, Slow},
    support::deref_to_site,
};

pub(crate) const NODES: [NodeId; 5] = [NodeId(1), NodeId(2), NodeId(3), NodeId(4), NodeId(5)];
pub(super) const SHARDS: u32 = 8;

pub(crate) struct Cluster {
    site: Site,
    pub(crate) machines: BTreeMap<NodeId, Machine>,
    pub(super) shards: u32,
    pub(super) pauses: Pauses,
}

deref_to_site!(Cluster, ());

#[derive(Clone)]
pub(crate) struct Machine {
    id: NodeId,
    pub(crate) tasks: SimNode,
    pub(super) disks: Arc<Mutex<BTreeMap<GroupId, MemoryDisk>>>,
    /// The group whose log completes no write.
    pub(super) hanging_log: Arc<Mutex<Option<GroupId>>>,
    process: Arc<Mutex<Option<ShardedNode<Counters>>>>,
}

impl GroupStorage for Machine {
    fn open(&self, group: GroupId) -> Result<Storages, StorageError> {
        let new = || MemoryDisk::new().with_incarnation(self.tasks.random() | 1);
        let disk = self.disks.lock().unwrap().entry(group).or_insert_with(new).clone();
        let Storages { log, snapshots } = disk.open(self.id, &(Arc::new(self.tasks.clone()) as _))?;
        Ok(Storages {
            log: Box::new(HangingLog { log, group, hanging: self.hanging_log.clone() }),
            snapshots,
        })
    }

    fn remove(&self, group: GroupId) -> Result<(), StorageError> {
        self.disks.lock().unwrap().remove(&group);
        Ok(())
    }

    fn stored_groups(&self) -> Result<Vec<GroupId>, StorageError> {
        Err(StorageError::Unsupported)
    }

    fn protect_replicas(&self, _: &[GroupId]) -> Result<(), Unsupported> {
        Err(Unsupported)
    }

    fn damage(&self, _: GroupId) -> Result<Option<GroupDamage>, Unsupported> {
        Err(Unsupported)
    }

    fn repair(&self, _: GroupId, _: Duration) -> Result<(), StorageError> {
        Err(StorageError::Unsupported)
    }
}

impl Machine {
    /// Runs a call in the process of this machine. Returns `None` if the process is down or crashes.
    pub(super) async fn call<F>(&self, call: impl FnOnce(ShardedNode<Counters>) -> F) -> Option<F::Output>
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
        let cluster = Cluster::new(simulator);
        for id in NODES {
            cluster.restart(id).await;
        }
        cluster.settled().await;
        cluster
    }

    /// Creates the machines without starting their nodes.
    pub(crate) fn new(simulator: &SimRuntime) -> Cluster {
        APPLIED.take();
        // With these limits, each shard moves in several parts, and snapshots catch it in every stage.
        let mut config = Config::default();
        (config.command_bytes_max, config.snapshot_entries, config.trailing_entries) = (128, 15, 5);
        let site = Site::new(simulator, NODES.len() as u64, config);
        let machines = NODES.map(|id| {
            let (disks, hanging_log, process) = Default::default();
            let machine = Machine { id, tasks: site.tasks(id.0), disks, hanging_log, process };
            site.machine(id.0).logs = Logs::Custom(Arc::new(machine.clone()));
            (id, machine)
        });
        Cluster { site, machines: machines.into(), shards: SHARDS, pauses: Pauses::default() }
    }

    /// Makes the housekeeping of a large state take time, and notes it in `pauses`.
    pub(super) fn slow_down_housekeeping(&self) {
        let pauses = self.pauses.clone();
        let adapt = Rc::new(move |host: HostBuilder| HostBuilder {
            runtime: Arc::new(Slow(host.runtime, host.id, pauses.clone())),
            ..host
        });
        self.change_machines(|machine| machine.adapt = Some(adapt.clone()));
    }

    /// Returns the groups of a node with any application.
    pub(super) fn groups(&self, id: u64) -> Groups {
        self.host(id).groups().expect("shards have groups").clone()
    }

    /// Makes a node the leader of a group.
    pub(super) async fn elect(&self, group: u32, id: u64) {
        let replica = |id| self.groups(id).nodes()[&GroupId(group)].clone();
        let leader = replica(id).status().await.leader.unwrap();
        if leader != NodeId(id) {
            replica(leader.0).transfer_leadership(Some(NodeId(id))).await.unwrap();
        }
        self.sleep(500).await;
        assert_eq!(replica(id).status().await.leader, Some(NodeId(id)));
    }

    /// Changes the messages to a node until it restarts.
    pub(super) fn intercept(&self, id: u64, change: fn(&mut Message)) {
        self.network.attach(NodeId(id), Arc::new(Intercepted(self.groups(id).inbox(), change)));
    }

    pub(super) async fn restart(&self, id: NodeId) {
        let node = self.restart_as(id).await;
        *self.machines[&id].process.lock().unwrap() = Some(node);
    }

    /// Restarts a machine with any application.
    pub(super) async fn restart_as<S: Sharded>(&self, id: NodeId) -> ShardedNode<S> {
        self.crash(id);
        self.machines[&id].disks.lock().unwrap().values().for_each(Disk::end_faults);
        self.start_shards(id.0, |it| it.initial_groups(2).shards(self.shards)).await.expect("the node starts")
    }

    /// Restarts a machine with an empty disk, as a node that joins.
    pub(super) async fn lose_disk(&self, id: NodeId) {
        self.crash(id);
        self.machines[&id].disks.lock().unwrap().clear();
        self.machine(id.0).join = true;
        self.restart(id).await;
    }

    /// Returns the status of a group's leader, with its replica.
    pub(super) async fn leader(&self, group: GroupId) -> Option<(Status, Arc<dyn AnyNode>)> {
        for id in NODES {
            let Some(replica) = self.groups(id.0).nodes().remove(&group) else { continue };
            let status = replica.status().await;
            if status.role == Role::Leader {
                return Some((status, replica));
            }
        }
        None
    }

    /// Removes a node from its groups and adds it again, as an operator does after a lost disk.
    pub(super) async fn add_again(&self, id: NodeId, data_groups: &[GroupId]) {
        let new = MembershipChange::new;
        for &group in data_groups.iter().chain(&[MAP_GROUP]) {
            self.change_members(group, new().remove(id), |members| !members.contains(id)).await;
        }
        for &group in [MAP_GROUP].iter().chain(data_groups) {
            let add = new().add_learner(id, Network::address(id));
            self.change_members(group, add, |members| members.contains(id)).await;
            self.change_members(group, new().promote(id), |members| members.is_voter(id)).await;
        }
    }

    /// Repeats a change until the group has committed it.
    async fn change_members(
        &self,
        group: GroupId,
        change: MembershipChange,
        is_done: impl Fn(&Membership) -> bool,
    ) {
        let mut last = None;
        for _ in 0..200 {
            if let Some((status, leader)) = self.leader(group).await {
                if is_done(&status.membership) && status.membership_log_id.index <= status.commit_index {
                    return;
                }
                last = Some((leader.change_membership(change.clone()).await, status));
            }
            self.sleep(100).await;
        }
        panic!("group {group} does not carry out {change:?}: {last:?}");
    }

    pub(super) fn crash(&self, id: NodeId) {
        self.site.crash(id.0);
        self.machines[&id].process.lock().unwrap().take();
    }

    pub(super) fn node(&self, id: u64) -> ShardedNode<Counters> {
        self.machines[&NodeId(id)].process.lock().unwrap().clone().expect("the process runs")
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
        if settled.await.is_none() {
            self.print_replicas().await;
            panic!("the changes do not end: {last:?}");
        }
        last.unwrap()
    }

    async fn print_replicas(&self) {
        for id in self.running() {
            let statuses = timeout(&self.runtime, Duration::from_secs(1), self.groups(id).status()).await;
            statuses.iter().flatten().for_each(|(group, status)| println!("group {group}: {status:?}"));
        }
    }
}

pub(super) fn join(group: u32, members: &[u64]) -> MapChange {
    MapChange::Join { group: GroupId(group), members: members.iter().copied().map(NodeId).collect() }
}

pub(super) fn leave(group: u32) -> MapChange {
    MapChange::Leave { group: GroupId(group) }
}

struct Intercepted(Arc<dyn Inbox>, fn(&mut Message));

impl Inbox for Intercepted {
    fn deliver(&self, mut batch: Vec<Envelope>) {
        batch.iter_mut().for_each(|envelope| self.1(&mut envelope.message));
        self.0.deliver(batch);
    }
}

struct HangingLog {
    log: Box<dyn LogStorage>,
    group: GroupId,
    hanging: Arc<Mutex<Option<GroupId>>>,
}

#[async_trait]
impl LogStorage for HangingLog {
    async fn recover(&mut self) -> Result<LogState, StorageError> {
        self.log.recover().await
    }

    async fn write(&mut self, writes: &[LogWrite]) -> Result<(), StorageError> {
        let hangs = *self.hanging.lock().unwrap() == Some(self.group);
        if hangs { pending().await } else { self.log.write(writes).await }
    }

    async fn read(
        &mut self,
        first: LogIndex,
        last: LogIndex,
        bytes_max: u64,
    ) -> Result<Entries, StorageError> {
        self.log.read(first, last, bytes_max).await
    }

    async fn record_applied(&mut self, last: LogId) {
        self.log.record_applied(last).await;
    }

    async fn last_applied(&mut self) -> Result<LogId, Unsupported> {
        self.log.last_applied().await
    }

    async fn purge(&mut self, through: LogId) -> Result<(), StorageError> {
        self.log.purge(through).await
    }

    async fn record_handover(&mut self, _: Vec<u8>) {}

    async fn last_handover(&mut self) -> Result<Vec<u8>, Unsupported> {
        Err(Unsupported)
    }

    async fn erase(&mut self, _: Erasure) -> Result<bool, StorageError> {
        Err(StorageError::Unsupported)
    }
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
        let write = self.0.call(|node| async move { node.write_to(shard, command).await });
        write.await.unwrap_or(Err(WriteError::Unknown))
    }

    async fn query(&self, consistency: Consistency, key: Option<u8>) -> Result<Counters, ReadError> {
        let shard = self.1;
        let query = self.0.call(|node| async move { node.query_in(shard, consistency, key).await });
        query.await.unwrap_or(Err(ReadError::TimedOut))
    }
}

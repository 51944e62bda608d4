//! Three nodes, each of which can run any build of the bank.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use raft_actor::{
    Config, Consistency, GroupId, Groups, LogIndex, Node, NodeId, Queries, Role, SerdeMachine, Sessions,
    ShardedNode, Status,
    entry::Payload,
    internal::read_receipt,
    node::AnyNode,
    runtime::{SharedRuntime, sleep},
    storage::{GroupStorage, LogStorage},
};
use raft_actor_testkit::{MemoryGroupStorage, Network, SimRuntime, simulation::Disk};
use raft_storage_file::{simulation::SimulatedStorage, store::StoreMachine};

use super::{
    bank::{Bank, Booking, Command, Database, MARK, OwnDatabase, Tables},
    clients::{Clients, Server, Written},
};
use crate::support::Machines;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Form {
    Memory,
    Store,
    Shards,
    OwnDatabase,
}

pub(super) struct Site {
    pub(super) config: Config,
    pub(super) runtime: SharedRuntime,
    pub(super) machines: Machines,
    pub(super) clients: Arc<Clients>,
    network: Network,
    pub(super) form: Form,
    /// The logs and snapshots, the files of the store, and an own database.
    disks: BTreeMap<u64, (MemoryGroupStorage, SimulatedStorage, Database)>,
    servers: BTreeMap<u64, Arc<dyn Server>>,
}

fn members() -> [(NodeId, String); 3] {
    [1, 2, 3].map(|node| (NodeId(node), Network::address(NodeId(node))))
}

impl Site {
    pub(super) fn new(simulator: &Arc<SimRuntime>, form: Form) -> Site {
        let mut config = Config::default();
        config.skip_panics = Some(true);
        let runtime: SharedRuntime = Arc::new(simulator.node("network"));
        let disk = |node| (node, (MemoryGroupStorage::new(), SimulatedStorage::new(0), Database::default()));
        Site {
            config,
            network: Network::new(runtime.clone(), simulator.seed()),
            runtime,
            machines: Machines::new(simulator),
            clients: Arc::default(),
            form,
            disks: (1..=3).map(disk).collect(),
            servers: BTreeMap::new(),
        }
    }

    /// Starts all nodes, and makes the first deposit. Returns the leader and both followers.
    pub(super) async fn begin<const BUILD: u8>(&mut self) -> [u64; 3] {
        for node in 1..=3 {
            self.start::<BUILD>(node).await;
        }
        self.wait(3000).await;
        assert_eq!(self.deposit(1).await, 100);
        self.wait(1000).await;
        let leader = self.leader().await;
        [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
    }

    pub(super) async fn start<const BUILD: u8>(&mut self, node: u64) {
        let (id, machine) = (NodeId(node), self.machines.boot(NodeId(node)));
        let (storage, files, database) = &self.disks[&node];
        let server: Arc<dyn Server> = match self.form {
            Form::Memory => self.start_node(id, &machine, SerdeMachine::<Bank<BUILD>>::default()).await,
            Form::Store => {
                let store = StoreMachine::<Tables<BUILD>>::on_simulated_disk(id, files).unwrap();
                self.start_node(id, &machine, store).await
            }
            Form::OwnDatabase => self.start_node(id, &machine, OwnDatabase::<BUILD>(database.clone())).await,
            Form::Shards => {
                let groups = Groups::new(id, members(), self.network.transport(id), machine.clone());
                let builder = ShardedNode::<SerdeMachine<Bank<BUILD>>>::builder(&groups, storage.clone());
                let builder = builder.config(self.config.clone()).initial_groups(1).shards(1);
                let node = builder.start().await.unwrap();
                self.network.attach(id, groups.inbox());
                Arc::new((groups, node))
            }
        };
        self.clients.start(&server, &machine);
        self.servers.insert(node, server);
    }

    async fn start_node<M, A>(&self, id: NodeId, machine: &SharedRuntime, state: M) -> Arc<dyn Server>
    where
        M: Queries<Command = Command, Output = Result<A, String>, Query = (), Answer = Booking>,
        A: Into<Booking> + Send + 'static,
    {
        let builder = Node::builder(id, Sessions::new(state))
            .members(members())
            .storages(self.disks[&id.0].0.open(GroupId(0)).unwrap())
            .transport(self.network.transport(id));
        let node = builder.runtime(machine.clone()).config(self.config.clone()).start().await.unwrap();
        self.network.attach(id, node.inbox());
        Arc::new(node)
    }

    /// The store loses what it has not flushed.
    pub(super) fn crash(&mut self, node: u64) {
        self.disks[&node].1.cut_power(1);
        self.machines.crash(NodeId(node));
        self.network.detach(NodeId(node));
        self.servers.remove(&node);
    }

    pub(super) async fn stop(&mut self, node: u64) {
        self.servers[&node].stop().await;
        self.crash(node);
    }

    pub(super) async fn restart<const BUILD: u8>(&mut self, node: u64) {
        self.crash(node);
        self.start::<BUILD>(node).await;
        self.wait(3000).await;
    }

    pub(super) fn start_traffic(&self) {
        self.clients.are_active.store(true, Relaxed);
        for (node, server) in &self.servers {
            let machine: SharedRuntime = Arc::new(self.machines.machine(NodeId(*node)).clone());
            self.clients.start(server, &machine);
        }
    }

    /// Also waits for the writes in progress.
    pub(super) async fn end_traffic(&self) {
        self.clients.are_active.store(false, Relaxed);
        self.wait(12_000).await;
    }

    pub(super) async fn wait(&self, milliseconds: u64) {
        sleep(&*self.runtime, Duration::from_millis(milliseconds)).await;
    }

    pub(super) fn replica(&self, node: u64) -> Arc<dyn AnyNode> {
        self.servers[&node].replica()
    }

    pub(super) async fn statuses(&self) -> Vec<Status> {
        let statuses = self.servers.values().map(async |server| server.replica().status().await);
        futures_util::future::join_all(statuses).await
    }

    pub(super) async fn leader(&self) -> u64 {
        let leaders = self.statuses().await.into_iter().filter(|it| it.role == Role::Leader);
        leaders.max_by_key(|it| it.term).expect("a node leads").id.0
    }

    pub(super) async fn error(&self, node: u64) -> String {
        self.replica(node).status().await.replication_error.unwrap_or_default()
    }

    /// Also counts a mismatch that a snapshot has ended.
    pub(super) async fn has_mismatch(&self) -> bool {
        let statuses = self.statuses().await.into_iter();
        let mut errors = statuses.flat_map(|it| [it.replication_error, it.recent_apply_failure]).flatten();
        errors.any(|it| it.contains("applied it first") || it.contains("the result differs"))
    }

    pub(super) async fn write(&self, node: u64, command: Command) -> Written {
        self.servers[&node].submit(self.clients.new_key(), command).await
    }

    /// Returns the balance.
    pub(super) async fn deposit(&self, node: u64) -> u64 {
        let key = self.clients.new_key();
        self.servers[&node].submit(key, Command::Deposit(MARK + key)).await.unwrap().unwrap().balance
    }

    pub(super) async fn balance(&self, node: u64) -> Option<u64> {
        Some(self.servers[&node].booking(Consistency::Linearizable).await?.balance)
    }

    pub(super) async fn local_balance(&self, node: u64) -> Option<u64> {
        Some(self.servers[&node].booking(Consistency::Local).await?.balance)
    }

    pub(super) async fn expect_balance(&self, balance: u64) {
        self.wait(3000).await;
        for (node, server) in &self.servers {
            let found = server.booking(Consistency::Linearizable).await.map(|it| it.balance);
            let error = self.error(*node).await;
            assert_eq!((found, &*error), (Some(balance), ""), "node {node}, {:?}", self.form);
        }
    }

    pub(super) fn log(&self, node: u64) -> Box<dyn LogStorage> {
        self.disks[&node].0.open(GroupId((self.form == Form::Shards).into())).unwrap().log
    }

    /// Returns the first entry of each deposit in a node's log, and whether a receipt has its result.
    pub(super) async fn deposits(&self, node: u64) -> BTreeMap<u64, (LogIndex, bool)> {
        let log = self.log(node).recover().await.unwrap().tail;
        let results = log.iter().filter_map(read_receipt).flat_map(|(_, results)| results);
        let recorded: BTreeSet<LogIndex> = results.filter(|it| it.1 != 0).map(|it| it.0).collect();
        let mut deposits = BTreeMap::new();
        for entry in log.iter() {
            let Payload::Command(command) = &entry.payload else { continue };
            let mut numbers = command.windows(8).map(|it| u64::from_be_bytes(it.try_into().unwrap()));
            if let Some(id) = numbers.find(|it| it >> 32 == MARK >> 32) {
                deposits.entry(id - MARK).or_insert((entry.id.index, recorded.contains(&entry.id.index)));
            }
        }
        deposits
    }

    pub(super) async fn unrecorded(&self, node: u64) -> Vec<u64> {
        let deposits = self.deposits(node).await.into_iter();
        deposits.filter(|(_, (_, is_recorded))| !is_recorded).map(|(id, _)| id).collect()
    }
}

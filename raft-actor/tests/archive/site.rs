//! Three nodes with backups, wall clocks that can step, and clients that note the times of their writes.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use raft_actor::{
    BatchStateMachine, ClusterId, Config, Membership, Node, NodeId, SerdeMachine, Sessions, ShutdownOutcome,
    internal::{
        KeyedRequest,
        backups::{Backups, Schedule},
        offline::{Replayer, replayer},
    },
    node::AnyNode,
    runtime::{Affinity, SharedRuntime, sleep},
};
use raft_actor_testkit::{MemoryLog, MemorySnapshots, Network, SimRuntime, simulation::Disk};
use raft_storage_file::{simulation::SimulatedStorage, store::StoreMachine};

use super::{ledger::Ledger, observed::Observed, share::Share};
use crate::support::{Machines, Skewed};

pub(super) const NODES: [u64; 3] = [1, 2, 3];
pub(super) const ARCHIVE_INTERVAL: Duration = Duration::from_secs(2);
pub(super) const BACKUP_INTERVAL: Duration = Duration::from_secs(90);

#[derive(Default)]
pub(super) struct Clients {
    pub(super) are_active: AtomicBool,
    /// When each write has begun, and when it was acknowledged. Its position is its command.
    pub(super) writes: Mutex<Vec<(u64, Option<u64>)>>,
}

pub(super) struct Running {
    pub(super) node: Arc<dyn AnyNode>,
    pub(super) backups: Backups,
}

pub(super) struct Site {
    pub(super) runtime: SharedRuntime,
    pub(super) network: Network,
    pub(super) has_store: bool,
    pub(super) cluster: ClusterId,
    /// The build with which nodes start.
    pub(super) build: u8,
    /// All nodes can have the same one.
    pub(super) shares: BTreeMap<u64, Share>,
    pub(super) skews: BTreeMap<u64, Arc<AtomicI64>>,
    pub(super) clients: Arc<Clients>,
    pub(super) running: BTreeMap<u64, Running>,
    machines: Machines,
    disks: BTreeMap<u64, (MemoryLog, MemorySnapshots, Arc<SimulatedStorage>)>,
}

pub(super) fn config() -> Config {
    let mut config = Config::default();
    (config.backup_to, config.backup_keep) = (Some("share".to_owned()), 3);
    (config.archive_interval, config.backup_interval) = (ARCHIVE_INTERVAL, BACKUP_INTERVAL);
    (config.snapshot_entries, config.trailing_entries) = (60, 10);
    (config.skip_panics, config.self_repair) = (Some(true), true);
    config
}

pub(super) fn members() -> [(NodeId, String); 3] {
    NODES.map(|node| (NodeId(node), Network::address(NodeId(node))))
}

fn store<const BUILD: u8>(node: u64, files: &SimulatedStorage) -> Observed<BUILD> {
    Observed(StoreMachine::on_simulated_disk(NodeId(node), files).unwrap())
}

impl Site {
    pub(super) fn new(simulator: &Arc<SimRuntime>, has_store: bool, is_shared: bool) -> Site {
        let runtime: SharedRuntime = Arc::new(simulator.node("network"));
        let common = Share::new(&runtime);
        Site {
            network: Network::new(runtime.clone(), simulator.seed()),
            has_store,
            cluster: ClusterId(1),
            build: 0,
            shares: NODES
                .map(|it| (it, if is_shared { common.clone() } else { Share::new(&runtime) }))
                .into(),
            skews: NODES.map(|node| (node, Arc::default())).into(),
            clients: Arc::default(),
            running: BTreeMap::new(),
            machines: Machines::new(simulator),
            disks: BTreeMap::new(),
            runtime,
        }
    }

    /// Returns the true time, in milliseconds since 1970.
    pub(super) fn now(&self) -> u64 {
        self.runtime.unix_time().as_millis() as u64
    }

    pub(super) fn draw(&self, count: u64) -> u64 {
        self.runtime.random() % count
    }

    pub(super) async fn wait(&self, duration: Duration) {
        sleep(&*self.runtime, duration).await;
    }

    /// Replaces all disks, and creates a cluster as `init` does.
    pub(super) async fn create(&mut self, backup: Option<PathBuf>) {
        self.disks.clear();
        let mut all = Membership::new(members()).unwrap();
        for node in NODES {
            self.start(node).await;
            all = all.with_incarnation(NodeId(node), self.running[&node].node.status().await.incarnation);
        }
        assert_eq!(self.running[&1].node.found_cluster(all, backup).await, Ok(true));
    }

    pub(super) async fn start(&mut self, node: u64) {
        let incarnation = self.runtime.random() | 1;
        let new = || {
            (
                MemoryLog::new().with_incarnation(incarnation),
                MemorySnapshots::new(),
                Arc::new(SimulatedStorage::new(0)),
            )
        };
        let files = self.disks.entry(node).or_insert_with(new).2.clone();
        match (self.has_store, self.build) {
            (false, 0) => self.start_with(node, SerdeMachine::<Ledger<0>>::default()).await,
            (false, _) => self.start_with(node, SerdeMachine::<Ledger<1>>::default()).await,
            (true, 0) => self.start_with(node, store::<0>(node, &files)).await,
            (true, _) => self.start_with(node, store::<1>(node, &files)).await,
        }
    }

    pub(super) fn replayer(&self) -> Replayer {
        let files = SimulatedStorage::new(0);
        let replayer = match (self.has_store, self.build) {
            (false, 0) => replayer(SerdeMachine::<Ledger<0>>::default()),
            (false, _) => replayer(SerdeMachine::<Ledger<1>>::default()),
            (true, 0) => replayer(store::<0>(1, &files)),
            (true, _) => replayer(store::<1>(1, &files)),
        };
        replayer.unwrap()
    }

    async fn start_with<M: BatchStateMachine<Command = u64, Output = u64>>(&mut self, number: u64, state: M) {
        let (id, (log, snapshots, _)) = (NodeId(number), self.disks[&number].clone());
        let machine: SharedRuntime = Arc::new(Skewed(self.machines.boot(id), self.skews[&number].clone()));
        let builder = Node::builder(id, Sessions::new(state)).members(members()).join().config(config());
        let builder = builder.storage(log).snapshots(snapshots).transport(self.network.transport(id));
        let node = builder.runtime(machine.clone()).start().await.unwrap();
        self.network.attach(id, node.inbox());
        let share = Arc::new(self.shares[&number].clone());
        let backups =
            Backups::start(Schedule::of(&config()).unwrap(), (&node).into(), self.cluster, share, None);
        self.running.insert(number, Running { node: (&node).into(), backups });
        let (clients, clock) = (self.clients.clone(), self.runtime.clone());
        let client = async move {
            let now = || clock.unix_time().as_millis() as u64;
            loop {
                sleep(&*clock, Duration::from_millis(clock.random() % 600)).await;
                if !clients.are_active.load(Relaxed) {
                    continue;
                }
                clients.writes.lock().unwrap().push((now(), None));
                let id = clients.writes.lock().unwrap().len() - 1;
                let request = KeyedRequest { key: (id as u128).to_le_bytes(), user: None, fingerprint: 0 };
                if let Ok(Ok(_)) = node.write_keyed(request, id as u64).await {
                    clients.writes.lock().unwrap()[id].1 = Some(now());
                }
            }
        };
        machine.spawn("client", Affinity::Any, Box::pin(client));
    }

    pub(super) fn crash(&mut self, node: u64) {
        self.disks[&node].2.cut_power(1);
        self.machines.crash(NodeId(node));
        self.network.detach(NodeId(node));
        self.running.remove(&node);
    }

    pub(super) fn lose_disk(&mut self, node: u64) {
        self.crash(node);
        self.disks.remove(&node);
    }

    /// Stops these nodes at once, as their servers do. Returns the last entry that each has applied.
    pub(super) async fn stop(&mut self, nodes: &[u64]) -> Vec<u64> {
        let stop = async |node: &u64| {
            let Running { node, backups } = &self.running[node];
            backups.note_time().await;
            assert_eq!(node.shutdown().await, ShutdownOutcome::Clean);
            node.status().await.applied_index.0
        };
        let applied = futures_util::future::join_all(nodes.iter().map(stop)).await;
        nodes.iter().for_each(|node| self.crash(*node));
        applied
    }
}

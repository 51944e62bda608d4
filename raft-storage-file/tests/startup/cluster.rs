//! Three simulated machines with `self_repair`, plain or sharded.

use std::{
    collections::BTreeMap,
    fs, io,
    ops::Deref,
    path::{Path, PathBuf},
    sync::Arc,
};

use raft_actor::{
    Config, Consistency, GroupId, NodeId, Position, Queries, Sharded, SnapshotView, StartError, StateMachine,
    StateMachineError, node::AnyNode, status::Health, storage::StorageError,
};
use raft_actor_testkit::{
    Network, SimRuntime,
    internal::site::{Logs, Process, Site},
};
use raft_storage_file::{
    simulated_disk::{SimulatedDisk, Unflushed},
    simulation::SimulatedStorage,
};

pub(super) const ALL: [u64; 3] = [1, 2, 3];
const KEYS: u8 = 8;

#[derive(Default)]
pub(super) struct Counters([u8; KEYS as usize]);

impl StateMachine for Counters {
    type Command = u8;
    type Output = u8;

    fn apply(&mut self, _: Position, key: u8) -> u8 {
        self.0[key as usize] += 1;
        self.0[key as usize]
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let values = self.0;
        Some(Box::new(move |writer| writer.write_all(&values)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(reader.read_exact(&mut self.0)?)
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut Self::default(), reader)
    }
}

impl Queries for Counters {
    type Query = u8;
    type Answer = u8;

    fn answer(&self, key: u8) -> u8 {
        self.0[key as usize]
    }
}

impl Sharded for Counters {
    fn command_key(key: &u8) -> Option<impl AsRef<[u8]>> {
        Some([*key])
    }

    fn query_key(key: &u8) -> Option<impl AsRef<[u8]>> {
        Some([*key])
    }
}

pub(super) struct Cluster {
    site: Site<Process<Counters>>,
    pub(super) is_sharded: bool,
    pub(super) disks: BTreeMap<u64, SimulatedDisk>,
    pub(super) members: Vec<u64>,
    pub(super) join: bool,
    pub(super) restore: Option<PathBuf>,
    /// The value of every counter.
    pub(super) count: u8,
}

impl Deref for Cluster {
    type Target = Site<Process<Counters>>;

    fn deref(&self) -> &Self::Target {
        &self.site
    }
}

pub(super) fn plain_and_sharded(test: impl AsyncFn(&mut Cluster)) {
    simulate(false, &test);
    simulate(true, &test);
}

pub(super) fn simulate(is_sharded: bool, test: impl AsyncFn(&mut Cluster)) {
    println!("sharded: {is_sharded}");
    let simulator = SimRuntime::new(0);
    let mut cluster = Cluster {
        site: Site::new(&simulator, 3, Config::default()),
        is_sharded,
        disks: ALL.map(|id| (id, SimulatedDisk::new())).into(),
        members: ALL.into(),
        join: false,
        restore: None,
        count: 0,
    };
    cluster.configure(|config| config.trailing_entries = 0);
    simulator.run_until(async {
        cluster.start(&ALL).await;
        cluster.assert_heals().await;
        test(&mut cluster).await;
    });
}

impl Cluster {
    pub(super) async fn try_start(&mut self, id: u64) -> Result<(), StartError> {
        let members = self.members.iter().map(|id| (NodeId(*id), Network::address(NodeId(*id))));
        self.machine(id).members = members.collect();
        self.machine(id).join = self.join;
        self.machine(id).restore = self.restore.clone();
        let files = SimulatedStorage::on(self.disks[&id].clone(), 32 << 10);
        self.machine(id).logs = Logs::Files(Arc::new(files));
        self.start_process(id, self.is_sharded.then_some(2)).await
    }

    pub(super) async fn start(&mut self, nodes: &[u64]) {
        self.stop(nodes);
        for id in nodes {
            self.try_start(*id).await.unwrap();
        }
    }

    pub(super) fn stop(&mut self, nodes: &[u64]) {
        for id in nodes {
            self.disks.insert(*id, self.disks[id].crash(Unflushed::Kept));
            self.crash(*id);
        }
    }

    pub(super) fn wipe(&mut self, nodes: &[u64]) {
        self.stop(nodes);
        self.disks.extend(nodes.iter().map(|id| (*id, SimulatedDisk::new())));
    }

    pub(super) fn isolate(&self, id: u64) {
        ALL.into_iter().for_each(|other| self.network.partition(NodeId(id), NodeId(other)));
    }

    pub(super) fn replicas(&self, id: u64) -> BTreeMap<GroupId, Arc<dyn AnyNode>> {
        self.host(id).nodes()
    }

    /// Checks that a node does not start, gives this reason, and changes no file.
    pub(super) async fn assert_waits(&mut self, id: u64, reason: &str) {
        let disk = self.disks[&id].clone();
        let files = || Vec::from_iter(disk.paths().into_iter().map(|path| (disk.bytes(&path), path)));
        let (before, result) = (files(), self.try_start(id).await);
        let waits =
            matches!(&result, Err(StartError::Storage(StorageError::Waiting(it))) if it.contains(reason));
        assert!(waits, "{result:?}");
        assert!(files() == before, "the files of node {id} have changed");
    }

    /// Waits until all nodes vote, and checks that each has every write.
    pub(super) async fn assert_heals(&mut self) {
        for attempt in 0.. {
            self.sleep(2000).await;
            let mut nodes = BTreeMap::new();
            for id in self.running() {
                nodes.insert(NodeId(id), self.host(id).evidence().await);
            }
            let health = Health::of(&nodes);
            if health.is_healthy() && health.can_lose_a_node() {
                break;
            }
            assert!(attempt < 30, "{nodes:?}");
        }
        self.write().await;
        for (id, key) in self.running().into_iter().flat_map(|id| (0..KEYS).map(move |key| (id, key))) {
            assert_eq!(self.server(id).query(Consistency::Linearizable, key).await, Ok(self.count));
        }
    }

    pub(super) async fn write(&mut self) {
        self.count += 1;
        for key in 0..KEYS {
            assert_eq!(self.server(1).write(key).await, Ok(self.count));
        }
    }

    /// Makes each log depend on its snapshot, and adds writes that only the logs have.
    pub(super) async fn compact(&mut self) {
        for _ in 0..3 {
            for replica in ALL.into_iter().flat_map(|id| self.replicas(id).into_values()) {
                replica.snapshot().await.unwrap();
            }
            self.assert_heals().await;
        }
    }

    pub(super) async fn back_up(&self, file: &Path) {
        fs::write(file, self.server(1).backup().await).unwrap();
    }
}

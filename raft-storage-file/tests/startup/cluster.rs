//! Three simulated machines with `self_repair`, plain or sharded.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use raft_actor::{
    ClusterId, Config, Consistency, GroupId, Groups, Node, NodeId, Position, Queries, Sharded, ShardedNode,
    SnapshotView, StartError, StateMachine, StateMachineError,
    node::{AnyNode, Survey},
    runtime::{SharedRuntime, sleep},
    status::Health,
    storage::StorageError,
};
use raft_actor_testkit::{Network, SimNode, SimRuntime};
use raft_storage_file::{
    FileLog, FileSnapshots, Identity, Options, SharedGroupStorage,
    repair::SelfRepair,
    simulated_disk::{SimulatedDisk, Unflushed},
};

pub(super) const ALL: [u64; 3] = [1, 2, 3];
const KEYS: u8 = 8;

#[derive(Default)]
struct Counters([u8; KEYS as usize]);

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

enum Process {
    Plain(Node<Counters>),
    Sharded(Groups, ShardedNode<Counters>),
}

pub(super) struct Cluster {
    pub(super) is_sharded: bool,
    pub(super) network: Network,
    pub(super) disks: BTreeMap<u64, SimulatedDisk>,
    pub(super) members: Vec<u64>,
    pub(super) join: bool,
    pub(super) restore: Option<PathBuf>,
    /// The value of every counter.
    pub(super) count: u8,
    runtime: SharedRuntime,
    machines: BTreeMap<u64, SimNode>,
    processes: BTreeMap<u64, Process>,
}

pub(super) fn plain_and_sharded(test: impl AsyncFn(&mut Cluster)) {
    simulate(false, &test);
    simulate(true, &test);
}

pub(super) fn simulate(is_sharded: bool, test: impl AsyncFn(&mut Cluster)) {
    println!("sharded: {is_sharded}");
    let simulator = SimRuntime::new(0);
    let runtime: SharedRuntime = Arc::new(simulator.node("network"));
    let mut cluster = Cluster {
        is_sharded,
        network: Network::new(runtime.clone(), 0),
        disks: ALL.map(|id| (id, SimulatedDisk::new())).into(),
        members: ALL.into(),
        join: false,
        restore: None,
        count: 0,
        runtime,
        machines: ALL.map(|id| (id, simulator.node(&format!("machine {id}")))).into(),
        processes: BTreeMap::new(),
    };
    simulator.run_until(async {
        cluster.start(&ALL).await;
        cluster.assert_heals().await;
        test(&mut cluster).await;
    });
}

impl Cluster {
    pub(super) async fn try_start(&mut self, id: u64) -> Result<(), StartError> {
        let (node_id, disk) = (NodeId(id), Arc::new(self.disks[&id].clone()));
        let runtime: SharedRuntime = Arc::new(self.machines[&id].clone());
        let (identity, transport) =
            (Identity { cluster_id: ClusterId(1), node_id }, self.network.transport(node_id));
        let members = self.members.iter().map(|id| (NodeId(*id), Network::address(NodeId(*id))));
        let (mut config, options) = (Config::default(), Options::default().with_segment_bytes(32 << 10));
        config.trailing_entries = 0;
        let survey = Survey::new(node_id, members.clone(), transport.clone(), runtime.clone(), &config);
        let repair = SelfRepair::new("/node", identity).with_disk(disk.clone());
        let (inbox, process) = if self.is_sharded {
            repair.with_shards().run(&survey).await?;
            let groups = Groups::new(node_id, members, transport, runtime.clone());
            let storage = SharedGroupStorage::new("/node", identity).with_options(options).with_disk(disk);
            let builder =
                ShardedNode::builder(&groups, storage.simulated(runtime)).config(config).joins(self.join);
            let builder = self.restore.iter().fold(builder, |it, file| it.restore(file));
            (groups.inbox(), Process::Sharded(groups, builder.initial_groups(2).shards(2).start().await?))
        } else {
            repair.run(&survey).await?;
            let builder = Node::builder(node_id, Counters::default())
                .storage(FileLog::open_simulated(
                    runtime.clone(),
                    disk.clone(),
                    "/node/raft",
                    identity,
                    options,
                )?)
                .snapshots(FileSnapshots::open_simulated(disk, "/node/snapshots", identity)?);
            let builder = builder.members(members).transport(transport).runtime(runtime).config(config);
            let builder = self.restore.iter().fold(builder, |it, file| it.restore(file));
            let node = if self.join { builder.join() } else { builder }.start().await?;
            (node.inbox(), Process::Plain(node))
        };
        self.network.attach(node_id, inbox);
        self.processes.insert(id, process);
        Ok(())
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
            self.network.detach(NodeId(*id));
            self.machines[id].crash();
            self.processes.remove(id);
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
        match &self.processes[&id] {
            Process::Plain(node) => [(GroupId(0), node.into())].into(),
            Process::Sharded(groups, _) => groups.nodes(),
        }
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
            self.sleep(2).await;
            let mut nodes = BTreeMap::new();
            for (id, process) in &self.processes {
                let evidence = match process {
                    Process::Plain(node) => node.status().await.into(),
                    Process::Sharded(groups, _) => groups.evidence().await,
                };
                nodes.insert(NodeId(*id), evidence);
            }
            let health = Health::of(&nodes);
            if health.is_healthy() && health.can_lose_a_node() {
                break;
            }
            assert!(attempt < 30, "{nodes:?}");
        }
        self.write().await;
        for (process, key) in self.processes.values().flat_map(|it| (0..KEYS).map(move |key| (it, key))) {
            let count = match process {
                Process::Plain(node) => node.read(move |it| it.answer(key)).await,
                Process::Sharded(_, node) => node.query(key).await,
            };
            assert_eq!(count.unwrap(), self.count);
        }
    }

    pub(super) async fn write(&mut self) {
        self.count += 1;
        for key in 0..KEYS {
            let count = match &self.processes[&1] {
                Process::Plain(node) => node.write(key).await,
                Process::Sharded(_, node) => node.write(key).await,
            };
            assert_eq!(count.unwrap(), self.count);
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
        let (id, consistency, mut bytes) = (ClusterId(1), Consistency::Linearizable, Vec::new());
        match &self.processes[&1] {
            Process::Plain(node) => node.backup(consistency).await.unwrap().write_to(id, &mut bytes).unwrap(),
            Process::Sharded(_, node) => {
                let mut backup = node.backup(id, consistency).await.unwrap();
                while let Some(piece) = backup.next_piece().await.unwrap() {
                    bytes.extend(piece);
                }
            }
        }
        fs::write(file, bytes).unwrap();
    }

    pub(super) async fn sleep(&self, seconds: u64) {
        sleep(&*self.runtime, Duration::from_secs(seconds)).await;
    }
}

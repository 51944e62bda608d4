//! State machines, clusters and storages that several test modules use.

mod test_node;

use std::{collections::BTreeMap, io, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use raft_actor::{
    config::Config,
    entry::{Entries, LogState, LogWrite, SnapshotMeta, SnapshotView},
    message::{Envelope, Message},
    node::{Node, NodeBuilder},
    runtime::SharedRuntime,
    state_machine::{BatchStateMachine, Position, StateMachine, StateMachineError},
    storage::{Erasure, LogStorage, Scrubber, SnapshotStorage, StorageError},
    types::{GroupId, LogId, LogIndex, NodeId, SenderIdentity, Unsupported},
};
use raft_actor_testkit::{Cluster, MemoryLog, MemorySnapshots, Network, SimNode, SimRuntime};

pub(crate) use self::test_node::{Gate, TestNode};

/// Gives the fixture of an application the methods of its field `site`.
macro_rules! deref_to_site {
    ($fixture:ty, $server:ty) => {
        impl std::ops::Deref for $fixture {
            type Target = raft_actor_testkit::internal::site::Site<$server>;

            fn deref(&self) -> &Self::Target {
                &self.site
            }
        }
    };
}
pub(crate) use deref_to_site;

/// Runs a test in the simulator.
pub(crate) fn simulate<T>(seed: u64, test: impl AsyncFnOnce(Arc<SimRuntime>) -> T) -> T {
    let simulator = Arc::new(SimRuntime::new(seed));
    simulator.run_until(test(simulator.clone()))
}

/// Runs a test in the simulator, with all nodes on one machine.
pub(crate) fn simulate_on_one_machine(seed: u64, test: impl AsyncFnOnce(SharedRuntime)) {
    simulate(seed, async |simulator| test(Arc::new(simulator.node("machine"))).await);
}

/// Adds up its commands, which reveals a command that is applied twice. Supports snapshots.
#[derive(Default)]
pub(crate) struct Sum(pub(crate) u64);

impl Sum {
    /// This command makes `apply` panic.
    pub(crate) const PANIC: u64 = 1 << 40;
}

impl StateMachine for Sum {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, _: Position, value: u64) -> u64 {
        assert!(value != Sum::PANIC, "this state machine has a bug");
        self.0 += value;
        self.0
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let bytes = self.0.to_le_bytes();
        Some(Box::new(move |writer| writer.write_all(&bytes)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut bytes = [0; 8];
        reader.read_exact(&mut bytes)?;
        self.0 = u64::from_le_bytes(bytes);
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut Self::default(), reader)
    }
}

/// Stores every value in the order of application. The output is the number of values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Journal {
    pub(crate) values: Vec<u64>,
}

impl StateMachine for Journal {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, _: Position, value: u64) -> u64 {
        self.values.push(value);
        self.values.len() as u64
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let values = self.values.clone();
        Some(Box::new(move |into| {
            let bytes = postcard::to_vec(&values).map_err(io::Error::other)?;
            into.write_all(&bytes)
        }))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        self.values = postcard::from_bytes(&bytes)?;
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut Self::default(), reader)
    }
}

/// Takes a snapshot after every 20 entries, and purges all entries that it covers.
pub(crate) fn frequent_compaction() -> Config {
    let mut config = Config::default();
    (config.snapshot_entries, config.trailing_entries) = (20, 0);
    config
}

/// Prepares the only node of a cluster, with an empty log and without a snapshot storage.
pub(crate) fn single_node<S: BatchStateMachine>(runtime: &SharedRuntime, state: S) -> NodeBuilder<S> {
    Node::builder(NodeId(1), state)
        .members([(NodeId(1), "alone")])
        .storage(MemoryLog::new())
        .transport(Network::new(runtime.clone(), 1).transport(NodeId(1)))
        .runtime(runtime.clone())
}

/// Starts three nodes with default settings, all on one machine.
pub(crate) async fn three_nodes<S: BatchStateMachine + Default>(runtime: &SharedRuntime) -> Cluster<S> {
    Cluster::start(runtime.clone(), 3, Config::default(), S::default).await.expect("three nodes start")
}

/// Delivers a message as if the node `from` had sent it.
pub(crate) fn deliver<S: BatchStateMachine>(node: &Node<S>, from: NodeId, message: Message) {
    let (group, to, identity) = (GroupId(0), node.id(), SenderIdentity::default());
    node.inbox().deliver(vec![Envelope { group, from, to, identity, message }]);
}

/// The machine of each node, all in the same simulator.
pub(crate) struct Machines {
    simulator: Arc<SimRuntime>,
    running: BTreeMap<NodeId, SimNode>,
}

impl Machines {
    /// Creates the collection. No machine runs yet.
    pub(crate) fn new(simulator: &Arc<SimRuntime>) -> Machines {
        Machines { simulator: simulator.clone(), running: BTreeMap::new() }
    }

    /// Boots a new machine for this node, which replaces the previous one.
    pub(crate) fn boot(&mut self, id: NodeId) -> SharedRuntime {
        let machine = self.simulator.node(&format!("machine {id}"));
        self.running.insert(id, machine.clone());
        Arc::new(machine)
    }

    /// Returns this node's machine.
    pub(crate) fn machine(&self, id: NodeId) -> &SimNode {
        &self.running[&id]
    }

    /// Crashes this node's machine, and everything that runs on it.
    pub(crate) fn crash(&self, id: NodeId) {
        self.running[&id].crash();
    }
}

/// Three nodes, each on its own machine that can boot and crash.
pub(crate) struct TestCluster<S: BatchStateMachine = Sum> {
    pub(crate) machines: Machines,
    pub(crate) cluster: Cluster<S>,
}

impl TestCluster {
    /// Creates the three nodes without starting them.
    pub(crate) fn new(simulator: &Arc<SimRuntime>) -> TestCluster {
        TestCluster::with(simulator, Config::default(), Sum::default)
    }

    /// Creates and starts the three nodes, and waits for a leader.
    pub(crate) async fn running(simulator: &Arc<SimRuntime>) -> TestCluster {
        let mut test = TestCluster::new(simulator);
        test.start_all().await;
        test
    }

    pub(crate) async fn sum_on(&self, node: u64) -> u64 {
        self.node(node).read(|sum| sum.0).await.expect("the read succeeds")
    }
}

impl<S: BatchStateMachine> TestCluster<S> {
    /// Creates the three nodes without starting them.
    pub(crate) fn with(
        simulator: &Arc<SimRuntime>,
        config: Config,
        new_state: impl Fn() -> S + Send + Sync + 'static,
    ) -> TestCluster<S> {
        let network: SharedRuntime = Arc::new(simulator.node("network"));
        let cluster = Cluster::new(network, 3, config, new_state);
        TestCluster { machines: Machines::new(simulator), cluster }
    }

    /// Starts the three nodes, and waits for a leader.
    pub(crate) async fn start_all(&mut self) -> NodeId {
        for node in 1..=3 {
            self.start(node).await;
        }
        self.cluster.leader().await
    }

    pub(crate) async fn start(&mut self, node: u64) {
        let machine = self.machines.boot(NodeId(node));
        self.cluster.start_node(NodeId(node), machine).await.expect("the node starts");
    }

    pub(crate) fn crash(&mut self, node: u64) {
        self.machines.crash(NodeId(node));
        self.cluster.forget_node(NodeId(node));
    }

    /// Cuts the network between a node and each of the three nodes.
    pub(crate) fn isolate(&self, node: u64) {
        for other in (1..=3).filter(|other| *other != node) {
            self.cluster.network().partition(NodeId(node), NodeId(other));
        }
    }

    pub(crate) fn node(&self, node: u64) -> &Node<S> {
        self.cluster.node(NodeId(node))
    }
}

/// An in-memory log with a function that runs before each write, and can delay it or make it fail.
pub(crate) struct HookedLog<F> {
    pub(crate) log: MemoryLog,
    pub(crate) before_write: F,
}

#[async_trait]
impl<F, W> LogStorage for HookedLog<F>
where
    F: Fn() -> W + Send + Sync + 'static,
    W: Future<Output = Result<(), StorageError>> + Send + 'static,
{
    async fn recover(&mut self) -> Result<LogState, StorageError> {
        self.log.recover().await
    }

    async fn write(&mut self, writes: &[LogWrite]) -> Result<(), StorageError> {
        (self.before_write)().await?;
        self.log.write(writes).await
    }

    async fn read(
        &mut self,
        first: LogIndex,
        last: LogIndex,
        bytes_max: u64,
    ) -> Result<Entries, StorageError> {
        self.log.read(first, last, bytes_max).await
    }

    async fn purge(&mut self, through: LogId) -> Result<(), StorageError> {
        self.log.purge(through).await
    }

    async fn record_applied(&mut self, _: LogId) {}

    async fn last_applied(&mut self) -> Result<LogId, Unsupported> {
        Err(Unsupported)
    }

    async fn record_handover(&mut self, _: Vec<u8>) {}

    async fn last_handover(&mut self) -> Result<Vec<u8>, Unsupported> {
        Err(Unsupported)
    }

    async fn erase(&mut self, _: Erasure) -> Result<bool, StorageError> {
        Err(StorageError::Unsupported)
    }
}

/// Delays the calls of a snapshot storage, or makes them fail.
#[async_trait]
pub(crate) trait SnapshotHooks: Send + Sync + 'static {
    async fn before_write(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError>;

    async fn before_adopt(&self) {}

    fn scrubber(&self) -> Option<Box<dyn Scrubber>> {
        None
    }
}

pub(crate) struct HookedSnapshots<H>(pub(crate) MemorySnapshots, pub(crate) H);

#[async_trait]
impl<H: SnapshotHooks> SnapshotStorage for HookedSnapshots<H> {
    async fn recover(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        self.0.recover().await
    }

    async fn write(&self, snapshot: SnapshotMeta, view: SnapshotView) -> Result<SnapshotMeta, StorageError> {
        self.1.before_write(&snapshot).await?;
        self.0.write(snapshot, view).await
    }

    async fn read_chunk(&self, id: u64, offset: u64, bytes_max: u64) -> Result<Option<Bytes>, StorageError> {
        self.0.read_chunk(id, offset, bytes_max).await
    }

    async fn receive_chunk(&self, of: &SnapshotMeta, offset: u64, data: Bytes) -> Result<u64, StorageError> {
        self.0.receive_chunk(of, offset, data).await
    }

    async fn finish_receive(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError> {
        self.0.finish_receive(snapshot).await
    }

    async fn adopt_received(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError> {
        self.1.before_adopt().await;
        self.0.adopt_received(snapshot).await
    }

    async fn discard_received(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError> {
        self.0.discard_received(snapshot).await
    }

    async fn open(&self, id: u64) -> Result<Box<dyn io::Read + Send>, StorageError> {
        self.0.open(id).await
    }

    async fn retain(&self, ids: &[u64]) -> Result<(), StorageError> {
        self.0.retain(ids).await
    }

    fn scrubber(&self) -> Option<Box<dyn Scrubber>> {
        self.1.scrubber()
    }

    async fn erase(&self) -> Result<(), StorageError> {
        Err(StorageError::Unsupported)
    }
}

/// `TEST_FIRST_SEED` repeats a seed, or divides the seeds among several processes.
pub(crate) fn first_seed() -> u64 {
    std::env::var("TEST_FIRST_SEED").map_or(0, |seed| seed.parse().expect("TEST_FIRST_SEED is a number"))
}

//! A cluster for the tests that the testkit's `Cluster` cannot run, because their nodes differ.

use std::{cell::RefCell, collections::BTreeMap, sync::Arc, time::Duration};

use raft_actor::{
    BatchStateMachine, Config, Node, NodeBuilder, NodeId, StartError,
    observer::Observer,
    runtime::{SharedRuntime, sleep},
    state_machine::Witness,
};
use raft_actor_testkit::{MemoryLog, MemorySnapshots, Network, SimRuntime};

use super::Machines;

/// Machines, disks and a network. Each node can have another state machine or storage, so the test keeps the
/// nodes. A change to a field applies to the nodes that start afterwards.
pub(crate) struct MixedCluster {
    pub(crate) runtime: SharedRuntime,
    pub(crate) network: Network,
    pub(crate) config: Config,
    pub(crate) witnesses: Vec<NodeId>,
    pub(crate) priorities: Vec<(NodeId, u8)>,
    pub(crate) observer: Option<Arc<dyn Observer>>,
    size: u64,
    machines: RefCell<Machines>,
    disks: RefCell<BTreeMap<u64, (MemoryLog, MemorySnapshots)>>,
}

impl MixedCluster {
    /// The nodes from 1 to `size` are the initial members. Other nodes join.
    pub(crate) fn new(simulator: &Arc<SimRuntime>, size: u64, config: Config) -> MixedCluster {
        let runtime: SharedRuntime = Arc::new(simulator.node("network"));
        MixedCluster {
            network: Network::new(runtime.clone(), simulator.seed()),
            runtime,
            config,
            witnesses: Vec::new(),
            priorities: Vec::new(),
            observer: None,
            size,
            machines: RefCell::new(Machines::new(simulator)),
            disks: RefCell::default(),
        }
    }

    pub(crate) async fn start<S: BatchStateMachine>(&self, node: u64, state: S) -> Node<S> {
        self.try_start(self.builder(node, state)).await.expect("the node starts")
    }

    /// Prepares a node for [`MixedCluster::try_start`]. The test can replace any of its parts.
    pub(crate) fn builder<S: BatchStateMachine>(&self, node: u64, state: S) -> NodeBuilder<S> {
        self.compose(NodeId(node), Node::builder(NodeId(node), state))
    }

    pub(crate) fn witness(&self, node: u64) -> NodeBuilder<Witness> {
        self.compose(NodeId(node), Node::witness(NodeId(node)))
    }

    fn compose<S: BatchStateMachine>(&self, id: NodeId, mut builder: NodeBuilder<S>) -> NodeBuilder<S> {
        if id.0 <= self.size {
            let members = (1..=self.size).map(NodeId).map(|member| (member, Network::address(member)));
            builder = builder.members(members).witnesses(self.witnesses.clone());
            builder = builder.priorities(self.priorities.clone());
        } else {
            builder = builder.join();
        }
        if let Some(observer) = &self.observer {
            builder = builder.observer(observer.clone());
        }
        builder
            .storage(self.log(id.0))
            .snapshots(self.snapshots(id.0))
            .transport(self.network.transport(id))
            .runtime(self.machines.borrow_mut().boot(id))
            .config(self.config.clone())
    }

    pub(crate) async fn try_start<S: BatchStateMachine>(
        &self,
        builder: NodeBuilder<S>,
    ) -> Result<Node<S>, StartError> {
        let node = builder.start().await?;
        self.network.attach(node.id(), node.inbox());
        Ok(node)
    }

    /// Disconnects a node, and then shuts it down.
    pub(crate) async fn stop<S: BatchStateMachine>(&self, node: Node<S>) {
        self.network.detach(node.id());
        node.shutdown().await;
    }

    /// Sets how long each batch of the node's state machine takes.
    pub(crate) fn set_work_time(&self, node: u64, milliseconds: u64) {
        let time = Duration::from_millis(milliseconds);
        self.machines.borrow().machine(NodeId(node)).set_work_time(time..=time);
    }

    pub(crate) fn crash(&self, node: u64) {
        self.machines.borrow().crash(NodeId(node));
        self.network.detach(NodeId(node));
    }

    pub(crate) fn log(&self, node: u64) -> MemoryLog {
        self.disks.borrow_mut().entry(node).or_default().0.clone()
    }

    pub(crate) fn snapshots(&self, node: u64) -> MemorySnapshots {
        self.disks.borrow_mut().entry(node).or_default().1.clone()
    }

    /// Gives a stopped node a disk with this log, and without snapshots.
    pub(crate) fn replace_disk(&self, node: u64, log: MemoryLog) {
        self.disks.borrow_mut().insert(node, (log, MemorySnapshots::new()));
    }

    pub(crate) async fn sleep(&self, seconds: u64) {
        sleep(&*self.runtime, Duration::from_secs(seconds)).await;
    }
}

//! One node whose peers the test simulates.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use raft_actor::{
    Node, NodeBuilder, NodeId,
    message::{Envelope, ForwardWrites, Message, ReadId},
    runtime::{Affinity, SharedRuntime, sleep},
    storage::StorageError,
    transport::Inbox,
};
use raft_actor_testkit::{MemoryLog, MemorySnapshots, Network};

use super::{HookedLog, Sum};

/// Node 1, its disks, and the messages that it sends to node 2.
pub(crate) struct TestNode {
    pub(crate) runtime: SharedRuntime,
    pub(crate) network: Network,
    pub(crate) log: MemoryLog,
    pub(crate) snapshots: MemorySnapshots,
    /// Each write to the log passes this gate.
    pub(crate) log_gate: Gate,
    pub(crate) received: Received,
}

impl TestNode {
    pub(crate) fn new(runtime: SharedRuntime) -> TestNode {
        let network = Network::new(runtime.clone(), 1);
        let (log, snapshots, received) = Default::default();
        let test = TestNode { network, log, snapshots, log_gate: Gate::new(&runtime), received, runtime };
        test.network.attach(NodeId(2), Arc::new(test.received.clone()));
        test
    }

    /// Prepares node 1 of a cluster with this many members, without a snapshot storage.
    pub(crate) fn builder(&self, members: u64) -> NodeBuilder<Sum> {
        let gate = self.log_gate.clone();
        Node::builder(NodeId(1), Sum::default())
            .members((1..=members).map(|number| (NodeId(number), Network::address(NodeId(number)))))
            .storage(HookedLog { log: self.log.clone(), before_write: move || gate.clone().pass() })
            .transport(self.network.transport(NodeId(1)))
            .runtime(self.runtime.clone())
    }

    pub(crate) async fn start(&self, members: u64) -> Node<Sum> {
        self.builder(members).start().await.expect("the node starts")
    }

    pub(crate) async fn wait(&self, milliseconds: u64) {
        sleep(&self.runtime, Duration::from_millis(milliseconds)).await;
    }

    /// Runs `work` in parallel with the test, and stores its result.
    pub(crate) fn begin<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Arc<Mutex<Option<T>>> {
        let result: Arc<Mutex<Option<T>>> = Arc::default();
        let stored = result.clone();
        let task = async move {
            let outcome = work.await;
            *stored.lock().expect("no thread panics while it holds the lock") = Some(outcome);
        };
        self.runtime.spawn("client", Affinity::Any, Box::pin(task));
        result
    }
}

/// Blocks callers of [`Gate::pass`] while it is shut.
#[derive(Clone)]
pub(crate) struct Gate {
    shut: Arc<AtomicBool>,
    runtime: SharedRuntime,
}

impl Gate {
    pub(crate) fn new(runtime: &SharedRuntime) -> Gate {
        Gate { shut: Arc::default(), runtime: runtime.clone() }
    }

    pub(crate) fn shut(&self, shut: bool) {
        self.shut.store(shut, Ordering::Relaxed);
    }

    pub(crate) async fn pass(self) -> Result<(), StorageError> {
        while self.shut.load(Ordering::Relaxed) {
            sleep(&self.runtime, Duration::from_millis(1)).await;
        }
        Ok(())
    }
}

/// Stores the messages that the node sends to node 2.
#[derive(Clone, Default)]
pub(crate) struct Received(Arc<Mutex<Vec<Message>>>);

impl Inbox for Received {
    fn deliver(&self, batch: Vec<Envelope>) {
        let messages = batch.into_iter().map(|envelope| envelope.message);
        self.0.lock().expect("no thread panics while it holds the lock").extend(messages);
    }
}

impl Received {
    pub(crate) fn pick<T>(&self, pick: impl Fn(&Message) -> Option<T>) -> Vec<T> {
        self.0.lock().expect("no thread panics while it holds the lock").iter().filter_map(pick).collect()
    }

    pub(crate) fn read_ids(&self) -> Vec<ReadId> {
        self.pick(|message| match message {
            Message::ReadIndex(request) => Some(request.id),
            _ => None,
        })
    }

    pub(crate) fn forwarded(&self) -> Vec<ForwardWrites> {
        self.pick(|message| match message {
            Message::ForwardWrites(forward) => Some(forward.clone()),
            _ => None,
        })
    }
}

//! Tests that a node sends answers and deletes data only when the work that they depend on is complete.
//! Disks and leaders are slow in these tests.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use raft_actor::{
    config::Config,
    entry::{Entry, Payload, SnapshotMeta},
    error::WriteError,
    message::{AppendEntries, Envelope, Message, ReadId, ReadIndexReply},
    node::Node,
    runtime::{Affinity, SharedRuntime, sleep},
    storage::StorageError,
    transport::Inbox,
    types::{GroupId, LogId, LogIndex, NodeId, SenderIdentity, Term},
};
use raft_actor_testkit::{Cluster, MemoryLog, MemorySnapshots, Network, SimNode, SimRuntime};

use crate::support::{HookedLog, HookedSnapshots, SnapshotHooks, Sum, simulate};

fn envelope(from: NodeId, to: NodeId, message: Message) -> Envelope {
    Envelope { group: GroupId(0), from, to, identity: SenderIdentity::default(), message }
}

/// Blocks callers of [`Gate::pass`] while it is shut.
#[derive(Clone)]
struct Gate {
    shut: Arc<AtomicBool>,
    runtime: SharedRuntime,
}

impl Gate {
    fn new(runtime: &SharedRuntime) -> Gate {
        Gate { shut: Arc::default(), runtime: runtime.clone() }
    }

    fn shut(&self, shut: bool) {
        self.shut.store(shut, Ordering::Relaxed);
    }

    async fn pass(&self) {
        while self.shut.load(Ordering::Relaxed) {
            sleep(&self.runtime, Duration::from_millis(1)).await;
        }
    }
}

/// Runs before each write to the log.
async fn pass(gate: Gate) -> Result<(), StorageError> {
    gate.pass().await;
    Ok(())
}

#[async_trait]
impl SnapshotHooks for Gate {
    async fn before_write(&self, _: &SnapshotMeta) -> Result<(), StorageError> {
        pass(self.clone()).await
    }
}

/// Node 1, its disks, and the messages that it sends to node 2. The test simulates node 2.
struct TestNode {
    runtime: SharedRuntime,
    network: Network,
    log: MemoryLog,
    snapshots: MemorySnapshots,
    log_gate: Gate,
    snapshot_gate: Gate,
    received: Arc<Mutex<Vec<Message>>>,
}

struct Receiver(Arc<Mutex<Vec<Message>>>);

impl Inbox for Receiver {
    fn deliver(&self, batch: Vec<Envelope>) {
        let messages = batch.into_iter().map(|envelope| envelope.message);
        self.0.lock().expect("no thread panics while it holds the lock").extend(messages);
    }
}

impl TestNode {
    fn new(runtime: SharedRuntime) -> TestNode {
        let network = Network::new(runtime.clone(), 1);
        let received: Arc<Mutex<Vec<Message>>> = Arc::default();
        network.attach(NodeId(2), Arc::new(Receiver(received.clone())));
        TestNode {
            network,
            log: MemoryLog::new(),
            snapshots: MemorySnapshots::new(),
            log_gate: Gate::new(&runtime),
            snapshot_gate: Gate::new(&runtime),
            received,
            runtime,
        }
    }

    /// Starts node 1 in a cluster with this many members.
    async fn start(&self, machine: SimNode, members: u64) -> Node<Sum> {
        let mut config = Config::default();
        config.trailing_entries = 0;
        let gate = self.log_gate.clone();
        Node::builder(NodeId(1), Sum::default())
            .members((1..=members).map(|number| (NodeId(number), Network::address(NodeId(number)))))
            .storage(HookedLog { log: self.log.clone(), before_write: move || pass(gate.clone()) })
            .snapshots(HookedSnapshots(self.snapshots.clone(), self.snapshot_gate.clone()))
            .transport(self.network.transport(NodeId(1)))
            .runtime(Arc::new(machine))
            .config(config)
            .start()
            .await
            .expect("the node starts")
    }

    async fn wait(&self, milliseconds: u64) {
        sleep(&self.runtime, Duration::from_millis(milliseconds)).await;
    }

    /// Runs `work` in parallel with the test, and stores its result.
    fn begin<T: Send + 'static>(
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

    fn read_id(&self) -> Option<ReadId> {
        self.received.lock().expect("no thread panics while it holds the lock").iter().find_map(|message| {
            match message {
                Message::ReadIndex(request) => Some(request.id),
                _ => None,
            }
        })
    }
}

fn result_of<T>(outcome: &Mutex<Option<T>>) -> Option<T> {
    outcome.lock().expect("no thread panics while it holds the lock").take()
}

/// Runs a test with the simulator, which it needs to create machines.
fn run(test: impl AsyncFnOnce(TestNode, Arc<SimRuntime>)) {
    simulate(5, async |simulator| test(TestNode::new(Arc::new(simulator.node("test"))), simulator).await);
}

#[test]
fn no_write_is_answered_before_it_is_flushed() {
    run(async |test, simulator| {
        let node = test.start(simulator.node("machine"), 1).await;
        assert_eq!(node.write(1).await, Ok(1));
        test.log_gate.shut(true);
        let write = test.begin(async move { node.write(2).await });
        test.wait(300).await;
        assert_eq!(result_of(&write), None, "the flush is not complete");
        test.log_gate.shut(false);
        test.wait(300).await;
        assert_eq!(result_of(&write), Some(Ok(3)));
    });
}

#[test]
fn nothing_is_purged_before_the_snapshot_that_covers_it_is_durable() {
    run(async |test, simulator| {
        let node = test.start(simulator.node("machine"), 1).await;
        for _ in 0..10 {
            assert!(node.write(1).await.is_ok());
        }
        test.snapshot_gate.shut(true);
        let snapshot = test.begin(async move { node.snapshot().await });
        test.wait(300).await;
        assert_eq!(result_of(&snapshot), None, "the snapshot is not complete");
        assert_eq!(test.log.state().purged(), LogId::ZERO, "the log keeps its entries");
        test.snapshot_gate.shut(false);
        test.wait(300).await;
        let last =
            result_of(&snapshot).expect("the snapshot is complete").expect("the snapshot succeeds").last;
        assert_eq!(test.log.state().purged(), last);
    });
}

#[test]
fn a_snapshot_covers_the_whole_last_batch() {
    run(async |test, simulator| {
        let machine = simulator.node("machine");
        let node = test.start(machine.clone(), 1).await;
        assert_eq!(node.write(1).await, Ok(1));
        test.log_gate.shut(true);
        for _ in 0..10 {
            let node = node.clone();
            test.begin(async move { node.write(1).await });
        }
        test.wait(50).await;
        test.log_gate.shut(false);
        test.wait(50).await;
        assert_eq!(node.read(|sum| sum.0).await, Ok(11), "all writes are applied");
        node.snapshot().await.expect("the snapshot succeeds");
        machine.crash();
        let node = test.start(simulator.node("machine again"), 1).await;
        assert_eq!(node.read(|sum| sum.0).await, Ok(11), "no write is applied twice");
    });
}

#[test]
fn a_follower_answers_a_read_only_after_it_has_applied_the_read_index() {
    run(async |test, simulator| {
        let node = test.start(simulator.node("machine"), 3).await;
        let append = |entries: Vec<Entry>, commit| {
            let prev_log_id = if entries.is_empty() { LogId::new(Term(5), LogIndex(1)) } else { LogId::ZERO };
            let leader_commit = LogIndex(commit);
            let entries = entries.into();
            let append = AppendEntries {
                term: Term(5),
                prev_log_id,
                entries,
                leader_commit,
                round: 0,
                match_index: LogIndex(0),
            };
            Message::AppendEntries(append)
        };
        let send = |message| {
            node.inbox().deliver(vec![envelope(NodeId(2), NodeId(1), message)]);
        };
        let entry = Entry::new(LogId::new(Term(5), LogIndex(1)), Payload::Command(vec![7].into()));
        send(append(vec![entry], 0));
        test.wait(50).await;
        let reader = node.clone();
        let read = test.begin(async move { reader.read(|sum| sum.0).await });
        test.wait(50).await;
        let id = test.read_id().expect("the node has asked the leader");
        send(Message::ReadIndexReply(ReadIndexReply { term: Term(5), id, read_index: Some(LogIndex(1)) }));
        test.wait(50).await;
        assert_eq!(result_of(&read), None, "the node does not know yet that the entry is committed");
        send(append(vec![], 1));
        test.wait(50).await;
        assert_eq!(result_of(&read), Some(Ok(7)));
    });
}

async fn three(runtime: &SharedRuntime) -> Cluster<Sum> {
    Cluster::start(runtime.clone(), 3, Config::default(), Sum::default).await.expect("three nodes start")
}

#[test]
fn a_write_that_the_next_leader_may_commit_fails_as_unknown() {
    run(async |test, _| {
        let cluster = three(&test.runtime).await;
        let leader = cluster.leader().await;
        (1..=3).for_each(|other| cluster.network().partition(leader, NodeId(other)));
        let node = cluster.node(leader).clone();
        let write = test.begin(async move { node.write(1).await });
        test.wait(4000).await;
        assert_eq!(result_of(&write), Some(Err(WriteError::Unknown)), "the write is in the log");
        cluster.shutdown().await;
    });
}

//! Tests that a node sends answers and deletes data only when the work that they depend on is complete.
//! Disks and leaders are slow in these tests.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use raft_actor::{
    config::Config,
    entry::{Entry, Payload, SnapshotMeta},
    error::WriteError,
    message::{AppendEntries, Message, ReadIndexReply},
    node::{Node, NodeBuilder},
    storage::StorageError,
    types::{LogId, LogIndex, NodeId, Term},
};
use raft_actor_testkit::{SimNode, SimRuntime};

use crate::support::{Gate, HookedSnapshots, SnapshotHooks, Sum, TestNode, deliver, simulate, three_nodes};

#[async_trait]
impl SnapshotHooks for Gate {
    async fn before_write(&self, _: &SnapshotMeta) -> Result<(), StorageError> {
        self.clone().pass().await
    }
}

/// Prepares node 1 of a cluster with this many members, on its own machine.
fn builder(test: &TestNode, machine: SimNode, members: u64) -> NodeBuilder<Sum> {
    let mut config = Config::default();
    config.trailing_entries = 0;
    test.builder(members).runtime(machine).config(config)
}

async fn start(test: &TestNode, machine: SimNode, members: u64) -> Node<Sum> {
    builder(test, machine, members).snapshots(test.snapshots.clone()).start().await.expect("the node starts")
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
        let node = start(&test, simulator.node("machine"), 1).await;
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
        let snapshot_gate = Gate::new(&test.runtime);
        let snapshots = HookedSnapshots(test.snapshots.clone(), snapshot_gate.clone());
        let builder = builder(&test, simulator.node("machine"), 1).snapshots(snapshots);
        let node = builder.start().await.expect("the node starts");
        for _ in 0..10 {
            assert!(node.write(1).await.is_ok());
        }
        test.wait(300).await;
        let purged = test.log.state().purged();
        snapshot_gate.shut(true);
        let snapshot = test.begin(async move { node.snapshot().await });
        test.wait(300).await;
        assert_eq!(result_of(&snapshot), None, "the snapshot is not complete");
        assert_eq!(test.log.state().purged(), purged, "the log keeps its entries");
        snapshot_gate.shut(false);
        test.wait(300).await;
        let last =
            result_of(&snapshot).expect("the snapshot is complete").expect("the snapshot succeeds").last;
        assert!(last > purged);
        assert_eq!(test.log.state().purged(), last);
    });
}

#[test]
fn a_snapshot_covers_the_whole_last_batch() {
    run(async |test, simulator| {
        let machine = simulator.node("machine");
        let node = start(&test, machine.clone(), 1).await;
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
        let node = start(&test, simulator.node("machine again"), 1).await;
        assert_eq!(node.read(|sum| sum.0).await, Ok(11), "no write is applied twice");
    });
}

#[test]
fn a_follower_answers_a_read_only_after_it_has_applied_the_read_index() {
    run(async |test, simulator| {
        let node = start(&test, simulator.node("machine"), 3).await;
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
        let send = |message| deliver(&node, NodeId(2), message);
        let entry = Entry::new(LogId::new(Term(5), LogIndex(1)), Payload::Command(vec![7].into()));
        send(append(vec![entry], 0));
        test.wait(50).await;
        let reader = node.clone();
        let read = test.begin(async move { reader.read(|sum| sum.0).await });
        test.wait(50).await;
        let id = *test.received.read_ids().first().expect("the node has asked the leader");
        send(Message::ReadIndexReply(ReadIndexReply { term: Term(5), id, read_index: Some(LogIndex(1)) }));
        test.wait(50).await;
        assert_eq!(result_of(&read), None, "the node does not know yet that the entry is committed");
        send(append(vec![], 1));
        test.wait(50).await;
        assert_eq!(result_of(&read), Some(Ok(7)));
    });
}

#[test]
fn a_write_that_the_next_leader_may_commit_fails_as_unknown() {
    run(async |test, _| {
        let cluster = three_nodes::<Sum>(&test.runtime).await;
        let leader = cluster.leader().await;
        (1..=3).for_each(|other| cluster.network().partition(leader, NodeId(other)));
        let node = cluster.node(leader).clone();
        let write = test.begin(async move { node.write(1).await });
        test.wait(4000).await;
        assert_eq!(result_of(&write), Some(Err(WriteError::Unknown)), "the write is in the log");
        cluster.shutdown().await;
    });
}

//! Tests one node whose peers answer late, repeatedly or never, and whose connections hang. The test
//! simulates the peers.

use std::{
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use raft_actor::{
    config::Config,
    entry::{Entry, LogWrite, Payload},
    error::WriteError,
    message::{AppendEntries, Envelope, ForwardWrites, ForwardWritesReply, Message, ReadIndexReply},
    node::{Node, ShutdownOutcome},
    runtime::{SharedRuntime, timeout},
    status::Evidence,
    storage::LogStorage,
    transport::{PeerLink, Transport, TransportError},
    types::{GroupId, HardState, LogId, LogIndex, NodeId, Term, Unsupported},
};
use raft_actor_testkit::SimRuntime;

use crate::support::{Sum, TestNode, deliver, simulate, simulate_on_one_machine, three_nodes};

fn send(node: &Node<Sum>, message: Message) {
    deliver(node, NodeId(2), message);
}

/// Sends a message from node 2 as the leader of term 5, with these entries and this commit index.
fn lead(node: &Node<Sum>, entries: Vec<Entry>, commit: u64) {
    send(node, Message::AppendEntries(append(Term(5), entries, commit)));
}

fn append(term: Term, entries: Vec<Entry>, commit: u64) -> AppendEntries {
    AppendEntries {
        term,
        prev_log_id: LogId::new(Term(1), LogIndex(1)),
        entries: entries.into(),
        leader_commit: LogIndex(commit),
        round: 0,
        match_index: LogIndex(0),
    }
}

fn entry(term: u64, index: u64, value: u64) -> Entry {
    let command = postcard::to_vec(&value).expect("the number can be encoded");
    Entry::new(LogId::new(Term(term), LogIndex(index)), Payload::Command(command.into()))
}

#[test]
fn a_reply_to_a_read_from_before_a_restart_is_ignored() {
    simulate_on_one_machine(5, async |runtime| {
        let test = TestNode::new(runtime);
        let mut requests = Vec::new();
        for run in 0..2 {
            let node = test.start(3).await;
            lead(&node, vec![], 1);
            test.wait(20).await;
            {
                let read = node.read(|sum| sum.0);
                let late = async {
                    test.wait(20).await;
                    if let Some(id) = requests.first() {
                        // The answer to the first run's read arrives only now, with a read index from that
                        // time.
                        let read_index = Some(LogIndex(1));
                        send(
                            &node,
                            Message::ReadIndexReply(ReadIndexReply { term: Term(5), id: *id, read_index }),
                        );
                    }
                };
                let soon = timeout(&test.runtime, Duration::from_millis(100), read);
                let (answer, ()) = futures_util::future::join(soon, late).await;
                assert_eq!(answer, None, "run {run}: the read waits for an answer to its own request");
            }
            requests = test.received.read_ids();
            assert!(requests.len() > run, "the node sends the read to the leader: {requests:?}");
            node.shutdown().await;
        }
    });
}

#[test]
fn a_forwarded_write_fails_as_unknown_when_another_node_becomes_leader() {
    simulate_on_one_machine(5, async |runtime| {
        let test = TestNode::new(runtime);
        let node = test.start(3).await;
        lead(&node, vec![], 1);
        test.wait(50).await;
        let write = timeout(&test.runtime, Duration::from_secs(1), node.write(7));
        let others = async {
            test.wait(50).await;
            assert_eq!(
                test.received.forwarded().len(),
                1,
                "the write was forwarded to node 2, which never answers"
            );
            deliver(&node, NodeId(3), Message::AppendEntries(append(Term(6), vec![], 1)));
        };
        let (outcome, ()) = futures_util::future::join(write, others).await;
        assert_eq!(outcome, Some(Err(WriteError::Unknown)), "the write fails before its timeout");
        node.shutdown().await;
    });
}

#[test]
fn forwarded_writes_are_applied_once_although_they_are_delivered_repeatedly() {
    simulate_on_one_machine(5, async |runtime| {
        let cluster = three_nodes::<Sum>(&runtime).await;
        let leader = cluster.leader().await;
        let from = NodeId(leader.0 % 3 + 1);
        let node = cluster.node(leader);
        // A node forwards one write before a restart (run 7) and one after it (run 9). Then the network
        // delivers these messages again.
        for (run, value) in [(7, 1), (9, 10), (7, 1), (9, 10), (7, 1)] {
            let commands = vec![Bytes::from(vec![value])];
            let message = Message::ForwardWrites(ForwardWrites { id: run << 32, commands });
            deliver(node, from, message);
            cluster.sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(node.read(|sum| sum.0).await, Ok(11));
        cluster.shutdown().await;
    });
}

#[test]
fn no_write_on_another_node_fails_when_the_leader_shuts_down() {
    simulate(5, async |simulator| {
        let machine = simulator.node("machine");
        let batch_time = Duration::from_millis(40);
        machine.set_work_time(batch_time..=batch_time);
        let runtime: SharedRuntime = Arc::new(machine);
        let cluster = three_nodes::<Sum>(&runtime).await;
        let leader = cluster.leader().await;
        let other = cluster.node(NodeId(leader.0 % 3 + 1));
        let writes = async {
            let mut outcomes = Vec::new();
            for _ in 0..60 {
                outcomes.push(other.write(1).await);
            }
            outcomes
        };
        let end = async {
            cluster.sleep(Duration::from_millis(500)).await;
            cluster.node(leader).shutdown().await;
        };
        let (outcomes, ()) = futures_util::future::join(writes, end).await;
        let failed: Vec<_> = outcomes.iter().filter(|outcome| outcome.is_err()).collect();
        assert!(failed.is_empty(), "{failed:?}");
        cluster.shutdown().await;
    });
}

#[test]
fn a_write_on_a_stalled_disk_fails_as_unknown() {
    simulate_on_one_machine(5, async |runtime| {
        let test = TestNode::new(runtime);
        let node = test.start(1).await;
        assert_eq!(node.write(1).await, Ok(1));
        test.log_gate.shut(true);
        let patience = Config::default().request_timeout * 2;
        let outcome = timeout(&test.runtime, patience, node.write(2)).await;
        assert_eq!(outcome, Some(Err(WriteError::Unknown)));
    });
}

#[test]
fn a_failed_node_reports_its_status_although_its_disk_is_stalled() {
    simulate_on_one_machine(5, async |runtime| {
        let test = TestNode::new(runtime);
        let node = test.start(3).await;
        lead(&node, vec![entry(5, 2, Sum::PANIC)], 1);
        test.wait(20).await;
        test.log_gate.shut(true);
        // The state machine panics on the second entry, and the write of the third entry hangs.
        lead(&node, vec![entry(5, 2, Sum::PANIC), entry(5, 3, 1)], 2);
        test.wait(100).await;
        let status = timeout(&test.runtime, Duration::from_secs(1), node.status()).await;
        let failure = status.expect("the node answers").failure.expect("the node has failed");
        assert!(failure.contains("has a bug"), "{failure}");
    });
}

#[test]
fn a_panic_in_a_read_does_not_stop_the_node() {
    simulate_on_one_machine(5, async |runtime| {
        let test = TestNode::new(runtime);
        let node = test.start(1).await;
        assert_eq!(node.write(1).await, Ok(1));
        let reader = node.clone();
        let outcome = test.begin(async move { reader.read(|_| -> u64 { panic!("this read panics") }).await });
        test.wait(100).await;
        assert_eq!(
            *outcome.lock().expect("no thread panics while it holds the lock"),
            None,
            "the read gets no answer"
        );
        assert_eq!(node.read(|sum| sum.0).await, Ok(1), "the node still answers reads");
        node.shutdown().await;
    });
}

#[test]
fn no_actor_is_left_after_a_node_has_failed() {
    let simulator = SimRuntime::new(5);
    let runtime: SharedRuntime = Arc::new(simulator.node("machine"));
    simulator.run_until(async {
        let test = TestNode::new(runtime.clone());
        let node = test.start(3).await;
        lead(&node, vec![entry(5, 2, 1)], 2);
        test.wait(20).await;
        lead(&node, vec![entry(4, 2, 1)], 2);
        let reason =
            node.stopped().await.expect("the node stops, because the entries contradict committed ones");
        assert!(reason.contains("contradicts"), "{reason}");
        test.wait(1000).await;
    });
    assert_eq!(simulator.tasks(), 0);
}

#[test]
fn reads_that_wait_for_a_leader_are_sent_in_batches() {
    simulate_on_one_machine(5, async |runtime| {
        let test = TestNode::new(runtime);
        let node = test.start(3).await;
        let reads = (0..200_u64).map(async |number| {
            test.wait(number).await;
            node.read(|sum| sum.0).await
        });
        let leader = async {
            test.wait(250).await;
            lead(&node, vec![], 1);
            test.wait(20).await;
            let requests = test.received.read_ids();
            assert!((1..20).contains(&requests.len()), "200 reads share a few messages: {}", requests.len());
            for id in requests {
                let read_index = Some(LogIndex(1));
                send(&node, Message::ReadIndexReply(ReadIndexReply { term: Term(5), id, read_index }));
            }
        };
        let (answers, ()) = futures_util::future::join(futures_util::future::join_all(reads), leader).await;
        assert!(answers.iter().all(|answer| *answer == Ok(0)), "every read gets an answer");
        node.shutdown().await;
    });
}

#[test]
fn a_log_with_entries_of_a_later_term_than_its_vote_is_rejected() {
    simulate_on_one_machine(5, async |runtime| {
        let test = TestNode::new(runtime);
        let mut log = test.log.clone();
        let entries = vec![entry(5, 1, 1)].into();
        let hard_state = Some(HardState { term: Term(3), voted_for: Some(NodeId(2)), fence: None });
        let write = LogWrite { sequence: 1, hard_state, truncate_from: None, entries };
        log.write(&[write]).await.expect("the write succeeds");
        let error = test.builder(1).start().await.expect_err("the node can't start").to_string();
        assert!(error.contains("1@5") && error.contains("term 3"), "{error}");
    });
}

/// A transport whose links never finish sending.
struct HangingTransport;

#[async_trait]
impl Transport for HangingTransport {
    async fn connect(&self, _: NodeId, _: &str) -> Result<Box<dyn PeerLink>, TransportError> {
        Ok(Box::new(HangingTransport))
    }

    async fn evidence(&self, _: NodeId, _: &str) -> Result<Evidence, TransportError> {
        Err(TransportError::Unsupported)
    }
}

#[async_trait]
impl PeerLink for HangingTransport {
    async fn send(&mut self, _: &mut Vec<Envelope>) -> Result<(), TransportError> {
        std::future::pending().await
    }

    fn poll_closed(&mut self, _: &mut Context<'_>) -> Poll<TransportError> {
        Poll::Ready(TransportError::Unsupported)
    }

    fn disk(&self) -> Result<Option<(GroupId, u64)>, Unsupported> {
        Err(Unsupported)
    }
}

#[test]
fn a_write_waits_until_the_leader_can_be_reached() {
    simulate_on_one_machine(5, async |runtime| {
        let test = TestNode::new(runtime);
        test.network.detach(NodeId(2));
        let node = test.start(3).await;
        let write = node.write(7);
        let others = async {
            test.wait(20).await;
            // The node learns of a leader that it cannot reach.
            lead(&node, vec![], 1);
            test.wait(100).await;
            assert_eq!(test.received.forwarded(), []);
            test.network.attach(NodeId(2), Arc::new(test.received.clone()));
            for _ in 0..40 {
                lead(&node, vec![], 1);
                test.wait(50).await;
            }
            let forwarded = test.received.forwarded();
            assert_eq!(forwarded.len(), 1, "the write is forwarded once");
            let output = Bytes::from(postcard::to_vec(&7_u64).expect("the number can be encoded"));
            let results = vec![Ok((LogId::new(Term(5), LogIndex(2)), output))];
            send(&node, Message::ForwardWritesReply(ForwardWritesReply { id: forwarded[0].id, results }));
        };
        let (outcome, ()) = futures_util::future::join(write, others).await;
        assert_eq!(outcome, Ok(7));
        node.shutdown().await;
    });
}

#[test]
fn a_write_is_not_forwarded_again_after_its_connection_broke() {
    simulate_on_one_machine(5, async |runtime| {
        let test = TestNode::new(runtime);
        let node = test.start(3).await;
        lead(&node, vec![], 1);
        test.wait(50).await;
        // Each link breaks when it sends its first batch, but about half of these batches arrive anyway.
        test.network.tear(1.0);
        let writes = (1..=40_u64).map(async |value| {
            test.wait(value * 200).await;
            node.write(value).await
        });
        let heartbeats = async {
            for _ in 0..300 {
                lead(&node, vec![], 1);
                test.wait(50).await;
            }
        };
        let writes = futures_util::future::join_all(writes);
        let (outcomes, ()) = futures_util::future::join(writes, heartbeats).await;
        let mut commands: Vec<Bytes> =
            test.received.forwarded().into_iter().flat_map(|forward| forward.commands).collect();
        let count = commands.len();
        assert!(count >= 10, "at least 10 writes arrive: {count}");
        commands.sort();
        commands.dedup();
        assert_eq!(commands.len(), count, "no write is sent twice");
        let unknown = outcomes.iter().filter(|outcome| **outcome == Err(WriteError::Unknown)).count();
        assert!(
            unknown >= count,
            "the outcome of a write that has arrived is unknown: {count} arrived, {unknown} are unknown"
        );
        node.shutdown().await;
    });
}

#[test]
fn a_node_reconnects_to_a_peer_that_was_frozen() {
    simulate_on_one_machine(5, async |runtime| {
        let test = TestNode::new(runtime);
        let node = test.start(3).await;
        let answers = || test.received.pick(|message| message.term().filter(|term| *term == Term(5))).len();
        lead(&node, vec![], 1);
        test.wait(50).await;
        assert!(answers() > 0, "the node answers its leader");
        test.network.freeze(NodeId(2));
        for _ in 0..200 {
            lead(&node, vec![], 1);
            test.wait(50).await;
        }
        test.network.thaw(NodeId(2));
        // The messages on the broken link are lost, but all later ones arrive.
        test.wait(200).await;
        let before = answers();
        lead(&node, vec![], 1);
        test.wait(50).await;
        assert_eq!(answers(), before + 1);
        node.shutdown().await;
    });
}

#[test]
fn a_connection_that_hangs_holds_few_writes_and_does_not_delay_the_shutdown() {
    simulate_on_one_machine(5, async |runtime| {
        let test = TestNode::new(runtime);
        let node = test.builder(3).transport(HangingTransport).start().await.expect("the node starts");
        lead(&node, vec![], 1);
        test.wait(20).await;
        let heartbeats = async {
            for _ in 0..120 {
                lead(&node, vec![], 1);
                test.wait(50).await;
            }
        };
        let writes = (0..1000_u64).map(async |number| {
            test.wait(number).await;
            node.write(1).await
        });
        let writes = futures_util::future::join_all(writes);
        let (outcomes, ()) = futures_util::future::join(writes, heartbeats).await;
        let unknown = outcomes.iter().filter(|outcome| **outcome == Err(WriteError::Unknown)).count();
        let rejected =
            outcomes.iter().filter(|outcome| matches!(outcome, Err(WriteError::NotLeader { .. }))).count();
        assert_eq!(unknown + rejected, 1000);
        assert!(unknown < 350, "few writes wait for a connection that hangs: {unknown}");
        let end = timeout(&test.runtime, Duration::from_secs(5), node.shutdown()).await;
        assert_eq!(end, Some(ShutdownOutcome::Clean), "the shutdown does not wait for the connection");
    });
}

//! If one of its parts fails, a node must stop, report the reason, and answer no further requests.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use raft_actor::{
    config::Config,
    entry::{Entry, Payload},
    error::WriteError,
    membership::Membership,
    message::{AppendEntries, Envelope, ForwardWrites, Message, RequestVote},
    node::Node,
    runtime::{Runtime, SharedRuntime, sleep, timeout},
    state_machine::{Batch, BatchStateMachine, StateMachineError},
    storage::StorageError,
    types::{GroupId, LogId, LogIndex, NodeId, Role, SenderIdentity, Term},
};
use raft_actor_testkit::{Cluster, MemoryLog, seeds};

use crate::support::{
    HookedLog, TestCluster, deliver, simulate, simulate_on_one_machine, single_node, three_nodes,
};

/// A state machine that panics or fails when it receives certain commands.
#[derive(Default)]
struct Fragile {
    value: u64,
}

const PANIC: u64 = 13;
const FAIL: u64 = 14;
const ERROR: u64 = 15;

impl BatchStateMachine for Fragile {
    type Command = u64;
    type Output = u64;

    fn apply_batch(&mut self, batch: &mut Batch<'_, Fragile>) -> Result<(), StateMachineError> {
        while let Some((_, value)) = batch.next()? {
            assert_ne!(value, PANIC, "the command is 13");
            if value == ERROR {
                return Err("no such key".into());
            }
            self.value = value;
            batch.reply(value);
        }
        if self.value == FAIL { Err("the disk failed".into()) } else { Ok(()) }
    }
}

/// Fails with a full disk if `broken` is true.
async fn fail_if(broken: Arc<AtomicBool>) -> Result<(), StorageError> {
    if broken.load(Ordering::Relaxed) {
        let source = io::Error::from(io::ErrorKind::StorageFull);
        return Err(StorageError::Io { operation: "write", path: PathBuf::from("segment 1"), source });
    }
    Ok(())
}

async fn alone(runtime: &SharedRuntime, broken: &Arc<AtomicBool>) -> Node<Fragile> {
    let broken = broken.clone();
    let before_write = move || fail_if(broken.clone());
    let log = HookedLog { log: MemoryLog::new(), before_write };
    single_node(runtime, Fragile::default()).storage(log).start().await.expect("the node starts")
}

#[test]
fn a_storage_error_stops_the_node_and_its_status_says_why() {
    simulate_on_one_machine(9, async |runtime| {
        let broken = Arc::new(AtomicBool::new(false));
        let node = alone(&runtime, &broken).await;
        assert_eq!(node.write(1).await, Ok(1));
        broken.store(true, Ordering::Relaxed);
        assert_eq!(node.write(2).await, Err(WriteError::Unknown), "the write may be on disk");
        let end = timeout(&runtime, Duration::from_secs(10), node.stopped()).await;
        let reason = end.expect("the node stops in time").expect("the node has failed");
        assert!(reason.contains("cannot write segment 1"), "{reason}");
        assert_eq!(node.status().await.failure, Some(reason));
        broken.store(false, Ordering::Relaxed);
        assert_eq!(
            node.write(3).await,
            Err(WriteError::Stopped),
            "the node stays stopped although the disk works again"
        );
    });
}

#[test]
fn a_state_machine_that_panics_or_fails_stops_the_node_and_its_status_says_why() {
    for (command, expected) in [(PANIC, "applier panicked"), (FAIL, "the disk failed")] {
        simulate_on_one_machine(9, async |runtime| {
            let node = alone(&runtime, &Arc::default()).await;
            assert_eq!(node.write(1).await, Ok(1));
            assert_eq!(node.write(command).await, Err(WriteError::Unknown));
            let reason = node.stopped().await.expect("the node has failed");
            assert!(reason.contains(expected), "{reason}");
            assert_eq!(node.status().await.failure, Some(reason));
        });
    }
}

#[test]
fn a_panic_or_an_error_in_a_command_names_its_index_and_the_remedies() {
    for (command, cause) in [(PANIC, "the command is 13"), (ERROR, "no such key")] {
        for apply_inline in [false, true] {
            simulate_on_one_machine(9, async |runtime| {
                let mut config = Config::default();
                config.apply_inline = apply_inline;
                let cluster = Cluster::start(runtime, 1, config, Fragile::default).await.unwrap();
                let node = cluster.node(cluster.leader().await);
                let (before, _) = node.write_with_id(1).await.unwrap();
                // The command is in the middle of its batch.
                futures_util::future::join_all([2, command, 3].map(|value| node.write(value))).await;
                let reason = node.stopped().await.unwrap();
                let remedy = format!("`raft-storage skip-command DIR --index {}`", before.index.0 + 2);
                for part in [cause, "a build that fixes `apply`", &remedy] {
                    assert!(reason.contains(part), "{reason}");
                }
            });
        }
    }
}

#[test]
fn an_error_after_the_commands_of_a_batch_suggests_no_skip() {
    simulate_on_one_machine(9, async |runtime| {
        let node = alone(&runtime, &Arc::default()).await;
        assert_eq!(node.write(FAIL).await, Err(WriteError::Unknown));
        assert_eq!(node.stopped().await.unwrap(), "state machine: the disk failed");
    });
}

#[test]
fn a_failed_node_with_a_stalled_disk_stops_within_ten_seconds() {
    simulate_on_one_machine(9, async |runtime| {
        let (writes, clock) = (Arc::new(AtomicU64::new(0)), runtime.clone());
        // The first four writes succeed. After them, the disk hangs.
        let before_write = move || {
            let nth = writes.fetch_add(1, Ordering::Relaxed);
            let takes = if nth < 4 { Duration::from_millis(10) } else { Duration::from_secs(1 << 20) };
            let clock = clock.clone();
            async move {
                sleep(&*clock, takes).await;
                Ok(())
            }
        };
        let log = HookedLog { log: MemoryLog::new(), before_write };
        let starting = single_node(&runtime, Fragile::default()).storage(log).start();
        let node = starting.await.expect("the node starts");
        let last = async {
            sleep(&*runtime, Duration::from_millis(5)).await;
            node.write(2).await
        };
        while node.status().await.role != Role::Leader {
            sleep(&*runtime, Duration::from_millis(10)).await;
        }
        sleep(&*runtime, Duration::from_millis(100)).await;
        let both = futures_util::future::join(node.write(PANIC), last).await;
        assert_eq!(both, (Err(WriteError::Unknown), Err(WriteError::Unknown)));
        let end = timeout(&*runtime, Duration::from_secs(11), node.stopped()).await;
        let reason = end.expect("the node stops in time").expect("the node has failed");
        assert!(reason.contains("applier panicked"), "{reason}");
    });
}

#[test]
fn forwarded_commands_that_cannot_be_decoded_are_rejected() {
    simulate_on_one_machine(9, async |runtime| {
        let cluster = three_nodes::<Fragile>(&runtime).await;
        let leader = cluster.leader().await;
        let before = cluster.node(leader).status().await.last_log_id;
        for from in [NodeId(leader.0 % 3 + 1), NodeId(99)] {
            let forward = ForwardWrites { id: 1, commands: vec![Bytes::from_static(b"\xff\xff")] };
            deliver(cluster.node(leader), from, Message::ForwardWrites(forward));
        }
        cluster.sleep(Duration::from_millis(100)).await;
        assert_eq!(
            cluster.node(leader).status().await.last_log_id,
            before,
            "the commands are not in the log"
        );
        assert_eq!(cluster.node(leader).write(2).await, Ok(2));
        cluster.shutdown().await;
    });
}

#[test]
fn messages_with_the_highest_possible_numbers_change_nothing() {
    simulate_on_one_machine(9, async |runtime| {
        let cluster = three_nodes::<Fragile>(&runtime).await;
        let leader = cluster.leader().await;
        let term = cluster.node(leader).status().await.term;
        let last_log_id = LogId::new(Term(u64::MAX), LogIndex(u64::MAX));
        let vote =
            RequestVote { term: Term(u64::MAX), last_log_id, pre_vote: false, leadership_transfer: true };
        let append = AppendEntries {
            term: Term(u64::MAX),
            prev_log_id: last_log_id,
            entries: vec![Entry::new(last_log_id, Payload::Noop)].into(),
            leader_commit: LogIndex(u64::MAX),
            round: u64::MAX,
            match_index: LogIndex(0),
        };
        for node in cluster.nodes().values() {
            deliver(node, NodeId(node.id().0 % 3 + 1), Message::RequestVote(vote));
            deliver(node, NodeId(node.id().0 % 3 + 1), Message::AppendEntries(append.clone()));
        }
        cluster.sleep(Duration::from_secs(2)).await;
        assert_eq!(cluster.leader().await, leader);
        assert_eq!(cluster.node(leader).status().await.term, term);
        assert_eq!(cluster.node(leader).write(7).await, Ok(7));
        cluster.shutdown().await;
    });
}

#[test]
fn messages_for_another_node_or_group_are_ignored() {
    simulate_on_one_machine(9, async |runtime| {
        let cluster = three_nodes::<Fragile>(&runtime).await;
        let leader = cluster.leader().await;
        let before = cluster.node(leader).status().await;
        let timeout = Message::RequestVote(RequestVote {
            term: Term(before.term.0 + 5),
            last_log_id: before.last_log_id,
            pre_vote: false,
            leadership_transfer: true,
        });
        let from = NodeId(leader.0 % 3 + 1);
        let inbox = cluster.node(leader).inbox();
        let wrong_node = Envelope {
            group: GroupId(0),
            from,
            to: NodeId(77),
            identity: SenderIdentity::default(),
            message: timeout.clone(),
        };
        let wrong_group = Envelope {
            group: GroupId(5),
            from,
            to: leader,
            identity: SenderIdentity::default(),
            message: timeout,
        };
        inbox.deliver(vec![wrong_node, wrong_group]);
        cluster.sleep(Duration::from_millis(200)).await;
        let after = cluster.node(leader).status().await;
        assert_eq!((after.role, after.term), (Role::Leader, before.term));
        cluster.shutdown().await;
    });
}

#[test]
fn a_restart_uses_the_members_in_the_log() {
    simulate_on_one_machine(9, async |runtime| {
        let log = MemoryLog::new();
        let start = |members: Vec<(NodeId, String)>| {
            single_node(&runtime, Fragile::default()).members(members).storage(log.clone()).start()
        };
        let node = start(vec![(NodeId(1), "here".to_owned())]).await.expect("the node starts");
        assert_eq!(node.write(1).await, Ok(1));
        node.shutdown().await;
        let node = start(vec![]).await.expect("the node starts again");
        assert_eq!(node.read(|fragile| fragile.value).await, Ok(1));
        node.shutdown().await;
        let node = start(vec![(NodeId(1), "here".to_owned()), (NodeId(2), "new".to_owned())]).await;
        let node = node.expect("the node starts again");
        let here = Membership::new([(NodeId(1), "here".to_owned())]).expect("the membership has a voter");
        let genesis = here.genesis_of_voters();
        let stored = node.status().await.membership;
        assert_eq!(stored, here.with_genesis(genesis).with_origin(stored.origin()));
        node.shutdown().await;
    });
}

#[test]
fn a_crashed_leader_is_replaced_before_an_election_timeout() {
    for seed in 0..seeds(5) {
        simulate(seed, async |simulator| {
            let mut test = TestCluster::new(&simulator);
            let leader = test.start_all().await.0;
            test.node(leader).write(1).await.expect("the write succeeds");
            test.crash(leader);
            let crashed = simulator.now();
            test.cluster.leader().await;
            let took = simulator.now().since(crashed);
            assert!(took < Config::default().election_timeout_min, "seed {seed}: {took:?}");
        });
    }
}

//! Tests snapshots: a node that was away catches up with a snapshot, and a restart continues from one.

use std::{collections::BTreeMap, io, time::Duration};

use raft_actor::{
    config::Config,
    entry::SnapshotView,
    error::SnapshotError,
    sessions::{SessionCommand, SessionLimits, SessionOutput, Sessions},
    state_machine::{BatchStateMachine, Position, Records, StateMachine, StateMachineError},
    status::PeerState,
    types::{LogId, LogIndex, NodeId, Term},
};
use raft_actor_testkit::{Cluster, MemorySnapshots, suite::snapshot_storage};
use serde::{Deserialize, Serialize};

use crate::support::{TestCluster, simulate};

/// The commands that clients send.
#[derive(PartialEq, Serialize, Deserialize)]
enum Command {
    Set(u64, u64),
    Delete(u64),
    /// Must not be applied twice. This reveals commands that are in a snapshot, and are applied again from
    /// the log.
    Add(u64),
}

/// Keys that are set and deleted, and a sum. If a restore only adds keys, some deleted keys remain, and the
/// test finds them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Store {
    keys: BTreeMap<u64, u64>,
    sum: u64,
}

impl StateMachine for Store {
    type Command = Command;
    type Output = u64;

    fn apply(&mut self, _: Position, command: Command) -> u64 {
        match command {
            Command::Set(key, value) => drop(self.keys.insert(key, value)),
            Command::Delete(key) => drop(self.keys.remove(&key)),
            Command::Add(number) => self.sum += number,
        }
        self.sum
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let content = (self.keys.clone(), self.sum);
        Some(Box::new(move |writer| {
            let bytes = postcard::to_vec(&content).map_err(io::Error::other)?;
            writer.write_all(&bytes)
        }))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes)?;
        (self.keys, self.sum) = postcard::from_bytes(&bytes)?;
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut Self::default(), reader)
    }
}

/// Takes a snapshot every 20 entries, and sends it in parts of 64 bytes.
fn config() -> Config {
    let mut config = Config::default();
    config.snapshot_entries = 20;
    config.trailing_entries = 5;
    config.snapshot_chunk_bytes = 64;
    config
}

/// Sends random commands to random nodes. Returns how much they certainly added to the sum, and how much
/// more they may have added.
async fn write_some(cluster: &Cluster<Store>, chance: &mut fastrand::Rng, count: u64) -> (u64, u64) {
    let (mut certain, mut perhaps) = (0, 0);
    for _ in 0..count {
        let nodes = cluster.nodes();
        let node = nodes.values().nth(chance.usize(..nodes.len())).expect("a node runs").clone();
        let command = match chance.u64(0..3) {
            0 => Command::Set(chance.u64(0..40), chance.u64(..)),
            1 => Command::Delete(chance.u64(0..40)),
            _ => Command::Add(1),
        };
        let added = u64::from(matches!(command, Command::Add(_)));
        match node.write(command).await {
            Ok(_) => certain += added,
            Err(_) => perhaps += added,
        }
    }
    (certain, perhaps)
}

async fn state_of(cluster: &Cluster<Store>, id: NodeId) -> Store {
    loop {
        if let Ok(store) = cluster.node(id).read(Store::clone).await {
            return store;
        }
        cluster.sleep(Duration::from_millis(50)).await;
    }
}

async fn assert_same_state(cluster: &Cluster<Store>) -> Store {
    let mut states = Vec::new();
    for id in cluster.nodes().keys() {
        states.push(state_of(cluster, *id).await);
    }
    for store in &states {
        assert_eq!(store, &states[0], "all nodes have the same state");
    }
    states.remove(0)
}

#[test]
fn a_write_in_a_session_is_not_applied_again_after_a_snapshot() {
    let id = |index| Position::new(LogId::new(Term(1), LogIndex(index)));
    let mut machine = Sessions::new(Store::default());
    let SessionOutput::Opened(session) = machine.apply(id(2), SessionCommand::Open(SessionLimits::default()))
    else {
        panic!("the session is opened");
    };
    let write =
        || SessionCommand::InSession { session, sequence: 1, lowest_awaited: 1, command: Command::Add(7) };
    assert_eq!(machine.apply(id(3), write()), SessionOutput::Output(7));
    let mut bytes = Vec::new();
    let view = machine.snapshot().expect("the snapshot can be taken");
    view.expect("the state machine has snapshots")(&mut bytes).expect("the snapshot can be written");

    let mut other = Sessions::new(Store::default());
    other.apply(id(2), SessionCommand::Open(SessionLimits::default()));
    other.apply(id(3), SessionCommand::WithoutSession(Command::Set(1, 1)));
    other.restore(&Records::new(), &mut bytes.as_slice()).expect("the snapshot is valid");
    assert_eq!((other.table(), other.machine()), (machine.table(), machine.machine()));
    assert_eq!(other.apply(id(4), write()), SessionOutput::Output(7), "the first answer is repeated");
    assert_eq!(other.machine().sum, 7);
    let cut = &bytes[..bytes.len() / 2];
    assert!(Sessions::new(Store::default()).restore(&Records::new(), &mut &*cut).is_err());
}

#[test]
fn in_memory_snapshots_pass_the_suite() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("the runtime starts");
    let fresh = || {
        let snapshots = MemorySnapshots::new();
        move || snapshots.clone()
    };
    let omitted = ["SnapshotStorage::scrubber", "SnapshotStorage::erase"];
    snapshot_storage::check_strict(fresh, |future| runtime.block_on(future), &omitted);
}

#[test]
fn a_node_catches_up_with_a_snapshot_although_no_client_writes() {
    simulate(3, async |simulator| {
        let mut test = TestCluster::with(&simulator, config(), Store::default);
        let mut chance = fastrand::Rng::with_seed(3);
        test.start_all().await;
        write_some(&test.cluster, &mut chance, 15).await;
        test.crash(3);
        write_some(&test.cluster, &mut chance, 200).await;
        let leader = test.cluster.leader().await;
        let status = test.cluster.node(leader).status().await;
        assert!(status.first_index > LogIndex(100), "the log was compacted: {status:?}");
        // There are no more writes, so the leader learns only from its heartbeats which entries the node
        // lacks.
        test.start(3).await;
        let before = test.cluster.node(NodeId(3)).status().await.applied_index;
        assert!(before < status.first_index);
        test.cluster.sleep(Duration::from_secs(3)).await;
        let after = test.cluster.node(NodeId(3)).status().await;
        assert_eq!(after.applied_index, status.applied_index);
        assert_eq!(test.cluster.snapshots(NodeId(3)).received(), 1);
        assert!(test.cluster.snapshots(leader).all().len() <= 3, "the node deletes old snapshots");
        let peers = test.cluster.node(leader).status().await.peers;
        assert!(peers.values().all(|peer| peer.state == PeerState::Replicate), "{peers:?}");
        assert_same_state(&test.cluster).await;
        test.cluster.shutdown().await;
    });
}

#[test]
fn a_snapshot_directly_after_the_first_write_contains_it() {
    for seed in 0..8 {
        simulate(seed, async |simulator| {
            let mut config = config();
            config.apply_inline = seed % 2 == 0;
            let cluster =
                Cluster::start(simulator, 1, config, Store::default).await.expect("the node starts");
            let node = cluster.node(NodeId(1));
            node.write(Command::Add(1)).await.expect("the write waits for the election");
            assert!(node.snapshot().await.expect("the snapshot succeeds").last.index >= LogIndex(3));
        });
    }
}

#[test]
fn a_restart_continues_from_a_requested_snapshot() {
    simulate(5, async |simulator| {
        let mut config = config();
        config.snapshot_entries = 1_000_000;
        config.trailing_entries = 0;
        let mut test = TestCluster::with(&simulator, config, Store::default);
        let mut chance = fastrand::Rng::with_seed(5);
        let leader = test.start_all().await;
        write_some(&test.cluster, &mut chance, 50).await;
        let node = test.cluster.node(leader).clone();
        let snapshot = node.snapshot().await.expect("the snapshot succeeds");
        assert_eq!(snapshot.membership.voters().len(), 3);
        assert!(snapshot.last.index >= LogIndex(50), "{snapshot:?}");
        let status = node.status().await;
        assert_eq!(status.snapshot.as_ref(), Some(&snapshot));
        assert_eq!(status.first_index, snapshot.last.index.next());
        write_some(&test.cluster, &mut chance, 10).await;
        let store = state_of(&test.cluster, leader).await;

        test.crash(leader.0);
        test.cluster.leader().await;
        test.start(leader.0).await;
        assert!(test.cluster.node(leader).status().await.applied_index >= snapshot.last.index);
        assert_eq!(state_of(&test.cluster, leader).await, store);
        assert_eq!(test.cluster.node(leader).status().await.membership.voters().len(), 3);
        assert_same_state(&test.cluster).await;
        test.cluster.shutdown().await;
        assert_eq!(node.snapshot().await, Err(SnapshotError::Stopped));
    });
}

//! Tests state machines that store their state in a database: restarts, power failures, and databases that do
//! not fit the log.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use raft_actor::{
    entry::SnapshotMeta,
    error::{ReadError, StartError},
    membership::{ChangeError, MembershipChange},
    node::{Consistency, Node, recovery::ClusterRecovery},
    runtime::{SharedRuntime, sleep},
    sessions::{SessionCommand, SessionLimits, SessionOutput, Sessions},
    state_machine::{Batch, BatchStateMachine, Records, StateMachineError},
    storage::StorageError,
    types::{LogIndex, NodeId},
};
use raft_actor_testkit::{DurableMachine, MemoryDatabase, MemoryLog, MemorySnapshots, internal::site::Site};

use crate::support::{
    HookedSnapshots, SnapshotHooks, Sum, frequent_compaction, simulate, simulate_on_one_machine, single_node,
};

type DurableSum = Sessions<DurableMachine<Sum>>;

/// Everything that a node stores.
#[derive(Default)]
struct Disk {
    log: MemoryLog,
    snapshots: MemorySnapshots,
    database: MemoryDatabase,
    /// Whether there is no room for a snapshot with the state, and how many of them were refused.
    is_full: Arc<AtomicBool>,
    refused: Arc<AtomicU64>,
}

impl Disk {
    /// Starts the only node of a cluster.
    async fn start(&self, runtime: &SharedRuntime) -> Result<Node<DurableSum>, StartError> {
        let machine = DurableMachine::new(Sum::default(), Some(self.database.clone()));
        self.start_with(Sessions::new(machine), runtime).await
    }

    async fn start_with<S: BatchStateMachine>(
        &self,
        machine: S,
        runtime: &SharedRuntime,
    ) -> Result<Node<S>, StartError> {
        single_node(runtime, machine)
            .storage(self.log.clone())
            .snapshots(self.snapshots.clone())
            .config(frequent_compaction())
            .start()
            .await
    }

    /// Runs the node until it has added 1 this many times.
    async fn add(&self, count: u64, runtime: &SharedRuntime) {
        let node = self.start(runtime).await.expect("the node starts");
        for _ in 0..count {
            node.write(SessionCommand::WithoutSession(1)).await.expect("the write succeeds");
        }
        node.shutdown().await;
    }

    async fn error(&self, runtime: &SharedRuntime) -> String {
        self.start(runtime).await.map(|_| ()).expect_err("the node does not start").to_string()
    }
}

async fn sum_of(node: &Node<DurableSum>) -> u64 {
    node.read(|sum| sum.machine().machine().0).await.expect("the read succeeds")
}

#[test]
fn a_restart_does_not_apply_commands_again() {
    simulate_on_one_machine(1, async |runtime| {
        let disk = Disk::default();
        disk.add(10, &runtime).await;
        let node = disk.start(&runtime).await.expect("the node starts");
        assert_eq!(sum_of(&node).await, 10);
        assert_eq!(node.write(SessionCommand::WithoutSession(1)).await, Ok(SessionOutput::Output(11)));
        node.shutdown().await;
    });
}

#[test]
fn after_a_power_failure_a_node_applies_what_its_database_has_lost() {
    simulate_on_one_machine(1, async |runtime| {
        let disk = Disk::default();
        for round in 1..=3 {
            disk.add(50, &runtime).await;
            assert!(disk.log.state().purged().index > LogIndex(20), "the log was purged");
            disk.database.cut_power();
            let node = disk.start(&runtime).await.expect("the node starts");
            assert_eq!(sum_of(&node).await, round * 50);
            node.shutdown().await;
        }
    });
}

#[test]
fn a_write_in_a_session_is_not_applied_again_after_a_restart() {
    simulate_on_one_machine(1, async |runtime| {
        let disk = Disk::default();
        let node = disk.start(&runtime).await.expect("the node starts");
        let opened = node.write(SessionCommand::Open(SessionLimits::default())).await;
        let Ok(SessionOutput::Opened(session)) = opened else { panic!("the session is opened: {opened:?}") };
        let write = || SessionCommand::InSession { session, sequence: 1, lowest_awaited: 1, command: 7 };
        assert_eq!(node.write(write()).await, Ok(SessionOutput::Output(7)));
        node.shutdown().await;
        for _ in 0..2 {
            let node = disk.start(&runtime).await.expect("the node starts");
            assert_eq!(node.write(write()).await, Ok(SessionOutput::Output(7)));
            assert_eq!(sum_of(&node).await, 7);
            node.shutdown().await;
        }
    });
}

#[test]
fn a_node_does_not_start_with_a_database_that_does_not_fit_its_log() {
    simulate_on_one_machine(1, async |runtime| {
        let mut disk = Disk::default();
        disk.add(50, &runtime).await;
        let other = Disk::default();
        let database = std::mem::replace(&mut disk.database, MemoryDatabase::new());
        let error = disk.error(&runtime).await;
        assert!(
            error.contains("the state contains the entries up to 0@0, but the log begins after"),
            "{error}"
        );
        let newer = Disk { database, ..other };
        let error = newer.error(&runtime).await;
        assert!(error.contains("which the log does not contain"), "{error}");
    });
}

/// Both clusters have entries with the same terms and indexes.
#[test]
fn a_node_does_not_start_with_the_database_of_another_cluster() {
    simulate_on_one_machine(1, async |runtime| {
        let disks = [Disk::default(), Disk::default()];
        for (disk, address) in disks.iter().zip(["first", "second"]) {
            let node = disk.start(&runtime).await.expect("the node starts");
            node.write(SessionCommand::WithoutSession(1)).await.expect("the write succeeds");
            node.set_address(NodeId(1), address).await.expect("the address is changed");
            node.shutdown().await;
            disk.add(50, &runtime).await;
        }
        let [first, second] = disks;
        // A receipt can cover one result or several, so the longer log must belong to the node.
        let mut disks = [first, second];
        disks.sort_by_key(|disk| disk.log.state().last());
        let [second, first] = disks;
        assert_eq!(first.log.state().last().term, second.log.state().last().term);
        assert!(first.log.state().memberships.is_empty(), "the member lists are purged");
        let error = Disk { database: second.database, ..first }.error(&runtime).await;
        assert!(error.contains("the database belongs to another node"), "{error}");
    });
}

/// Applies commands, but does not store the records.
struct Forgetful;

impl BatchStateMachine for Forgetful {
    type Command = u64;
    type Output = ();

    fn apply_batch(&mut self, batch: &mut Batch<'_, Forgetful>) -> Result<(), StateMachineError> {
        while batch.next()?.is_some() {
            batch.reply(());
        }
        Ok(())
    }

    fn load_records(&mut self) -> Result<Option<Records>, StateMachineError> {
        Ok(Some(Records::new()))
    }
}

#[test]
fn a_node_stops_if_its_state_machine_does_not_store_the_records() {
    simulate_on_one_machine(1, async |runtime| {
        let node = Disk::default().start_with(Forgetful, &runtime).await.expect("the node starts");
        let reason = node.stopped().await.expect("the node fails");
        assert!(reason.contains("`Batch::records`"), "{reason}");
    });
}

/// Snapshot storage whose disk can be full, and that can stall when a received snapshot should become one of
/// its own.
struct FaultySnapshots {
    is_full: Arc<AtomicBool>,
    refused: Arc<AtomicU64>,
    stalls: bool,
}

#[async_trait]
impl SnapshotHooks for FaultySnapshots {
    async fn before_write(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError> {
        if self.is_full.load(Ordering::Relaxed) && !snapshot.without_state {
            self.refused.fetch_add(1, Ordering::Relaxed);
            let source = io::ErrorKind::StorageFull.into();
            return Err(StorageError::Io { operation: "write", path: "memory".into(), source });
        }
        Ok(())
    }

    async fn before_adopt(&self) {
        if self.stalls {
            std::future::pending::<()>().await;
        }
    }
}

/// Starts one of three nodes.
async fn start_member(cluster: &Site, node: u64, disk: &Disk, stalls: bool) -> Node<DurableSum> {
    let machine = DurableMachine::new(Sum::default(), Some(disk.database.clone()));
    let faults = FaultySnapshots { is_full: disk.is_full.clone(), refused: disk.refused.clone(), stalls };
    let snapshots = HookedSnapshots(disk.snapshots.clone(), faults);
    let started = cluster
        .try_start(node, Sessions::new(machine), |it| it.storage(disk.log.clone()).snapshots(snapshots));
    started.await.expect("the node starts")
}

/// A snapshot with the state is as large as the database, so the disk may have no room for it.
#[test]
fn a_leader_takes_a_full_snapshot_only_for_a_running_node_and_survives_a_full_disk() {
    simulate(1, async |simulator| {
        let cluster: Site = Site::new(&simulator, 3, frequent_compaction());
        let disks = [Disk::default(), Disk::default(), Disk::default()];
        let start = async |id: u64| start_member(&cluster, id, &disks[id as usize - 1], false).await;
        let (first, _second) = (start(1).await, start(2).await);
        let add = async |count: u64| {
            for _ in 0..count {
                first.write(SessionCommand::WithoutSession(1)).await.expect("the write succeeds");
            }
        };
        let refused = || disks.iter().map(|disk| disk.refused.load(Ordering::Relaxed)).sum::<u64>();
        disks.iter().for_each(|disk| disk.is_full.store(true, Ordering::Relaxed));
        add(100).await;
        cluster.sleep(10_000).await;
        assert!(disks[0].log.state().purged().index > LogIndex(20), "node 3 needs a snapshot");
        assert_eq!(refused(), 0, "node 3 does not run, so the leader takes no snapshot for it");

        let third = start(3).await;
        cluster.sleep(60_000).await;
        assert_eq!(refused(), 1, "the leader pauses after a failure");
        let purged = disks[0].log.state().purged();
        add(100).await;
        assert!(disks[0].log.state().purged() > purged, "the leader still purges its log");

        disks.iter().for_each(|disk| disk.is_full.store(false, Ordering::Relaxed));
        cluster.sleep(300_000).await;
        assert_eq!(sum_of(&third).await, 200);
    });
}

#[test]
fn a_survivor_with_a_database_becomes_a_new_cluster() {
    simulate(1, async |simulator| {
        let cluster: Site = Site::new(&simulator, 3, frequent_compaction());
        let disks = [Disk::default(), Disk::default(), Disk::default()];
        let start = async |id: u64| start_member(&cluster, id, &disks[id as usize - 1], false).await;
        let nodes = [start(1).await, start(2).await, start(3).await];
        for _ in 0..100 {
            nodes[0].write(SessionCommand::WithoutSession(1)).await.expect("the write succeeds");
        }
        cluster.sleep(1000).await;
        (1..=3).for_each(|node| cluster.crash(node));
        let survivor = &disks[0];
        let mut log = survivor.log.clone();
        let recovery = ClusterRecovery::inspect(&mut log, Some(&survivor.snapshots)).await;
        let recovery = recovery.expect("the snapshot needs no state");
        recovery.force_new_cluster(NodeId(1)).await.expect("node 1 is a member");
        let first = start(1).await;
        assert_eq!(first.write(SessionCommand::WithoutSession(1)).await, Ok(SessionOutput::Output(101)));
    });
}

/// Crashes node 3 after it has replaced its state with the leader's snapshot, but before it has replaced its
/// log. Returns node 1.
async fn crash_during_install(disks: &[Disk; 3], cluster: &Site) -> Node<DurableSum> {
    let first = start_member(cluster, 1, &disks[0], false).await;
    start_member(cluster, 2, &disks[1], false).await;
    for _ in 0..100 {
        first.write(SessionCommand::WithoutSession(1)).await.expect("the write succeeds");
    }
    start_member(cluster, 3, &disks[2], true).await;
    while !disks[2].snapshots.is_one_set_aside() {
        sleep(&*cluster.runtime, Duration::from_millis(10)).await;
    }
    cluster.sleep(1000).await;
    cluster.crash(3);
    disks[2].database.cut_power();
    assert_eq!(disks[2].log.state().purged().index, LogIndex(0), "the log was not replaced yet");
    first
}

#[test]
fn a_node_continues_after_a_crash_while_it_installs_a_snapshot() {
    simulate(1, async |simulator| {
        let cluster: Site = Site::new(&simulator, 3, frequent_compaction());
        let disks = [Disk::default(), Disk::default(), Disk::default()];
        let first = crash_during_install(&disks, &cluster).await;
        let third = start_member(&cluster, 3, &disks[2], false).await;
        assert!(disks[2].log.state().purged().index > LogIndex(0), "the log was replaced");
        assert_eq!(sum_of(&third).await, 100);
        first.write(SessionCommand::WithoutSession(1)).await.expect("the write succeeds");
        assert_eq!(sum_of(&third).await, 101);
    });
}

#[test]
fn a_node_keeps_its_log_if_another_node_received_the_snapshot_in_its_database() {
    simulate(1, async |simulator| {
        let cluster: Site = Site::new(&simulator, 3, frequent_compaction());
        let disks = [Disk::default(), Disk::default(), Disk::default()];
        crash_during_install(&disks, &cluster).await;
        let own = Disk::default();
        own.add(5, &cluster.runtime).await;
        let last = own.log.state().last();
        let mixed = Disk { database: disks[2].database.copy(), ..own };
        let error = mixed.error(&cluster.runtime).await;
        assert!(error.contains("which this node has not received"), "{error}");
        assert_eq!(mixed.log.state().last(), last, "the log is unchanged");
    });
}

#[test]
fn a_node_that_has_lost_its_database_gets_a_snapshot_and_takes_part_in_the_meantime() {
    simulate(1, async |simulator| {
        let cluster: Site = Site::new(&simulator, 3, frequent_compaction());
        let mut disks = [Disk::default(), Disk::default(), Disk::default()];
        let first = start_member(&cluster, 1, &disks[0], false).await;
        start_member(&cluster, 2, &disks[1], false).await;
        let third = start_member(&cluster, 3, &disks[2], false).await;
        for _ in 0..100 {
            first.write(SessionCommand::WithoutSession(1)).await.expect("the write succeeds");
        }
        cluster.sleep(1000).await;
        cluster.stop_unnoticed(third).await;
        assert!(disks[2].log.state().purged().index > LogIndex(20), "the log alone can't restore the state");
        disks[2].database = MemoryDatabase::new();

        // No member can send a snapshot yet, and each write needs the log of node 3.
        disks[0].is_full.store(true, Ordering::Relaxed);
        let third = start_member(&cluster, 3, &disks[2], false).await;
        cluster.sleep(1000).await;
        cluster.crash(2);
        for _ in 0..100 {
            first.write(SessionCommand::WithoutSession(1)).await.expect("node 3 stores entries");
        }
        let problem = third.status().await.replication_error.unwrap_or_default();
        assert!(problem.contains("has lost its state"), "{problem}");
        let read = third.read_with(Consistency::Local, |machine| machine.machine().machine().0).await;
        assert_eq!(read, Err(ReadError::TimedOut), "there is nothing to read");
        let others = MembershipChange::new().remove(NodeId(1)).remove(NodeId(2));
        let removed = first.change_membership(others).await;
        assert_eq!(removed, Err(ChangeError::NoState), "only node 3 would remain");

        disks[0].is_full.store(false, Ordering::Relaxed);
        cluster.sleep(600_000).await;
        assert_eq!(sum_of(&third).await, 200);
        assert_eq!(third.status().await.replication_error, None);
    });
}

#[test]
fn a_node_without_its_state_and_a_witness_wait_for_the_member_that_has_it() {
    simulate(1, async |simulator| {
        let cluster: Site = Site::new(&simulator, 3, frequent_compaction());
        let mut disks = [Disk::default(), Disk::default()];
        cluster.set_witness(3);
        let _witness = cluster.start_witness(3, |it| it).await.expect("the witness starts");
        let start = async |node, disk: &Disk| start_member(&cluster, node, disk, false).await;
        let (first, _second) = (start(1, &disks[0]).await, start(2, &disks[1]).await);
        for _ in 0..100 {
            first.write(SessionCommand::WithoutSession(1)).await.expect("the write succeeds");
        }
        cluster.sleep(1000).await;

        // Only node 2 still has the state, and it is down.
        (1..=2).for_each(|node| cluster.crash(node));
        disks[0].database = MemoryDatabase::new();
        let first = start(1, &disks[0]).await;
        cluster.sleep(20_000).await;
        let written = first.write(SessionCommand::WithoutSession(1)).await;
        assert!(written.is_err(), "no member can apply the write: {written:?}");

        let second = start(2, &disks[1]).await;
        cluster.sleep(5000).await;
        let sum = sum_of(&second).await;
        assert!((100..=101).contains(&sum), "{sum}");
        assert_eq!(sum_of(&first).await, sum);
        assert_eq!(first.write(SessionCommand::WithoutSession(1)).await, Ok(SessionOutput::Output(sum + 1)));
    });
}

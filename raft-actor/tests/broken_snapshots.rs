//! A mistake in the application's snapshot code must cost no data, stop no node, and be reported.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use raft_actor::{
    BatchStateMachine, ClusterId, Config, Consistency, LogIndex, NodeId, Position, SerdeMachine, Sessions,
    SnapshotView, StateMachine, StateMachineError,
    error::SnapshotError,
    runtime::{SharedRuntime, sleep},
    sessions::SessionCommand,
    status::Health,
};
use raft_actor_testkit::{
    Cluster,
    database::{DurableMachine, MemoryDatabase},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::support::{frequent_compaction, simulate_on_one_machine, single_node};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Count,
    /// JSON rejects this key.
    TupleKey,
    /// JSON writes this value, but can't read it.
    DeepValue,
    PanicInSnapshot,
    PanicInView,
    PanicInRestore,
    /// Fills many pieces of the read-back.
    Pad,
    Repair,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Flags {
    count: u64,
    mistake: Option<Command>,
    pairs: BTreeMap<(u8, u8), bool>,
    padding: String,
    value: Value,
    #[serde(skip)]
    attempts: Arc<AtomicU64>,
}

impl StateMachine for Flags {
    type Command = Command;
    type Output = ();

    fn apply(&mut self, _: Position, command: Command) {
        match command {
            Command::Count => self.count += 1,
            Command::TupleKey => drop(self.pairs.insert((1, 2), true)),
            Command::DeepValue => self.value = (0..130).fold(json!(1), |inner, _| json!([inner])),
            Command::Pad => self.padding = "x".repeat(600_000),
            Command::Repair => (self.mistake, self.pairs, self.value) = Default::default(),
            mistake => self.mistake = Some(mistake),
        }
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        self.attempts.fetch_add(1, Ordering::Relaxed);
        assert!(self.mistake != Some(Command::PanicInSnapshot), "in\nsnapshot");
        let copy = self.clone();
        Some(Box::new(move |writer| {
            assert!(copy.mistake != Some(Command::PanicInView), "in the view");
            Ok(serde_json::to_writer(writer, &copy)?)
        }))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        *self = serde_json::from_str(&io::read_to_string(reader)?)?;
        assert!(self.mistake != Some(Command::PanicInRestore), "in restore");
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut Flags::default(), reader)
    }
}

const MISTAKES: [(Command, &str); 5] = [
    (Command::TupleKey, "cannot write the state: key must be a string"),
    (Command::DeepValue, "cannot read the snapshot back: recursion limit exceeded"),
    (Command::PanicInSnapshot, "cannot take the snapshot: panicked: in snapshot"),
    (Command::PanicInView, "cannot write the state: panicked: in the view"),
    (Command::PanicInRestore, "cannot read the snapshot back: panicked: in restore"),
];

async fn health<S: BatchStateMachine>(cluster: &Cluster<S>) -> Health {
    cluster.sleep(Duration::from_secs(1)).await;
    let mut evidence = BTreeMap::new();
    for (id, node) in cluster.nodes() {
        evidence.insert(*id, node.status().await.into());
    }
    Health::of(&evidence)
}

async fn restart<S: BatchStateMachine>(cluster: &mut Cluster<S>, runtime: &SharedRuntime) {
    for id in Vec::from_iter(cluster.nodes().keys().copied()) {
        cluster.forget_node(id).unwrap().shutdown().await;
        cluster.start_node(id, runtime.clone()).await.unwrap();
    }
    cluster.sleep(Duration::from_secs(2)).await;
}

#[test]
fn a_failed_snapshot_keeps_the_log_and_is_reported_until_a_retry_succeeds() {
    for (mistake, reason) in MISTAKES {
        simulate_on_one_machine(1, async |runtime| {
            let machine = || Sessions::new(Flags::default());
            let mut cluster =
                Cluster::start(runtime.clone(), 3, frequent_compaction(), machine).await.unwrap();
            let leader = cluster.leader().await;
            for command in [mistake].into_iter().chain([Command::Count; 50]) {
                cluster.node(leader).write(SessionCommand::WithoutSession(command)).await.unwrap();
            }
            let verdict = health(&cluster).await;
            assert!(!verdict.is_healthy() && verdict.can_lose_a_node(), "{verdict:?}");
            let (alarm, nodes) = verdict.alarms.first_key_value().unwrap();
            assert_eq!((alarm.name.as_str(), nodes.len()), ("snapshot_failed", 3));
            assert!(
                alarm.message.contains(reason) && alarm.message.contains("`raftctl snapshot`"),
                "{alarm:?}"
            );

            restart(&mut cluster, &runtime).await;
            for (id, node) in cluster.nodes() {
                assert!(node.snapshot().await.unwrap_err().to_string().contains(reason));
                assert_eq!(node.read(|flags| flags.machine().count).await, Ok(50));
                // Only the initial state has a snapshot, and the first command is entry 5.
                assert_eq!(node.status().await.first_index, LogIndex(5));
                assert_eq!(cluster.snapshots(*id).all().len(), 1);
            }

            cluster.node(leader).write(SessionCommand::WithoutSession(Command::Repair)).await.unwrap();
            cluster.sleep(Duration::from_secs(60)).await;
            assert!(health(&cluster).await.is_healthy());
            assert!(cluster.node(leader).status().await.first_index > LogIndex(50));
        });
    }
}

#[test]
fn a_failed_snapshot_is_retried_with_backoff() {
    simulate_on_one_machine(1, async |runtime| {
        let cluster = Cluster::start(runtime, 1, frequent_compaction(), Flags::default).await.unwrap();
        let node = cluster.node(cluster.leader().await);
        node.write(Command::TupleKey).await.unwrap();
        for _ in 0..1000 {
            node.write(Command::Count).await.unwrap();
            cluster.sleep(Duration::from_millis(100)).await;
        }
        let attempts = node.read(|flags| flags.attempts.load(Ordering::Relaxed)).await.unwrap();
        assert!((5..10).contains(&attempts), "{attempts}");
    });
}

#[test]
fn a_backup_fails_with_the_cause_and_tells_it_from_an_error_of_the_writer() {
    simulate_on_one_machine(1, async |runtime| {
        let cluster = Cluster::start(runtime, 1, Config::default(), Flags::default).await.unwrap();
        let node = cluster.node(cluster.leader().await);
        let save = async |writer: &mut dyn io::Write| {
            let backup = node.backup(Consistency::Linearizable).await.map_err(io::Error::other)?;
            backup.write_to(ClusterId(1), writer)
        };
        node.write(Command::Pad).await.unwrap();
        for (mistake, reason) in MISTAKES {
            node.write(mistake).await.unwrap();
            let error = save(&mut io::sink()).await.unwrap_err();
            assert!(SnapshotError::of_view(&error).unwrap().to_string().contains(reason), "{error}");
            node.write(Command::Repair).await.unwrap();
        }
        save(&mut io::sink()).await.unwrap();
        let error = save(&mut &mut [0; 10_000][..]).await.unwrap_err();
        assert_eq!((error.kind(), SnapshotError::of_view(&error)), (io::ErrorKind::WriteZero, None));
    });
}

#[test]
fn a_leader_with_a_database_survives_a_failed_snapshot_for_a_peer() {
    simulate_on_one_machine(1, async |runtime| {
        let machine = || DurableMachine::new(Flags::default(), Some(MemoryDatabase::new()));
        let mut cluster = Cluster::start(runtime.clone(), 1, frequent_compaction(), machine).await.unwrap();
        let leader = cluster.node(cluster.leader().await).clone();
        let write = async |first| {
            for command in [first].into_iter().chain([Command::Count; 30]) {
                leader.write(command).await.unwrap();
            }
        };
        write(Command::DeepValue).await;
        cluster.start_node(NodeId(2), runtime).await.unwrap();
        leader.add_learner(NodeId(2), "node 2").await.unwrap();
        cluster.sleep(Duration::from_secs(20)).await;

        write(Command::Count).await;
        let status = leader.status().await;
        assert!(status.first_index > LogIndex(40), "the database still allows log compaction");
        assert!(status.snapshot_error.unwrap().contains("recursion limit"));

        write(Command::Repair).await;
        cluster.sleep(Duration::from_secs(60)).await;
        assert_eq!(leader.status().await.snapshot_error, None);
        assert_eq!(cluster.node(NodeId(2)).read(|it| it.machine().count).await, Ok(91));
    });
}

/// Has no `check_snapshot`. JSON writes an infinite ratio, but can't read it.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Ratios(Vec<f64>);

impl StateMachine for Ratios {
    type Command = u8;
    type Output = ();

    fn apply(&mut self, _: Position, divisor: u8) {
        self.0.push(1.0 / f64::from(divisor));
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let ratios = self.0.clone();
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &ratios)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.0 = serde_json::from_reader(reader)?;
        Ok(())
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
struct WithoutRestore<const BYTES: usize>;

impl<const BYTES: usize> StateMachine for WithoutRestore<BYTES> {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {}

    fn snapshot(&self) -> Option<SnapshotView> {
        Some(Box::new(|writer| writer.write_all(&[7; BYTES])))
    }
}

/// The same mistake with `check_snapshot`.
struct CheckedWithoutRestore;

impl StateMachine for CheckedWithoutRestore {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {}

    fn snapshot(&self) -> Option<SnapshotView> {
        StateMachine::snapshot(&WithoutRestore::<5>)
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut CheckedWithoutRestore, reader)
    }
}

#[test]
fn the_read_back_finds_a_missing_restore() {
    simulate_on_one_machine(1, async |runtime| {
        let cluster =
            Cluster::start(runtime, 1, frequent_compaction(), || CheckedWithoutRestore).await.unwrap();
        let node = cluster.node(cluster.leader().await);
        node.write(()).await.unwrap();
        let error = node.snapshot().await.unwrap_err().to_string();
        assert!(error.contains("implement `StateMachine::restore`"), "{error}");
    });
}

#[test]
fn a_snapshot_without_restore_never_replaces_the_log() {
    fn check<S: StateMachine<Command = ()>>(machine: fn() -> S) {
        simulate_on_one_machine(1, async |runtime| {
            let machine = move || Sessions::new(machine());
            let mut cluster =
                Cluster::start(runtime.clone(), 1, frequent_compaction(), machine).await.unwrap();
            let node = cluster.node(cluster.leader().await);
            for _ in 0..30 {
                node.write(SessionCommand::WithoutSession(())).await.unwrap();
            }
            assert!(
                node.status().await.snapshot_error.unwrap().contains("implement `StateMachine::restore`")
            );
            let backup = node.backup(Consistency::Local).await.unwrap();
            let error = backup.write_to(ClusterId(1), &mut io::sink()).unwrap_err();
            assert!(matches!(SnapshotError::of_view(&error), Some(SnapshotError::Failed { .. })));
            restart(&mut cluster, &runtime).await;
        });
    }
    check(|| SerdeMachine::new(WithoutRestore::<5>));
    check(|| SerdeMachine::new(WithoutRestore::<0>));
}

#[test]
fn an_own_snapshot_is_restored_as_a_test() {
    simulate_on_one_machine(1, async |runtime| {
        let machine = || SerdeMachine::new(Ratios::default());
        let mut cluster = Cluster::start(runtime.clone(), 1, Config::default(), machine).await.unwrap();
        let id = cluster.leader().await;
        for divisor in [2, 0] {
            cluster.node(id).write(divisor).await.unwrap();
            assert_eq!(cluster.node(id).snapshot().await.is_ok(), divisor > 0);
        }
        restart(&mut cluster, &runtime).await;
        assert_eq!(cluster.node(id).read(|it| it.0.clone()).await, Ok(vec![0.5, f64::INFINITY]));
    });
}

#[test]
fn a_node_whose_snapshots_nothing_tests_does_not_start() {
    simulate_on_one_machine(1, async |runtime| {
        let machine = || Sessions::new(Ratios::default());
        let error = Cluster::start(runtime, 1, Config::default(), machine).await.err().unwrap();
        assert!(error.to_string().contains("but not `check_snapshot`"), "{error}");
    });
}

struct WithoutSnapshots;

impl StateMachine for WithoutSnapshots {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {}
}

#[test]
fn a_log_that_grows_without_snapshots_is_reported() {
    simulate_on_one_machine(1, async |runtime| {
        let cluster = Cluster::start(runtime, 3, frequent_compaction(), || WithoutSnapshots).await.unwrap();
        let node = cluster.node(cluster.leader().await);
        assert_eq!(node.snapshot().await, Err(SnapshotError::Unsupported));
        assert!(health(&cluster).await.is_healthy(), "a short log is no problem");
        for _ in 0..30 {
            node.write(()).await.unwrap();
        }
        let verdict = health(&cluster).await;
        let alarms = Vec::from_iter(verdict.alarms.iter().map(|(alarm, nodes)| (&*alarm.name, nodes.len())));
        assert_eq!(alarms, [("no_snapshots", 3)]);
        assert!(verdict.is_working());
    });
}

#[test]
fn a_node_without_snapshot_storage_reports_its_growing_log() {
    simulate_on_one_machine(1, async |runtime| {
        let builder = single_node(&runtime, Flags::default()).config(frequent_compaction());
        let node = builder.start().await.unwrap();
        for is_long in [false, true] {
            for _ in 0..12 {
                node.write(Command::Count).await.unwrap();
            }
            sleep(&*runtime, Duration::from_secs(1)).await;
            assert_eq!(node.status().await.needs_snapshots, is_long);
        }
    });
}

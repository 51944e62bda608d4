//! A leader sends what a node cannot use, because it runs a newer version or is faulty: commands that the
//! node cannot decode, and snapshots that it cannot restore. The node keeps its data, keeps running, and
//! catches up once it is upgraded.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future;
use raft_actor::{
    config::Config,
    core::{Effect, Input},
    entry::{Entry, Payload, SnapshotMeta, SnapshotView},
    error::WriteError,
    message::{AppendEntries, InstallSnapshot, Message, TimeoutNow},
    node::{Consistency, Node},
    observer::{Observer, Step},
    state_machine::{Position, StateMachine, StateMachineError},
    status::Status,
    types::{ClusterTime, LogId, LogIndex, NodeId, Role, Term, Time},
};
use raft_actor_testkit::{Cluster, SimRuntime, internal::site::Site};
use serde::{Deserialize, Serialize};

use crate::support::{deliver, frequent_compaction, simulate, simulate_on_one_machine};

#[derive(PartialEq, Serialize, Deserialize)]
enum Command {
    Add(u64),
    /// Added in version 2.
    Double,
}

/// A number. Version 1 cannot decode `Double`. Version 3 has a new format for snapshots, which older versions
/// cannot restore.
struct Number<const VERSION: u8>(u64);

fn error(sentence: &str) -> StateMachineError {
    sentence.into()
}

impl<const VERSION: u8> StateMachine for Number<VERSION> {
    type Command = Command;
    type Output = u64;

    fn decode_command(bytes: &Bytes) -> Result<Command, StateMachineError> {
        match postcard::from_bytes(bytes).map_err(|_| error("no such command"))? {
            Command::Double if VERSION < 2 => Err(error("no such command")),
            command => Ok(command),
        }
    }

    fn apply(&mut self, _: Position, command: Command) -> u64 {
        match command {
            Command::Add(number) => self.0 += number,
            Command::Double => self.0 *= 2,
        }
        self.0
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let number = self.0.to_le_bytes();
        Some(Box::new(move |writer| {
            writer.write_all(&[u8::from(VERSION >= 3)])?;
            writer.write_all(&number)
        }))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        // Deliberately careless: this deletes the old state before it is clear that the new one is valid.
        self.0 = 0;
        let (mut format, mut number) = ([0], [0; 8]);
        reader.read_exact(&mut format).map_err(|_| error("the snapshot is empty"))?;
        if format[0] > u8::from(VERSION >= 3) {
            return Err(error("the snapshot has an unknown format"));
        }
        reader.read_exact(&mut number).map_err(|_| error("the snapshot is too short"))?;
        self.0 = u64::from_le_bytes(number);
        Ok(())
    }

    fn check_snapshot(_: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

/// A [`Number`] that declares its version, so that new commands wait until all members are upgraded. From
/// version 2 on, every command also adds 100.
struct Release<const VERSION: u8>(Number<VERSION>);

impl<const VERSION: u8> Release<VERSION> {
    fn new() -> Release<VERSION> {
        Release(Number(0))
    }
}

impl<const VERSION: u8> StateMachine for Release<VERSION> {
    type Command = Command;
    type Output = u64;

    fn version(&self) -> u32 {
        VERSION.into()
    }

    fn since(command: &Command) -> u32 {
        match command {
            Command::Add(_) => 1,
            Command::Double => 2,
        }
    }

    fn decode_command(bytes: &Bytes) -> Result<Command, StateMachineError> {
        <Number<VERSION> as StateMachine>::decode_command(bytes)
    }

    fn apply(&mut self, at: Position, command: Command) -> u64 {
        self.0.apply(at, command);
        self.0.0 += if at.version >= 2 { 100 } else { 0 };
        self.0.0
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        StateMachine::snapshot(&self.0)
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut self.0, reader)
    }

    fn check_snapshot(_: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

/// Counts the AppendEntries messages from the leader to node 3, and how often node 3 rejects a snapshot.
#[derive(Default)]
struct Counts {
    appends: AtomicU64,
    rejected: AtomicU64,
}

impl Observer for Counts {
    fn started(&self, _: Time, _: &raft_actor::core::Raft) {}

    fn stepped(&self, step: Step<'_>) {
        let is_append = |effect: &&Effect| {
            let Effect::Send { to: NodeId(3), message: Message::AppendEntries(append) } = effect else {
                return false;
            };
            !append.entries.is_empty()
        };
        self.appends.fetch_add(step.effects.iter().filter(is_append).count() as u64, Ordering::Relaxed);
        let is_rejected = |input: &&Input| matches!(input, Input::SnapshotRejected { .. });
        self.rejected.fetch_add(step.inputs.iter().filter(is_rejected).count() as u64, Ordering::Relaxed);
    }
}

/// Prepares three nodes whose versions can differ. Node 3 never leads.
fn three_machines(simulator: &Arc<SimRuntime>, config: Config) -> Site {
    let test: Site = Site::new(simulator, 3, config);
    test.set_priority(3, 0);
    test
}

/// Starts all nodes with version 2, and waits until that version is in force.
async fn start_upgraded(test: &Site) -> [Node<Release<2>>; 3] {
    let start = |node| test.start(node, Release::new());
    let nodes = [start(1).await, start(2).await, start(3).await];
    test.sleep(2000).await;
    nodes
}

#[test]
fn a_node_rejects_commands_that_it_cannot_decode_until_it_is_upgraded() {
    simulate(7, async |simulator| {
        let test = three_machines(&simulator, Config::default());
        let counts = Arc::<Counts>::default();
        test.change_machines(|machine| machine.observer = Some(counts.clone()));
        let (one, two) = (test.start(1, Number::<2>(0)).await, test.start(2, Number::<2>(0)).await);
        let old = test.start(3, Number::<1>(0)).await;
        assert_eq!(one.write(Command::Add(1)).await, Ok(1));
        let (id, doubled) =
            one.write_with_id(Command::Double).await.expect("two of three nodes can decode the command");
        assert_eq!(doubled, 2);
        for _ in 0..200 {
            one.write(Command::Add(1)).await.expect("the write succeeds");
        }
        test.sleep(1000).await;
        let sent = counts.appends.load(Ordering::Relaxed);
        test.sleep(30_000).await;
        assert_eq!(counts.appends.load(Ordering::Relaxed), sent, "the leader does not repeat the message");

        let Status { last_log_id, applied_index, failure, replication_error, .. } = old.status().await;
        assert_eq!(
            (last_log_id.index, applied_index, failure),
            (id.index.previous(), id.index.previous(), None)
        );
        let error_text = replication_error.expect("the status contains the replication error");
        assert!(error_text.contains(&format!("node 3 cannot decode the command at {id}")), "{error_text}");
        assert!(error_text.contains("upgrade node 3"), "{error_text}");

        test.stop_unnoticed(old).await;
        let new = test.start(3, Number::<2>(0)).await;
        test.sleep(2000).await;
        assert_eq!(new.read(|number| number.0).await, Ok(202));
        assert_eq!(new.status().await.replication_error, None);
        for node in [one, two, new] {
            test.stop_unnoticed(node).await;
        }
    });
}

#[test]
fn a_snapshot_takes_a_node_past_a_command_that_it_cannot_decode() {
    simulate(7, async |simulator| {
        let mut config = Config::default();
        (config.snapshot_entries, config.trailing_entries, config.inflight_max) = (20, 0, 4);
        let test = three_machines(&simulator, config);
        let (one, two) = (test.start(1, Number::<2>(0)).await, test.start(2, Number::<2>(0)).await);
        let old = test.start(3, Number::<1>(0)).await;
        assert_eq!(one.write(Command::Add(1)).await, Ok(1));
        assert_eq!(one.write(Command::Double).await, Ok(2));
        for _ in 0..100 {
            one.write(Command::Add(1)).await.expect("the write succeeds");
        }
        test.sleep(10_000).await;
        assert_eq!(one.write(Command::Add(1)).await, Ok(103));
        test.sleep(1000).await;
        assert_eq!(old.read_with(Consistency::Local, |number| number.0).await, Ok(103));
        assert_eq!(old.status().await.replication_error, None);
        test.stop_unnoticed(old).await;
        for node in [one, two] {
            test.stop_unnoticed(node).await;
        }
    });
}

#[test]
fn a_node_that_cannot_restore_a_snapshot_keeps_its_data_and_retries_less_often() {
    simulate(7, async |simulator| {
        let test = three_machines(&simulator, frequent_compaction());
        let counts = Arc::<Counts>::default();
        test.change_machines(|machine| machine.observer = Some(counts.clone()));
        let (one, two) = (test.start(1, Number::<3>(0)).await, test.start(2, Number::<3>(0)).await);
        let old = test.start(3, Number::<1>(0)).await;
        assert_eq!(one.write(Command::Add(5)).await, Ok(5));
        test.sleep(1000).await;
        for other in [1, 2] {
            test.network.partition(NodeId(3), NodeId(other));
        }
        for _ in 0..100 {
            one.write(Command::Add(1)).await.expect("the write succeeds");
        }
        test.network.heal();
        test.sleep(120_000).await;
        // The node tries to restore the snapshot after 0, 10, 30 and 70 seconds, or slightly later: each
        // attempt begins when the leader sends the snapshot again.
        let rejected = counts.rejected.load(Ordering::Relaxed);
        assert!((3..=4).contains(&rejected), "{rejected} attempts");
        let status = old.status().await;
        assert_eq!((status.failure, status.applied_index < LogIndex(10)), (None, true));
        let error_text = status.replication_error.expect("the status contains the replication error");
        assert!(error_text.contains("node 3 cannot restore the leader's snapshot"), "{error_text}");
        assert!(error_text.contains("unknown format"), "{error_text}");
        let number = old.read_with(Consistency::Local, |number| number.0).await;
        assert_eq!(number, Ok(5), "the state is unchanged");
        assert!(!test.volume(3).snapshots().is_one_set_aside(), "the snapshot is deleted");

        // After a restart, the node still has all its previous data. It only has to be upgraded.
        test.stop_unnoticed(old).await;
        let new = test.start(3, Number::<3>(0)).await;
        test.sleep(2000).await;
        assert_eq!(new.read(|number| number.0).await, Ok(105));
        assert_eq!(new.status().await.replication_error, None);
        for node in [one, two, new] {
            test.stop_unnoticed(node).await;
        }
    });
}

/// Version 1 of [`Number`], whose snapshots lose the number. Only `check_snapshot` notices that.
struct Lossy(Number<1>);

impl StateMachine for Lossy {
    type Command = Command;
    type Output = u64;

    fn apply(&mut self, at: Position, command: Command) -> u64 {
        self.0.apply(at, command)
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        StateMachine::snapshot(&Number::<1>(0))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut self.0, reader)
    }

    fn check_snapshot(_: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Err(error("the number is lost"))
    }
}

#[test]
fn a_node_stops_if_it_cannot_return_to_its_state_after_a_rejected_snapshot() {
    simulate(7, async |simulator| {
        let test = three_machines(&simulator, frequent_compaction());
        let (one, _two) = (test.start(1, Number::<3>(0)).await, test.start(2, Number::<3>(0)).await);
        let old = test.start(3, Lossy(Number(0))).await;
        assert_eq!(one.write(Command::Add(5)).await, Ok(5));
        test.sleep(1000).await;
        for other in [1, 2] {
            test.network.partition(NodeId(3), NodeId(other));
        }
        for _ in 0..100 {
            one.write(Command::Add(1)).await.expect("the write succeeds");
        }
        test.network.heal();
        test.sleep(5000).await;
        let failure = old.status().await.failure.expect("the node has stopped").to_string();
        assert!(failure.contains("unknown format") && failure.contains("the number is lost"), "{failure}");
    });
}

#[test]
fn forged_entries_and_snapshots_stop_no_node() {
    simulate_on_one_machine(7, async |runtime| {
        let new_state = || Number::<1>(0);
        let cluster =
            Cluster::start(runtime, 3, Config::default(), new_state).await.expect("the cluster starts");
        let leader = cluster.leader().await;
        for _ in 0..10 {
            cluster.node(leader).write(Command::Add(1)).await.expect("the write succeeds");
        }
        cluster.sleep(Duration::from_millis(200)).await;
        let followers: Vec<NodeId> = cluster.nodes().keys().copied().filter(|id| *id != leader).collect();
        let [victim, other] = followers[..] else { panic!("{followers:?}") };

        // An entry that no node can decode, at the end of the log of a node, followed by a request to start
        // an election.
        let Status { term, last_log_id, .. } = cluster.node(victim).status().await;
        let term = Term(term.0 + 1);
        let id = LogId::new(term, last_log_id.index.next());
        let append = AppendEntries {
            term,
            prev_log_id: last_log_id,
            entries: vec![Entry::new(id, Payload::Command(Bytes::from_static(&[0xff; 8])))].into(),
            leader_commit: LogIndex(0),
            round: 0,
            match_index: LogIndex(0),
        };
        deliver(cluster.node(victim), other, Message::AppendEntries(append));
        cluster.sleep(Duration::from_millis(10)).await;
        assert_eq!(cluster.node(victim).status().await.last_log_id, last_log_id);
        deliver(cluster.node(victim), other, Message::TimeoutNow(TimeoutNow { term }));
        cluster.sleep(Duration::from_secs(2)).await;
        assert_eq!(cluster.node(victim).write(Command::Add(1)).await, Ok(11));

        // A snapshot that no node can restore, for an entry far ahead.
        let leader = cluster.leader().await;
        for node in cluster.nodes().values().filter(|node| node.id() != leader) {
            let Status { term, membership, membership_log_id, .. } = node.status().await;
            let last = LogId::new(term, LogIndex(1_000_000));
            let snapshot = SnapshotMeta {
                id: 7,
                last,
                time: ClusterTime(77),
                membership: Box::new(membership),
                membership_log_id,
                size_bytes: 3,
                without_state: false,
            };
            let data = Bytes::from_static(&[0, 2, 3]);
            let install = InstallSnapshot { term, snapshot, offset: 0, data, done: true };
            deliver(node, leader, Message::InstallSnapshot(install));
            cluster.sleep(Duration::from_millis(10)).await;
            let error_text = node.status().await.replication_error.unwrap_or_default();
            assert!(error_text.contains("too short"), "{error_text:?}");
        }
        assert_eq!(cluster.node(leader).write(Command::Add(1)).await, Ok(12));
        cluster.sleep(Duration::from_secs(1)).await;
        for node in cluster.nodes().values() {
            assert_eq!(node.read(|number| number.0).await, Ok(12));
            let Status { failure, replication_error, .. } = node.status().await;
            assert_eq!((failure, replication_error), (None, None));
        }
        cluster.shutdown().await;
    });
}

#[test]
fn a_new_command_is_accepted_as_soon_as_the_last_member_is_upgraded() {
    simulate(7, async |simulator| {
        let test = three_machines(&simulator, Config::default());
        let (one, two) = (test.start(1, Release::<1>::new()).await, test.start(2, Release::<1>::new()).await);
        let three = test.start(3, Release::<1>::new()).await;
        assert_eq!(one.write(Command::Add(1)).await, Ok(1));

        test.stop_unnoticed(three).await;
        let three = test.start(3, Release::<2>::new()).await;
        test.stop_unnoticed(two).await;
        let two = test.start(2, Release::<2>::new()).await;
        test.sleep(2000).await;
        let too_early = Err(WriteError::NotYet { version: 2, in_force: 1 });
        assert_eq!(three.write(Command::Double).await, too_early, "node 1 has the old release");
        assert_eq!(two.write(Command::Add(1)).await, Ok(2), "old rules apply until then");

        test.stop_unnoticed(one).await;
        let one = test.start(1, Release::<2>::new()).await;
        test.sleep(1000).await;
        assert_eq!(one.write(Command::Double).await, Ok(104));
        for node in [&one, &two, &three] {
            assert_eq!(node.read(|number| number.0.0).await, Ok(104));
        }
        for node in [one, two, three] {
            test.stop_unnoticed(node).await;
        }
    });
}

#[test]
fn a_node_with_an_old_release_votes_and_stores_entries_but_does_not_apply_them() {
    simulate(7, async |simulator| {
        let test = three_machines(&simulator, Config::default());
        let [one, two, three] = start_upgraded(&test).await;
        assert_eq!(one.write(Command::Add(1)).await, Ok(101));
        assert_eq!(one.write(Command::Double).await, Ok(302));

        // Node 1 returns to the old release, and node 3 is down. Their log is needed for every write.
        test.stop_unnoticed(three).await;
        test.stop_unnoticed(one).await;
        let old = test.start(1, Release::<1>::new()).await;
        test.sleep(2000).await;
        assert_eq!(two.write(Command::Double).await, Ok(704));
        let status = old.status().await;
        assert_eq!((status.last_log_id, status.failure), (two.status().await.last_log_id, None));
        let error_text = status.replication_error.expect("the status names the problem");
        assert!(error_text.contains("the cluster uses version 2"), "{error_text}");
        assert_eq!(old.write(Command::Add(1)).await, Ok(805), "the old node forwards writes");

        test.stop_unnoticed(old).await;
        let one = test.start(1, Release::<2>::new()).await;
        assert_eq!(one.read(|number| number.0.0).await, Ok(805));
        for node in [one, two] {
            test.stop_unnoticed(node).await;
        }
    });
}

#[test]
fn one_node_can_hold_a_new_version_back() {
    simulate(7, async |simulator| {
        let test = three_machines(&simulator, Config::default());
        let (one, two) = (test.start(1, Release::<2>::new()).await, test.start(2, Release::<2>::new()).await);
        test.configure(|config| config.version_max = 1);
        let three = test.start(3, Release::<2>::new()).await;
        test.sleep(2000).await;
        assert_eq!(one.write(Command::Double).await, Err(WriteError::NotYet { version: 2, in_force: 1 }));
        test.stop_unnoticed(three).await;
        test.configure(|config| config.version_max = 0);
        let three = test.start(3, Release::<2>::new()).await;
        test.sleep(1000).await;
        assert_eq!(one.write(Command::Double).await, Ok(100));
        for node in [one, two, three] {
            test.stop_unnoticed(node).await;
        }
    });
}

#[test]
fn a_new_command_waits_for_the_next_leader_if_this_one_has_an_old_release() {
    simulate(7, async |simulator| {
        let test = three_machines(&simulator, Config::default());
        let [one, two, three] = start_upgraded(&test).await;
        assert_eq!(one.write(Command::Double).await, Ok(100));

        test.stop_unnoticed(one).await;
        test.stop_unnoticed(two).await;
        let one = test.start(1, Release::<1>::new()).await;
        test.sleep(2000).await;
        assert_eq!(one.status().await.role, Role::Leader, "node 3 never leads");
        let upgrade = async {
            test.sleep(1000).await;
            test.start(2, Release::<2>::new()).await
        };
        let (written, two) = future::join(three.write(Command::Double), upgrade).await;
        assert_eq!(written, Ok(300));
        test.stop_unnoticed(one).await;
        for node in [two, three] {
            test.stop_unnoticed(node).await;
        }
    });
}

#[test]
fn an_old_release_does_not_pass_the_state_before_the_upgrade_off_as_its_own() {
    simulate(7, async |simulator| {
        let test = three_machines(&simulator, Config::default());
        let [one, two, three] = start_upgraded(&test).await;
        three.write(Command::Add(1)).await.expect("the write succeeds");
        test.sleep(1000).await;
        test.stop_unnoticed(three).await;
        let old = test.start(3, Release::<1>::new()).await;
        let error = old.read_with(Consistency::Local, |_| ()).await.expect_err("the write is missing");
        assert!(error.to_string().ends_with("start the newer build"), "{error}");
        test.stop_unnoticed(old).await;
        for node in [one, two] {
            test.stop_unnoticed(node).await;
        }
    });
}

#[test]
fn an_old_release_never_restores_the_state_of_a_new_one() {
    simulate(7, async |simulator| {
        let test = three_machines(&simulator, frequent_compaction());
        let [one, two, three] = start_upgraded(&test).await;
        test.stop_unnoticed(three).await;
        for _ in 0..100 {
            one.write(Command::Add(0)).await.expect("the write succeeds");
        }
        let old = test.start(3, Release::<1>::new()).await;
        test.sleep(30_000).await;
        assert_eq!(old.read_with(Consistency::Local, |number| number.0.0).await, Ok(0));
        let error_text = old.status().await.replication_error.expect("the status names the problem");
        assert!(error_text.contains("upgrade"), "{error_text}");

        test.stop_unnoticed(old).await;
        let three = test.start(3, Release::<2>::new()).await;
        assert_eq!(three.read(|number| number.0.0).await, Ok(10_000));
        for node in [one, two, three] {
            test.stop_unnoticed(node).await;
        }
    });
}

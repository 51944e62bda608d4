//! With MessagePack, builds whose outputs have different sizes must apply the same writes.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use proptest::{prelude::*, test_runner::RngSeed};
use raft_actor::{
    BatchStateMachine, Config, Encoding, Groups, LogId, LogIndex, NodeId, Position, Queries, Sessions,
    Sharded, ShardedNode, SnapshotView, StateMachine, StateMachineError, Term,
    error::SessionError,
    runtime::{SharedRuntime, sleep},
    sessions::{ALL_ANSWER_BYTES_MAX, SessionCommand, SessionId, SessionLimits, SessionOutput, SessionTable},
    shards::shard_of,
    state_machine::{Batch, BatchEntry, BatchSource, RecordChange},
};
use raft_actor_testkit::{Cluster, MemoryGroupStorage, Network};
use serde::{Deserialize, Serialize};

use crate::support::{simulate, simulate_on_one_machine};

/// The second build has added `details`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Receipt {
    count: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    details: Option<Bytes>,
}

/// Counts its commands. A command is the size of the details.
#[derive(Default)]
struct Build {
    has_details: bool,
    count: u64,
}

impl StateMachine for Build {
    type Command = u32;
    type Output = Receipt;

    const ENCODING: Encoding = Encoding::MessagePack;

    fn apply(&mut self, _: Position, bytes: u32) -> Receipt {
        self.count += 1;
        Receipt { count: self.count, details: self.has_details.then(|| vec![7; bytes as usize].into()) }
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let count = self.count;
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &count)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.count = serde_json::from_reader(reader)?;
        Ok(())
    }

    fn check_snapshot(_: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

/// Both builds, which apply the same log.
struct Replicas {
    old: Sessions<Build>,
    new: Sessions<Build>,
    last: u64,
}

impl Replicas {
    fn new() -> Replicas {
        let [old, new] = [false, true].map(|has_details| Sessions::new(Build { has_details, count: 0 }));
        Replicas { old, new, last: 0 }
    }

    /// Checks that both builds decide the same, and returns the output of the new one.
    fn apply(&mut self, command: SessionCommand<u32>) -> SessionOutput<u64> {
        self.last += 1;
        let at = Position::new(LogId::new(Term(1), LogIndex(self.last)));
        let [old, new] =
            [&mut self.old, &mut self.new].map(|build| count_of(build.apply(at, command.clone())));
        let is_applied = |output| matches!(output, &SessionOutput::Output(_) | &GONE);
        let is_dropped = [&old, &new].contains(&&GONE) && is_applied(&old) && is_applied(&new);
        assert!(old == new || is_dropped, "{command:?}: {old:?} and {new:?}");
        let state = |build: &Sessions<Build>| (build.machine().count, build.table().len());
        assert_eq!(state(&self.old), state(&self.new), "{command:?}");
        new
    }

    fn open(&mut self, limits: SessionLimits) -> SessionId {
        assert!(matches!(self.apply(SessionCommand::Open(limits)), SessionOutput::Opened(_)));
        SessionId(self.last)
    }
}

const GONE: SessionOutput<u64> = SessionOutput::Refused(SessionError::AnswerGone);

fn count_of(output: SessionOutput<Receipt>) -> SessionOutput<u64> {
    match output {
        SessionOutput::Output(receipt) => SessionOutput::Output(receipt.count),
        SessionOutput::Opened(session) => SessionOutput::Opened(session),
        SessionOutput::Resumed(session) => SessionOutput::Resumed(session),
        SessionOutput::Refused(error) => SessionOutput::Refused(error),
    }
}

/// A write whose client still waits for all earlier ones.
fn write(session: SessionId, sequence: u64, command: u32) -> SessionCommand<u32> {
    SessionCommand::InSession { session, sequence, lowest_awaited: 1, command }
}

fn table_bytes(table: &SessionTable) -> u64 {
    let mut written = Vec::new();
    table.write_to(&mut written).unwrap();
    assert!(SessionTable::read_from(&mut written.as_slice()).unwrap() == *table);
    written.len() as u64
}

#[test]
fn a_full_session_drops_old_outputs_and_continues() {
    let mut replicas = Replicas::new();
    let session = replicas.open(SessionLimits::default());
    for sequence in 1..=1000 {
        assert_eq!(replicas.apply(write(session, sequence, 4096)), SessionOutput::Output(sequence));
    }
    assert_eq!(replicas.apply(write(session, 1, 4096)), GONE);
    assert_eq!(replicas.apply(write(session, 900, 4096)), SessionOutput::Output(900));
    assert!(table_bytes(replicas.new.table()) < (1 << 20) + 4096);
}

#[test]
fn the_limit_for_all_sessions_drops_outputs_but_forgets_no_write() {
    let mut replicas = Replicas::new();
    let sessions = Vec::from_iter((0..80).map(|_| replicas.open(SessionLimits::default())));
    for session in &sessions {
        replicas.apply(write(*session, 2, 1_000_000));
    }
    assert!(table_bytes(replicas.new.table()) < ALL_ANSWER_BYTES_MAX + (1 << 20));
    assert_eq!(replicas.apply(write(sessions[0], 2, 0)), GONE);
    assert_eq!(
        replicas.apply(write(sessions[0], 1, 0)),
        SessionOutput::Output(81),
        "a late write is applied"
    );
    assert_eq!(replicas.apply(write(sessions[79], 2, 0)), SessionOutput::Output(80));
}

fn command() -> impl Strategy<Value = SessionCommand<u32>> {
    let limits = || {
        (2_u64..6, 1_u64..8, 0_u64..200).prop_map(|(sessions, answers, bytes)| {
            let limits = SessionLimits::default().with_sessions_max(sessions);
            limits.with_answers_max(answers).with_answer_bytes_max(bytes)
        })
    };
    let named = (0_u8..2, any::<u64>(), limits()).prop_map(|(name, client, limits)| {
        SessionCommand::OpenNamed { name: name.to_string(), client, limits }
    });
    let write =
        (1_u64..8, 1_u64..16, 0_u64..16, 0_u32..100).prop_map(|(session, sequence, behind, command)| {
            let lowest_awaited = sequence.saturating_sub(behind);
            SessionCommand::InSession { session: SessionId(session), sequence, lowest_awaited, command }
        });
    prop_oneof![1 => limits().prop_map(SessionCommand::Open), 1 => named, 10 => write]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn two_builds_apply_the_same_writes(commands in proptest::collection::vec(command(), 0..150)) {
        let mut replicas = Replicas::new();
        for command in commands {
            replicas.apply(command);
            prop_assert_eq!(replicas.old.table().answers(), replicas.new.table().answers());
        }
    }
}

#[test]
fn two_builds_in_one_cluster_apply_the_same_writes() {
    simulate_on_one_machine(1, async |runtime| {
        let started = AtomicU64::new(0);
        let next_build = move || {
            let has_details = started.fetch_add(1, Ordering::Relaxed) == 0;
            Sessions::new(Build { has_details, count: 0 })
        };
        let cluster = Cluster::start(runtime, 3, Config::default(), next_build).await.unwrap();
        let node = cluster.node(cluster.leader().await);
        let open = SessionCommand::Open(SessionLimits::default().with_answer_bytes_max(1000));
        let Ok(SessionOutput::Opened(session)) = node.write(open).await else { panic!("no session") };
        for sequence in 1..=10 {
            node.write(write(session, sequence, 400)).await.unwrap();
        }
        for node in cluster.nodes().values() {
            assert_eq!(node.read(|sessions| sessions.machine().count).await, Ok(10), "{node:?}");
        }
    });
}

/// The new build in a shard.
struct InShard(Build);

impl Default for InShard {
    fn default() -> InShard {
        InShard(Build { has_details: true, count: 0 })
    }
}

impl StateMachine for InShard {
    type Command = u32;
    type Output = Receipt;

    const ENCODING: Encoding = Encoding::MessagePack;

    fn apply(&mut self, at: Position, bytes: u32) -> Receipt {
        self.0.apply(at, bytes)
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        StateMachine::snapshot(&self.0)
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut self.0, reader)
    }
}

impl Queries for InShard {
    type Query = ();
    type Answer = ();

    fn answer(&self, (): ()) {}
}

impl Sharded for InShard {
    fn command_key(_: &u32) -> Option<impl AsRef<[u8]>> {
        Some("key")
    }

    fn query_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some("key")
    }
}

#[test]
fn the_shards_of_a_group_share_the_limit_for_all_sessions() {
    simulate(1, async |simulator| {
        let runtime: SharedRuntime = Arc::new(simulator.node("machine"));
        let (id, network) = (NodeId(1), Network::new(runtime.clone(), 1));
        let groups = Groups::new(id, [(id, Network::address(id))], network.transport(id), runtime.clone());
        let node = ShardedNode::<InShard>::builder(&groups, MemoryGroupStorage::new()).shards(64);
        let (node, shard) = (node.start().await.unwrap(), shard_of(b"key", 64));
        sleep(&runtime, Duration::from_secs(10)).await;
        let send = async |command| count_of(node.write_to(shard, command).await.unwrap());
        let open = async || match send(SessionCommand::Open(SessionLimits::default())).await {
            SessionOutput::Opened(session) => session,
            other => panic!("{other:?}"),
        };

        let sessions = [open().await, open().await, open().await];
        for session in sessions {
            send(write(session, 1, 600_000)).await;
        }
        assert_eq!(send(write(sessions[0], 1, 0)).await, GONE);
        assert_eq!(send(write(sessions[1], 1, 0)).await, SessionOutput::Output(2));

        // The share of 1 MiB is enough to remember 16,384 writes.
        let mut sessions = Vec::new();
        for _ in 0..18 {
            let session = open().await;
            let writes = (1..=1000).map(|sequence| send(write(session, sequence, 0)));
            join_all(writes).await;
            sessions.push(session);
        }
        assert_eq!(send(write(sessions[0], 999, 0)).await, SessionOutput::Refused(SessionError::Forgotten));
        assert!(matches!(send(write(sessions[0], 1000, 0)).await, SessionOutput::Output(_) | GONE));
        assert!(matches!(send(write(sessions[10], 1, 0)).await, SessionOutput::Output(_)));
    });
}

/// Released nodes refuse such a write, so every later build must refuse it too.
#[test]
fn a_full_session_still_refuses_a_write_in_postcard() {
    struct Log(Vec<SessionCommand<u32>>, u64, Vec<SessionOutput<u64>>);

    impl BatchSource<Sessions<Build>> for Log {
        fn next_entry(&mut self) -> Result<Option<BatchEntry<Sessions<Build>>>, StateMachineError> {
            self.1 += 1;
            let at = Position::new(LogId::new(Term(1), LogIndex(self.1)));
            Ok((!self.0.is_empty()).then(|| (at, Some(self.0.remove(0)))))
        }

        fn reply(&mut self, output: SessionOutput<Receipt>) {
            self.2.push(count_of(output));
        }

        fn records(&mut self) -> Vec<RecordChange> {
            Vec::new()
        }
    }

    let open = SessionCommand::Open(SessionLimits::default().with_answer_bytes_max(1000));
    let writes = (1..=3).map(|sequence| write(SessionId(1), sequence, 600));
    let mut log = Log([open].into_iter().chain(writes).collect(), 0, Vec::new());
    Replicas::new().new.apply_batch(&mut Batch::new(&mut log)).unwrap();
    assert_eq!(log.2[2..], [SessionOutput::Output(2), SessionOutput::Refused(SessionError::TooFarAhead)]);
}

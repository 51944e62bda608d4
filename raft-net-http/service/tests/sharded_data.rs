//! The data directories that a sharded program can find.

use std::{
    collections::BTreeMap,
    fs,
    io::Read,
    path::{Path, PathBuf},
};

use raft_service::{
    CustomShardedService, Position, Queries, Service, Settings, Sharded, ShardedService, SnapshotView,
    StateMachine, StateMachineError,
    raft_actor::{
        ActixRuntime, GroupId, Groups, ShardId, ShardedNode, ShutdownOutcome,
        sessions::{SessionCommand, SessionId, SessionLimits, SessionOutput},
        storage::GroupStorage,
    },
    raft_storage_file::{FileLog, Identity, SharedGroupStorage},
};
use serde::{Deserialize, Serialize};

use crate::{
    sharded::{replace_group, until},
    support::{Counters, add, settings},
};

fn identity(settings: &Settings) -> Identity {
    Identity { cluster_id: settings.cluster_id, node_id: settings.node_id }
}

/// Returns every directory and file below `directory`, with the size and the time of its last change.
fn listing(directory: &Path) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let metadata = entry.metadata().unwrap();
        found.insert(entry.path(), format!("{} {:?}", metadata.len(), metadata.modified().unwrap()));
        if metadata.is_dir() {
            found.extend(listing(&entry.path()));
        }
    }
    found
}

#[tokio::test]
async fn a_sharded_program_refuses_the_directory_of_one_group_and_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), &[]);
    let single = async || Service::builder(Counters::default()).settings(settings.clone()).start().await;
    let raft = single().await.unwrap();
    raft.write(add("a", 1)).await.unwrap();
    assert_eq!(raft.node().shutdown().await, ShutdownOutcome::Clean);

    let before = listing(directory.path());
    let builder = || ShardedService::<Counters>::builder().settings(settings.clone());
    let composed = SharedGroupStorage::new(directory.path(), identity(&settings));
    for builder in [builder(), builder().storage(composed)] {
        let error = builder.start().await.unwrap_err().to_string();
        assert!(error.contains("belongs to a program with one Raft group"), "{error}");
        assert!(error.contains("save a backup, convert it with `Conversion`"), "{error}");
    }
    assert_eq!(listing(directory.path()), before);
    let raft = single().await.unwrap();
    assert_eq!(raft.write(add("a", 1)).await.unwrap(), 2);
    raft.node().shutdown().await;
}

#[tokio::test]
async fn a_program_with_one_group_refuses_a_sharded_directory_and_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), &[]);
    let builder = || ShardedService::<Counters>::builder().initial_groups(1).settings(settings.clone());
    let raft = builder().start().await.unwrap();
    raft.write(add("a", 1)).await.unwrap();
    assert_eq!(raft.groups().shutdown().await, ShutdownOutcome::Clean);

    let before = listing(directory.path());
    let service = Service::builder(Counters::default()).settings(settings.clone()).start().await;
    let composed = FileLog::open(directory.path().join("raft"), identity(&settings));
    for error in [service.unwrap_err().to_string(), composed.unwrap_err().to_string()] {
        assert!(error.contains("belongs to a program with shards"), "{error}");
    }
    assert_eq!(listing(directory.path()), before);
    let raft = builder().start().await.unwrap();
    assert_eq!(raft.write(add("a", 1)).await.unwrap(), 2);
    raft.groups().shutdown().await;
}

#[tokio::test]
async fn a_sharded_service_creates_no_shard_map_next_to_another_log() {
    for (name, may_join) in [("log", false), ("group0", false), ("group1", false), ("group1/raft", true)] {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = settings(directory.path(), &[]);
        drop(FileLog::open(directory.path().join(name), identity(&settings)).unwrap());
        for join in [false, true] {
            settings.join = join;
            match ShardedService::<Counters>::builder().settings(settings.clone()).start().await {
                Ok(raft) => {
                    assert!(join && may_join, "{name}");
                    raft.groups().shutdown().await;
                }
                Err(error) => {
                    assert!(!(join && may_join) && error.to_string().contains("contains a log"), "{error}");
                    assert!(!directory.path().join("group0/raft").exists());
                }
            }
        }
    }
}

/// Earlier releases let both kinds of program start in one directory.
#[test]
fn a_directory_that_already_has_both_logs_still_opens() {
    let directory = tempfile::tempdir().unwrap();
    let identity = identity(&settings(directory.path(), &[]));
    let data = directory.path();
    drop(FileLog::open(data.join("log"), identity).unwrap());
    drop(FileLog::open(data.join("group0/raft"), identity).unwrap());
    fs::rename(data.join("log"), data.join("raft")).unwrap();
    FileLog::open(data.join("raft"), identity).unwrap();
    SharedGroupStorage::new(data, identity).open(GroupId(0)).unwrap();
}

/// The state machine of a composed program has postcard commands, and JSON snapshots. Its successor has no
/// `snapshot`, and may have lost `restore`, too.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Sums<const HAS_SNAPSHOT: bool, const HAS_RESTORE: bool>(BTreeMap<String, u64>);

impl<const HAS_SNAPSHOT: bool, const HAS_RESTORE: bool> StateMachine for Sums<HAS_SNAPSHOT, HAS_RESTORE> {
    type Command = (String, u64);
    type Output = u64;

    fn apply(&mut self, _: Position, (name, amount): (String, u64)) -> u64 {
        *self.0.entry(name).and_modify(|sum| *sum += amount).or_insert(amount)
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let sums = HAS_SNAPSHOT.then(|| self.0.clone())?;
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &sums)?)))
    }

    fn restore(&mut self, reader: &mut dyn Read) -> Result<(), StateMachineError> {
        if !HAS_RESTORE {
            // This is the default method.
            return StateMachine::restore(&mut Counters::default(), reader);
        }
        self.0 = serde_json::from_reader(reader)?;
        Ok(())
    }
}

impl<const HAS_SNAPSHOT: bool, const HAS_RESTORE: bool> Queries for Sums<HAS_SNAPSHOT, HAS_RESTORE> {
    type Query = String;
    type Answer = Option<u64>;

    fn answer(&self, name: String) -> Option<u64> {
        self.0.get(&name).copied()
    }
}

impl<const HAS_SNAPSHOT: bool, const HAS_RESTORE: bool> Sharded for Sums<HAS_SNAPSHOT, HAS_RESTORE> {
    fn command_key((name, _): &(String, u64)) -> Option<impl AsRef<[u8]>> {
        Some(name)
    }

    fn query_key(name: &String) -> Option<impl AsRef<[u8]>> {
        Some(name)
    }
}

/// Adds `sequence` to the only sum, or repeats that write.
async fn write_in<M: Sharded<Command = (String, u64), Output = u64>>(
    node: &ShardedNode<M>,
    session: SessionId,
    sequence: u64,
) -> u64 {
    let command = ("a".to_owned(), sequence);
    let write = SessionCommand::InSession { session, sequence, lowest_awaited: 1, command };
    match node.write_to(ShardId(0), write).await.unwrap() {
        SessionOutput::Output(sum) => sum,
        other => panic!("{other:?}"),
    }
}

/// Leaves a moved shard with the sum 6: partly in a snapshot, and partly in the log.
async fn write_composed_data(settings: &Settings) -> SessionId {
    let groups: Groups = settings.groups(ActixRuntime::new(1).unwrap());
    // The other groups follow group 0, and get separate logs.
    drop(FileLog::open(settings.data.join("group0/raft"), identity(settings)).unwrap());
    let storage = SharedGroupStorage::new(&settings.data, identity(settings));
    let builder = ShardedNode::<Sums<true, true>>::builder(&groups, storage).shards(1);
    let node = settings.configure_sharded(builder).unwrap().start().await.unwrap();
    let opened = node.write_to(ShardId(0), SessionCommand::Open(SessionLimits::default())).await.unwrap();
    let SessionOutput::Opened(session) = opened else { panic!("{opened:?}") };
    write_in(&node, session, 1).await;
    replace_group(&node, 1, 1).await;
    write_in(&node, session, 2).await;
    groups.nodes()[&GroupId(2)].snapshot().await.unwrap();
    assert_eq!(write_in(&node, session, 3).await, 6);
    assert_eq!(groups.shutdown().await, ShutdownOutcome::Clean);
    session
}

#[tokio::test]
async fn the_data_of_a_composed_sharded_program_opens_whole_or_not_at_all() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), &[("trailing_entries", "0")]);
    let session = write_composed_data(&settings).await;

    let builder = CustomShardedService::<Sums<true, true>>::custom();
    let raft = builder.settings(settings.clone()).start().await.unwrap();
    assert_eq!(raft.query("a".to_owned()).await.unwrap(), Some(6));
    assert_eq!(raft.groups().shutdown().await, ShutdownOutcome::Clean);

    // A request for an unreadable shard fails only at its timeout. The first ones may fail for other reasons.
    let mut impatient = settings.clone();
    impatient.raft.request_timeout = std::time::Duration::from_secs(1);
    let raft = ShardedService::<Sums<false, false>>::builder().settings(impatient).start().await.unwrap();
    let is_explained = async || {
        let error = raft.query("a".to_owned()).await.unwrap_err().to_string();
        error.contains("cannot restore shard 0") && error.contains("implement `StateMachine::restore`")
    };
    until(is_explained).await;
    raft.write(("a".to_owned(), 100)).await.unwrap_err();
    raft.groups().shutdown().await;

    // The second start reads a log with both encodings, and the third one a snapshot of the service.
    for start in 0..3 {
        let builder = ShardedService::<Sums<false, true>>::builder();
        let raft = builder.settings(settings.clone()).start().await.unwrap();
        for (sequence, sum) in [(1, 1), (2, 3), (3, 6)] {
            assert_eq!(write_in(raft.node(), session, sequence).await, sum);
        }
        assert_eq!(raft.write(("a".to_owned(), 1)).await.unwrap(), 7 + start);
        if start == 1 {
            raft.groups().nodes()[&GroupId(2)].snapshot().await.unwrap();
        }
        assert_eq!(raft.groups().shutdown().await, ShutdownOutcome::Clean);
    }
}

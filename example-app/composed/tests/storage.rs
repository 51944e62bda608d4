//! The suites for storages, and what they can't see from outside.

use std::{fs, io::Read, path::Path, sync::Arc};

use composed::storage::{Engine, RedbLog, RedbSnapshots};
use raft_actor::{
    ClusterId, LogId, LogIndex, NodeId, Term, TokioRuntime,
    entry::{Entry, LogWrite, Payload, SnapshotView},
    storage::{Erasure, Findings, LogStorage, Scrubber, SnapshotStorage, StorageError},
};
use raft_actor_testkit::suite::{
    log_storage,
    snapshot_storage::{self, describe},
};
use tokio::runtime::Runtime;

pub const OWNER: (ClusterId, NodeId) = (ClusterId(1), NodeId(1));
const SECRET: &[u8] = b"a secret value";

fn open_as(directory: &Path, owner: (ClusterId, NodeId)) -> Result<Arc<Engine>, StorageError> {
    Engine::open(&directory.join("file.redb"), owner, Arc::new(TokioRuntime::current()))
}

fn open_log(directory: &Path) -> RedbLog {
    RedbLog::new(open_as(directory, OWNER).unwrap())
}

fn open_snapshots(directory: &Path) -> RedbSnapshots {
    RedbSnapshots::new(open_as(directory, OWNER).unwrap()).unwrap()
}

fn id(index: u64) -> LogId {
    LogId::new(Term(1), LogIndex(index))
}

async fn append(log: &mut RedbLog, index: u64, command: &'static [u8]) -> Result<(), StorageError> {
    let entries = vec![Entry::new(id(index), Payload::Command(command.into()))].into();
    log.write(&[LogWrite { entries, ..LogWrite::default() }]).await
}

fn view(content: &'static [u8]) -> SnapshotView {
    Box::new(|writer| writer.write_all(content))
}

fn places_of_secret(directory: &Path) -> Vec<usize> {
    let bytes = fs::read(directory.join("file.redb")).unwrap();
    (0..bytes.len()).filter(|place| bytes[*place..].starts_with(SECRET)).collect()
}

fn damage_secret(directory: &Path) {
    let file = fs::File::options().write(true).open(directory.join("file.redb")).unwrap();
    for place in places_of_secret(directory) {
        std::os::unix::fs::FileExt::write_all_at(&file, b"?", place as u64).unwrap();
    }
}

/// Completes a pass in the smallest steps.
fn scrub(scrubber: &mut dyn Scrubber) -> Findings {
    (0..100).map(|_| scrubber.check(1).unwrap()).find(|it| it.is_pass_complete).expect("the pass ends")
}

#[test]
fn the_log_keeps_the_contract() {
    let runtime = Runtime::new().unwrap();
    let fresh = || {
        let directory = tempfile::tempdir().unwrap();
        async move || open_log(directory.path())
    };
    log_storage::check_strict(fresh, |test| runtime.block_on(test), &[]);
}

#[test]
fn the_snapshots_keep_the_contract() {
    let runtime = Runtime::new().unwrap();
    let fresh = || {
        let directory = tempfile::tempdir().unwrap();
        move || open_snapshots(directory.path())
    };
    snapshot_storage::check_strict(fresh, |test| runtime.block_on(test), &[]);
}

#[tokio::test]
async fn a_file_belongs_to_one_process_and_one_node() {
    let directory = tempfile::tempdir().unwrap();
    let refusal = |owner| match open_as(&directory.path().join("new/data"), owner) {
        Err(StorageError::Refused(reason)) => reason,
        other => panic!("{:?}", other.map(drop)),
    };
    let log = open_log(&directory.path().join("new/data"));
    assert!(refusal(OWNER).contains("in use by another process"));
    drop(log);
    assert!(refusal((ClusterId(1), NodeId(2))).contains("belongs to node 1 of cluster 1"));
    assert!(refusal((ClusterId(2), NodeId(1))).contains("belongs to node 1 of cluster 1"));
}

#[tokio::test]
async fn erased_entries_leave_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = open_log(directory.path());
    append(&mut log, 1, SECRET).await.unwrap();
    append(&mut log, 2, b"kept").await.unwrap();
    log.purge(id(1)).await.unwrap();
    assert_ne!(places_of_secret(directory.path()), [0; 0], "a free page has the entry");
    assert!(!log.erase(Erasure::Finish).await.unwrap());
    assert_eq!(places_of_secret(directory.path()), [0; 0]);

    append(&mut log, 3, b"later").await.unwrap();
    let before = log.recover().await.unwrap();
    drop(log);
    assert_eq!(open_log(directory.path()).recover().await.unwrap(), before);
    assert_eq!((before.purged(), before.last()), (id(1), id(3)));
}

#[tokio::test]
async fn erased_snapshots_leave_the_file_and_an_open_reader_continues() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = open_snapshots(directory.path());
    snapshots.write(describe(1, 10, 0), view(SECRET)).await.unwrap();
    snapshots.receive_chunk(&describe(2, 20, 999), 0, SECRET.into()).await.unwrap();
    let newest = snapshots.write(describe(3, 30, 0), view(b"kept")).await.unwrap();
    let mut reader = snapshots.open(1).await.unwrap();
    snapshots.retain(&[]).await.unwrap();
    snapshots.erase().await.unwrap();
    assert_eq!(places_of_secret(directory.path()), [0; 0]);

    let mut content = Vec::new();
    reader.read_to_end(&mut content).unwrap();
    assert_eq!(content, SECRET);
    drop(snapshots);
    assert_eq!(open_snapshots(directory.path()).recover().await.unwrap(), Some(newest));
}

#[tokio::test]
async fn a_damaged_entry_is_reported_until_it_is_purged() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = open_log(directory.path());
    for (index, command) in [(1, &b"first"[..]), (2, SECRET), (3, b"third")] {
        append(&mut log, index, command).await.unwrap();
    }
    let mut scrubber = log.scrubber().unwrap();
    assert_eq!(scrub(&mut *scrubber).damage, None);
    damage_secret(directory.path());
    assert_eq!(scrub(&mut *scrubber).purge_through, LogIndex(2));
    assert!(scrubber.check(0).unwrap().damage.is_some());
    let read = log.read(LogIndex(2), LogIndex(2), 100).await;
    assert!(matches!(read, Err(StorageError::Corrupt { .. })), "{read:?}");
    log.purge(id(2)).await.unwrap();
    assert_eq!(scrubber.check(0).unwrap().damage, None);
}

#[tokio::test]
async fn a_damaged_snapshot_is_reported_until_it_is_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = open_snapshots(directory.path());
    snapshots.write(describe(1, 10, 0), view(SECRET)).await.unwrap();
    let mut scrubber = snapshots.scrubber().unwrap();
    damage_secret(directory.path());
    assert!(scrub(&mut *scrubber).damage.is_some());
    assert!(matches!(snapshots.read_chunk(1, 0, 5).await, Err(StorageError::Corrupt { .. })));
    assert!(snapshots.open(1).await.unwrap().read_to_end(&mut Vec::new()).is_err());
    // The replacement can end at the same entry.
    let replacement = snapshots.write(describe(2, 10, 0), view(b"intact")).await.unwrap();
    assert_eq!(scrubber.check(0).unwrap().damage, None);
    assert_eq!(snapshots.recover().await.unwrap(), Some(replacement));
}

#[tokio::test]
async fn a_snapshot_that_is_received_again_replaces_its_damaged_copy() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = open_snapshots(directory.path());
    let snapshot = snapshots.write(describe(1, 10, 0), view(SECRET)).await.unwrap();
    let mut scrubber = snapshots.scrubber().unwrap();
    damage_secret(directory.path());
    assert!(scrub(&mut *scrubber).damage.is_some());
    snapshots.receive_chunk(&snapshot, 0, SECRET.into()).await.unwrap();
    snapshots.finish_receive(&snapshot).await.unwrap();
    let mut content = Vec::new();
    snapshots.open(1).await.unwrap().read_to_end(&mut content).unwrap();
    assert_eq!(content, SECRET);
    snapshots.adopt_received(&snapshot).await.unwrap();
    assert_eq!(scrub(&mut *scrubber).damage, None);
}

#[tokio::test]
async fn a_damaged_file_does_not_open() {
    let directory = tempfile::tempdir().unwrap();
    append(&mut open_log(directory.path()), 1, SECRET).await.unwrap();
    damage_secret(directory.path());
    let error = open_as(directory.path(), OWNER).map(drop).unwrap_err().to_string();
    assert!(error.contains("file.redb") && error.contains("empty data directory"), "{error}");
}

#[tokio::test]
async fn a_deleted_file_stops_the_writes() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = open_log(directory.path());
    fs::remove_file(directory.path().join("file.redb")).unwrap();
    assert!(log.scrubber().unwrap().check(0).is_err());
    assert!(matches!(append(&mut log, 1, b"lost").await, Err(StorageError::Poisoned { .. })));
}

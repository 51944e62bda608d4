//! Power failures, damage, and the data of other programs.

use std::{fs, path::Path};

use raft_service::{Consistency, Service};

use super::{Command, DATABASE, Shop, add, alone, compact};
use crate::support::{self, Counters, settings};

/// Writes a new file, because the stopped node may still be closing the old one.
fn replace_database(data: &Path, bytes: &[u8]) {
    fs::remove_file(data.join(DATABASE)).unwrap();
    fs::write(data.join(DATABASE), bytes).unwrap();
}

#[tokio::test]
async fn a_power_failure_loses_only_commits_that_are_still_in_the_log() {
    let data = tempfile::tempdir().unwrap();
    for apples in [0, 2, 4] {
        let raft = alone::<Shop>(data.path()).await.unwrap();
        assert_eq!(raft.write(add("apple")).await.unwrap(), apples + 1);
        compact(&raft).await;
        let flushed = fs::read(data.path().join(DATABASE)).unwrap();
        assert_eq!(raft.write(add("apple")).await.unwrap(), apples + 2);
        raft.node().shutdown().await;
        replace_database(data.path(), &flushed);
    }
}

#[tokio::test]
async fn a_damaged_row_stops_the_node_although_the_application_ignores_the_error() {
    let data = tempfile::tempdir().unwrap();
    let raft = alone::<Shop>(data.path()).await.unwrap();
    raft.write(add("apple")).await.unwrap();
    raft.write(Command::Tag("pear".into(), "juicy".into())).await.unwrap();
    raft.node().shutdown().await;
    // The file has the last commits once it is closed.
    let closed = support::eventually(|| redb::ReadOnlyDatabase::open(data.path().join(DATABASE)).ok());
    let mut bytes = fs::read(data.path().join(DATABASE)).unwrap();
    drop(closed);
    while let Some(at) = bytes.windows(5).position(|it| it == b"juicy") {
        bytes[at] = b'J';
    }
    replace_database(data.path(), &bytes);

    let raft = alone::<Shop>(data.path()).await.unwrap();
    raft.write(add("pear")).await.unwrap_err();
    let reason = raft.node().stopped().await.unwrap();
    assert!(reason.contains("wrong checksum"), "{reason}");
    raft.node().shutdown().await;
    let error = alone::<Shop>(data.path()).await.unwrap_err().to_string();
    assert!(error.contains("is damaged") && error.contains("move the database away"), "{error}");

    fs::remove_file(data.path().join(DATABASE)).unwrap();
    let raft = alone::<Shop>(data.path()).await.unwrap();
    assert_eq!(raft.write(add("pear")).await.unwrap(), 2, "the failed write is in the log");
    assert!(!data.path().join("store/DAMAGED").exists());
    raft.node().shutdown().await;
}

#[tokio::test]
async fn the_data_of_a_service_in_memory_is_refused_and_stays_usable() {
    let data = tempfile::tempdir().unwrap();
    for total in [1, 2] {
        let settings = settings(data.path(), &[("address", "127.0.0.1:7001"), ("trailing_entries", "0")]);
        let raft = Service::builder(Counters::default()).settings(settings).start().await.unwrap();
        assert_eq!(raft.write(support::add("a", 1)).await.unwrap(), total);
        raft.node().snapshot().await.unwrap();
        raft.node().shutdown().await;
        let error = alone::<Shop>(data.path()).await.unwrap_err().to_string();
        assert!(error.contains("not that of a store"), "{error}");
    }
}

#[tokio::test]
async fn a_database_of_another_format_is_refused() {
    let data = tempfile::tempdir().unwrap();
    fs::create_dir(data.path().join("store")).unwrap();
    redb::Database::create(data.path().join(DATABASE)).unwrap();
    let error = alone::<Shop>(data.path()).await.unwrap_err().to_string();
    assert!(error.contains("not a store of format 1"), "{error}");
}

#[tokio::test]
async fn the_file_reuses_its_pages_while_a_long_reader_is_open() {
    let data = tempfile::tempdir().unwrap();
    let raft = alone::<Shop>(data.path()).await.unwrap();
    raft.write(add("apple")).await.unwrap();
    let size = || fs::metadata(data.path().join(DATABASE)).unwrap().len();
    let backup = raft.node().backup(Consistency::Linearizable).await.unwrap();
    for _ in 0..300 {
        raft.write(add("apple")).await.unwrap();
    }
    assert!(size() < 1 << 20, "{} bytes", size());
    drop(backup);
    raft.node().shutdown().await;
}

//! The example gives the responses that the release gave, from the log alone and from each snapshot.

use std::{fs, io::Read, path::Path, sync::Arc, time::Duration};

use raft_actor::{
    backup::BackupReader,
    storage::LogStorage,
    types::{ClusterId, LogId, LogIndex, NodeId, Term},
};
use raft_storage_file::{
    FileLog, Identity,
    disk::RealDisk,
    internal::convert::{Direction, convert},
};
use serde_json::{Value, json};

use super::{Files, below, fixture, unpack_into};
use crate::{
    PROGRAM,
    harness::{Cluster, wait_until},
};

/// Repeats a read, or a write in a session, until the node can serve it.
fn post(cluster: &Cluster, request: &Value) -> Value {
    let (path, mut response) = (request["path"].as_str().unwrap(), None);
    wait_until(Duration::from_secs(60), path, || {
        let mut call = cluster.agent.post(format!("http://{}{path}", cluster.address(1)));
        for (name, value) in request["headers"].as_object().into_iter().flatten() {
            call = call.header(name, value.as_str().unwrap());
        }
        response = call.send_json(&request["body"]).ok().filter(|it| !it.status().is_server_error());
        response.is_some()
    });
    response.unwrap().body_mut().read_json().unwrap()
}

fn checks(files: &Files) -> Vec<Value> {
    let checks: Vec<Value> = serde_json::from_slice(&files["/checks.json"]).unwrap();
    assert!(checks.len() > 10);
    checks
}

fn state_in(snapshot: &[u8]) -> Vec<u8> {
    let mut state = Vec::new();
    BackupReader::new(snapshot).unwrap().read_to_end(&mut state).unwrap();
    state
}

/// Starts with the log and one snapshot, or with none for 0. Returns the state of each group as this version
/// encodes it.
fn open(files: &Files, snapshot: u32, groups: &[&str]) -> Vec<Vec<u8>> {
    open_converted(files, snapshot, groups, &[])
}

fn open_converted(files: &Files, snapshot: u32, groups: &[&str], directions: &[Direction]) -> Vec<Vec<u8>> {
    let mut cluster = Cluster::new(PROGRAM, 1);
    cluster.flags = ["--segment-bytes", "131072"].map(str::to_owned).to_vec();
    if groups.len() > 1 {
        cluster.subcommand = "serve-sharded";
        cluster.flags.extend(["--groups", "2", "--shards", "4"].map(str::to_owned));
    }
    unpack_into(
        below(files, "/data/").chain(below(files, &format!("/snapshot-{snapshot}/"))),
        &cluster.data(1),
    );
    for direction in directions {
        let moved = convert(&(Arc::new(RealDisk) as _), &cluster.data(1), *direction, true).unwrap();
        assert_eq!(moved.len(), groups.len());
    }
    cluster.start(1);
    let check = |request: &Value| {
        let (mut found, expected) = (post(&cluster, request), &request["response"]);
        if let Some(term) = found.pointer_mut("/header/raft_term") {
            term.clone_from(&expected["header"]["raft_term"]);
        }
        assert_eq!(&found, expected, "from snapshot {snapshot}: {}", request["body"]);
    };
    // The reads wait until the log is applied. The retries come last, because they change their sessions.
    let (reads, retries): (Vec<_>, Vec<_>) =
        checks(files).into_iter().partition(|it| it["headers"] == json!({}));
    reads.iter().for_each(check);
    let states = groups.iter().enumerate().map(|(group, directory)| {
        let headers = json!({ "raft-group": group.to_string() });
        let taken = post(&cluster, &json!({ "path": "/raft/v1/snapshot", "headers": headers, "body": {} }));
        assert!(taken["taken"]["1"].is_object(), "{taken}");
        newest_state(&cluster.data(1).join(directory).join("snapshots"))
    });
    let states = states.collect();
    retries.iter().chain(&reads).for_each(check);
    states
}

fn newest_state(directory: &Path) -> Vec<u8> {
    let newest = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path()).max();
    state_in(&fs::read(newest.unwrap()).unwrap())
}

#[test]
fn the_first_store_has_the_same_state_from_its_log_and_from_each_snapshot() {
    let files = fixture("first-store");
    let from_log = open(&files, 0, &[""]);
    for snapshot in 1..=3 {
        assert!(open(&files, snapshot, &[""]) == from_log, "snapshot {snapshot}");
    }
}

fn check_second(name: &str, groups: &[&str]) {
    let files = fixture(name);
    let released = |group| state_in(below(&files, &format!("/snapshot-3/{group}")).last().unwrap().1);
    let released: Vec<_> = groups.iter().map(released).collect();
    for snapshot in 0..=3 {
        let mut states = open(&files, snapshot, groups);
        if groups.len() > 1 {
            states[0] = without_started_groups(&states[0]);
        }
        assert_eq!(states, released, "another encoding needs another version");
    }
}

/// Undoes the commands with which the data groups record in the shard map that they have started.
fn without_started_groups(map: &[u8]) -> Vec<u8> {
    let text = str::from_utf8(map).unwrap().replace(r#""members_index":1"#, r#""members_index":null"#);
    let (revision, rest) = text.strip_prefix(r#"{"revision":"#).unwrap().split_once(',').unwrap();
    assert!(revision.parse::<u64>().unwrap() >= 9);
    format!(r#"{{"revision":9,{rest}"#).into_bytes()
}

#[test]
fn the_second_store_opens_and_writes_the_released_snapshot() {
    check_second("second-store", &[""]);
}

#[test]
fn the_shards_open_and_write_the_released_snapshots() {
    check_second("second-shards", &["group0", "group1", "group2"]);
}

#[test]
fn the_third_store_opens_and_writes_the_released_snapshot() {
    check_third("third-store", &[""]);
}

#[test]
fn the_shared_log_opens_and_writes_the_released_snapshots() {
    assert_eq!(fixture("third-shards")["/data/group0/raft/META"][8], 3, "the major version");
    check_third("third-shards", &["group0", "group1", "group2"]);
}

#[tokio::test]
async fn the_fourth_store_opens_with_its_last_applied_entry() {
    let (files, data) = (fixture("fourth-store"), tempfile::tempdir().unwrap());
    unpack_into(below(&files, "/data/raft/"), data.path());
    let identity = Identity { cluster_id: ClusterId(1), node_id: NodeId(1) };
    let mut log = FileLog::open(data.path(), identity).unwrap();
    log.recover().await.unwrap();
    assert_eq!(log.last_applied().await.unwrap(), LogId::new(Term(2), LogIndex(35)));
    assert!(open(&files, 0, &[""]) == open(&files, 3, &[""]));
}

#[test]
fn the_fourth_shards_open_with_the_last_applied_entry_of_each_group() {
    assert!(fixture("fourth-shards").contains_key("/data/group1/raft/APPLIED"));
    check_third("fourth-shards", &["group0", "group1", "group2"]);
}

fn check_third(name: &str, groups: &[&str]) {
    let files = fixture(name);
    let released = |group| state_in(below(&files, &format!("/snapshot-3/{group}")).last().unwrap().1);
    let released: Vec<_> = groups.iter().map(released).collect();
    for snapshot in 0..=3 {
        assert_eq!(open(&files, snapshot, groups), released, "another encoding needs another version");
    }
}

#[test]
fn a_log_of_the_first_release_that_the_third_has_continued_opens() {
    let files = fixture("third-continued-store");
    assert_eq!(files["/data/raft/META"][8], 2, "the major version");
    assert!(open(&files, 0, &[""]) == open(&files, 1, &[""]));
}

#[test]
fn the_released_shards_move_into_a_shared_log_and_back() {
    let (files, groups) = (fixture("second-shards"), ["group0", "group1", "group2"]);
    let released = |group| state_in(below(&files, &format!("/snapshot-3/{group}")).last().unwrap().1);
    for (snapshot, directions) in
        [(0, &[Direction::ToShared][..]), (2, &[Direction::ToShared, Direction::ToSeparate])]
    {
        let mut states = open_converted(&files, snapshot, &groups, directions);
        states[0] = without_started_groups(&states[0]);
        assert_eq!(states, groups.map(released));
    }
}

#[test]
fn a_new_cluster_starts_from_a_backup_or_a_snapshot_of_each_release() {
    for (name, backup) in
        [("third-store", "/backup"), ("second-store", "/backup"), ("first-store", "/snapshot-3/")]
    {
        let (files, mut cluster) = (fixture(name), Cluster::new(PROGRAM, 1));
        let path = cluster.data(1).with_file_name("backup");
        fs::write(&path, below(&files, backup).last().unwrap().1).unwrap();
        cluster.flags = vec!["--restore".to_owned(), path.display().to_string()];
        cluster.start(1);
        let read = checks(&files).pop().unwrap();
        assert_eq!(
            post(&cluster, &read)["kvs"].as_array().unwrap(),
            read["response"]["kvs"].as_array().unwrap()
        );
    }
}

#[test]
fn a_backup_of_shards_restores_and_a_restored_cluster_opens() {
    ["restored-shards", "third-restored-shards"].into_iter().for_each(check_restored_shards);
}

fn check_restored_shards(name: &str) {
    let (files, directory) = (fixture(name), tempfile::tempdir().unwrap());
    let path = directory.path().join("backup");
    fs::write(&path, &files["/backup"]).unwrap();
    let mut restored = Cluster::new(PROGRAM, 1);
    restored.subcommand = "serve-sharded";
    restored.flags = ["--segment-bytes", "131072"].map(str::to_owned).to_vec();
    for (path, bytes) in below(&files, "/data/") {
        let path = restored.data(1).join(path);
        fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, bytes)).unwrap();
    }
    restored.start(1);
    for cluster in [restored, crate::sharded_backup::restore(&path, 1)] {
        for request in checks(&files) {
            let (mut found, expected) = (post(&cluster, &request), &request["response"]);
            // A restore raises the revision that reads return. A retry returns the stored one.
            if request["path"] == "/raft/v1/query" {
                assert!(found["revision"].as_u64() > expected["revision"].as_u64());
                found["revision"] = expected["revision"].clone();
            }
            assert_eq!(&found, expected, "{request}");
        }
    }
}

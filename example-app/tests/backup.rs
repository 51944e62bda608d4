//! Restores a backup that was taken under load, after all data of the cluster is gone.

use std::{fs, time::Duration};

use raft_harness::any_program;
use serde_json::json;

use super::{
    PROGRAM,
    harness::{Cluster, load::Load, wait_until},
};

const TIMEOUT: Duration = Duration::from_secs(20);

fn raftctl(node: &str, arguments: &[&str]) -> String {
    any_program::raftctl(node, arguments).unwrap_or_else(|error| panic!("{arguments:?}: {error}"))
}

#[test]
fn a_new_cluster_has_every_write_that_was_acknowledged_before_the_backup() {
    let mut cluster = Cluster::started(PROGRAM, 3);
    let load = Load::start(&cluster.addresses(), 8, Duration::ZERO);
    load.wait_for_writes(100);
    let before = load.record();
    let file = cluster.data(1).with_file_name("store.backup");
    let path = file.to_str().expect("the path is text");
    let follower = cluster.wait_for_leader(TIMEOUT) % 3 + 1;
    let saved = raftctl(&cluster.address(follower), &["backup", "save", path]);
    load.stop();

    for node in cluster.nodes() {
        cluster.kill(node);
        fs::remove_dir_all(cluster.data(node)).expect("the data can be deleted");
    }
    cluster.flags = ["--restore", path, "--cluster-id", "2"].map(str::to_owned).to_vec();
    cluster.nodes().for_each(|node| cluster.start(node));
    for _ in 0..2 {
        let leader = cluster.wait_for_leader(TIMEOUT);
        let audit = cluster.audit(leader, &before);
        assert_eq!((&audit.lost, &audit.twice), (&vec![], &vec![]), "{saved}");
        assert!(audit.found > 10, "there were writes before the backup, not only {}", audit.found);
        assert_eq!(cluster.put(leader, "after", "the restore").0, 200);
        // The setting can stay. The nodes then continue with their own data.
        cluster.restart();
    }
    cluster.wait_for_leader(TIMEOUT);
    assert_eq!(cluster.get(1, "after").as_deref(), Some("the restore"));
}

#[test]
fn revisions_skip_ahead_once_after_a_restore() {
    let mut cluster = Cluster::growing(PROGRAM, 1, 1);
    assert_eq!(cluster.put(1, "a", "1").0, 200);
    let file = cluster.data(1).with_file_name("store.backup");
    let path = file.to_str().expect("the path is text");
    raftctl(&cluster.address(1), &["backup", "save", path]);
    cluster.kill(1);
    fs::remove_dir_all(cluster.data(1)).expect("the data can be deleted");
    cluster.flags = ["--cluster-id", "2", "--restore", path].map(str::to_owned).to_vec();
    cluster.start(1);
    cluster.wait_for_leader(TIMEOUT);
    let revision = |cluster: &Cluster, node| {
        cluster.post(node, "/v3/kv/range", &json!({ "key": "YQ==" })).1["header"]["revision"].clone()
    };
    let first: u64 = revision(&cluster, 1).as_str().unwrap().parse().unwrap();
    assert!(first > 1_000_000_000);
    let next = (first + 1).to_string();
    let (_, old) = cluster.post(1, "/v3/kv/range", &json!({ "key": "YQ==", "revision": 3 }));
    assert_eq!(old["message"], "etcdserver: mvcc: required revision has been compacted");
    assert_eq!(cluster.put(1, "a", "2").0, 200);

    cluster.flags.truncate(2);
    cluster.start(2);
    raftctl(&cluster.address(1), &["member", "add", "2", &cluster.address(2)]);
    assert_eq!(revision(&cluster, 2), next, "a new node receives the backup from the leader");
    assert_eq!(cluster.post(1, "/raft/v1/snapshot", &json!({})).0, 200);
    cluster.restart();
    let leader = cluster.wait_for_leader(TIMEOUT);
    assert_eq!(revision(&cluster, leader), next, "a later snapshot skips no revisions");
}

#[test]
fn the_same_restore_never_repeats_a_revision_or_a_session() {
    let mut cluster = Cluster::started(PROGRAM, 1);
    let file = cluster.data(1).with_file_name("store.backup");
    let path = file.to_str().expect("the path is text");
    let mut last = [0; 2];
    for round in 0..5 {
        let revision = cluster.put(1, "a", "1").1["header"]["revision"].clone();
        let session = cluster.post(1, "/raft/session", &json!({})).1["session"].clone();
        let ids = [revision, session].map(|id| id.to_string().replace('"', "").parse::<u64>().unwrap());
        assert!(ids.iter().zip(last).all(|(id, last)| (last + 1..1 << 53).contains(id)), "{ids:?}, {last:?}");
        last = ids;
        if round % 2 == 0 {
            raftctl(&cluster.address(1), &["backup", "save", path]);
        }
        cluster.kill(1);
        fs::remove_dir_all(cluster.data(1)).expect("the data can be deleted");
        cluster.flags = ["--restore", path].map(str::to_owned).to_vec();
        cluster.start(1);
        cluster.wait_for_leader(TIMEOUT);
    }
}

#[test]
fn the_log_mentions_a_backup_and_a_restore_with_the_old_cluster_id() {
    let mut cluster = Cluster::started(PROGRAM, 1);
    let file = cluster.data(1).with_file_name("store.backup");
    let path = file.to_str().unwrap();
    raftctl(&cluster.address(1), &["backup", "save", path]);
    wait_until(TIMEOUT, "the backup to be logged", || cluster.log(1).contains("sent a backup"));
    for (id, warns) in [("2", false), ("1", true)] {
        cluster.kill(1);
        fs::remove_dir_all(cluster.data(1)).unwrap();
        cluster.flags = ["--restore", path, "--cluster-id", id].map(str::to_owned).to_vec();
        cluster.start(1);
        cluster.wait_for_leader(TIMEOUT);
        let has_warned = || cluster.log(1).contains("has this node's `cluster_id`");
        wait_until(TIMEOUT, "a warning only for the old id", || has_warned() == warns);
    }
}

/// Returns the last index once the receipt of the last write is committed.
fn settled_index(cluster: &Cluster, leader: usize) -> u64 {
    let status = || cluster.status(leader).expect("the node runs");
    wait_until(TIMEOUT, "the last receipt", || {
        let last = status().last_index;
        std::thread::sleep(Duration::from_millis(500));
        [status().last_index, status().applied_index] == [last; 2]
    });
    status().last_index.0
}

#[test]
fn the_stale_backup_of_a_restarted_survivor_has_its_writes_or_counts_the_missing_entries() {
    let mut cluster = Cluster::started(PROGRAM, 2);
    let survivor = cluster.wait_for_leader(TIMEOUT);
    (0..20).for_each(|n| assert_eq!(cluster.put(survivor, &format!("key{n}"), "value").0, 200));
    let last = settled_index(&cluster, survivor);
    cluster.kill(3 - survivor);
    let file = cluster.path("rest.backup").display().to_string();
    let restart_and_save = |cluster: &mut Cluster, record: Option<&[u8]>| {
        if let Some(record) = record {
            cluster.kill(survivor);
            fs::write(cluster.data(survivor).join("raft/APPLIED"), record).expect("the record exists");
        } else {
            cluster.signal(survivor, "TERM");
        }
        cluster.start(survivor);
        wait_until(TIMEOUT, "the start", || cluster.status(survivor).is_some());
        raftctl(&cluster.address(survivor), &["backup", "save", "--stale", &file])
    };
    let saved = restart_and_save(&mut cluster, None);
    assert!(saved.contains(&format!("up to entry {last},")) && !saved.contains("warning"), "{saved}");

    // A power failure can bring an earlier record back.
    let earlier = fs::read(cluster.data(survivor).join("raft/APPLIED")).expect("the record exists");
    cluster.start(3 - survivor);
    cluster.wait_for_leader(TIMEOUT);
    assert_eq!(cluster.put(survivor, "newest", "value").0, 200);
    let missing = settled_index(&cluster, survivor) - last;
    cluster.kill(3 - survivor);
    let saved = restart_and_save(&mut cluster, Some(&earlier));
    assert!(saved.contains(&format!("lacks the last {missing} entries of the node's log")), "{saved}");
    assert!(saved.contains("`raft-storage recover`"), "{saved}");
}

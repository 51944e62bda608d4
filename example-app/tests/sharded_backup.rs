//! Backups of the sharded store, with real processes.

use std::{
    fs,
    path::Path,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::Duration,
};

use actix_web::rt::System;
use raft_actor::GroupId;
use raft_actor_client::Operator;
use raft_storage_file::internal::survivor;
use serde_json::{Value, json};

use crate::{
    PROGRAM,
    harness::{Cluster, wait_until},
    sharded::{raftctl, repeat, start},
};

const KEYS: u64 = 40;

fn post(cluster: &Cluster, route: &str, body: Value) -> Option<Value> {
    let url = format!("http://{}/raft/v1/{route}", cluster.address(1));
    let mut answer = cluster.agent.post(url).send_json(body).ok()?;
    answer.status().is_success().then(|| answer.body_mut().read_json().unwrap())
}

/// Write number `n` sets the key `n % KEYS` to `n`.
fn put(cluster: &Cluster, n: u64) {
    let command = json!({ "put": { "key": format!("k{}", n % KEYS), "value": n.to_string() } });
    wait_until(Duration::from_secs(60), "a write", || post(cluster, "write", command.clone()).is_some());
}

fn get(cluster: &Cluster, key: u64) -> u64 {
    let key = format!("k{key}");
    let answer = repeat(cluster, &format!("query {}", json!({ "get": { "key": key } })));
    serde_json::from_str::<Value>(&answer).unwrap()["values"][key].as_str().unwrap().parse().unwrap()
}

/// Starts a new cluster from a backup, and waits until it has all shards.
pub(crate) fn restore(file: &Path, nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(PROGRAM, nodes);
    cluster.subcommand = "serve-sharded";
    let flags = format!("--groups 3 --segment-bytes 262144 --cluster-id 2 --restore {}", file.display());
    cluster.flags = flags.split(' ').map(str::to_owned).collect();
    cluster.nodes().for_each(|node| cluster.start(node));
    raftctl(&cluster, "health --wait 60s --ignore-warnings").unwrap();
    assert!(!repeat(&cluster, "shard list").contains("await"), "a healthy cluster has all its shards");
    cluster
}

#[test]
fn a_backup_during_writes_and_moves_restores_onto_another_layout() {
    let (old, directory) = (start(3, 0, 2), tempfile::tempdir().unwrap());
    let file = directory.path().join("all.backup");
    (0..KEYS).for_each(|n| put(&old, n));
    let (written, is_over) = (AtomicU64::new(KEYS), AtomicBool::new(false));
    let (before, saved) = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::SeqCst) {
                put(&old, written.load(Ordering::SeqCst));
                written.fetch_add(1, Ordering::SeqCst);
            }
        });
        repeat(&old, "shard leave 1 --no-wait");
        let before = written.load(Ordering::SeqCst);
        let saved = raftctl(&old, &format!("backup save {}", file.display()));
        is_over.store(true, Ordering::SeqCst);
        (before, saved)
    });
    assert!(saved.as_ref().is_ok_and(|saved| saved.contains("all 32 shards of cluster 1")), "{saved:?}");
    drop(old);

    let new = restore(&file, 2);
    for n in before - KEYS..before {
        assert!(get(&new, n % KEYS) >= n, "write {n} is missing");
    }
    for data in [new.data(1), directory.path().join("empty")] {
        let mut check = std::process::Command::new(PROGRAM);
        check.args("check-config --node-id 1 --cluster-id 2 --members 1=127.0.0.1:1 --restore".split(' '));
        let checked = check.arg(&file).args(["--trust-loopback", "--data"]).arg(data).output().unwrap();
        assert!(checked.status.success(), "{checked:?}");
    }
    let mut one_group = Cluster::new(PROGRAM, 1);
    one_group.flags = vec!["--restore".to_owned(), file.display().to_string()];
    let refusal = one_group.command(1).output().unwrap();
    assert!(
        String::from_utf8_lossy(&refusal.stderr).contains("the backup of a sharded cluster"),
        "{refusal:?}"
    );
}

#[test]
fn one_command_recovers_a_lost_group() {
    let (mut cluster, directory) = (start(1, 1, 1), tempfile::tempdir().unwrap());
    let (file, cut) = (directory.path().join("all.backup"), directory.path().join("cut.backup"));
    repeat(&cluster, &format!("member add 2 {} --learner --group 0", cluster.address(2)));
    repeat(&cluster, "shard join 2 --members 2");
    (0..KEYS).for_each(|n| put(&cluster, n));
    raftctl(&cluster, &format!("backup save {}", file.display())).unwrap();
    (KEYS..2 * KEYS).for_each(|n| put(&cluster, n));
    let is_lost = |key| repeat(&cluster, &format!("shard find k{key}")).contains("in group 2");
    let expected = Vec::from_iter((0..KEYS).map(|key| if is_lost(key) { key } else { key + KEYS }));

    let recover =
        |file: &Path| format!("shard recover 2 {} --yes-i-know-that-writes-may-be-lost", file.display());
    assert!(raftctl(&cluster, &recover(&file)).unwrap_err().contains("has a quorum"));
    cluster.kill(2);
    fs::write(&cut, fs::read(&file).unwrap().split_last().unwrap().1).unwrap();
    assert!(raftctl(&cluster, &recover(&cut)).unwrap_err().contains("the end of the file is missing"));
    // The same cluster id, number of shards and initial members.
    let foreign = directory.path().join("foreign.backup");
    repeat(&start(1, 0, 1), &format!("backup save {}", foreign.display()));
    assert!(raftctl(&cluster, &recover(&foreign)).unwrap_err().contains("belongs to another cluster"));
    let accepted = raftctl(&cluster, &format!("shard recover 2 {} --other-cluster", foreign.display()));
    assert!(accepted.unwrap_err().contains("is complete"));
    let question = raftctl(&cluster, &format!("shard recover 2 {}", file.display())).unwrap_err();
    assert!(
        question.contains("16 of 32") && repeat(&cluster, "shard list").lines().count() == 3,
        "{question}"
    );

    // An interrupted command has given the group up.
    Operator::new([cluster.address(1)], Duration::from_secs(60)).give_up_group(GroupId(2)).unwrap();
    let reports =
        || repeat(&cluster, "status").contains("Alarm: shards await backup. 16 shards are unavailable.");
    wait_until(Duration::from_secs(60), "the alarm", reports);
    assert!(raftctl(&cluster, "health").is_err());

    let pipe = directory.path().join("pipe");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    thread::scope(|scope| {
        scope.spawn(|| fs::write(&pipe, fs::read(&file).unwrap()).unwrap());
        assert!(raftctl(&cluster, &recover(&pipe)).unwrap().ends_with(": 16\n"));
    });
    assert!(raftctl(&cluster, &recover(&file)).unwrap_err().starts_with("nothing was restored"));
    assert_eq!(Vec::from_iter((0..KEYS).map(|key| get(&cluster, key))), expected);
    repeat(&cluster, "member remove 2");
    raftctl(&cluster, "health --wait 30s").unwrap();
}

#[test]
fn the_survivors_of_a_group_provide_its_last_state() {
    let (mut cluster, directory) = (start(1, 3, 1), tempfile::tempdir().unwrap());
    for node in 2..=4 {
        repeat(&cluster, &format!("member add {node} {} --learner --group 0", cluster.address(node)));
    }
    repeat(&cluster, "shard join 2 --members 1,2,3,4");
    (0..KEYS).for_each(|n| put(&cluster, n));
    // Node 1 has applied all writes once it has served a read of each key.
    (0..KEYS).for_each(|key| assert_eq!(get(&cluster, key), key));
    [3, 4].into_iter().for_each(|node| cluster.kill(node));
    let lacks_leader =
        || raftctl(&cluster, "status").is_ok_and(|it| it.contains("1 of 3 groups has no leader"));
    wait_until(Duration::from_secs(60), "the loss of the quorum", lacks_leader);
    let file = directory.path().join("rest.backup").display().to_string();
    let saved = raftctl(&cluster, &format!("backup save --stale {file}")).unwrap();
    assert_eq!(saved.matches("warning").count(), 2, "{saved}");
    assert!([3, 4].iter().all(|it| saved.contains(&format!("skipped node {it} (groups: 2)"))), "{saved}");
    raftctl(&cluster, &format!("shard recover 2 {file} --yes-i-know-that-writes-may-be-lost")).unwrap();
    (0..KEYS).for_each(|key| assert_eq!(get(&cluster, key), key));
    raftctl(&cluster, "shard drain 3 4").unwrap();
    raftctl(&cluster, "health --wait 30s").unwrap();
}

#[test]
fn a_recovery_waits_for_a_new_group() {
    let (mut cluster, directory) = (start(1, 2, 1), tempfile::tempdir().unwrap());
    for node in 2..=3 {
        repeat(&cluster, &format!("member add {node} {} --learner --group 0", cluster.address(node)));
    }
    repeat(&cluster, "shard join 2 --members 1,2");
    repeat(&cluster, "shard leave 1");
    (0..KEYS).for_each(|n| put(&cluster, n));
    let file = directory.path().join("all.backup").display().to_string();
    repeat(&cluster, &format!("backup save {file}"));
    cluster.kill(2);
    let lacks_leader = || raftctl(&cluster, "status").is_ok_and(|it| it.contains("has no leader"));
    wait_until(Duration::from_secs(60), "the loss of the quorum", lacks_leader);

    repeat(&cluster, "shard join 3 --members 3 --no-wait");
    raftctl(&cluster, &format!("shard recover 2 {file} --yes-i-know-that-writes-may-be-lost")).unwrap();
    (0..KEYS).for_each(|key| assert_eq!(get(&cluster, key), key));
}

#[test]
fn a_stale_backup_names_the_groups_whose_logs_have_more() {
    let (mut cluster, directory) = (start(1, 2, 1), tempfile::tempdir().unwrap());
    for node in 2..=3 {
        repeat(&cluster, &format!("member add {node} {} --learner --group 0", cluster.address(node)));
    }
    repeat(&cluster, "shard join 2 --members 2,3");
    repeat(&cluster, "snapshot --group 2");
    let record = cluster.data(2).join("group2/raft/APPLIED");
    let has_index = || fs::read(&record).is_ok_and(|bytes| bytes.get(24).is_some_and(|index| *index > 0));
    wait_until(Duration::from_secs(60), "a record", has_index);
    let earlier = fs::read(&record).unwrap();
    (0..KEYS).for_each(|n| put(&cluster, n));
    [2, 3].into_iter().for_each(|node| cluster.kill(node));
    // A power failure can bring an earlier record of the last applied entry back.
    fs::write(record, earlier).unwrap();
    cluster.start(2);
    let survivor = Operator::new([cluster.address(2)], Duration::from_secs(60)).with_group(GroupId(2));
    wait_until(Duration::from_secs(60), "the start of the group", || survivor.cluster().is_ok());
    let saved = repeat(&cluster, &format!("backup save --stale {}", directory.path().join("rest").display()));
    assert!(saved.contains("entries of the log of group 2") && !saved.contains("group 1"), "{saved}");
}

#[test]
fn one_command_restores_the_shards_that_a_recovered_group_lacks() {
    let (mut cluster, directory) = (start(1, 3, 1), tempfile::tempdir().unwrap());
    for node in 2..=4 {
        repeat(&cluster, &format!("member add {node} {} --learner --group 0", cluster.address(node)));
    }
    repeat(&cluster, "shard join 2 --members 2,3,4");
    (0..KEYS).for_each(|n| put(&cluster, n));
    let file = directory.path().join("all.backup").display().to_string();
    repeat(&cluster, &format!("backup save {file}"));
    let restore = format!("shard restore {file} --yes-i-know-that-writes-may-be-lost");
    assert!(raftctl(&cluster, &restore).unwrap_err().contains("no group reports a missing shard"));

    let key = (0..KEYS).find(|key| repeat(&cluster, &format!("shard find k{key}")).contains("in group 2"));
    // After a linearizable read, the survivor has all writes so far.
    let query = json!({ "get": { "key": format!("k{}", key.unwrap()) } });
    Operator::new([cluster.address(2)], Duration::from_secs(60)).query(&query).unwrap();
    cluster.kill(2);
    // After a mere move, group 1 could still have its old copy, and the shard would need no backup.
    repeat(&cluster, "shard leave 1");
    for node in [3, 4] {
        cluster.kill(node);
        fs::remove_dir_all(cluster.data(node).join("group2")).unwrap();
    }
    System::new().block_on(survivor::recover(&cluster.data(2).join("group2"), true)).unwrap();
    (2..=4).for_each(|node| cluster.start(node));
    let finds_all = || raftctl(&cluster, &format!("shard restore {file}")).unwrap_err().contains("16 of 32");
    wait_until(Duration::from_secs(60), "the search for the shards", finds_all);
    let reports = || repeat(&cluster, "status").contains("Alarm: shards missing. 16 shards are unavailable.");
    wait_until(Duration::from_secs(60), "the alarm", reports);
    assert!(raftctl(&cluster, "health --ignore-warnings").is_err());

    assert_eq!(raftctl(&cluster, &restore).unwrap(), "missing shards that are available again: 16\n");
    (0..KEYS).for_each(|key| assert_eq!(get(&cluster, key), key));
    repeat(&cluster, "shard spread");
    raftctl(&cluster, "health --wait 60s").unwrap();
    repeat(&cluster, &format!("backup save {file}.new"));
}

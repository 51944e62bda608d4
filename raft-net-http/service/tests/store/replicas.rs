//! Stores in a cluster of three.

use std::{
    fs,
    process::{self, ExitCode},
};

use raft_service::{
    ClientConfig, ClusterTime, cannot_start,
    raft_actor::{Client, Consistency, NodeId},
    raft_actor_client,
    store::{StoreMachine, StoreService},
    testing::Cluster,
};

use super::{Command, DATABASE, Shop, add, compact, count, serve, start, until};
use crate::{
    self_repair::damaged,
    support::{TIMEOUT, settings},
};

async fn client(cluster: &Cluster<StoreService<Shop>>) -> Client<StoreMachine<Shop>> {
    raft_actor_client::connect(cluster.addresses(), ClientConfig::default().with_deadline(TIMEOUT))
        .await
        .unwrap()
}

async fn digest(raft: &StoreService<Shop>, apples: u64) -> u64 {
    until(raft, move |tables| count(tables, "apple") == apples).await;
    raft.node().digest(ClusterTime(0)).await.unwrap().value.hash
}

#[tokio::test(flavor = "multi_thread")]
async fn each_write_counts_once_while_leaders_crash_and_lose_unflushed_commits() {
    let mut cluster = Cluster::start(serve);
    let (client, data) = (client(&cluster).await, cluster.node(1).settings().data.join(DATABASE));
    let empty = fs::read(data).unwrap();
    let writer = tokio::spawn(async move {
        for expected in 1..=60 {
            assert_eq!(client.write(add("apple")).await.unwrap(), expected);
        }
        assert_eq!(client.query("apple".into()).await.unwrap(), 60);
    });
    for apples in [10, 30] {
        let leader = cluster.leader().await;
        until(cluster.node(leader), move |tables| count(tables, "apple") >= apples).await;
        let file = cluster.node(leader).settings().data.join(DATABASE);
        cluster.kill(leader);
        if apples == 30 {
            fs::remove_file(&file).unwrap();
            fs::write(&file, &empty).unwrap();
        }
        cluster.restart(leader);
    }
    writer.await.unwrap();
    for id in 1..=3 {
        until(cluster.node(id), |tables| count(tables, "apple") == 60).await;
    }
}

#[tokio::test]
async fn a_new_node_and_one_with_a_damaged_database_install_a_snapshot() {
    let mut cluster = Cluster::start(async |mut settings| {
        settings.raft.self_repair = true;
        serve(settings).await
    });
    let client = client(&cluster).await;
    for tag in 0..10 {
        client.write(Command::Tag("apple".into(), tag.to_string())).await.unwrap();
    }
    // With these rows, an install needs several transactions.
    for name in ["fig", "pear", "plum"] {
        client.write(Command::Tag(name.into(), "x".repeat(50_000))).await.unwrap();
    }
    client.write(add("apple")).await.unwrap();
    let before = digest(cluster.node(1), 1).await;
    for id in 1..=3 {
        compact(cluster.node(id)).await;
    }
    let follower = cluster.leader().await % 3 + 1;
    let file = cluster.node(follower).settings().data.join(DATABASE);
    cluster.kill(follower);
    fs::remove_file(&file).unwrap();
    fs::write(&file, [7; 9000]).unwrap();
    cluster.restart(follower);

    let data = tempfile::tempdir().unwrap();
    let mut joining = settings(data.path(), &[]);
    (joining.node_id, joining.join) = (NodeId(4), true);
    joining.members.clear();
    let new = serve(joining).await.unwrap();
    let leader = cluster.node(cluster.leader().await).node();
    leader.add_learner(NodeId(4), &new.settings().address).await.unwrap();
    until(&new, |tables| count(tables, "apple") == 1).await;

    // A node applies this write only if the snapshot has brought the session.
    assert_eq!(client.write(add("apple")).await.unwrap(), 2);
    let after = digest(&new, 2).await;
    assert_ne!(after, before);
    for id in 1..=3 {
        assert_eq!(digest(cluster.node(id), 2).await, after);
    }
    new.node().shutdown().await;
}

#[tokio::test]
async fn self_repair_replaces_a_database_whose_installed_snapshot_is_deleted() {
    delete_installed_snapshot(false).await;
    delete_installed_snapshot(true).await;
}

/// With `has_old_log`, the node has crashed before the snapshot has replaced its log.
async fn delete_installed_snapshot(has_old_log: bool) {
    let mut cluster = Cluster::start(async |mut settings| {
        settings.raft.self_repair = true;
        serve(settings).await
    });
    let (client, follower) = (client(&cluster).await, cluster.leader().await % 3 + 1);
    client.write(add("apple")).await.unwrap();
    let is_recorded = async {
        while cluster.node(follower).node().membership().await.incarnation(NodeId(follower)) == 0 {
            tokio::time::sleep(TIMEOUT / 1000).await;
        }
    };
    tokio::time::timeout(TIMEOUT, is_recorded).await.unwrap();
    let (data, old) = (cluster.node(follower).settings().data.clone(), tempfile::tempdir().unwrap());
    cluster.kill(follower);
    assert!(
        process::Command::new("cp")
            .arg("-R")
            .arg(data.join("raft"))
            .arg(old.path())
            .status()
            .unwrap()
            .success()
    );
    let leader = cluster.node(cluster.leader().await).node();
    let command = raft_actor::sessions::SessionCommand::WithoutSession(add("apple"));
    let (written, _) = leader.write_with_id(command).await.unwrap();
    // The database must end with the snapshot, so that has to include the write.
    crate::sharded::until(async || leader.status().await.applied_index >= written.index).await;
    for id in (1..=3).filter(|id| *id != follower) {
        compact(cluster.node(id)).await;
    }
    cluster.restart(follower);
    until(cluster.node(follower), |tables| count(tables, "apple") == 2).await;
    let own = cluster.node(follower).settings().clone();
    let data = own.data.clone();
    let snapshots = || {
        let files = fs::read_dir(data.join("snapshots")).unwrap().map(|it| it.unwrap().path());
        Vec::from_iter(files.filter(|it| it.extension().is_some_and(|it| it == "snap")))
    };
    // The installed snapshot replaces the log and the node's first snapshot.
    crate::sharded::until(async || {
        let status = cluster.node(follower).node().status().await;
        status.snapshot.is_some_and(|it| !it.without_state && it.last.index < status.first_index)
            && snapshots().len() == 1
    })
    .await;

    cluster.kill(follower);
    if has_old_log {
        fs::remove_dir_all(data.join("raft"))
            .and_then(|()| fs::rename(old.path().join("raft"), data.join("raft")))
            .unwrap();
        let (snapshots, volume) = (data.join("snapshots"), data.join("volume"));
        fs::rename(&snapshots, &volume).unwrap();
        assert_eq!(cannot_start(start::<Shop>(own).await.unwrap_err()), ExitCode::from(75));
        fs::rename(volume, snapshots).unwrap();
    }
    fs::remove_file(&snapshots()[0]).unwrap();
    cluster.restart(follower);
    assert!(cluster.node(follower).settings().data.join("store/state.redb.damaged-1").exists());
    until(cluster.node(follower), |tables| count(tables, "apple") == 2).await;
}

#[tokio::test]
async fn self_repair_replaces_a_database_that_is_ahead_of_the_repaired_log() {
    let mut cluster = Cluster::start(async |settings| serve(damaged(settings, "raft")).await);
    let (client, leader) = (client(&cluster).await, cluster.leader().await);
    for apples in 1..=20 {
        client.write(add("apple")).await.unwrap();
        until(cluster.node(leader), move |tables| count(tables, "apple") == apples).await;
    }
    cluster.kill(leader);
    cluster.leader().await;
    cluster.restart(leader);
    assert!(cluster.node(leader).settings().data.join("store/state.redb.damaged-1").exists());
    until(cluster.node(leader), |tables| count(tables, "apple") == 20).await;
}

#[tokio::test]
async fn self_repair_replaces_a_database_that_was_restored_while_the_cluster_was_down() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    let restore = file.clone();
    let mut cluster = Cluster::start(async move |mut settings| {
        settings.raft.self_repair = true;
        settings.restore = (settings.node_id == NodeId(3) && restore.exists()).then(|| restore.clone());
        serve(settings).await
    });
    let client = client(&cluster).await;
    client.write(add("apple")).await.unwrap();
    let backup = cluster.node(1).node().backup(Consistency::Linearizable).await.unwrap();
    backup.write_to(cluster.node(1).settings().cluster_id, &mut fs::File::create(file).unwrap()).unwrap();
    let is_recorded = async {
        while cluster.node(1).node().membership().await.incarnation(NodeId(3)) == 0 {
            tokio::time::sleep(TIMEOUT / 1000).await;
        }
    };
    tokio::time::timeout(TIMEOUT, is_recorded).await.unwrap();
    client.write(add("apple")).await.unwrap();
    let data = cluster.node(3).settings().data.clone();
    (1..=3).for_each(|id| cluster.kill(id));
    fs::remove_dir_all(&data).and_then(|()| fs::create_dir(&data)).unwrap();
    [3, 1, 2].into_iter().for_each(|id| cluster.restart(id));
    assert_eq!(tokio::time::timeout(TIMEOUT, cluster.node(3).node().stopped()).await, Ok(None));
    cluster.restart(3);
    until(cluster.node(3), |tables| count(tables, "apple") == 2).await;
    let dropped = fs::metadata(cluster.node(3).settings().data.join("store/state.redb.damaged-1")).unwrap();
    assert_eq!(dropped.modified().unwrap(), std::time::UNIX_EPOCH, "it does not count as today's repair");
}

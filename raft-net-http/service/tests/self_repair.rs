//! A service repairs its damaged files when it starts.

use std::{fs, os::unix::fs::symlink, thread, time::Duration};

use raft_actor_client::Operator;
use raft_harness::wait_for;
use raft_service::{
    Service, Settings, ShardedService,
    raft_actor::{GroupId, NodeId},
    testing::Cluster,
};
use raft_storage_file::{FileSnapshots, Identity};

use crate::{
    sharded::until,
    support::{Counters, add, patient, settings, slow_elections},
};

const TIMEOUT: Duration = Duration::from_secs(60);

fn assert_reports_the_repair(operator: Operator) {
    let mut events = wait_for(TIMEOUT, "the event stream", || operator.events().ok());
    let search = thread::spawn(move || events.any(|it| format!("{it:?}").contains("repairs its files")));
    wait_for(TIMEOUT, "the event", || search.is_finished().then_some(()));
    assert!(search.join().unwrap());
}

/// Damages the log of a node that restarts.
pub(crate) fn damaged(mut settings: Settings, log: &str) -> Settings {
    // One of two blocks has entries. The other one can be the mark of an idle log.
    for file in fs::read_dir(settings.data.join(log).join("log")).into_iter().flatten() {
        let file = file.unwrap().path();
        if file.extension().is_some_and(|it| it == "seg") {
            let mut bytes = fs::read(&file).unwrap();
            let blocks = bytes.iter().rposition(|byte| *byte != 0).unwrap() / 4096;
            (0..2).for_each(|number| bytes[(blocks - 5 - number) * 4096 + 20] ^= 1);
            fs::write(&file, bytes).unwrap();
        }
    }
    settings.raft.self_repair = true;
    patient(settings)
}

#[tokio::test]
async fn a_node_with_a_damaged_log_starts_and_gets_its_entries_back() {
    let mut cluster = Cluster::start(async |settings| {
        let settings = slow_elections(settings);
        let raft = Service::builder(Counters::default()).settings(damaged(settings, "raft")).start().await?;
        tokio::spawn(raft.clone().serve(|_| {}));
        Ok(raft)
    });
    let leader = cluster.leader().await;
    for _ in 0..20 {
        cluster.node(leader).write(add("a", 1)).await.unwrap();
    }
    cluster.kill(leader);
    cluster.leader().await;
    cluster.restart(leader);
    assert!(cluster.node(leader).settings().data.join(".self-repair").exists());
    assert_reports_the_repair(Operator::new([cluster.address(leader)], TIMEOUT));
    cluster.node(leader).wait_for(|it| (it.0.get("a") == Some(&20)).then_some(())).await.unwrap();
}

#[tokio::test]
async fn a_sharded_node_with_a_damaged_log_starts() {
    let mut cluster = Cluster::start(async |settings| {
        let settings = slow_elections(settings);
        let builder = ShardedService::<Counters>::builder().settings(damaged(settings, "wal"));
        let raft = builder.initial_groups(1).shards(1).start().await?;
        tokio::spawn(raft.clone().serve(|_| {}));
        Ok(raft)
    });
    let leader = cluster.leader_of(GroupId(1)).await;
    for _ in 0..20 {
        cluster.node(leader).write(add("a", 1)).await.unwrap();
    }
    cluster.kill(leader);
    cluster.leader_of(GroupId(0)).await;
    cluster.leader_of(GroupId(1)).await;
    cluster.restart(leader);
    assert!(cluster.node(leader).settings().data.join(".self-repair").exists());
    assert_reports_the_repair(Operator::new([cluster.address(leader)], TIMEOUT).with_group(GroupId(1)));
}

/// The default directory for snapshots is empty, as if the snapshot of the compacted log were missing.
#[tokio::test]
async fn a_program_that_keeps_its_snapshots_elsewhere_keeps_its_log() {
    let mut cluster = Cluster::start(async |mut settings| {
        (settings.raft.self_repair, settings.raft.trailing_entries) = (true, 0);
        let identity = Identity { cluster_id: settings.cluster_id, node_id: settings.node_id };
        fs::create_dir_all(settings.data.join("other"))?;
        let snapshots = FileSnapshots::open(settings.data.join("other/snapshots"), identity)?;
        let builder = Service::builder(Counters::default()).settings(patient(settings));
        let raft = builder.configure(|node| node.snapshots(snapshots)).start().await?;
        tokio::spawn(raft.clone().serve(|_| {}));
        Ok(raft)
    });
    let leader = cluster.leader().await;
    let node = cluster.node(leader).node().clone();
    node.read(|_| ()).await.unwrap();
    node.snapshot().await.unwrap();
    for attempt in 0.. {
        if node.status().await.first_index.0 >= 2 {
            break;
        }
        assert!(attempt < 6000, "the log is not compacted");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    cluster.restart(leader);
    let data = &cluster.node(leader).settings().data;
    assert!(!data.join(".self-repair").exists() && !data.join("raft/.self-repair").exists());
}

#[tokio::test]
async fn a_file_of_the_application_is_no_damaged_snapshot() {
    let mut cluster = Cluster::start(async |mut settings| {
        settings.raft.self_repair = true;
        let raft = Service::builder(Counters::default()).settings(patient(settings)).start().await?;
        tokio::spawn(raft.clone().serve(|_| {}));
        Ok(raft)
    });
    fs::write(cluster.node(1).settings().data.join("index.snap"), "of the application").unwrap();
    cluster.restart(1);
    assert!(cluster.node(1).settings().data.join("index.snap").exists());
}

#[tokio::test]
async fn a_sharded_node_waits_for_the_volume_of_a_group() {
    let (data, volume) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut settings = patient(settings(data.path(), &[("address", "127.0.0.1:7001")]));
    settings.raft.self_repair = true;
    let start = || {
        ShardedService::<Counters>::builder().settings(settings.clone()).initial_groups(2).shards(2).start()
    };
    let raft = start().await.unwrap();
    let keys = ["a", "b", "c", "d", "e", "f"];
    for key in keys {
        raft.write(add(key, 1)).await.unwrap();
    }
    raft.groups().shutdown().await;
    drop(raft);
    for group in ["group0", "group1"] {
        fs::rename(data.path().join(group), volume.path().join(group)).unwrap();
        fs::create_dir(data.path().join(group)).unwrap();
    }
    let mount = |group| fs::rename(volume.path().join(group), data.path().join(group)).unwrap();
    let error = start().await.err().unwrap().to_string();
    assert!(error.contains("waits for its files"), "{error}");

    mount("group0");
    let raft = start().await.unwrap();
    let runs = |group| raft.groups().nodes().contains_key(&GroupId(group));
    wait_for(TIMEOUT, "group 2", || runs(2).then_some(()));
    mount("group1");
    wait_for(TIMEOUT, "group 1", || runs(1).then_some(()));
    for key in keys {
        assert_eq!(raft.write(add(key, 1)).await.unwrap(), 2);
    }
    raft.groups().shutdown().await;
}

#[tokio::test]
async fn a_node_waits_for_snapshots_whose_directory_is_missing_or_unreadable() {
    let (data, volume) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut settings = settings(data.path(), &[("address", "127.0.0.1:7001")]);
    (settings.raft.self_repair, settings.raft.trailing_entries) = (true, 0);
    let start = || Service::builder(Counters::default()).settings(settings.clone()).start();
    let raft = start().await.unwrap();
    raft.write(add("a", 1)).await.unwrap();
    raft.node().snapshot().await.unwrap();
    raft.write(add("a", 1)).await.unwrap();
    raft.node().shutdown().await;

    let (snapshots, moved) = (data.path().join("snapshots"), volume.path().join("snapshots"));
    fs::rename(&snapshots, &moved).unwrap();
    let error = start().await.err().unwrap().to_string();
    assert!(error.contains("has no snapshot"), "{error}");
    // A loop is unreadable even for root.
    symlink(&snapshots, &snapshots).unwrap();
    let error = start().await.err().unwrap().to_string();
    assert!(error.contains("is unreadable"), "{error}");

    fs::remove_file(&snapshots).and_then(|()| fs::rename(moved, snapshots)).unwrap();
    let raft = start().await.unwrap();
    assert_eq!(raft.read(|it| it.0["a"]).await.unwrap(), 2);
    raft.node().shutdown().await;
}

#[tokio::test]
async fn a_sharded_node_without_join_heals_a_deleted_group_0() {
    let mut cluster = Cluster::start(async |mut settings| {
        settings.raft.self_repair = true;
        let builder = ShardedService::<Counters>::builder().initial_groups(1).shards(1);
        let raft = builder.settings(patient(slow_elections(settings))).start().await?;
        tokio::spawn(raft.clone().serve(|_| {}));
        Ok(raft)
    });
    until(async || {
        let Some(map) = cluster.node(1).groups().nodes().remove(&GroupId(0)) else { return false };
        let status = map.status().await;
        status.membership.incarnation(NodeId(3)) != 0 && status.membership_log_id.index <= status.commit_index
    })
    .await;
    assert_eq!(cluster.node(3).write(add("a", 1)).await.unwrap(), 1);
    let data = cluster.node(3).settings().data.clone();
    cluster.kill(3);
    fs::remove_dir_all(data.join("group0")).unwrap();
    cluster.leader_of(GroupId(0)).await;
    cluster.restart(3);
    until(async || cluster.node(3).node().map().await.is_ok()).await;
}

//! A service keeps its tools and its repairs when a program replaces one of its parts.

mod bare;

use std::{collections::BTreeMap, io, path::Path, sync::Arc, time::Duration};

use raft_actor_client::Operator;
use raft_actor_testkit::{MemoryGroupStorage, MemoryLog, MemorySnapshots, Network};
use raft_harness::{ports, wait_for};
use raft_service::{
    Service, Settings, ShardedService,
    raft_actor::{
        GroupId, MembershipChange, NodeId, TokioRuntime,
        transport::{Inbox, Transport},
    },
    testing::Cluster,
};
use raft_storage_file::Options;
use serde_json::Value;

use self::bare::{Bare, Threads};
use crate::{
    self_repair::damaged,
    support::{Counters, TIMEOUT, add, connect, exchange, patient, settings, slow_elections},
};

fn network() -> Network {
    Network::new(Arc::new(TokioRuntime::owned(1).unwrap()), 1)
}

/// Puts the addresses of the transport into `members`.
fn behind_network(mut settings: Settings) -> Settings {
    settings.client_addresses = settings.members.clone();
    settings.members.iter_mut().for_each(|(id, address)| *address = Network::address(*id));
    slow_elections(settings)
}

fn attach(network: &Network) -> impl FnOnce(&Settings, Arc<dyn Inbox>) -> io::Result<()> + use<> {
    let network = network.clone();
    move |settings, inbox| {
        network.attach(settings.node_id, inbox);
        Ok(())
    }
}

fn health(address: &str) -> Value {
    let body = exchange(connect(address), "GET /raft/v1/cluster", &[], "").body;
    serde_json::from_str::<Value>(&body).unwrap_or_default()["health"].clone()
}

fn await_health(address: &str, is_healthy: bool) {
    wait_for(TIMEOUT, "the verdict", || (health(address)["is_healthy"] == is_healthy).then_some(()));
}

fn notices(address: &str) -> BTreeMap<String, String> {
    let problems = health(address)["problems"].as_array().unwrap().clone();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    problems.iter().map(|it| (text(&it["name"]), text(&it["message"]))).collect()
}

/// Starts a node that joins, and knows only the first three nodes and itself.
async fn joiner(network: &Network, data: &Path, id: u64, first: &[String]) -> Service<Counters> {
    let address = ports::reserve().to_string();
    let members = format!("1={},2={},3={},{id}={address}", first[0], first[1], first[2]);
    let flags = [("node_id", &*id.to_string()), ("address", &address), ("members", &members)];
    let flags = [&flags[..], &[("join", "true"), ("self_repair", "true")]].concat();
    let mut settings = behind_network(settings(&data.join(id.to_string()), &flags));
    settings.cluster_id = raft_actor::ClusterId(1);
    let builder = Service::builder(Counters::default()).settings(settings).on_inbox(attach(network));
    let raft = builder.transport(Bare(network.transport(NodeId(id)))).start().await.unwrap();
    tokio::spawn(raft.clone().serve(|_| {}));
    raft
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tools_and_joins_work_behind_a_transport_with_only_the_required_methods() {
    let (network, data) = (network(), tempfile::tempdir().unwrap());
    let shared = network.clone();
    let mut cluster = Cluster::start(async move |mut settings| {
        (settings.raft.self_repair, settings.cluster_id.0) = (true, 1);
        let transport = Bare(shared.transport(settings.node_id));
        let builder = Service::builder(Counters::default()).settings(patient(behind_network(settings)));
        let raft = builder.transport(transport).on_inbox(attach(&shared)).start().await?;
        tokio::spawn(raft.clone().serve(|_| {}));
        Ok(raft)
    });
    let (leader, addresses) = (cluster.leader().await, cluster.addresses());
    addresses.iter().for_each(|address| await_health(address, true));
    let missing = &notices(&addresses[0])["methods_are_missing"];
    assert!(missing.contains("`PeerLink::poll_closed`") && !missing.contains("evidence"), "{missing}");
    let follower = leader % 3 + 1;
    let operator = Operator::new([cluster.address(follower)], TIMEOUT);
    assert_eq!(operator.take_snapshots().unwrap().taken.len(), 3);

    // A leader adds nodes only if it has `join`, so an operator adds these two.
    let mut joiners = Vec::new();
    for id in [4, 5] {
        joiners.push(joiner(&network, data.path(), id, &addresses).await);
        let change = MembershipChange::default().add_learner(NodeId(id), Network::address(NodeId(id)));
        cluster.node(leader).node().change_membership(change).await.unwrap();
    }
    cluster.restart(follower);
    for address in addresses.iter().chain(joiners.iter().map(|it| &it.settings().address)) {
        let operator = Operator::new([address], TIMEOUT);
        let reaches_all = || (operator.take_snapshots().ok()?.taken.len() == 5).then_some(());
        wait_for(TIMEOUT, "a snapshot of all five nodes", reaches_all);
        await_health(address, true);
    }
    cluster.kill(follower);
    await_health(&cluster.address(leader), false);
    for raft in joiners {
        raft.node().shutdown().await;
    }
}

#[tokio::test]
async fn a_damaged_log_with_other_options_is_repaired_behind_another_transport() {
    let network = network();
    let mut cluster = Cluster::start(async move |settings| {
        let transport = Bare(network.transport(settings.node_id));
        let builder =
            Service::builder(Counters::default()).settings(damaged(behind_network(settings), "raft"));
        let builder = builder.log_options(Options::default().with_segment_bytes(512 << 10));
        let raft = builder.transport(transport).on_inbox(attach(&network)).start().await?;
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
    let data = &cluster.node(leader).settings().data;
    assert!(data.join(".self-repair").exists());
    cluster.node(leader).wait_for(|it| (it.0.get("a") == Some(&20)).then_some(())).await.unwrap();
    let sizes = data.join("raft/log").read_dir().unwrap().map(|it| it.unwrap().metadata().unwrap().len());
    assert_eq!(sizes.max(), Some(512 << 10));
}

#[tokio::test]
async fn a_sharded_node_is_repaired_and_healthy_behind_another_transport() {
    let network = network();
    let mut cluster = Cluster::start(async move |settings| {
        let transport = Bare(network.transport(settings.node_id));
        let builder =
            ShardedService::<Counters>::builder().settings(damaged(behind_network(settings), "wal"));
        let builder = builder.initial_groups(1).shards(1).transport(transport);
        let raft = builder.on_inbox(attach(&network)).start().await?;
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
    let is_healthy = || exchange(connect(&cluster.address(leader)), "GET /raft/v1/groups", &[], "").body;
    wait_for(TIMEOUT, "health", || is_healthy().contains(r#""is_healthy":true"#).then_some(()));
}

#[tokio::test]
async fn the_http_transport_and_the_files_run_without_tokio() {
    let cluster = Cluster::start(async |settings| {
        let builder = Service::builder(Counters::default()).settings(patient(slow_elections(settings)));
        let raft = builder.runtime(Threads::new()).start().await?;
        tokio::spawn(raft.clone().serve(|_| {}));
        Ok(raft)
    });
    let follower = cluster.leader().await % 3 + 1;
    assert_eq!(cluster.node(follower).write(add("a", 2)).await.unwrap(), 2);
    assert_eq!(Operator::new([cluster.address(follower)], TIMEOUT).take_snapshots().unwrap().taken.len(), 3);
    cluster.node(follower).while_leading("task", |_| std::future::pending());
    let missing = cluster.node(follower).node().status().await.missing_methods;
    assert_eq!(Vec::from_iter(missing), ["Runtime::spawn_apart"]);
    for id in 1..=3 {
        cluster.node(id).node().shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_names_what_a_storage_lacks_and_a_purge_warns() {
    for (has_log, has_snapshots) in [(false, false), (false, true), (true, false)] {
        let data = tempfile::tempdir().unwrap();
        let settings = settings(data.path(), &[("self_repair", "true")]);
        let (address, mut builder) = (settings.address.clone(), Service::builder(Counters::default()));
        if has_log {
            builder = builder.storage(Bare(MemoryLog::new().with_incarnation(7)));
        }
        if has_snapshots {
            builder = builder.snapshots(Bare(MemorySnapshots::new()));
        }
        let raft = builder.settings(settings).start().await.unwrap();
        tokio::spawn(raft.clone().serve(|_| {}));
        raft.write(add("a", 1)).await.unwrap();
        await_health(&address, true);
        let purged = Operator::new([&address], TIMEOUT).purge().unwrap();
        assert_eq!(purged.failed.len(), usize::from(has_log), "{purged:?}");
        assert_eq!(purged.warnings.contains_key(&NodeId(1)), has_snapshots, "{purged:?}");

        let log = ["erase", "last_applied", "last_handover", "scrubber"];
        let log = log.iter().filter(|_| has_log).map(|it| format!("LogStorage::{it}"));
        let snapshots = ["erase", "scrubber"].iter().filter(|_| has_snapshots);
        let expected = Vec::from_iter(log.chain(snapshots.map(|it| format!("SnapshotStorage::{it}"))));
        assert_eq!(Vec::from_iter(raft.node().status().await.missing_methods), expected);
        let shown = notices(&address);
        assert!(expected.iter().all(|method| shown["methods_are_missing"].contains(method)), "{shown:?}");
        for name in ["methods_are_missing", "files_are_unrepaired", "files_are_replaced"] {
            assert_eq!(shown.contains_key(name), has_log || has_snapshots, "{name} in {shown:?}");
        }
        raft.admin().report_startup_repairs(None);
        wait_for(TIMEOUT, "its end", || {
            (!notices(&address).contains_key("files_are_unrepaired")).then_some(())
        });
        raft.node().shutdown().await;
    }
}

#[tokio::test]
async fn the_status_names_what_a_group_storage_lacks() {
    let data = tempfile::tempdir().unwrap();
    let builder =
        || ShardedService::<Counters>::builder().settings(settings(data.path(), &[("self_repair", "true")]));
    for (builder, count) in [(builder().storage(Bare(MemoryGroupStorage::new())), 3), (builder(), 0)] {
        let raft = builder.start().await.unwrap();
        let missing = raft.groups().nodes()[&GroupId(0)].status().await.missing_methods;
        assert_eq!(
            missing.iter().filter(|it| it.starts_with("GroupStorage::")).count(),
            count,
            "{missing:?}"
        );
        assert_eq!(missing.is_empty(), count == 0, "{missing:?}");
        raft.groups().shutdown().await;
    }
}

#[tokio::test]
async fn a_transport_that_cannot_listen_fails_the_start_and_frees_the_files() {
    let data = tempfile::tempdir().unwrap();
    let builder = || Service::builder(Counters::default()).settings(settings(data.path(), &[]));
    let error = builder().on_inbox(|_, _| Err(io::ErrorKind::AddrInUse.into())).start().await.err().unwrap();
    assert_eq!(error.downcast_ref().map(io::Error::kind), Some(io::ErrorKind::AddrInUse));
    builder().start().await.unwrap().node().shutdown().await;
}

#[tokio::test]
async fn a_repair_does_not_wait_for_evidence_that_nothing_can_carry() {
    let data = tempfile::tempdir().unwrap();
    let (settings, nowhere) = (settings(data.path(), &[]), ports::reserve().to_string());
    let transport = settings.beside_http(Arc::new(Bare(network().transport(NodeId(1)))), Default::default());
    assert!(transport.evidence(NodeId(2), &nowhere).await.unwrap_err().is_unsupported());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_the_default_transport_asks_only_at_the_address_in_members() {
    let (data, [one, two, wrong]) = (tempfile::tempdir().unwrap(), [(); 3].map(|()| ports::reserve().port()));
    let members = format!("1=localhost:{one},2=localhost:{wrong}");
    let clients = format!("1=127.0.0.1:{one},2=127.0.0.1:{two}");
    let mut nodes = Vec::new();
    for (id, port) in [("1", one), ("2", two)] {
        let address = format!("127.0.0.1:{port}");
        let flags =
            [("node_id", id), ("address", &address), ("members", &members), ("client_addresses", &clients)];
        let settings = settings(&data.path().join(id), &[&flags[..], &[("join", "true")]].concat());
        let raft = Service::builder(Counters::default()).settings(settings).start().await.unwrap();
        tokio::spawn(raft.clone().serve(|_| {}));
        drop(connect(&address));
        nodes.push(raft);
    }
    // A search would have found node 2 within a second.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let error =
        Operator::new([format!("127.0.0.1:{one}")], TIMEOUT).create_cluster(&Default::default()).unwrap_err();
    assert!(error.to_string().contains(&format!("localhost:{wrong}")), "{error}");
    for raft in nodes {
        raft.node().shutdown().await;
    }
}

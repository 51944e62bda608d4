//! The test cluster.

use std::net::TcpStream;

use raft_service::{
    Client, ClientConfig, Service, ShardClient, ShardedService, connect, connect_sharded,
    raft_actor::{GroupId, TokioRuntime},
    testing::Cluster,
    web,
};

use crate::support::{self, Counters, FRAMEWORKS, add, exchange, patient};

fn routes(app: &mut web::ServiceConfig) {
    app.route("/hello", web::get().to(async || "hello"));
}

// ANCHOR: cluster
#[tokio::test]
async fn a_counter_survives_the_loss_of_its_leader() {
    let mut cluster = Cluster::start(async |settings| {
        let raft = Service::builder(Counters::default()).settings(settings).start().await?;
        tokio::spawn(raft.clone().with_client_routes().serve(routes));
        Ok(raft)
    });
    let client: Client<Counters> = connect(cluster.addresses(), ClientConfig::default()).await.unwrap();
    assert_eq!(client.write(add("a", 1)).await.unwrap(), 1);

    let leader = cluster.leader().await;
    cluster.kill(leader);
    assert_eq!(client.write(add("a", 1)).await.unwrap(), 2);

    cluster.restart(leader);
    let caught_up = cluster.node(leader).wait_for(|counters| (counters.0.get("a") == Some(&2)).then_some(()));
    caught_up.await.unwrap();
}
// ANCHOR_END: cluster

#[tokio::test]
async fn all_nodes_keep_their_data_and_their_routes_across_a_kill() {
    let mut cluster = Cluster::start(async |settings| {
        let id = settings.node_id.0;
        let builder = Service::builder(Counters::default()).settings(patient(settings));
        let raft = if id == 3 { builder.runtime(TokioRuntime::current()) } else { builder }.start().await?;
        tokio::spawn(FRAMEWORKS[id as usize % 2].serve(raft.clone().with_client_routes()));
        // This needs a quorum, so the nodes must start at the same time.
        if raft.settings().data.extension().is_none() {
            raft.read(|_| ()).await?;
        }
        Ok(raft)
    });
    let client: Client<Counters> = connect(cluster.addresses(), ClientConfig::default()).await.unwrap();
    client.write(add("a", 5)).await.unwrap();
    for id in 1..=3 {
        let old = cluster.node(id).clone();
        cluster.kill(id);
        assert!(TcpStream::connect(cluster.address(id)).is_err());
        assert!(old.write(add("a", 100)).await.is_err());
    }
    (1..=3).for_each(|id| cluster.restart(id));
    assert_eq!(client.write(add("a", 1)).await.unwrap(), 6);
    for address in cluster.addresses() {
        assert_eq!(exchange(support::connect(&address), "GET /x", &[], "").parts(), (200, "fallback"));
    }
}

#[tokio::test]
async fn a_killed_leader_does_not_transfer_leadership() {
    let mut cluster = Cluster::start(async |mut settings| {
        // No election timeout ends during the test.
        settings.raft.election_timeout_min = support::TIMEOUT * 10;
        settings.raft.election_timeout_max = support::TIMEOUT * 20;
        settings.raft.request_timeout = support::TIMEOUT * 20;
        let raft = Service::builder(Counters::default()).settings(settings).start().await?;
        tokio::spawn(raft.clone().serve(routes));
        Ok(raft)
    });
    crate::sharded::until(async || {
        let node = cluster.node(1).node();
        let has_leader = node.status().await.leader.is_some();
        if !has_leader {
            node.start_election();
        }
        has_leader
    })
    .await;
    cluster.node(1).write(add("a", 1)).await.unwrap();
    let leader = cluster.leader().await;
    let term = cluster.node(leader).node().status().await.term;
    // The last node can't win a pre-vote, so only a transfer could raise its term.
    let (other, last) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.kill(other);
    cluster.kill(leader);
    assert!(cluster.node(last).node().status().await.term <= term);
}

#[tokio::test]
async fn a_sharded_cluster_survives_kills_and_restarts() {
    let mut cluster = Cluster::start(async |settings| {
        let builder = ShardedService::<Counters>::builder().initial_groups(1).shards(2);
        let raft = builder.settings(patient(settings)).start().await?;
        tokio::spawn(raft.clone().with_client_routes().serve(routes));
        Ok(raft)
    });
    let client: ShardClient<Counters> =
        connect_sharded(cluster.addresses(), ClientConfig::default()).await.unwrap();
    assert_eq!(client.write(add("a", 1)).await.unwrap(), 1);
    let leader = cluster.leader_of(GroupId(1)).await;
    // A handle that outlives its node must not keep the directory locked.
    let _old = cluster.node(leader).clone();
    cluster.kill(leader);
    assert_eq!(client.write(add("a", 1)).await.unwrap(), 2);
    (1..=3).for_each(|id| cluster.restart(id));
    assert_eq!(client.write(add("a", 1)).await.unwrap(), 3);
    let response = exchange(support::connect(&cluster.address(leader)), "GET /hello", &[], "");
    assert_eq!(response.parts(), (200, "hello"));
}

#[test]
fn a_restart_waits_for_work_that_has_locked_the_log_after_the_kill() {
    let mut cluster = Cluster::start(async |settings| {
        let raft = Service::builder(Counters::default()).settings(settings).start().await?;
        tokio::spawn(raft.clone().serve(routes));
        Ok(raft)
    });
    let lock = std::fs::File::open(cluster.node(1).settings().data.join("raft/LOCK")).unwrap();
    cluster.kill(1);
    lock.lock().unwrap();
    std::thread::spawn(move || {
        std::thread::sleep(std::time::Duration::from_secs(1));
        lock.unlock().unwrap();
    });
    cluster.restart(1);
    assert_eq!(exchange(support::connect(&cluster.address(1)), "GET /hello", &[], "").status, 200);
}

#[test]
#[should_panic(expected = "node 1 cannot start: no licence")]
fn a_failed_start_names_the_node_and_the_cause() {
    Cluster::<()>::start(async |_| Err("no licence".into()));
}

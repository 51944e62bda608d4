//! Batching clients of clusters that lose nodes.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use futures_util::future::{join_all, select_all};
use raft_service::{
    Client, ClientConfig, Service, ShardClient, ShardedService,
    actix_web::{App, HttpServer, dev::Service as _},
    connect, connect_sharded,
    raft_actor::{ClientError, Consistency, GroupId},
    testing::Cluster,
};

use crate::{
    sharded::until,
    support::{self, Command, Counters, TIMEOUT, add, exchange, patient},
};

fn start() -> Cluster<Service<Counters>> {
    Cluster::start(async |settings| {
        let raft = Service::builder(Counters::default()).settings(patient(settings)).start().await?;
        tokio::spawn(raft.clone().with_queries().with_client_routes().serve(|_| {}));
        Ok(raft)
    })
}

fn config() -> ClientConfig {
    ClientConfig::default().with_deadline(TIMEOUT)
}

fn without_retries() -> ClientConfig {
    let mut config = config();
    config.attempt_timeout = TIMEOUT;
    config
}

/// Calls `kill` while 200 callers count their own keys up. A lost or repeated write changes a later output.
async fn count_through(write: impl AsyncFn(Command) -> Result<u64, ClientError>, kill: impl FnOnce()) {
    write(add("first", 0)).await.unwrap();
    let is_loaded = AtomicBool::new(false);
    let is_killed = AtomicBool::new(false);
    let count = async |key: usize| {
        let (mut count, mut left) = (0, 2);
        while left > 0 {
            count += 1;
            left -= u8::from(is_killed.load(Relaxed));
            assert_eq!(write(add(&key.to_string(), 1)).await, Ok(count), "key {key}");
            is_loaded.fetch_or(count > 5, Relaxed);
        }
        assert_eq!(write(add(&key.to_string(), 0)).await, Ok(count), "key {key}");
    };
    tokio::join!(join_all((0..200).map(&count)), async {
        until(async || is_loaded.load(Relaxed)).await;
        kill();
        is_killed.store(true, Relaxed);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn each_write_is_applied_once_if_the_leader_dies_under_load() {
    let mut cluster = start();
    let (leader, mut addresses) = (cluster.leader().await, cluster.addresses());
    addresses.swap(0, leader as usize - 1);
    let client: Client<Counters> = connect(addresses, config()).await.unwrap();
    count_through(async |command| client.write(command).await, || cluster.kill(leader)).await;
}

#[tokio::test]
async fn a_batch_spans_groups_and_survives_the_death_of_a_leader() {
    let mut cluster = Cluster::start(async |settings| {
        let builder = ShardedService::<Counters>::builder().initial_groups(2).shards(4);
        let raft = builder.settings(patient(settings)).start().await?.with_client_routes();
        tokio::spawn(raft.clone().serve(|_| {}));
        Ok(raft)
    });
    let client: ShardClient<Counters> = connect_sharded(cluster.addresses(), config()).await.unwrap();
    let leader = cluster.leader_of(GroupId(1)).await;
    count_through(async |command| client.write(command).await, || cluster.kill(leader)).await;

    static REQUESTS: AtomicUsize = AtomicUsize::new(0);
    let routes = cluster.node(leader % 3 + 1).routes();
    let server = HttpServer::new(move || {
        App::new().configure(routes.clone()).wrap_fn(|request, service| {
            REQUESTS.fetch_add(1, Relaxed);
            service.call(request)
        })
    });
    let server = server.workers(1).disable_signals().bind("127.0.0.1:0").unwrap();
    let address = server.addrs()[0].to_string();
    tokio::spawn(server.run());
    let client: ShardClient<Counters> = connect_sharded([address], without_retries()).await.unwrap();
    client.query_with(Consistency::Local, String::new()).await.unwrap();
    let counts = join_all((0..20).map(|key| client.query_with(Consistency::Local, key.to_string()))).await;
    assert!(counts.iter().all(Result::is_ok), "{counts:?}");
    assert_eq!(REQUESTS.load(Relaxed), 4, "the number of shards, two lone queries, and one batch");

    let stream = support::connect(&cluster.address(leader % 3 + 1));
    let items = "{\"body\":\"none\",\"consistency\":\"local\"}\n{\"body\":\"none\",\"shard\":9}";
    let body = exchange(stream, "POST /raft/v1/query", &["content-type: application/x-ndjson"], items).body;
    assert!(body.contains(r#""result":null}"#) && body.contains(r#"{"index":1,"error":"#), "{body}");
}

#[tokio::test]
async fn stalled_items_delay_neither_their_batch_nor_later_calls() {
    let mut cluster = start();
    let client: Client<Counters> = connect([cluster.address(1)], without_retries()).await.unwrap();
    client.query_with(Consistency::Local, String::new()).await.unwrap();
    cluster.kill(2);
    cluster.kill(3);
    let mut stalled = select_all((0..400).map(|_| Box::pin(client.query(String::new()))));
    for _ in 0..3 {
        tokio::select! {
            biased;
            _ = &mut stalled => panic!("a linearizable read needs a quorum"),
            local = client.query_with(Consistency::Local, String::new()) => assert_eq!(local, Ok(None)),
        }
    }
}

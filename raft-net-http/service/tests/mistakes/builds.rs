//! A later build changes a hook or a constant, and replays the log.

use std::{fs, path::Path};

use raft_service::{
    Outbox, Position, Queries, Service, Sharded, ShardedService, StateMachine,
    raft_actor::node::AnyNode,
    store::{self, AnyTable, OutboxTable, Store, StoreResult, Transaction},
};
use serde::{Deserialize, Serialize};

use super::{await_notice, initial_states::await_compaction, post, serving};
use crate::support::{connect, eventually, exchange, settings};

/// The command `true` adds an order if there is room, and `false` makes room. Both return the orders so far.
#[derive(PartialEq, Serialize, Deserialize)]
struct Shop<const CAPACITY: usize, const RETRIES: bool = false> {
    orders: u64,
    charges: Outbox<()>,
}

impl<const CAPACITY: usize, const RETRIES: bool> Default for Shop<CAPACITY, RETRIES> {
    fn default() -> Self {
        Shop { orders: 0, charges: Outbox::new(CAPACITY) }
    }
}

impl<const CAPACITY: usize, const RETRIES: bool> StateMachine for Shop<CAPACITY, RETRIES> {
    type Command = bool;
    type Output = Option<u64>;

    fn apply(&mut self, at: Position, orders: bool) -> Option<u64> {
        match orders {
            true => self.orders += self.charges.push(at, ()).map(|_| 1).ok()?,
            false => self.charges.acknowledge(u64::MAX),
        }
        Some(self.orders)
    }

    fn is_retryable(output: &Option<u64>) -> bool {
        RETRIES && output.is_none()
    }
}

impl<const CAPACITY: usize> Queries for Shop<CAPACITY> {
    type Query = ();
    type Answer = ();

    fn answer(&self, (): ()) {}
}

impl<const CAPACITY: usize> Sharded for Shop<CAPACITY> {
    fn command_key(_: &bool) -> Option<impl AsRef<[u8]>> {
        Some("")
    }

    fn query_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some("")
    }
}

async fn start<const CAPACITY: usize, const RETRIES: bool>(
    data: &Path,
) -> Result<Service<Shop<CAPACITY, RETRIES>>, String> {
    let settings = settings(data, &[("idempotency_key_lifetime", "1h")]);
    Service::builder(Shop::default()).settings(settings).start().await.map_err(|error| error.to_string())
}

async fn replay<const FIRST: bool, const SECOND: bool>(retry: &str, orders: u64) {
    let data = tempfile::tempdir().unwrap();
    serving(
        start::<1, FIRST>(data.path()).await.unwrap().with_client_routes(),
        |_| {},
        |address| {
            let write = |(key, body)| {
                post(address, "/raft/v1/write", &[&format!("idempotency-key: {key}")], body).body
            };
            assert_eq!(
                [(1, "true"), (2, "true"), (3, "false"), (2, "true")].map(write),
                ["1", "null", "1", retry]
            );
        },
    )
    .await;
    let raft = start::<1, SECOND>(data.path()).await.unwrap();
    assert_eq!(raft.write(false).await.unwrap(), Some(orders));
    raft.node().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn adding_or_removing_is_retryable_changes_no_earlier_write() {
    replay::<false, true>("null", 1).await;
    replay::<true, false>("2", 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_initial_state_is_refused_while_a_replica_can_need_it() {
    let data = tempfile::tempdir().unwrap();
    let raft = start::<2, false>(data.path()).await.unwrap();
    // A command would cause a snapshot, which keeps the initial state.
    raft.read(|_| ()).await.unwrap();
    raft.node().shutdown().await;
    let refusal = start::<1, false>(data.path()).await.unwrap_err();
    assert!(refusal.contains("`charges.feed.capacity`"), "{refusal}");
    let with_orders = || {
        Service::builder(Shop::<2> { orders: 7, ..Shop::default() })
            .settings(settings(data.path(), &[]))
            .start()
    };
    assert!(with_orders().await.unwrap_err().to_string().contains("`orders`"));
    // Release 0.1.6 has named its build in the file.
    let fixture = b"\x01BUILD-ID\x82\xa6orders\0\xa7charges\x82\xa4feed\x83\xa8capacity\x02\xa7dropped\0\
                    \xa6events\xdd\0\0\0\0\xa9delivered\0";
    fs::write(data.path().join(".initial-state"), fixture).unwrap();
    assert!(with_orders().await.unwrap_err().to_string().contains("`orders`"));

    let raft = start::<2, false>(data.path()).await.unwrap();
    raft.write(true).await.unwrap();
    raft.node().purge_log().await.unwrap();
    raft.node().shutdown().await;
    let raft = start::<1, false>(data.path()).await.unwrap();
    assert_eq!(raft.write(true).await.unwrap(), Some(2));
    serving(raft, |_| {}, |address| await_notice(address, "initial_state_changed")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_initial_state_of_the_shards_is_reported() {
    let data = tempfile::tempdir().unwrap();
    let settings = settings(data.path(), &[]);
    let builder = ShardedService::<Shop<2>>::builder().shards(2).initial_groups(1);
    let raft = builder.settings(settings.clone()).start().await.unwrap();
    // This write can reach the log before its shard exists.
    raft.write(true).await.unwrap();
    for (_, group) in raft.groups().nodes() {
        await_compaction(&*group).await;
    }
    raft.groups().shutdown().await;
    drop(raft);
    let raft = ShardedService::<Shop<1>>::builder().settings(settings).start().await.unwrap();
    tokio::spawn(raft.clone().serve(|_| {}));
    assert_eq!(raft.write(true).await.unwrap(), Some(2), "the snapshot has kept the capacity");
    let health = || exchange(connect(&raft.settings().address), "GET /raft/v1/groups", &[], "").body;
    eventually(|| health().contains("`charges.feed.capacity`").then_some(()));
    raft.groups().shutdown().await;
}

/// With the capacity 0, it lacks the outbox, like the build before that one.
struct Stored<const CAPACITY: u64>;

impl<const CAPACITY: u64> Stored<CAPACITY> {
    const CHARGES: OutboxTable<()> = OutboxTable::named("charges", CAPACITY);
}

impl<const CAPACITY: u64> Store for Stored<CAPACITY> {
    type Command = ();
    type Output = bool;
    const TABLES: &[&dyn AnyTable] = if CAPACITY > 0 { &[&Self::CHARGES] } else { &[] };

    fn apply(tables: &mut Transaction, at: Position, (): ()) -> StoreResult<bool> {
        Ok(tables.enqueue(Self::CHARGES, at, &())?.is_ok())
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_replica_of_a_store_gets_the_stored_capacity_and_an_unlisted_outbox_is_reported() {
    let (data, empty) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let first = settings(data.path(), &[]);
    let raft = store::builder::<Stored<3>>().settings(first.clone()).start().await.unwrap();
    assert!(raft.write(()).await.unwrap() && raft.write(()).await.unwrap());
    raft.node().shutdown().await;

    let raft = store::builder::<Stored<1>>().settings(first.clone()).start().await.unwrap();
    let members = format!("1={}", first.address);
    let second = settings(empty.path(), &[("node_id", "2"), ("join", "true"), ("members", &members)]);
    let new = store::builder::<Stored<1>>().settings(second.clone()).start().await.unwrap();
    let servers = [&raft, &new].map(|it| tokio::spawn(it.clone().serve(|_| {})));
    await_notice(&first.address, "initial_state_changed");
    raft.read(|_| ()).await.unwrap();
    raft.node().add_learner(second.node_id, second.address).await.unwrap();
    assert_eq!(new.read(|tables| tables.room(Stored::<1>::CHARGES).unwrap()).await.unwrap(), 1);
    for (node, server) in [raft, new].iter().zip(servers) {
        node.node().shutdown().await;
        _ = server.await.unwrap();
    }

    let earlier = store::builder::<Stored<0>>().settings(first).start().await.unwrap();
    serving(earlier, |_| {}, |address| await_notice(address, "2 events in them wait")).await;
}

//! Commands with their own output types, in each kind of service.

use raft_service::{
    BatchStateMachine, Call, Done, ErrorKind, IdempotencyKey, Position, Queries, Service, Sharded,
    ShardedService, StateMachine,
    axum::{Json, Router, routing::post},
    commands,
    generic::{Handle, Kind},
    store,
};
use serde::{Deserialize, Serialize};

use crate::support::{self, Single, connect, exchange, settings};

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Stock {
    count: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct SoldOut;

// ANCHOR: commands
commands! {
    enum Command;
    enum Output;
    fn apply(&mut Stock) -> Output;

    Deliver { count: u64 } -> u64 = deliver;
    Sell { count: u64 } -> Result<(), SoldOut> = sell;
}

fn deliver(stock: &mut Stock, _: Position, Deliver { count }: Deliver) -> u64 {
    stock.count = stock.count.saturating_add(count);
    stock.count
}

fn sell(stock: &mut Stock, _: Position, Sell { count }: Sell) -> Result<(), SoldOut> {
    stock.count = stock.count.checked_sub(count).ok_or(SoldOut)?;
    Ok(())
}

impl StateMachine for Stock {
    type Command = Command;
    type Output = Output;

    fn apply(&mut self, at: Position, command: Command) -> Output {
        command.apply(self, at)
    }
}
// ANCHOR_END: commands

impl Queries for Stock {
    type Query = ();
    type Answer = ();

    fn answer(&self, (): ()) {}
}

impl Sharded for Stock {
    fn command_key(_: &Command) -> Option<impl AsRef<[u8]>> {
        Some("stock")
    }

    fn query_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some("stock")
    }
}

mod stored {
    use raft_service::{
        Position, commands,
        store::{self, AnyTable, Store, StoreResult, Table, Transaction},
    };

    use super::SoldOut;

    store::tables! {
        const COUNT: Table<(), u64> = Table::new("count");
    }

    commands! {
        #[serde(tag = "type")]
        pub(super) enum Command;
        pub(super) enum Output;
        fn apply(&mut Transaction) -> StoreResult<Output>;

        Deliver {
            #[serde(default)]
            count: u64,
        } -> u64 = deliver;
        /// Returns whether there was a row.
        Clear {} -> bool = clear;
        /// Writes before it checks.
        Sell { count: u64 } -> Result<(), SoldOut> = sell;
    }

    fn deliver(tables: &mut Transaction, _: Position, Deliver { count }: Deliver) -> StoreResult<u64> {
        let count: u64 = tables.get(COUNT, &())?.unwrap_or(0) + count;
        tables.insert(COUNT, &(), &count).map(|()| count)
    }

    fn clear(tables: &mut Transaction, _: Position, _: Clear) -> StoreResult<bool> {
        tables.remove(COUNT, &())
    }

    fn sell(tables: &mut Transaction, _: Position, Sell { count }: Sell) -> StoreResult<Result<(), SoldOut>> {
        let stock: u64 = tables.get(COUNT, &())?.unwrap_or(0);
        tables.insert(COUNT, &(), &stock.saturating_sub(count))?;
        Ok(if count <= stock { Ok(()) } else { Err(SoldOut) })
    }

    pub(super) struct Stock;

    impl Store for Stock {
        type Command = Command;
        type Output = Output;
        const TABLES: &[&dyn AnyTable] = TABLES;

        fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<Output> {
            command.apply(tables, at)
        }

        fn is_refusal(output: &Output) -> bool {
            output.is_err()
        }
    }
}

/// `deliver` adds two items to an empty stock.
async fn a_retry_gets_the_first_output<K, M, C>(raft: &Handle<K>, deliver: C)
where
    K: Kind<Machine = M> + 'static,
    M: BatchStateMachine,
    C: Call<M::Output, Output = u64> + Into<M::Command> + Clone + Send + Sync + 'static,
{
    let ((handle, command), address) = ((raft.clone(), deliver.clone()), raft.settings().address.clone());
    let once =
        move |key: IdempotencyKey| async move { handle.call_once(key, "ada", command).await.map(Json) };
    let handle: Handle<K> = raft.clone();
    let plain = move || async move { handle.call(deliver).await.map(Json) };
    tokio::spawn(
        raft.clone().serve_axum(Router::new().route("/once", post(once)).route("/plain", post(plain))),
    );
    let send_all = move || {
        let send = |request, headers: &[&str]| exchange(connect(&address), request, headers, "").body;
        let keyed = [("POST /once", "idempotency-key: 1"), ("POST /plain", "idempotency-key: 2")];
        let keyed = keyed.map(|(request, key)| [(); 2].map(|()| send(request, &[key])));
        (keyed, [(); 2].map(|()| send("POST /plain", &[])))
    };
    let (keyed, unkeyed) = tokio::task::spawn_blocking(send_all).await.unwrap();
    assert_eq!(keyed, [["2", "2"], ["4", "4"]]);
    assert_eq!(unkeyed, ["6", "8"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_command_of_a_state_in_memory_has_its_own_output() {
    let directory = tempfile::tempdir().unwrap();
    let builder = Service::builder(Stock::default()).settings(settings(directory.path(), &[]));
    let raft = builder.start().await.unwrap();
    a_retry_gets_the_first_output(&raft, Deliver { count: 2 }).await;
    assert_eq!(raft.call(Sell { count: 9 }).await.unwrap(), Err(SoldOut));
    assert_eq!(raft.call(Sell { count: 8 }).await.unwrap(), Ok(()));
    raft.node().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_command_of_a_store_has_its_own_output() {
    let directory = tempfile::tempdir().unwrap();
    let builder = store::builder::<stored::Stock>().settings(settings(directory.path(), &[]));
    let raft = builder.start().await.unwrap();
    a_retry_gets_the_first_output(&raft, stored::Deliver { count: 2 }).await;
    for (count, expected) in [(9, Err(SoldOut)), (8, Ok(())), (1, Err(SoldOut))] {
        assert_eq!(raft.call(stored::Sell { count }).await.unwrap(), expected);
    }
    assert!(raft.call(stored::Clear {}).await.unwrap());
    assert!(!raft.call(stored::Clear {}).await.unwrap());
    raft.node().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_command_of_a_shard_has_its_own_output() {
    let directory = tempfile::tempdir().unwrap();
    let builder = ShardedService::<Stock>::builder().shards(4).initial_groups(2);
    let raft = builder.settings(settings(directory.path(), &[])).start().await.unwrap();
    assert_eq!(raft.call(Sell { count: 1 }).await.unwrap(), Err(SoldOut));
    a_retry_gets_the_first_output(&raft, Deliver { count: 2 }).await;
    raft.groups().shutdown().await;
}

#[test]
fn only_an_output_that_is_an_err_counts_as_one() {
    let outputs = [Output::Deliver(0), Output::Sell(Ok(())), Output::Sell(Err(SoldOut))];
    assert_eq!(outputs.map(|it| it.is_err()), [false, false, true]);
}

/// A command of a program that keeps its enums. It takes only an even sum for its output.
struct AddOne;

impl From<AddOne> for support::Command {
    fn from(_: AddOne) -> support::Command {
        support::add("a", 1)
    }
}

impl Call<u64> for AddOne {
    type Output = u64;

    fn take_output(sum: u64) -> Option<u64> {
        sum.is_multiple_of(2).then_some(sum)
    }
}

#[tokio::test]
async fn the_output_of_another_command_is_an_unknown_outcome() {
    let node = Single::start(&[]).await;
    let error = node.raft.call(AddOne).await.unwrap_err();
    assert_eq!((error.kind(), error.done()), (ErrorKind::Unknown, Done::Maybe));
    assert_eq!(node.raft.call(AddOne).await.unwrap(), 2);
}

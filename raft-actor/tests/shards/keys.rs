//! The limits for idempotency keys, with and without shards.

use std::{cell::Cell, time::Duration};

use futures_util::future::join_all;
use raft_actor::{
    Config, NodeId, Sessions, WriteError,
    error::SessionError,
    internal::{KeyRefusal, KeyedRequest},
    runtime::{SharedRuntime, sleep},
};
use raft_actor_testkit::seeds;

use super::{
    bank::{Bank, BankNode, Command},
    cluster::{Cluster, NODES},
};
use crate::support::{simulate, simulate_on_one_machine};

type Written = Result<Result<Result<(), String>, KeyRefusal>, WriteError>;

fn configure(config: &mut Config) {
    *config = Config::default();
    config.idempotency_keys_max = Some(128);
    config.idempotency_key_lifetime = Some(Duration::from_secs(60));
}

fn request(user: u8, number: u64) -> KeyedRequest {
    let key =
        (u128::from(number) << 8 | u128::from(user)).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    KeyedRequest { key: key.to_be_bytes(), user: Some([user; 8]), fingerprint: 0 }
}

/// Adds one to the balance. The receiver's own filter lets every number pass that is higher than the last.
fn credit(numbers: &Cell<u64>) -> Command {
    numbers.set(numbers.get() + 1);
    Command::Credit { account: "a".to_owned(), amount: 1, shard: None, number: numbers.get() }
}

/// Returns how many writes it has intended.
async fn fill_and_retry(
    runtime: &SharedRuntime,
    few: u64,
    write: impl AsyncFn(u64, KeyedRequest) -> Written,
) -> i64 {
    let is_applied = |it: &Written| matches!(it, Ok(Ok(Ok(()))));
    let mut count = 0;
    loop {
        match write(count, request(1, count)).await.unwrap() {
            Err(KeyRefusal { error: SessionError::TooManyKeys, wait: Some(_) }) => break,
            other => assert!(is_applied(&Ok(other))),
        }
        count += 1;
        sleep(runtime, Duration::from_millis(300)).await;
    }
    assert_eq!(count, 112, "the last eighth stays free");
    for number in 0..few {
        assert!(is_applied(&write(number, request(2, number)).await), "a quiet user is served");
    }
    let refusal = write(0, request(2, few)).await.unwrap().unwrap_err();
    assert_eq!(refusal.error, SessionError::TooManyKeys);
    // Late retries through other nodes need no room.
    assert!(join_all((0..count).map(|it| write(it + 1, request(1, it)))).await.iter().all(is_applied));
    sleep(runtime, Duration::from_secs(2)).await;
    let wait = write(0, request(1, count)).await.unwrap().unwrap_err().wait.unwrap();
    sleep(runtime, wait - Duration::from_millis(200)).await;
    assert!(!is_applied(&write(1, request(1, count)).await), "the wait is not too long");
    sleep(runtime, Duration::from_millis(200)).await;
    assert!(is_applied(&write(2, request(1, count)).await), "the wait is long enough");
    (count + few + 1) as i64
}

#[test]
fn a_busy_user_leaves_room_for_a_quiet_one_and_learns_how_long_to_wait() {
    for seed in 0..seeds(3) {
        simulate_on_one_machine(seed, async |runtime| {
            let (mut config, numbers) = (Config::default(), Cell::new(0));
            configure(&mut config);
            let machine = || Sessions::new(Bank::default());
            let cluster =
                raft_actor_testkit::Cluster::start(runtime.clone(), 3, config, machine).await.unwrap();
            cluster.leader().await;
            let node = |number: u64| cluster.node(NodeId(number % 3 + 1));
            let write = async |number, request| node(number).write_keyed(request, credit(&numbers)).await;
            let intended = fill_and_retry(&runtime, 2, write).await;
            let balance = node(0).read(|it| raft_actor::Queries::answer(it.machine(), ())).await;
            assert_eq!(balance, Ok(intended));
            let meters = node(0).meters().await.unwrap();
            assert_eq!((meters.keys_refused, meters.user_keys_refused, meters.keys_percent), (2, 0, 100));
            assert_eq!(meters.user_keys_percent, 0, "no setting limits a user");
            cluster.sleep(Duration::from_secs(61)).await;
            assert_eq!(node(0).meters().await.unwrap().keys_percent, 0);
            cluster.shutdown().await;
        });
    }
}

#[test]
fn the_same_holds_in_a_shard_through_any_node() {
    for seed in 0..seeds(3) {
        simulate(seed, async |simulator| {
            let (cluster, mut nodes, numbers) =
                (Cluster::new(&simulator), Vec::<BankNode>::new(), Cell::new(0));
            cluster.configure(configure);
            for id in NODES {
                nodes.push(cluster.restart_as(id).await);
            }
            cluster.sleep(3000).await;
            let write = async |number: u64, request| {
                nodes[number as usize % nodes.len()].write_keyed(request, credit(&numbers)).await
            };
            let intended = fill_and_retry(&cluster.runtime, 4, write).await;
            assert_eq!(nodes[0].query_all(()).await.unwrap().into_iter().sum::<i64>(), intended);
        });
    }
}

#[test]
fn the_claims_of_a_busy_user_leave_the_reserve_of_a_hot_shard_free() {
    simulate(1, async |simulator| {
        let (cluster, mut nodes) = (Cluster::new(&simulator), Vec::<BankNode>::new());
        cluster.configure(configure);
        for id in NODES {
            nodes.push(cluster.restart_as(id).await);
        }
        cluster.sleep(3000).await;
        let is_applied = async |user, number, account: String| {
            let command = Command::Credit { account, amount: 1, shard: None, number };
            let written = nodes[0].write_keyed(request(user, number), command).await;
            written.unwrap().is_ok()
        };
        for number in 0..1000 {
            is_applied(1, number, if number < 112 { "a".to_owned() } else { number.to_string() }).await;
        }
        assert!(!is_applied(1, 1000, "a".to_owned()).await);
        assert!(is_applied(2, 0, "a".to_owned()).await);
    });
}

#[test]
fn the_keys_of_all_shards_share_the_budget_of_their_node() {
    simulate(1, async |simulator| {
        let (cluster, mut nodes) = (Cluster::new(&simulator), Vec::<BankNode>::new());
        cluster.configure(|config| {
            configure(config);
            config.idempotency_node_keys_max = Some(160);
        });
        for id in NODES {
            nodes.push(cluster.restart_as(id).await);
        }
        cluster.sleep(3000).await;
        let is_applied = async |user: u8, number: u64, account: u64| {
            let command =
                Command::Credit { account: account.to_string(), amount: 1, shard: None, number: number + 1 };
            match nodes[number as usize % nodes.len()]
                .write_keyed(request(user, number), command)
                .await
                .unwrap()
            {
                Ok(output) => output.map(|()| true).unwrap(),
                Err(KeyRefusal { error: SessionError::TooManyKeys, .. }) => false,
                Err(other) => panic!("{other:?}"),
            }
        };
        let mut applied: Vec<u64> = Vec::new();
        for number in 0..300 {
            applied.extend(is_applied(1, number, number).await.then_some(number));
        }
        assert!((40..=160).contains(&applied.len()), "{}", applied.len());
        for number in &applied {
            assert!(is_applied(1, *number, *number).await, "a retry needs no room");
        }
        let total = async || nodes[0].query_all(()).await.unwrap().into_iter().sum::<i64>();
        assert_eq!(total().await, applied.len() as i64);

        cluster.sleep(61_000).await;
        for number in 1000..1025 {
            assert!(is_applied(1, number, 0).await, "the expired keys of idle shards leave the budget");
        }
    });
}

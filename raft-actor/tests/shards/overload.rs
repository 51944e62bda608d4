//! Admission by waiting time in a shard, through nodes with and without a replica of it.

use std::{sync::Arc, time::Duration};

use futures_util::future::{join, join_all};
use raft_actor::{Config, ShardedNode, WriteError, error::SessionError, shards::shard_of};
use raft_actor_testkit::SimRuntime;

use super::cluster::{Cluster, NODES, SHARDS};
use crate::{
    support::simulate,
    waiting_time::{ELSEWHERE, Shop, check_overload, key, offer},
};

const COST: Duration = Duration::from_millis(20);
const TIME: Duration = Duration::from_secs(6);

async fn start(simulator: &Arc<SimRuntime>) -> (Cluster, Vec<ShardedNode<Shop>>) {
    let (cluster, mut nodes) = (Cluster::new(simulator), Vec::new());
    cluster.configure(|config| *config = Config::default());
    for id in NODES {
        nodes.push(cluster.restart_as(id).await);
    }
    cluster.sleep(3000).await;
    (cluster, nodes)
}

#[test]
fn an_overloaded_shard_serves_its_capacity_and_a_refusal_leaves_the_key_unchanged() {
    simulate(1, async |simulator| {
        let (cluster, nodes) = start(&simulator).await;
        let write = async |number: u32, fingerprint: u64, millis: u32| {
            nodes[number as usize % nodes.len()].write_keyed(key(number, fingerprint), millis).await
        };
        assert_ne!(shard_of(b"shop", SHARDS), shard_of(b"elsewhere", SHARDS));
        let early = || 10_000..10_020;
        for number in early() {
            assert_eq!(write(number, 0, 0).await, Ok(Ok(())));
        }
        let load = offer(&simulator, COST / 10, TIME, async |it| write(it, 0, 20).await.map(Result::unwrap));
        let retries = async {
            cluster.sleep(3000).await;
            join_all(early().map(|number| write(number, 0, 0))).await
        };
        let (calls, retries) = join(load, retries).await;
        // A claim and its removal each wait for the 250 ms in the log, if their shard is in the same group.
        let served: u64 =
            check_overload(&calls, WriteError::Overloaded, COST, TIME, Duration::from_millis(750));
        assert_eq!(nodes[0].query(0).await, Ok(served + 20));
        assert!(retries.contains(&Err(WriteError::Overloaded)));
        // These requests go to another shard, so only a claim can refuse them.
        let applied = early().map(|number| (number, true));
        for (number, is_applied) in
            (0..).zip(calls.iter().map(|it| it.result.is_ok())).step_by(7).chain(applied)
        {
            let refusal = write(number, u64::MAX, ELSEWHERE).await.unwrap().err().map(|it| it.error);
            assert_eq!(refusal, is_applied.then_some(SessionError::KeyReused), "{number}");
        }
    });
}

//! The feed, the outbox and `wait_for` of shards that move while nodes crash.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::select;
use raft_actor::{
    Consistency, FeedEvent, NodeId, ReadError, ShardId, ShardedNode,
    runtime::{sleep, timeout},
    shards::{MAP_GROUP, MapChange, shard_of},
};
use raft_actor_testkit::{SimRuntime, seeds};

use super::cluster::{Cluster, NODES, SHARDS, join, leave};
use crate::{
    feed::{Command, Machine, Receiver, send_to},
    support::simulate,
};

struct Test {
    cluster: Cluster,
    nodes: BTreeMap<u64, ShardedNode<Machine>>,
    receiver: Arc<Mutex<Receiver>>,
}

impl Test {
    /// Node 1 has no replica of a data group.
    async fn start(simulator: &SimRuntime) -> Test {
        let mut test =
            Test { cluster: Cluster::new(simulator), nodes: BTreeMap::new(), receiver: Arc::default() };
        test.cluster.configure(|config| config.command_bytes_max = 4096);
        for id in NODES {
            test.restart(id.0).await;
        }
        for change in [join(3, &[2, 3, 4]), leave(1), leave(2)] {
            test.settle().await;
            test.nodes[&1].change(change).await.unwrap();
        }
        test.settle().await;
        test
    }

    async fn restart(&mut self, id: u64) {
        let node = self.cluster.restart_as::<Machine>(NodeId(id)).await;
        node.deliver("hook", Command::Delivered, send_to(&self.receiver));
        self.nodes.insert(id, node);
    }

    async fn settle(&self) {
        for _ in 0..1200 {
            if self.nodes[&1].map().await.is_ok_and(|map| map.is_settled()) {
                return;
            }
            self.cluster.sleep(100).await;
        }
        panic!("the moves do not end");
    }

    /// Repeats a change until the map has it. An earlier attempt may have succeeded.
    async fn change(&self, change: MapChange) {
        for _ in 0..5 {
            if self.nodes[&1].change(change.clone()).await.is_ok() {
                return;
            }
            self.cluster.sleep(1000).await;
        }
    }
}

/// Pushes at least 10,000 events. All shards move in each round, and a node crashes in the middle.
async fn push_under_faults(test: &mut Test, seed: u64) {
    let (mut random, mut pushed, mut group) = (fastrand::Rng::with_seed(seed), 0, 3);
    while pushed < 10_000 {
        group += 1;
        test.change(join(group, if group % 2 == 0 { &[3, 4, 5] } else { &[2, 3, 4] })).await;
        test.change(leave(group - 1)).await;
        let crash_at = random.u32(0..50);
        for write in 0..50 {
            if write == crash_at {
                test.restart(random.u64(2..=5)).await;
            }
            if test.nodes[&1].write(Command::Push(random.u8(..200), 50)).await == Ok(true) {
                pushed += 50;
            }
            test.cluster.sleep(random.u64(..20)).await;
        }
        test.settle().await;
    }
}

#[test]
fn each_event_is_delivered_and_followed_in_order_under_moves_and_crashes() {
    for seed in 1..=seeds(2) {
        simulate(seed, async |simulator| {
            let mut test = Test::start(&simulator).await;
            let node = test.nodes[&1].clone();
            let mut reader = node.follow::<u64>(ShardId(0), None).await.unwrap();
            let mut followed = 0;
            let follow = async {
                loop {
                    let event = reader.next().await.unwrap();
                    followed += 1;
                    assert_eq!((event.shard, event.value), (Some(ShardId(0)), followed));
                }
            };
            let push = async {
                push_under_faults(&mut test, seed).await;
                test.cluster.sleep(20_000).await;
            };
            select(Box::pin(follow), Box::pin(push)).await;

            let mut counts = BTreeMap::new();
            for shard in (0..SHARDS).map(ShardId) {
                counts.insert(
                    Some(shard),
                    node.query_in(shard, Consistency::Linearizable, None).await.unwrap().0,
                );
            }
            let receiver = test.receiver.lock().unwrap();
            assert_eq!((&receiver.counts, &receiver.mistakes), (&counts, &Vec::new()), "seed {seed}");
            assert_eq!(followed, counts[&Some(ShardId(0))], "seed {seed}");
            assert!(receiver.values.len() >= 10_000 && receiver.calls > receiver.values.len() as u64);
        });
    }
}

#[test]
fn many_receivers_that_fail_slowly_delay_a_healthy_shard_only_once() {
    simulate(1, async |simulator| {
        let mut cluster = Cluster::new(&simulator);
        cluster.shards = 512;
        cluster.configure(|config| *config = Default::default());
        let (healthy, delivered) = (shard_of(&[0], 512), Arc::new(Mutex::new(0)));
        let mut nodes = Vec::new();
        for id in NODES {
            let node = cluster.restart_as::<Machine>(id).await;
            nodes.push(node);
        }
        cluster.sleep(15_000).await;
        for (id, node) in NODES.iter().zip(&nodes) {
            let alarms = async || cluster.groups(id.0).status().await[&MAP_GROUP].failing_tasks.len();
            assert_eq!(alarms().await, 1, "nothing delivers yet");
            let (runtime, delivered) = (cluster.runtime.clone(), delivered.clone());
            node.deliver("hook", Command::Delivered, move |event: FeedEvent<u64>| {
                let (runtime, delivered) = (runtime.clone(), delivered.clone());
                async move {
                    if event.shard != Some(healthy) {
                        sleep(&runtime, Duration::from_secs(10)).await;
                        return Err("no connection".into());
                    }
                    *delivered.lock().unwrap() += 1;
                    Ok(())
                }
            });
            assert_eq!(alarms().await, 0);
        }
        for key in (1..=255).filter(|key| shard_of(&[*key], 512) != healthy) {
            assert_eq!(nodes[0].write(Command::Push(key, 1)).await, Ok(true));
        }
        cluster.sleep(35_000).await;
        assert_eq!(nodes[0].write(Command::Push(0, 1)).await, Ok(true));
        cluster.sleep(500).await;
        assert_eq!(*delivered.lock().unwrap(), 1);
    });
}

#[test]
fn a_wait_and_the_time_of_a_shard_survive_its_move() {
    simulate(1, async |simulator| {
        let test = Test::start(&simulator).await;
        let node = &test.nodes[&1];
        let (_, began) = node.query(Some(7)).await.unwrap();
        let mut looks = 0;
        let wait = node.wait_for(Some(7), |(count, time)| {
            looks += 1;
            (count > 0).then_some(time)
        });
        let move_and_write = async {
            test.change(join(4, &[5])).await;
            test.change(leave(3)).await;
            test.settle().await;
            test.cluster.sleep(10_000).await;
            node.write(Command::Push(7, 1)).await.unwrap();
        };
        let both = async { tokio::join!(biased; wait, move_and_write).0 };
        let seen = timeout(&test.cluster.runtime, Duration::from_secs(60), both).await.unwrap().unwrap();
        assert!(seen.since(began) > Duration::from_secs(10));
        assert!(looks <= 3, "an idle shard causes no queries: {looks}");

        test.cluster.sleep(10_000).await;
        let (_, later) = node.query(Some(7)).await.unwrap();
        assert_eq!((later.since(seen).as_millis() + 500) / 1000, 10);
    });
}

#[test]
fn a_panic_in_a_query_is_an_error_on_every_node() {
    simulate(1, async |simulator| {
        let test = Test::start(&simulator).await;
        for node in test.nodes.values() {
            let error = node.query(Some(255)).await.unwrap_err();
            assert!(
                matches!(&error, ReadError::Rejected { reason } if reason.ends_with("panicked: a bug")),
                "{error}"
            );
            assert!(node.query_in(shard_of(&[255], SHARDS), Consistency::Linearizable, None).await.is_ok());
        }
    });
}

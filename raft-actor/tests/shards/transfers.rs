//! Backups while shards send events to each other.

use std::{
    future::pending,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use futures_util::future::{join, select};
use raft_actor::{
    ClusterId, Consistency, FeedEvent, GroupId, NodeId, ReadError, ShardId,
    internal::KeyedRequest,
    message::Message,
    shards::{MapChange, ShardedBackup, shard_of},
};
use raft_actor_testkit::{SimRuntime, seeds};
use tokio::sync::Semaphore;

use super::{
    backups::file_with,
    bank::{BankNode, Command, deliver},
    cluster::{Cluster, NODES, SHARDS},
};
use crate::support::simulate;

/// Returns node 1, which leads no data group.
async fn start(simulator: &SimRuntime, deliver: fn(&BankNode)) -> (Cluster, BankNode) {
    let (cluster, mut nodes) = (Cluster::new(simulator), Vec::new());
    cluster.configure(|config| *config = Default::default());
    for id in NODES {
        nodes.push(cluster.restart_as(id).await);
    }
    nodes.iter().for_each(deliver);
    cluster.sleep(3000).await;
    cluster.elect(1, 2).await;
    cluster.elect(2, 2).await;
    cluster.network.delay(Duration::from_millis(1)..=Duration::from_millis(10));
    (cluster, nodes.remove(0))
}

fn transfer(from: u8, to: u8, amount: u32) -> Command {
    Command::Transfer { account: from.to_string(), to: to.to_string(), amount }
}

async fn total(node: &BankNode) -> i64 {
    node.query_all(()).await.unwrap().into_iter().sum()
}

async fn finish(mut backup: ShardedBackup) -> Result<Vec<u8>, ReadError> {
    let mut file = Vec::new();
    while let Some(piece) = backup.next_piece().await? {
        file.extend(piece);
    }
    Ok(file)
}

async fn begin(node: &BankNode) -> ShardedBackup {
    node.backup(ClusterId(1), Consistency::Linearizable).await.unwrap()
}

/// Returns a backup that has copied some shards, and holds one later transfer.
async fn half_done(cluster: &Cluster, node: &BankNode) -> ShardedBackup {
    let mut backup = begin(node).await;
    backup.next_piece().await.unwrap();
    select(Box::pin(backup.next_piece()), Box::pin(cluster.sleep(80))).await;
    node.write(transfer(1, 2, 5)).await.unwrap().unwrap();
    cluster.sleep(2000).await;
    assert_eq!(total(node).await, -5);
    backup
}

fn restored_total(backup: Vec<u8>) -> i64 {
    simulate(1, async move |simulator| {
        let (cluster, file) = (Cluster::new(&simulator), file_with(&backup));
        cluster.machine(1).members.retain(|id, _| *id == NodeId(1));
        let node = cluster.start_shards(1, |it| it.config(Default::default()).restore(file.path())).await;
        let node: BankNode = node.unwrap();
        deliver(&node);
        cluster.sleep(10_000).await;
        total(&node).await
    })
}

/// Moves a shard, and kills the leader of a data group.
async fn disturb(cluster: &Cluster, node: &BankNode, random: &mut fastrand::Rng) {
    let (shard, to) = (ShardId(random.u32(..SHARDS)), GroupId(random.u32(1..=2)));
    let _ = node.change(MapChange::Move { shard, to }).await;
    cluster.sleep(random.u64(..150)).await;
    if let Some(leader) = node.leader_of(shard).filter(|it| *it != node.id()) {
        cluster.crash(leader);
        cluster.sleep(random.u64(..1500)).await;
        deliver(&cluster.restart_as(leader).await);
    }
}

#[test]
fn each_backup_restores_the_total_under_transfers_leader_kills_and_moves() {
    let mut saved = 0;
    for seed in 1..=seeds(4) {
        let backups = simulate(seed, async move |simulator| {
            let ((cluster, node), mut backups) = (start(&simulator, deliver).await, Vec::new());
            let [mut amounts, mut faults] = [seed, !seed].map(fastrand::Rng::with_seed);
            let load = async {
                loop {
                    let _ = node.write(transfer(amounts.u8(..), amounts.u8(..), amounts.u32(1..1000))).await;
                }
            };
            let save = async {
                for _ in 0..5 {
                    cluster.sleep(500).await;
                    let backup = finish(begin(&node).await);
                    backups.extend(join(backup, disturb(&cluster, &node, &mut faults)).await.0);
                }
            };
            select(Box::pin(load), Box::pin(save)).await;
            backups
        });
        saved += backups.len() as u64;
        backups.into_iter().for_each(|backup| assert_eq!(restored_total(backup), 0, "seed {seed}"));
    }
    println!("{saved} backups have succeeded");
    assert!(saved * 10 >= seeds(4) * 5 * 9);
}

#[test]
fn deliveries_continue_after_a_backup_is_cancelled_loses_its_node_or_stalls() {
    simulate(1, async |simulator| {
        let (cluster, node) = start(&simulator, deliver).await;
        drop(half_done(&cluster, &node).await);
        cluster.sleep(500).await;
        assert_eq!(total(&node).await, 0);

        let stalled = half_done(&cluster, &node).await;
        cluster.sleep(60_000).await;
        assert_eq!(total(&node).await, 0);
        let error = finish(stalled).await.unwrap_err().to_string();
        assert!(error.contains("node 2 has delivered events"), "{error}");

        let _orphan = half_done(&cluster, &node).await;
        let node = cluster.restart_as(NodeId(1)).await;
        cluster.sleep(21_000).await;
        assert_eq!(total(&node).await, 0);
    });
}

#[test]
fn deliveries_continue_on_a_node_that_is_out_of_reach_at_the_end_of_a_backup() {
    simulate(1, async |simulator| {
        let (cluster, node) = start(&simulator, deliver).await;
        let backup = half_done(&cluster, &node).await;
        cluster.network.cut(NodeId(1), NodeId(2));
        drop(backup);
        cluster.sleep(3000).await;
        cluster.network.repair(NodeId(1), NodeId(2));
        cluster.sleep(4000).await;
        assert_eq!(total(&node).await, 0);
    });
}

#[test]
fn an_event_that_arrives_during_a_backup_stays_in_its_outbox() {
    static ARRIVALS: Semaphore = Semaphore::const_new(0);
    simulate(1, async |simulator| {
        let slow = |node: &BankNode| {
            let send = |_: FeedEvent<(String, u32)>| async { Ok(ARRIVALS.acquire().await.map(drop)?) };
            node.deliver_outbox("credits", send);
        };
        let (cluster, node) = start(&simulator, slow).await;
        let waiting = async || {
            cluster.sleep(3000).await;
            let groups = cluster.groups(2).status().await;
            groups.values().flat_map(|it| it.outboxes.values()).map(|it| it.waiting).sum::<u64>()
        };
        node.write(transfer(1, 2, 0)).await.unwrap().unwrap();
        assert_eq!(waiting().await, 1);
        let backup = half_done(&cluster, &node).await;
        ARRIVALS.add_permits(1);
        assert_eq!(waiting().await, 2);
        finish(backup).await.unwrap();
        assert_eq!(waiting().await, 0);
    });
}

#[test]
fn shards_share_the_concurrency_and_a_backup_holds_all_of_it() {
    static STARTED: AtomicUsize = AtomicUsize::new(0);
    static ARRIVALS: Semaphore = Semaphore::const_new(0);
    simulate(1, async |simulator| {
        let slow = |node: &BankNode| {
            node.deliver_outbox_concurrently("credits", 4, |_: FeedEvent<(String, u32)>| async {
                STARTED.fetch_add(1, Ordering::Relaxed);
                Ok(ARRIVALS.acquire().await.map(drop)?)
            });
        };
        let (cluster, node) = start(&simulator, slow).await;
        let started_and_waiting = async || {
            cluster.sleep(3000).await;
            let groups = cluster.groups(2).status().await;
            let waiting = groups.values().flat_map(|it| it.outboxes.values()).map(|it| it.waiting);
            (STARTED.load(Ordering::Relaxed), waiting.sum::<u64>())
        };
        let shard = |account: u8| shard_of(account.to_string().as_bytes(), SHARDS);
        let other = (2..).find(|it| shard(*it) != shard(1)).unwrap();
        let backup = half_done(&cluster, &node).await;
        for account in [[1; 5], [other; 5]].concat() {
            node.write(transfer(account, 2, 0)).await.unwrap().unwrap();
        }
        assert_eq!(started_and_waiting().await, (0, 11));
        finish(backup).await.unwrap();
        assert_eq!(started_and_waiting().await, (2 + 3, 11));

        let mut backup = begin(&node).await;
        backup.next_piece().await.unwrap();
        select(Box::pin(backup.next_piece()), Box::pin(cluster.sleep(80))).await;
        ARRIVALS.add_permits(11);
        assert_eq!(started_and_waiting().await, (2 + 3, 11));
        finish(backup).await.unwrap();
        assert_eq!(started_and_waiting().await, (11, 0));
    });
}

#[test]
fn a_backup_fails_if_a_leader_misses_the_hold() {
    simulate(1, async |simulator| {
        let (cluster, node) = start(&simulator, deliver).await;
        let backup = half_done(&cluster, &node).await;
        cluster.intercept(2, |message| {
            if let Message::ShardRequest(request) = message {
                request.id = 0;
            }
        });
        let error = finish(backup).await.unwrap_err().to_string();
        assert!(error.contains("no leader of group"), "{error}");
    });
}

#[test]
fn a_backup_waits_neither_for_a_receiver_that_hangs_nor_for_a_dead_follower() {
    simulate(1, async |simulator| {
        let hang = |node: &BankNode| node.deliver_outbox("credits", |_: FeedEvent<(String, u32)>| pending());
        let (cluster, node) = start(&simulator, hang).await;
        node.write(transfer(1, 2, 5)).await.unwrap().unwrap();
        cluster.crash(NodeId(5));
        let began = cluster.runtime.now();
        finish(begin(&node).await).await.unwrap();
        assert!(cluster.runtime.now().since(began) < Duration::from_secs(3));
    });
}

#[test]
fn a_user_can_have_more_than_a_thousand_keys_in_one_shard() {
    simulate(1, async |simulator| {
        let (_cluster, node) = start(&simulator, deliver).await;
        for key in 0..1010_u128 {
            let request = KeyedRequest { key: key.to_le_bytes(), user: Some([1; 8]), fingerprint: 0 };
            assert!(matches!(node.write_keyed(request, transfer(1, 1, 0)).await, Ok(Ok(_))));
        }
    });
}

#[test]
fn a_backup_holds_nothing_without_its_setting_or_while_it_waits_for_a_leader() {
    for holds in [false, true] {
        simulate(1, async |simulator| {
            let (cluster, _) = start(&simulator, deliver).await;
            cluster.configure(|config| config.backup_holds_outboxes = holds);
            let node: BankNode = cluster.restart_as(NodeId(1)).await;
            cluster.sleep(3000).await;
            cluster.intercept(1, |message| {
                if let Message::ShardReply(reply) = message {
                    reply.id = 0;
                }
            });
            let transfer = async {
                cluster.sleep(2000).await;
                node.write(transfer(1, 2, 5)).await.unwrap().unwrap();
                cluster.sleep(2000).await;
                total(&node).await
            };
            let (saved, total) = join(finish(begin(&node).await), transfer).await;
            assert_eq!((saved.is_err(), total), (holds, 0));
        });
    }
}

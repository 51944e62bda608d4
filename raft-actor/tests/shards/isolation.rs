//! A replica or a group that is stuck delays neither moves nor the other groups.

use futures_util::future::{join as both, join_all};
use raft_actor::{
    GroupId, NodeId, ReadError, ShardId, ShardedNode, WriteError, message::Message, shards::MapChange,
};

use super::{
    cluster::{Cluster, join},
    releases::{Counter, V1, add_group, key_in, lose, move_to, restart, start},
};
use crate::support::simulate;

type Node = ShardedNode<Counter<V1>>;

fn increment(shard: u32) -> V1 {
    V1 { key: key_in(shard) }
}

/// Starts the groups 3 and 4, with shard 0 in group 3. Returns node 5, and a shard of group 4.
async fn start_with(cluster: &Cluster, group_3: &[u64], group_4: &[u64]) -> (Node, u32) {
    let node: Node = start(cluster, group_3).await;
    add_group(cluster, &node, join(4, group_4), 3).await;
    let other = node.map().await.unwrap().placements().find(|(_, it)| it.group == GroupId(4)).unwrap().0;
    (node, other.0)
}

#[test]
fn a_shard_moves_without_forward_writes() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        cluster.configure(|config| config.forward_writes = false);
        let (node, _) = start_with(&cluster, &[1, 2, 3], &[1, 2, 3]).await;
        for (group, leader) in [(0, 1), (3, 2), (4, 3)] {
            cluster.elect(group, leader).await;
        }
        assert_eq!(move_to(&cluster, &node, 4).await, 4);
        let follower: Node = restart(&cluster, &[1]).await;
        assert_eq!(
            follower.write(increment(0)).await,
            Err(WriteError::NotLeader { leader: Some(NodeId(3)) })
        );
    });
}

#[test]
fn one_stuck_follower_does_not_keep_a_shard_frozen() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let (node, _) = start_with(&cluster, &[1, 2, 3], &[1, 2, 3]).await;
        cluster.elect(3, 1).await;
        cluster.elect(4, 3).await;
        *cluster.machines[&NodeId(3)].hanging_log.lock().unwrap() = Some(GroupId(3));
        assert_eq!(node.write(increment(0)).await, Ok(1));
        assert_eq!(move_to(&cluster, &node, 4).await, 4);
        assert_eq!(node.write(increment(0)).await, Ok(2));
    });
}

#[test]
fn a_move_from_a_group_without_a_leader_does_not_delay_other_moves() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let (node, _) = start_with(&cluster, &[1, 4], &[2]).await;
        add_group(&cluster, &node, join(5, &[1]), 3).await;
        let map = node.map().await.unwrap();
        let other = map.placements().find(|(_, it)| it.group == GroupId(4)).unwrap().0;
        cluster.crash(NodeId(4));
        cluster.sleep(3000).await;
        for shard in [ShardId(0), other] {
            node.change(MapChange::Move { shard, to: GroupId(5) }).await.unwrap();
        }
        cluster.sleep(2000).await;
        let shards = node.map().await.unwrap().shards;
        assert_eq!((shards[0].group, shards[other.0 as usize].group), (GroupId(3), GroupId(5)));
    });
}

#[test]
fn a_group_without_a_quorum_does_not_block_other_shards() {
    // Node 1 runs both groups. Node 5 runs none, and forwards its requests to node 1.
    for (id, count_max, bytes_max) in [(1, 100, 1 << 20), (5, 100, 1 << 20), (1, 1000, 1000), (5, 1000, 1000)]
    {
        simulate(1, async |simulator| {
            let cluster = Cluster::new(&simulator);
            cluster.configure(|config| {
                (config.pending_writes_max, config.pending_reads_max) = (count_max, 100);
                config.pending_write_bytes_max = bytes_max;
            });
            let (_, healthy) = start_with(&cluster, &[1, 4], &[1]).await;
            let node: Node = restart(&cluster, &[id]).await;
            cluster.crash(NodeId(4));
            cluster.sleep(3000).await;
            let writes = join_all((0..200).map(|_| node.write(increment(0))));
            let reads = join_all((0..200).map(|_| node.query(key_in(0))));
            let others = async {
                cluster.sleep(1000).await;
                let writes = join_all((0..5).map(|_| node.write(increment(healthy)))).await;
                (writes.iter().all(Result::is_ok), node.query(key_in(healthy)).await)
            };
            let ((writes, reads), others) = both(both(writes, reads), others).await;
            assert!(
                writes.contains(&Err(WriteError::Overloaded)) && reads.contains(&Err(ReadError::Overloaded))
            );
            assert_eq!(others, (true, Ok(5)), "node {id}, {count_max} writes, {bytes_max} bytes");
        });
    }
}

#[test]
fn a_frozen_shard_does_not_wait_for_a_silent_member() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let (node, _) = start_with(&cluster, &[1, 2, 3], &[4]).await;
        cluster.elect(3, 1).await;
        // Node 4 learns the leader, and tries it first.
        let target: Node = restart(&cluster, &[4]).await;
        assert_eq!(target.write(increment(0)).await, Ok(1));
        cluster.intercept(1, |message| {
            if let Message::ShardRequest(_) = message {
                lose(message);
            }
        });
        assert_eq!(move_to(&cluster, &node, 4).await, 4);
    });
}

//! A node outside of a group forwards a command to a member that has another release, is slow, or freezes.

use std::time::Duration;

use futures_util::future::join;
use raft_actor::{
    GroupId, NodeId, ShardId, WriteError,
    message::Message,
    runtime::timeout,
    shards::{MapChange, shard_of},
};

use super::{
    cluster::{self, Cluster, SHARDS},
    counters::Command::Increment,
    releases::{Counter, V1, V2, key_in, restart, start},
};
use crate::support::simulate;

const NOT_YET: Result<u64, WriteError> = Err(WriteError::NotYet { version: 2, in_force: 1 });

fn with_limit(limit: Option<u64>) -> V2 {
    V2 { key: 0, limit }
}

#[test]
fn a_forwarded_command_keeps_its_new_field() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        start::<Counter<V1>>(&cluster, &[1]).await;
        let new = restart::<Counter<V2>>(&cluster, &[4]).await;
        assert_eq!(new.write(with_limit(Some(0))).await, NOT_YET);
        assert_eq!(new.write(with_limit(None)).await, Ok(1));
        restart::<Counter<V2>>(&cluster, &[1, 2, 3, 5]).await;
        assert_eq!(new.write(with_limit(Some(1))).await, Ok(1));
    });
}

#[test]
fn a_forwarded_command_uses_the_encoding_of_the_application() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let old = start::<Counter<V1>>(&cluster, &[1]).await;
        restart::<Counter<V2>>(&cluster, &[1]).await;
        assert_eq!(old.write(V1 { key: 0 }).await, Ok(1));
    });
}

#[test]
fn a_member_that_was_downgraded_leaves_a_new_command_to_the_others() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let new = start::<Counter<V2>>(&cluster, &[1, 2, 3]).await;
        assert_eq!(new.write(with_limit(Some(1))).await, Ok(1));
        // The node tries the last known leader first.
        let leader = new.leader_of(shard_of(&[0], SHARDS)).unwrap();
        restart::<Counter<V1>>(&cluster, &[leader.0]).await;
        assert_eq!(new.write(with_limit(Some(1))).await, Ok(1));
    });
}

#[test]
fn a_reply_with_trailing_bytes_is_rejected() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let node = start::<Counter<V1>>(&cluster, &[1]).await;
        cluster.intercept(5, |message| {
            if let Message::ShardReply(reply) = message {
                reply.body = [&reply.body[..], &[0]].concat().into();
            }
        });
        cluster.sleep(1000).await;
        assert_eq!(node.write(V1 { key: 0 }).await, Err(WriteError::Unknown));
    });
}

/// Returns the leader of shard 0, and a node outside of its group that has forwarded one write to it.
async fn leader_and_outsider(cluster: &Cluster) -> (NodeId, NodeId) {
    cluster.change(cluster::join(3, &[1, 2, 3])).await;
    cluster.change(MapChange::Move { shard: ShardId(0), to: GroupId(3) }).await;
    cluster.sleep(5000).await;
    let ((leader, _), outsider) = (cluster.leader(GroupId(3)).await.unwrap(), NodeId(5));
    assert_eq!(cluster.node(outsider.0).write(Increment(key_in(0))).await, Ok(1));
    (leader.id, outsider)
}

#[test]
fn forwarded_requests_leave_a_frozen_leader_once_it_has_a_successor() {
    simulate(1, async |simulator| {
        let (cluster, key) = (Cluster::start(&simulator).await, key_in(0));
        let (leader, outsider) = leader_and_outsider(&cluster).await;
        let node = cluster.node(outsider.0);
        cluster.machines[&leader].tasks.pause();
        let calls = async {
            let (written, read) = join(node.write(Increment(key)), node.query(Some(key))).await;
            (written, read.map(|it| it.value(key)), node.write(Increment(key)).await)
        };
        let results = timeout(&cluster.runtime, Duration::from_millis(700), calls).await;
        assert_eq!(results, Some((Err(WriteError::Unknown), Ok(1), Ok(2))));
    });
}

#[test]
fn a_forwarded_write_waits_for_a_slow_leader() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        let (leader, outsider) = leader_and_outsider(&cluster).await;
        cluster.network.slow(leader, outsider, Duration::from_secs(4));
        assert_eq!(cluster.node(outsider.0).write(Increment(key_in(0))).await, Ok(2));
    });
}

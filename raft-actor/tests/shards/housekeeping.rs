//! Snapshots and digests of large groups, beside requests and moves.

use std::{cell::Cell, time::Duration};

use futures_util::future::{join, join_all};
use raft_actor::{
    GroupId, MembershipChange, Position, Queries, SerdeMachine, Sharded, ShardedNode, StateMachine,
    runtime::timeout,
    sessions::SessionCommand,
    shards::{MapChange, shard_of},
};
use raft_actor_testkit::SimRuntime;
use serde::{Deserialize, Serialize};

use super::cluster::{Cluster, NODES, SHARDS};
use crate::{housekeeping::PAUSE, support::simulate};

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Text<const CLONES: bool>(String);

impl<const CLONES: bool> StateMachine for Text<CLONES> {
    /// A key, and the bytes by which its shard grows.
    type Command = (u8, usize);
    type Output = ();

    fn apply(&mut self, _: Position, (_, bytes): (u8, usize)) {
        self.0 += &"x".repeat(bytes);
    }

    fn clone_for_snapshot(&self) -> Option<Self> {
        CLONES.then(|| self.clone())
    }
}

impl<const CLONES: bool> Queries for Text<CLONES> {
    type Query = ();
    type Answer = usize;

    fn answer(&self, (): ()) -> usize {
        self.0.len()
    }
}

impl<const CLONES: bool> Sharded for Text<CLONES> {
    fn command_key(command: &(u8, usize)) -> Option<impl AsRef<[u8]>> {
        Some([command.0])
    }

    fn query_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some([0])
    }
}

type Nodes<const CLONES: bool> = Vec<ShardedNode<SerdeMachine<Text<CLONES>>>>;

/// Also returns the group with the large shard.
async fn start<const CLONES: bool>(simulator: &SimRuntime) -> (Cluster, Nodes<CLONES>, GroupId) {
    start_with_voters(simulator, 0).await
}

async fn start_with_voters<const CLONES: bool>(
    simulator: &SimRuntime,
    voters: u64,
) -> (Cluster, Nodes<CLONES>, GroupId) {
    let cluster = Cluster::new(simulator);
    cluster.slow_down_housekeeping();
    cluster.network.delay(Duration::from_millis(1)..=Duration::from_millis(5));
    cluster.configure(|config| {
        (config.large_state_bytes, config.digest_interval) = (3000, Duration::ZERO);
        (config.snapshot_entries, config.trailing_entries) = (10_000, 1000);
        (config.voters, config.self_repair) = (voters, voters > 0);
    });
    let nodes: Nodes<CLONES> = join_all(NODES.map(async |id| cluster.restart_as(id).await)).await;
    cluster.sleep(5000).await;
    nodes[0].write((0, 20_000)).await.unwrap();
    let group = nodes[0].map().await.unwrap().shards[shard_of(&[0], SHARDS).0 as usize].group;
    (cluster, nodes, group)
}

/// Returns the replicas that have not paused, and those that have.
async fn snapshots_under_load<const CLONES: bool>(simulator: &SimRuntime) -> (usize, usize) {
    let (cluster, nodes, group) = start::<CLONES>(simulator).await;
    let is_done = Cell::new(false);
    let clients = nodes.iter().map(async |node| {
        while !is_done.get() {
            let requests = async {
                node.write((0, 0)).await.unwrap();
                node.write_to(shard_of(&[0], SHARDS), SessionCommand::Open(Default::default()))
                    .await
                    .unwrap();
                assert_eq!(node.query(()).await, Ok(20_000));
            };
            timeout(&cluster.runtime, PAUSE / 3, requests).await.expect("no request waits for a pause");
            cluster.sleep(1000).await;
        }
    });
    let snapshots = async {
        cluster.sleep(500).await;
        let replicas = NODES.iter().filter_map(|id| cluster.groups(id.0).nodes().remove(&group));
        let taken = join_all(replicas.map(async |replica| replica.snapshot().await.unwrap())).await;
        is_done.set(true);
        taken.len()
    };
    let replicas = join(snapshots, join_all(clients)).await.0;
    let pauses = cluster.pauses.lock().unwrap().len();
    (replicas - pauses, pauses)
}

#[test]
fn the_leader_answers_for_a_replica_in_its_turn() {
    simulate(1, async |simulator| assert_eq!(snapshots_under_load::<false>(&simulator).await, (0, 5)));
}

#[test]
fn a_busy_replica_answers_a_query_itself_if_the_leader_is_gone() {
    simulate(1, async |simulator| {
        let (cluster, nodes, group) = start::<false>(&simulator).await;
        let leader = cluster.groups(1).nodes()[&group].status().await.leader.unwrap();
        let node = nodes.iter().find(|node| node.id() != leader).unwrap();
        timeout(&cluster.runtime, PAUSE / 3, cluster.groups(node.id().0).nodes()[&group].snapshot()).await;
        cluster.machines[&leader].tasks.pause();
        assert_eq!(timeout(&cluster.runtime, PAUSE, node.query(())).await, Some(Ok(20_000)));
    });
}

/// Each new leader would measure `voter_timeout` again.
#[test]
fn a_silent_learner_keeps_the_leader_in_place_if_it_can_get_a_successor() {
    for (voters, transfers) in [(0, 1), (3, 0)] {
        simulate(1, async |simulator| {
            let (cluster, _nodes, group) = start_with_voters::<false>(&simulator, voters).await;
            let id = cluster.groups(1).nodes()[&group].status().await.leader.unwrap();
            let leader = cluster.groups(id.0).nodes()[&group].clone();
            let learner = NODES.into_iter().find(|node| *node != id).unwrap();
            leader.change_membership(MembershipChange::new().demote(learner)).await.unwrap();
            cluster.crash(learner);
            cluster.sleep(30_000).await;
            leader.snapshot().await.unwrap();
            assert_eq!(leader.meters().await.unwrap().planned_transfers, transfers);
        });
    }
}

#[test]
fn shards_that_are_cheap_to_clone_need_no_turns() {
    simulate(1, async |simulator| assert_eq!(snapshots_under_load::<true>(&simulator).await, (5, 0)));
}

#[test]
fn the_turn_of_a_leader_waits_until_a_frozen_shard_has_arrived() {
    simulate(1, async |simulator| {
        let (cluster, nodes, from) = start::<false>(&simulator).await;
        let (shard, to) = (shard_of(&[0], SHARDS), GroupId(3 - from.0));
        let map = nodes[0].map().await.unwrap();
        let key = (0..255).find(|key| map.shards[shard_of(&[*key], SHARDS).0 as usize].group == to).unwrap();
        nodes[0].write((key, 5000)).await.unwrap();
        let replica = |id: u64| cluster.groups(id).nodes()[&to].clone();
        let member = replica(map.groups[&to].members.first().unwrap().0);
        let leader = replica(member.status().await.leader.unwrap().0);
        nodes[0].change(MapChange::Move { shard, to }).await.unwrap();
        cluster.sleep(300).await;
        assert!(!nodes[0].map().await.unwrap().is_settled());
        assert!(leader.snapshot().await.unwrap().size_bytes > 25_000);
        assert_eq!(leader.meters().await.unwrap().planned_transfers, 1);
    });
}

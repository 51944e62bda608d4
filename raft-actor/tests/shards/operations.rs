//! Groups join and leave, their members change, and mistakes are rejected.

use std::{cell::Cell, collections::BTreeMap, time::Duration};

use futures_util::future::{self, join_all};
use raft_actor::{
    ClientConfig, ClientError, Consistency, GroupId, MembershipChange, NodeId, ReadError, ShardId,
    ShutdownOutcome, WriteError,
    entry::{Entry, LogWrite, Payload},
    runtime::Runtime,
    sessions::{SessionCommand, SessionLimits},
    shards::{MAP_GROUP, MapChange, ShardMap, shard_of},
    status::Cause,
    storage::GroupStorage,
    types::{HardState, LogId, LogIndex, Term},
};
use raft_actor_testkit::{
    Network,
    simulation::{Disk, DiskFault},
};

use super::{
    cluster::{Cluster, NODES, SHARDS, join, leave},
    counters::Command::{Increment, WithoutKey},
    lost_entries::health,
};
use crate::support::simulate;

/// Returns the number of shards in each group, and the number of moves so far.
fn spread(map: &ShardMap) -> (Vec<(u32, u32)>, u64) {
    let mut counts = BTreeMap::new();
    map.shards.iter().for_each(|shard| *counts.entry(shard.group.0).or_default() += 1);
    (counts.into_iter().collect(), map.shards.iter().map(|shard| shard.generation - 1).sum())
}

/// Moves all shards into group 3, which runs on these nodes.
async fn concentrate(cluster: &Cluster, members: &[u64]) {
    for change in [join(3, members), leave(1), leave(2)] {
        cluster.change(change).await;
    }
}

#[test]
fn joining_and_leaving_move_as_few_shards_as_possible() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        assert_eq!(spread(&cluster.change(join(3, &[])).await), (vec![(1, 3), (2, 3), (3, 2)], 2));
        assert_eq!(spread(&cluster.change(join(4, &[])).await), (vec![(1, 2), (2, 2), (3, 2), (4, 2)], 4));
        assert_eq!(spread(&cluster.change(leave(1)).await), (vec![(2, 3), (3, 3), (4, 2)], 6));
        for repeated in [leave(1), join(4, &[]), MapChange::Balance] {
            assert_eq!(spread(&cluster.change(repeated).await).1, 6);
        }
    });
}

#[test]
fn a_group_that_has_left_is_deleted_even_on_a_node_that_was_down() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        cluster.sleep(1000).await;
        cluster.crash(NodeId(5));
        cluster.sleep(2000).await;
        cluster.change(leave(1)).await;
        cluster.restart(NodeId(5)).await;
        cluster.sleep(5000).await;
        for (id, machine) in &cluster.machines {
            let groups = cluster.groups(id.0);
            assert!(groups.status().await.keys().eq(&[GroupId(0), GroupId(2)]));
            assert!(machine.disks.lock().unwrap().keys().eq(&[GroupId(0), GroupId(2)]));
            assert_eq!(groups.shutdown().await, ShutdownOutcome::Clean);
        }
    });
}

#[test]
fn nodes_forward_requests_even_while_the_map_has_no_majority() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        concentrate(&cluster, &[2]).await;
        [3, 4, 5].into_iter().for_each(|id| cluster.crash(NodeId(id)));
        cluster.sleep(3000).await;
        assert!(cluster.node(1).map().await.is_err());
        assert_eq!(cluster.node(1).write(Increment(7)).await, Ok(1));
        assert_eq!(cluster.node(1).query(Some(7)).await.unwrap().value(7), 1);
        assert_eq!(cluster.node(1).leader_of(ShardId(0)), Some(NodeId(2)));
    });
}

#[test]
fn a_rolling_restart_fails_no_request_that_another_node_forwards() {
    simulate(2, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        concentrate(&cluster, &[2, 3, 4]).await;
        cluster.network.delay(Duration::from_millis(2)..=Duration::from_millis(10));
        let is_over = Cell::new(false);
        let clients = (0..6).map(async |key| {
            let mut count = 0;
            while !is_over.get() {
                count += 1;
                assert_eq!(cluster.node(1).write(Increment(key)).await, Ok(count));
                assert_eq!(cluster.node(1).query(Some(key)).await.unwrap().value(key), count);
            }
        });
        let restarts = async {
            for id in [2, 3, 4, 2, 3, 4] {
                cluster.sleep(1000).await;
                assert_eq!(cluster.groups(id).shutdown().await, ShutdownOutcome::Clean);
                cluster.restart(NodeId(id)).await;
            }
            is_over.set(true);
        };
        future::join(join_all(clients), restarts).await;
    });
}

#[test]
fn a_node_that_stops_knows_the_outcome_of_each_write_of_its_own_clients() {
    simulate(2, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        concentrate(&cluster, &[2, 3, 4]).await;
        cluster.network.delay(Duration::from_millis(2)..=Duration::from_millis(10));
        // Node 1 forwards every write, and node 2 those that its stopped replica refuses.
        for id in [1, 2] {
            let (node, groups, cluster) = (&cluster.node(id), cluster.groups(id), &cluster);
            let clients = (0..6).map(async |key| {
                loop {
                    if let Err(error) = node.write(Increment(key)).await {
                        return assert_eq!(error, WriteError::Stopped);
                    }
                }
            });
            let stop = async {
                cluster.sleep(1000).await;
                assert_eq!(groups.shutdown().await, ShutdownOutcome::Clean);
            };
            future::join(join_all(clients), stop).await;
        }
    });
}

#[test]
fn a_node_that_stops_finishes_a_forwarded_write_that_is_slow_to_apply() {
    simulate(2, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        concentrate(&cluster, &[2, 3, 4]).await;
        cluster.sleep(2000).await;
        cluster.elect(3, 2).await;
        assert_eq!(cluster.node(1).write(Increment(0)).await, Ok(1));
        let (machine, slow) = (&cluster.tasks(2), Duration::from_millis(2000));
        machine.set_work_time(slow..=slow);
        let write = async { cluster.node(1).write(Increment(0)).await };
        let stop = async {
            cluster.sleep(100).await;
            machine.set_work_time(Duration::ZERO..=Duration::ZERO);
            cluster.groups(2).shutdown().await
        };
        assert_eq!(future::join(write, stop).await, (Ok(2), ShutdownOutcome::Clean));
    });
}

#[test]
fn a_node_starts_and_stops_a_group_when_the_members_change() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        concentrate(&cluster, &[2]).await;
        assert_eq!(cluster.node(1).write(Increment(7)).await, Ok(1));
        let replica = cluster.groups(2).nodes()[&GroupId(3)].clone();
        let add = MembershipChange::new().add_learner(NodeId(4), Network::address(NodeId(4)));
        for change in [add, MembershipChange::new().promote(NodeId(4)).remove(NodeId(2))] {
            replica.change_membership(change).await.unwrap();
            cluster.sleep(3000).await;
        }
        assert!(replica.has_stopped());
        assert_eq!(cluster.node(2).write(Increment(7)).await, Ok(2));
    });
}

#[test]
fn a_duplicated_request_from_another_node_is_applied_once() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        concentrate(&cluster, &[2]).await;
        cluster.network.duplicate(1.0);
        assert_eq!(cluster.node(1).write(Increment(7)).await, Ok(1));
        cluster.sleep(2000).await;
        assert_eq!(cluster.node(1).query(Some(7)).await.unwrap().value(7), 1);
    });
}

#[test]
fn a_node_with_an_empty_disk_is_rejected_until_it_is_added_again() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        concentrate(&cluster, &[1, 2, 3]).await;
        assert_eq!(cluster.node(1).write(Increment(7)).await, Ok(1));
        cluster.sleep(2000).await;
        cluster.lose_disk(NodeId(3)).await;
        assert!(cluster.node(3).query(Some(7)).await.is_err());
        cluster.add_again(NodeId(3), &[GroupId(3)]).await;
        cluster.crash(NodeId(2));
        cluster.sleep(3000).await;
        assert_eq!(cluster.node(3).write(Increment(7)).await, Ok(2));
    });
}

#[test]
fn a_replica_with_an_empty_log_does_not_empty_its_group_in_the_map() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        let mut log = cluster.machines[&NodeId(3)].open(GroupId(3)).unwrap().log;
        let hard_state = Some(HardState { term: Term(2), ..HardState::default() });
        log.write(&[LogWrite { hard_state, ..LogWrite::default() }]).await.unwrap();
        [4, 5].into_iter().for_each(|id| cluster.crash(NodeId(id)));
        cluster.sleep(3000).await;
        cluster.node(1).change(join(3, &[3, 4, 5])).await.unwrap();
        cluster.sleep(3000).await;
        assert_eq!(cluster.node(1).map().await.unwrap().groups[&GroupId(3)].members.len(), 3);
    });
}

/// Restarts the cluster with a map that release 9cbe1214 can store.
async fn erase_members_of_group_3(cluster: &Cluster) {
    NODES.into_iter().for_each(|id| cluster.crash(id));
    for machine in cluster.machines.values() {
        let mut log = machine.open(MAP_GROUP).unwrap().log;
        let last = log.recover().await.unwrap().last();
        // `MapCommand::Members` for group 3, without members, at index 0.
        let report = Payload::Command(vec![3, 3, 0, 0].into());
        let entries = vec![Entry::new(LogId::new(last.term, last.index.next()), report)].into();
        log.write(&[LogWrite { entries, ..LogWrite::default() }]).await.unwrap();
    }
    for id in NODES {
        cluster.restart(id).await;
    }
    cluster.sleep(10_000).await;
}

#[test]
fn a_group_that_has_lost_its_members_in_the_map_before_its_first_election_starts() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        cluster.sleep(3000).await;
        cluster.node(1).change(join(3, &[2, 3, 4])).await.unwrap();
        cluster.sleep(150).await;
        assert!(cluster.leader(GroupId(3)).await.is_none());
        erase_members_of_group_3(&cluster).await;
        assert_eq!(cluster.settled().await.groups[&GroupId(3)].members, [2, 3, 4].map(NodeId).into());
    });
}

#[test]
fn a_group_that_has_no_members_in_the_map_returns_with_its_data() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        concentrate(&cluster, &[2, 3, 4]).await;
        assert_eq!(cluster.node(1).write(Increment(7)).await, Ok(1));
        cluster.sleep(3000).await;
        let before = cluster.settled().await;
        erase_members_of_group_3(&cluster).await;
        assert_eq!(cluster.node(1).write(Increment(7)).await, Ok(2));
        let group = &cluster.settled().await.groups[&GroupId(3)];
        assert_eq!(group.members, before.groups[&GroupId(3)].members);
        assert!(group.members_index > Some(LogIndex(0)), "the group has reported its members");
        assert!(cluster.groups(1).nodes().keys().eq(&[MAP_GROUP]));
    });
}

#[test]
fn a_node_keeps_its_other_groups_and_fails_health_if_a_group_cannot_start() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        let disks = &cluster.machines[&NodeId(5)].disks;
        disks.lock().unwrap().entry(GroupId(3)).or_default().inject(DiskFault::Full, 0);
        cluster.change(join(3, &[])).await;
        cluster.sleep(5000).await;
        let problems = health(&cluster).await.groups.into_values().flat_map(|it| it.problems);
        assert_eq!(Vec::from_iter(problems), [(NodeId(5), Cause::Failed)]);
        cluster.restart(NodeId(5)).await;
        cluster.sleep(30_000).await;
        assert!(health(&cluster).await.is_healthy());
    });
}

#[test]
fn without_self_repair_a_node_stops_if_a_group_cannot_start() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        cluster.configure(|config| config.self_repair = false);
        for id in NODES {
            cluster.restart(id).await;
        }
        cluster.settled().await;
        let disks = &cluster.machines[&NodeId(5)].disks;
        disks.lock().unwrap().entry(GroupId(3)).or_default().inject(DiskFault::Full, 0);
        cluster.node(1).change(join(3, &[])).await.unwrap();
        let reason = cluster.groups(5).stopped().await.unwrap();
        assert!(reason.contains("cannot start group 3"), "{reason}");
        assert_eq!(cluster.settled().await.groups.len(), 3);
    });
}

#[test]
fn a_new_group_starts_when_there_is_space() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        let disk_of = |id| cluster.machines[&id].disks.lock().unwrap().entry(GroupId(3)).or_default().clone();
        assert!(NODES.iter().all(|id| disk_of(*id).inject(DiskFault::NoSpace, 0)));
        cluster.node(1).change(join(3, &[])).await.unwrap();
        cluster.sleep(20_000).await;
        assert!((1..=5).all(|id| cluster.groups(id).nodes().keys().max() < Some(&GroupId(3))));
        NODES.iter().for_each(|id| disk_of(*id).end_faults());
        assert!(cluster.settled().await.shards.iter().any(|shard| shard.group == GroupId(3)));
    });
}

#[test]
fn an_invalid_change_leaves_the_map_as_it_was() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        cluster.change(leave(1)).await;
        // A group can repeat the report of a move, which raises the revision.
        cluster.sleep(1000).await;
        let before = cluster.settled().await;
        for (change, reason) in [
            (leave(2), "no other group can take the shards of group 2"),
            (leave(9), "there is no data group 9"),
            (join(0, &[]), "the cluster has or had a group 0"),
            (join(1, &[]), "the cluster has or had a group 1"),
            (join(2, &[1]), "the cluster has or had a group 2"),
            (join(3, &[1, 6]), "node 6 is not in the cluster"),
            (MapChange::Move { shard: ShardId(SHARDS), to: GroupId(2) }, "there is no shard 8"),
            (MapChange::Move { shard: ShardId(0), to: GroupId(1) }, "there is no data group 1"),
        ] {
            let error = cluster.node(2).change(change).await.unwrap_err().to_string();
            assert!(error.starts_with(reason), "{error}");
        }
        assert_eq!(cluster.settled().await, before);
    });
}

#[test]
fn a_request_needs_a_routing_key_of_its_shard_unless_it_queries_all_shards() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        let client = cluster.client(ClientConfig::default());
        assert!(matches!(client.write(WithoutKey).await, Err(ClientError::Refused(_))));
        assert!(matches!(client.query(None).await, Err(ReadError::Rejected { .. })));
        let other = ShardId((shard_of(&[7], SHARDS).0 + 1) % SHARDS);
        let misdirected = cluster.node(1).write_to(other, SessionCommand::WithoutSession(Increment(7))).await;
        assert!(matches!(misdirected, Err(WriteError::Rejected { .. })));

        client.write(Increment(7)).await.unwrap();
        let shards = client.query_all(None).await.unwrap();
        assert_eq!((shards.len(), shards.iter().map(|shard| shard.value(7)).sum()), (SHARDS as usize, 1));
    });
}

#[test]
fn a_node_and_a_client_query_all_shards_concurrently() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        let (node, client) = (cluster.node(1), cluster.client(ClientConfig::default()));
        client.write(Increment(7)).await.unwrap();
        // The delay of each message is random, so a single round would depend on the seed.
        const ROUNDS: usize = 20;
        let began = simulator.now();
        let mut expected = Vec::new();
        for _ in 0..ROUNDS {
            expected.clear();
            for shard in (0..SHARDS).map(ShardId) {
                expected.push(node.query_in(shard, Consistency::Linearizable, None).await.unwrap().value(7));
            }
        }
        let in_turn = simulator.now().since(began);
        for by_client in [false, true] {
            let began = simulator.now();
            for _ in 0..ROUNDS {
                let all = if by_client { client.query_all(None).await } else { node.query_all(None).await };
                assert_eq!(Vec::from_iter(all.unwrap().iter().map(|shard| shard.value(7))), expected);
            }
            let lasted = simulator.now().since(began);
            assert!(lasted * 2 < in_turn, "{lasted:?} instead of {in_turn:?} of virtual time");
        }
    });
}

#[test]
fn the_client_replaces_a_session_that_has_expired() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        let limits = SessionLimits::default().with_idle_max(Duration::from_secs(2));
        let client = cluster.client(ClientConfig::default().with_limits(limits));
        assert_eq!(client.write(Increment(7)).await, Ok(1));
        cluster.sleep(5000).await;
        assert_eq!(client.write(Increment(7)).await, Ok(2));
    });
}

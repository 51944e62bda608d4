//! A data group or the shard map loses committed entries, as in a recovery from a survivor.

use std::{cell::Cell, collections::BTreeSet, pin::pin, time::Duration};

use futures_util::future;
use raft_actor::{
    Consistency, GroupId, NodeId, ShardId,
    entry::LogWrite,
    message::Message,
    node::recovery::ClusterRecovery,
    shards::{MAP_GROUP, MapChange},
    status::Health,
    storage::{GroupStorage, Storages},
    types::{LogId, LogIndex},
};
use raft_actor_testkit::SimRuntime;

use super::{
    backups::{increment_all, save, send_all, try_save, values},
    cluster::{Cluster, NODES, SHARDS, join, leave},
    counters::Command::{Increment, SetAlarm},
    releases::{key_in, lose},
};
use crate::support::simulate;

const GROUP: GroupId = GroupId(3);

pub(super) async fn health(cluster: &Cluster) -> Health {
    let evidence = NODES.map(async |id| (id, cluster.groups(id.0).evidence().await));
    Health::of(&future::join_all(evidence).await.into_iter().collect())
}

/// Returns the unavailable shards, and the messages of the alarms.
async fn missing(cluster: &Cluster) -> (Vec<u32>, String) {
    let health = health(cluster).await;
    assert_eq!(health.is_writable(), health.alarms.is_empty(), "{health:?}");
    let shards = health.unavailable_shards.iter().map(|it| it.0).collect();
    (shards, health.alarms.into_keys().map(|it| it.message).collect())
}

fn move_to(shard: u32, to: GroupId) -> MapChange {
    MapChange::Move { shard: ShardId(shard), to }
}

/// Starts a cluster whose group 3 runs on the nodes 4 and 5, with 1 in each counter. Returns a shard of that
/// group, and one of group 1.
async fn start(simulator: &SimRuntime) -> (Cluster, u32, u32) {
    let cluster = Cluster::new(simulator);
    // A log can lose only the entries after its snapshot.
    cluster.configure(|config| config.snapshot_entries = 10_000);
    for id in NODES {
        cluster.restart(id).await;
    }
    cluster.settled().await;
    let map = cluster.change(join(3, &[4, 5])).await;
    increment_all(&cluster.node(1)).await;
    cluster.sleep(1000).await;
    let shard_in = |group| map.placements().find(|(_, it)| it.group == group).unwrap().0.0;
    (cluster, shard_in(GROUP), shard_in(GroupId(1)))
}

async fn last_entry(cluster: &Cluster, group: GroupId) -> LogId {
    cluster.leader(group).await.unwrap().0.last_log_id
}

async fn cut_log(cluster: &Cluster, id: NodeId, group: GroupId, last: LogId) -> Storages {
    cluster.crash(id);
    let mut storages = cluster.machines[&id].open(group).unwrap();
    let cut = LogWrite { truncate_from: Some(last.index.next()), ..LogWrite::default() };
    storages.log.write(&[cut]).await.unwrap();
    storages.log.record_applied(last).await;
    storages
}

/// Makes the stopped node 4 the only member of a group, with a log that ends at `last`.
async fn force(cluster: &Cluster, group: GroupId, last: LogId) {
    cluster.crash(NodeId(5));
    cluster.machines[&NodeId(5)].remove(group).unwrap();
    let Storages { mut log, snapshots } = cut_log(cluster, NodeId(4), group, last).await;
    let recovery = ClusterRecovery::inspect(&mut *log, Some(&*snapshots)).await.unwrap();
    recovery.force_new_cluster(NodeId(4)).await.unwrap();
}

/// Recovers group 3 from node 4, whose log ends at `last`.
async fn recover(cluster: &Cluster, last: LogId) {
    force(cluster, GROUP, last).await;
    for id in [4, 5] {
        cluster.restart(NodeId(id)).await;
        cluster.sleep(5000).await;
    }
}

async fn cut_map(cluster: &Cluster, last: LogId) {
    for id in NODES {
        cut_log(cluster, id, MAP_GROUP, last).await;
    }
    for id in NODES {
        *cluster.machines[&id].hanging_log.lock().unwrap() = None;
        cluster.restart(id).await;
    }
    cluster.sleep(5000).await;
}

#[test]
fn a_shard_whose_arrival_is_lost_fails_health_until_it_is_restored() {
    // The survivor has none of the move, or the first part of the shard.
    for (kept_entries, moves_on) in [(0, false), (1, false), (0, true)] {
        simulate(1, async |simulator| {
            let (cluster, _, shard) = start(&simulator).await;
            let (node, mut last) = (cluster.node(1), last_entry(&cluster, GROUP).await);
            last.index.0 += kept_entries;
            let file = save(&node).await;
            cluster.change(move_to(shard, GROUP)).await;
            assert_eq!(node.write(Increment(key_in(shard))).await, Ok(2));
            let lost_position = node.query(Some(key_in(shard))).await.unwrap().last;
            recover(&cluster, last).await;
            if moves_on {
                node.change(move_to(shard, GroupId(2))).await.unwrap();
                cluster.sleep(5000).await;
            }

            let (shards, alarm) = missing(&cluster).await;
            assert_eq!(shards, [shard]);
            assert!(alarm.contains(&format!("lost shard {shard}. Run `raftctl shard restore`")), "{alarm}");
            let error = node.write(Increment(key_in(shard))).await.unwrap_err().to_string();
            assert!(error.contains("run `raftctl health`"), "{error}");
            for other in (0..SHARDS).filter(|it| *it != shard) {
                assert_eq!(node.write(Increment(key_in(other))).await, Ok(2));
            }

            send_all(&node, &file).await;
            cluster.settled().await;
            cluster.sleep(2000).await;
            assert_eq!(missing(&cluster).await, Default::default());
            assert_eq!(node.write(Increment(key_in(shard))).await, Ok(2));
            assert!(node.query(Some(key_in(shard))).await.unwrap().last > lost_position);
            send_all(&node, &file).await;
            assert_eq!(values(&node).await, [2; SHARDS as usize]);
            try_save(&node, Consistency::Linearizable).await.unwrap();
        });
    }
}

#[test]
fn a_shard_that_has_left_and_returned_in_the_lost_entries_continues() {
    // The survivor still serves its copy, or has frozen it.
    for kept_entries in [0, 1] {
        simulate(1, async |simulator| {
            let (cluster, shard, _) = start(&simulator).await;
            let (node, mut last) = (cluster.node(1), last_entry(&cluster, GROUP).await);
            for group in [GroupId(1), GROUP] {
                cluster.change(move_to(shard, group)).await;
            }
            last.index.0 += kept_entries;
            recover(&cluster, last).await;
            assert_eq!(missing(&cluster).await, Default::default());
            assert_eq!(node.write(Increment(key_in(shard))).await, Ok(2));
            try_save(&node, Consistency::Linearizable).await.unwrap();
            cluster.change(move_to(shard, GroupId(2))).await;
            assert_eq!(node.write(Increment(key_in(shard))).await, Ok(3));
        });
    }
}

/// Starts node 4, and crashes it after each entry of group 3 that follows its election.
async fn crash_after_each_entry(cluster: &Cluster, mut start_index: LogIndex) {
    cluster.network.delay(Duration::from_millis(2)..=Duration::from_millis(10));
    cluster.tasks(4).set_work_time(Duration::from_millis(3)..=Duration::from_millis(3));
    cluster.restart(NodeId(4)).await;
    let applied = async || match cluster.groups(4).nodes().get(&GROUP) {
        Some(replica) => replica.status().await.applied_index,
        None => LogIndex(0),
    };
    for _ in 0..10 {
        let mut seen = Vec::new();
        for _ in 0..3000 {
            seen.push(applied().await);
            seen.dedup();
            if seen.iter().filter(|it| **it > start_index).count() > 1 {
                break;
            }
            cluster.sleep(1).await;
        }
        start_index = *seen.last().unwrap();
        cluster.restart(NodeId(4)).await;
    }
    cluster.sleep(5000).await;
}

#[test]
fn a_crash_does_not_destroy_the_only_copy_of_a_shard() {
    simulate(1, async |simulator| {
        let (cluster, shard, _) = start(&simulator).await;
        let mut frozen = last_entry(&cluster, GROUP).await;
        frozen.index.0 += 1;
        for group in [GroupId(1), GROUP] {
            cluster.change(move_to(shard, group)).await;
        }
        cluster.sleep(1000).await;
        force(&cluster, GROUP, frozen).await;
        crash_after_each_entry(&cluster, frozen.index).await;
        assert_eq!(values(&cluster.node(1)).await, [1; SHARDS as usize]);
    });
}

#[test]
fn a_backup_does_not_replace_a_copy_that_is_left() {
    simulate(1, async |simulator| {
        let (cluster, ..) = start(&simulator).await;
        let map = cluster.change(join(4, &[2])).await;
        let shard = map.placements().find(|(_, it)| it.group == GROUP).unwrap().0.0;
        for change in [leave(1), leave(2)] {
            cluster.change(change).await;
        }
        cluster.sleep(1000).await;
        let (node, mut frozen) = (cluster.node(1), last_entry(&cluster, GROUP).await);
        frozen.index.0 += 1;
        for group in [GroupId(4), GROUP] {
            cluster.change(move_to(shard, group)).await;
        }
        cluster.crash(NodeId(2));
        recover(&cluster, frozen).await;
        let install = async || node.install_shard(ShardId(shard), true, "backup".into()).await;
        let refusal = install().await.unwrap_err().to_string();
        assert!(refusal.contains("group 4 may have a copy"), "{refusal}");

        node.give_up_group(GroupId(4)).await.unwrap();
        cluster.sleep(3000).await;
        let refusal = install().await.unwrap_err().to_string();
        assert!(refusal.contains("continues from a copy in group 3"), "{refusal}");

        node.change(join(5, &[1])).await.unwrap();
        cluster.sleep(10_000).await;
        assert_eq!(node.write(Increment(key_in(shard))).await, Ok(2));
    });
}

#[test]
fn a_group_keeps_its_copy_if_the_owner_has_deleted_a_later_one() {
    // The map has lost the whole move back to that group, or only its end.
    for kept_entries in [0, 1] {
        simulate(1, async |simulator| {
            let (cluster, shard, _) = start(&simulator).await;
            let last = last_entry(&cluster, GROUP).await;
            cluster.change(move_to(shard, GroupId(1))).await;
            let mut last_of_map = last_entry(&cluster, MAP_GROUP).await;
            last_of_map.index.0 += kept_entries;
            cluster.change(move_to(shard, GROUP)).await;
            cluster.sleep(1000).await;
            force(&cluster, GROUP, last).await;
            for id in NODES {
                cut_log(&cluster, id, MAP_GROUP, last_of_map).await;
            }
            for id in [1, 2, 3, 5].map(NodeId) {
                cluster.restart(id).await;
            }
            crash_after_each_entry(&cluster, last.index).await;
            assert_eq!(missing(&cluster).await, Default::default());
            assert_eq!(values(&cluster.node(1)).await, [1; SHARDS as usize]);
        });
    }
}

#[test]
fn a_group_does_not_leave_with_the_last_copy_of_a_shard() {
    for is_down in [false, true] {
        simulate(1, async |simulator| {
            let (cluster, shard, _) = start(&simulator).await;
            cluster.change(leave(2)).await;
            for other in (0..SHARDS).filter(|it| *it != shard) {
                cluster.change(move_to(other, GroupId(1))).await;
            }
            cluster.sleep(1000).await;
            let last = last_entry(&cluster, GROUP).await;
            cluster.change(move_to(shard, GroupId(1))).await;
            let last_of_map = last_entry(&cluster, MAP_GROUP).await;
            cluster.change(move_to(shard, GROUP)).await;
            cluster.sleep(1000).await;
            force(&cluster, GROUP, last).await;
            cut_map(&cluster, last_of_map).await;
            assert_eq!(missing(&cluster).await.0, [shard]);

            if is_down {
                cluster.crash(NodeId(4));
                cluster.sleep(3000).await;
            }
            let node = cluster.node(1);
            let refusal = node.change(leave(3)).await.unwrap_err().to_string();
            assert!(refusal.contains(&format!("the last copy of shard {shard},")), "{refusal}");
            assert_eq!(refusal.contains("does not list its copies"), is_down, "{refusal}");

            cluster.restart(NodeId(4)).await;
            node.change(join(4, &[1])).await.unwrap();
            cluster.sleep(10_000).await;
            assert!(!cluster.change(leave(3)).await.groups.contains_key(&GROUP));
            assert_eq!(values(&node).await, [1; SHARDS as usize]);
        });
    }
}

#[test]
fn a_leaving_group_stays_until_it_has_handed_over_the_last_copy_of_a_shard() {
    simulate(1, async |simulator| {
        let (cluster, shard, other) = start(&simulator).await;
        let (node, holder) = (cluster.node(1), GroupId(4));
        for change in [join(4, &[4, 5]), join(5, &[2]), join(6, &[3])] {
            cluster.change(change).await;
        }
        for id in 0..SHARDS {
            cluster.change(move_to(id, if id == shard || id == other { holder } else { GroupId(1) })).await;
        }
        cluster.sleep(1000).await;
        let (last, last_of_holder) = (last_entry(&cluster, GROUP).await, last_entry(&cluster, holder).await);
        cluster.change(move_to(shard, GROUP)).await;
        // Group 5 delays the last move, and group 6 the handover.
        cluster.crash(NodeId(2));
        cluster.crash(NodeId(3));
        cluster.sleep(3000).await;
        for change in [move_to(other, GroupId(5)), leave(4)] {
            node.change(change).await.unwrap();
        }
        force(&cluster, holder, last_of_holder).await;
        recover(&cluster, last).await;

        for id in [2, 3].map(NodeId) {
            cluster.restart(id).await;
            cluster.sleep(20_000).await;
        }
        assert!(!cluster.settled().await.groups.contains_key(&holder));
        assert_eq!(values(&node).await, [1; SHARDS as usize]);
    });
}

#[test]
fn a_group_that_is_down_can_leave_while_all_shards_are_served() {
    simulate(1, async |simulator| {
        let (cluster, ..) = start(&simulator).await;
        for shard in 0..SHARDS {
            cluster.change(move_to(shard, GroupId(1))).await;
        }
        cluster.crash(NodeId(4));
        cluster.sleep(3000).await;
        cluster.node(1).change(leave(3)).await.unwrap();
        assert!(!cluster.node(1).map().await.unwrap().groups.contains_key(&GROUP));
    });
}

#[test]
fn a_group_can_leave_beside_a_hanging_node() {
    for seed in 1..=3 {
        simulate(seed, async |simulator| {
            let (cluster, shard, _) = start(&simulator).await;
            let node = cluster.node(1);
            cluster.change(join(5, &[2, 3, 4])).await;
            cluster.change(move_to(shard, GroupId(5))).await;
            cluster.elect(5, 2).await;
            cluster.intercept(2, |message| {
                if matches!(message, Message::ShardRequest(_)) {
                    lose(message);
                }
            });
            // A group that never starts can't list its copies.
            cluster.crash(NodeId(3));
            // That node may have led the group of the map.
            cluster.sleep(1000).await;
            node.change(join(4, &[3])).await.unwrap();
            cluster.sleep(3000).await;
            node.change(leave(4)).await.unwrap();
            assert!(node.map().await.unwrap().former_groups.contains(&GroupId(4)));
        });
    }
}

#[test]
fn the_last_copy_of_a_shard_continues_although_its_next_group_is_lost() {
    simulate(1, async |simulator| {
        let (cluster, ..) = start(&simulator).await;
        let (node, next) = (cluster.node(1), GroupId(4));
        let map = cluster.change(join(4, &[2])).await;
        let shard = map.placements().find(|(_, it)| it.group == GROUP).unwrap().0.0;
        cluster.sleep(1000).await;
        let mut frozen = last_entry(&cluster, GROUP).await;
        frozen.index.0 += 1;
        for group in [GroupId(1), GROUP] {
            cluster.change(move_to(shard, group)).await;
        }
        cluster.crash(NodeId(2));
        recover(&cluster, frozen).await;
        node.change(move_to(shard, next)).await.unwrap();
        node.give_up_group(next).await.unwrap();
        cluster.sleep(10_000).await;
        assert_eq!(node.write(Increment(key_in(shard))).await, Ok(2));
    });
}

#[test]
fn the_latest_copy_of_a_shard_wins() {
    for seed in 0..8 {
        simulate(seed, async |simulator| {
            let (cluster, ..) = start(&simulator).await;
            let (node, second, third) = (cluster.node(1), GroupId(4), GroupId(5));
            cluster.change(join(4, &[4, 5])).await;
            let map = cluster.change(join(5, &[4, 5])).await;
            let shard = map.placements().find(|(_, it)| it.group == GROUP).unwrap().0.0;
            cluster.sleep(1000).await;
            let last = last_entry(&cluster, GROUP).await;
            cluster.change(move_to(shard, second)).await;
            assert_eq!(node.write(Increment(key_in(shard))).await, Ok(2));
            cluster.sleep(1000).await;
            let ends = [last_entry(&cluster, second).await, last_entry(&cluster, third).await];
            cluster.change(move_to(shard, third)).await;
            force(&cluster, second, ends[0]).await;
            force(&cluster, third, ends[1]).await;
            recover(&cluster, last).await;
            assert_eq!(node.write(Increment(key_in(shard))).await, Ok(3));
        });
    }
}

#[test]
fn the_only_copy_of_a_shard_replaces_the_one_that_its_next_group_has_lost() {
    simulate(1, async |simulator| {
        let (cluster, ..) = start(&simulator).await;
        let (node, next) = (cluster.node(1), GroupId(4));
        let map = cluster.change(join(4, &[4, 5])).await;
        let shard = map.placements().find(|(_, it)| it.group == GROUP).unwrap().0.0;
        cluster.sleep(1000).await;
        let (last, last_of_next) = (last_entry(&cluster, GROUP).await, last_entry(&cluster, next).await);
        cluster.change(move_to(shard, next)).await;
        force(&cluster, next, last_of_next).await;
        recover(&cluster, last).await;
        assert_eq!(missing(&cluster).await, Default::default());
        assert_eq!(values(&node).await, [1; SHARDS as usize]);
        cluster.change(move_to(shard, GROUP)).await;
    });
}

#[test]
fn health_never_overlooks_a_missing_shard() {
    simulate(1, async |simulator| {
        let (cluster, _, shard) = start(&simulator).await;
        let last = last_entry(&cluster, GROUP).await;
        cluster.change(move_to(shard, GROUP)).await;
        cluster.sleep(1000).await;
        cluster.network.delay(Duration::from_millis(2)..=Duration::from_millis(10));
        for id in [4, 5].map(NodeId) {
            cut_log(&cluster, id, GROUP, last).await;
        }
        for id in [4, 5].map(NodeId) {
            cluster.restart(id).await;
        }
        let transfers = async {
            cluster.sleep(5000).await;
            for leader in [4, 5, 4] {
                cluster.elect(3, leader).await;
            }
        };
        let watch = async {
            loop {
                assert!(!health(&cluster).await.is_writable());
                cluster.sleep(1).await;
            }
        };
        future::select(pin!(transfers), pin!(watch)).await;
    });
}

#[test]
fn a_missing_shard_can_be_restored_on_its_way_to_a_lost_group() {
    simulate(1, async |simulator| {
        let (cluster, ..) = start(&simulator).await;
        let (node, next) = (cluster.node(1), GroupId(4));
        let map = cluster.change(join(4, &[2, 3])).await;
        let shard = map.placements().find(|(_, it)| it.group == GroupId(1)).unwrap().0.0;
        cluster.sleep(1000).await;
        let (file, last) = (save(&node).await, last_entry(&cluster, GROUP).await);
        cluster.change(move_to(shard, GROUP)).await;
        recover(&cluster, last).await;
        node.change(move_to(shard, next)).await.unwrap();
        cluster.crash(NodeId(2));
        cluster.sleep(3000).await;
        node.give_up_group(next).await.unwrap();
        cluster.sleep(3000).await;
        assert!(cluster.groups(4).evidence().await.missing_shards.iter().eq([&ShardId(shard)]));
        send_all(&node, &file).await;
        cluster.settled().await;
        assert_eq!(values(&node).await, [1; SHARDS as usize]);
    });
}

#[test]
fn a_shard_is_restored_although_both_the_map_and_its_next_group_have_lost_its_move() {
    simulate(1, async |simulator| {
        let (cluster, _, shard) = start(&simulator).await;
        let file = save(&cluster.node(1)).await;
        let (last, last_of_map) = (last_entry(&cluster, GROUP).await, last_entry(&cluster, MAP_GROUP).await);
        cluster.change(move_to(shard, GROUP)).await;
        increment_all(&cluster.node(1)).await;
        cluster.sleep(1000).await;
        force(&cluster, GROUP, last).await;
        cut_map(&cluster, last_of_map).await;
        assert_eq!(missing(&cluster).await.0, [shard]);
        send_all(&cluster.node(1), &file).await;
        let map = cluster.settled().await;
        cluster.sleep(2000).await;
        assert_eq!(missing(&cluster).await, Default::default());
        let expected = map.shards.iter().map(|it| if it.group == GROUP { 1 } else { 2 });
        assert_eq!(values(&cluster.node(1)).await, Vec::from_iter(expected));
        cluster.change(move_to(shard, GroupId(2))).await;
    });
}

#[test]
fn a_group_deletes_a_shard_whose_departure_it_has_lost() {
    simulate(1, async |simulator| {
        let (cluster, shard, _) = start(&simulator).await;
        let node = cluster.node(1);
        node.write(SetAlarm(key_in(shard), Duration::from_secs(60))).await.unwrap();
        cluster.sleep(1000).await;
        let last = last_entry(&cluster, GROUP).await;
        cluster.change(move_to(shard, GroupId(1))).await;
        assert_eq!(node.write(Increment(key_in(shard))).await, Ok(2));
        recover(&cluster, last).await;

        let last = last_entry(&cluster, GROUP).await;
        cluster.sleep(120_000).await;
        assert_eq!(last_entry(&cluster, GROUP).await, last, "the old copy has fired its deadline");
        cluster.change(move_to(shard, GROUP)).await;
        assert_eq!(node.write(Increment(key_in(shard))).await, Ok(3));
    });
}

#[test]
fn a_frozen_shard_moves_although_the_map_has_lost_its_move() {
    simulate(1, async |simulator| {
        let (cluster, _, shard) = start(&simulator).await;
        let last = last_entry(&cluster, MAP_GROUP).await;
        for id in [4, 5] {
            *cluster.machines[&NodeId(id)].hanging_log.lock().unwrap() = Some(GROUP);
        }
        cluster.node(1).change(move_to(shard, GROUP)).await.unwrap();
        cluster.sleep(1000).await;
        cut_map(&cluster, last).await;
        assert_eq!(cluster.node(1).write(Increment(key_in(shard))).await, Ok(2));
        assert_eq!(cluster.settled().await.shards[shard as usize].group, GROUP);
    });
}

#[test]
fn health_names_a_group_that_the_map_has_lost() {
    simulate(1, async |simulator| {
        let (cluster, ..) = start(&simulator).await;
        let last = last_entry(&cluster, MAP_GROUP).await;
        let map = cluster.change(join(4, &[1, 2])).await;
        let moved = map.placements().filter(|(_, it)| it.group == GroupId(4)).map(|(shard, _)| shard.0);
        increment_all(&cluster.node(1)).await;
        cut_map(&cluster, last).await;
        let (shards, alarm) = missing(&cluster).await;
        assert_eq!(shards, Vec::from_iter(moved));
        assert!(alarm.contains("Run `raftctl shard join 4"), "{alarm}");

        cluster.change(join(4, &[1, 2])).await;
        cluster.sleep(5000).await;
        assert_eq!(missing(&cluster).await, Default::default());
        assert_eq!(values(&cluster.node(1)).await, [2; SHARDS as usize]);
    });
}

#[test]
fn a_leader_with_a_late_map_reports_no_missing_shard() {
    for seed in 0..8 {
        simulate(seed, async |simulator| {
            let (cluster, shard, _) = start(&simulator).await;
            for (group, leader) in [(0, 1), (1, 1), (3, 4)] {
                cluster.elect(group, leader).await;
            }
            *cluster.machines[&NodeId(5)].hanging_log.lock().unwrap() = Some(MAP_GROUP);
            cluster.change(move_to(shard, GroupId(1))).await;
            cluster.node(1).change(move_to(shard, GROUP)).await.unwrap();
            cluster.sleep(seed * 4).await;
            let is_done = Cell::new(false);
            let watch = async {
                while !is_done.get() {
                    assert_eq!(cluster.groups(5).evidence().await.missing_shards, BTreeSet::new());
                    cluster.sleep(1).await;
                }
            };
            let elect = async {
                cluster.elect(3, 5).await;
                is_done.set(true);
            };
            future::join(watch, elect).await;
        });
    }
}

/// Moves shard 0 to the other group `moves` times, and then cuts these moves from the log of the map. Returns
/// the group that serves the shard, whose counter is 2.
async fn lose_moves(cluster: &Cluster, moves: usize) -> GroupId {
    assert_eq!(cluster.node(1).write(Increment(key_in(0))).await, Ok(1));
    let mut group = cluster.settled().await.shards[0].group;
    let last = last_entry(cluster, MAP_GROUP).await;
    for _ in 0..moves {
        group = GroupId(3 - group.0);
        cluster.change(move_to(0, group)).await;
    }
    assert_eq!(cluster.node(1).write(Increment(key_in(0))).await, Ok(2));
    cluster.sleep(2000).await;
    cut_map(cluster, last).await;
    group
}

#[test]
fn a_group_repeats_a_move_that_the_map_has_lost() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        let group = lose_moves(&cluster, 1).await;
        assert_eq!(cluster.settled().await.shards[0].group, group);
        cluster.change(leave(group.0)).await;
        assert_eq!(cluster.node(1).write(Increment(key_in(0))).await, Ok(3));
    });
}

#[test]
fn a_group_does_not_leave_with_a_shard_after_the_map_has_lost_two_moves() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        let group = lose_moves(&cluster, 2).await;
        cluster.node(1).change(leave(group.0)).await.unwrap();
        cluster.sleep(20_000).await;
        assert_eq!(cluster.node(1).write(Increment(key_in(0))).await, Ok(3));
    });
}

//! A shard keeps its data, its sessions and its time when it moves.

use std::time::Duration;

use bytes::Bytes;
use raft_actor::{
    ClientConfig, Config, GroupId, NodeId, Position, Queries, SerdeMachine, ShardId, Sharded, StateMachine,
    sessions::{SessionCommand, SessionLimits, SessionOutput},
    shards::{MapChange, shard_of},
};
use serde::{Deserialize, Serialize};

use super::{
    cluster::{Cluster, NODES, join},
    counters::{
        Command::{Increment, SetAlarm},
        RESTORE_FAILS, VERSION,
    },
    releases::key_in,
};
use crate::support::simulate;

fn move_to(group: u32) -> MapChange {
    MapChange::Move { shard: ShardId(0), to: GroupId(group) }
}

#[test]
fn the_shard_of_a_key_never_changes() {
    // The check value of CRC-32C is 0xe3069283.
    assert_eq!(shard_of(b"123456789", 256), ShardId(0x83));
}

#[test]
fn a_shard_sees_one_log_without_gaps_while_it_moves_back_and_forth() {
    simulate(1, async |simulator| {
        let (cluster, key) = (Cluster::start(&simulator).await, key_in(0));
        for (count, group) in (1..).zip([2, 1, 2, 1]) {
            assert_eq!(cluster.node(count).write(Increment(key)).await, Ok(count));
            let (generation, index, _) = cluster.node(5).query(Some(key)).await.unwrap().last;
            assert_eq!((generation, index), (count, count));
            cluster.change(move_to(group)).await;
        }
    });
}

#[test]
fn a_write_that_is_repeated_after_a_move_is_applied_once() {
    simulate(1, async |simulator| {
        let (cluster, key) = (Cluster::start(&simulator).await, key_in(0));
        let write = async |command| cluster.node(1).write_to(ShardId(0), command).await.unwrap();
        let SessionOutput::Opened(session) = write(SessionCommand::Open(SessionLimits::default())).await
        else {
            panic!("the session opens");
        };
        let first =
            SessionCommand::InSession { session, sequence: 1, lowest_awaited: 1, command: Increment(key) };
        assert_eq!(write(first.clone()).await, SessionOutput::Output(1));
        cluster.change(move_to(2)).await;
        assert_eq!(write(first).await, SessionOutput::Output(1));
    });
}

#[test]
fn writes_without_a_session_wait_for_a_moving_shard() {
    simulate(1, async |simulator| {
        let (cluster, key) = (Cluster::start(&simulator).await, key_in(0));
        cluster.network.delay(Duration::from_millis(5)..=Duration::from_millis(10));
        cluster.node(1).change(move_to(2)).await.unwrap();
        for count in 1..=50 {
            assert_eq!(cluster.node(count % 5 + 1).write(Increment(key)).await, Ok(count));
        }
        assert_eq!(cluster.node(1).query(Some(key)).await.unwrap().last.0, 2, "the shard has moved");
    });
}

#[test]
fn only_the_new_group_serves_a_shard_although_the_map_still_names_the_old_one() {
    simulate(1, async |simulator| {
        let (cluster, key) = (Cluster::start(&simulator).await, key_in(0));
        for change in [join(3, &[1]), join(4, &[2]), move_to(3)] {
            cluster.change(change).await;
        }
        assert_eq!(cluster.node(1).write(Increment(key)).await, Ok(1));
        // The move can't start until the map has lost its majority.
        RESTORE_FAILS.set(true);
        cluster.node(1).change(move_to(4)).await.unwrap();
        cluster.sleep(1000).await;
        [3, 4, 5].into_iter().for_each(|id| cluster.crash(NodeId(id)));
        RESTORE_FAILS.set(false);
        cluster.sleep(5000).await;
        assert_eq!(cluster.node(1).write(Increment(key)).await, Ok(2));
        // The leader of the new group retries the move in the meantime.
        cluster.sleep(20_000).await;
        let shard = cluster.node(1).query(Some(key)).await.unwrap();
        assert_eq!((shard.value(key), shard.last.0), (2, 3), "generation 3, in group 4, has the write");
        cluster.restart(NodeId(3)).await;
        assert_eq!(cluster.settled().await.shards[0].group, GroupId(4));
    });
}

#[test]
fn a_deadline_keeps_its_remaining_time_in_a_younger_or_older_group() {
    simulate(1, async |simulator| {
        let (cluster, key) = (Cluster::start(&simulator).await, key_in(0));
        cluster.sleep(20_000).await;
        cluster.change(join(3, &[1, 2, 3])).await;
        cluster.change(move_to(1)).await;
        let fired = async || cluster.node(1).query(Some(key)).await.unwrap().alarms_fired;
        for (before, group) in (0..).zip([3, 1]) {
            cluster.node(1).write(SetAlarm(key, Duration::from_secs(6))).await.unwrap();
            cluster.sleep(3000).await;
            cluster.change(move_to(group)).await;
            cluster.sleep(2500).await;
            assert_eq!(fired().await, before);
            cluster.sleep(1000).await;
            assert_eq!(fired().await, before + 1);
        }
    });
}

#[test]
fn a_shard_waits_until_its_next_group_is_upgraded() {
    simulate(1, async |simulator| {
        let (cluster, key) = (Cluster::start(&simulator).await, key_in(0));
        cluster.sleep(1000).await;
        VERSION.set(2);
        cluster.change(join(3, &[1, 2, 3])).await;
        cluster.change(move_to(3)).await;
        cluster.node(1).change(move_to(1)).await.unwrap();
        cluster.sleep(5000).await;
        assert_eq!(cluster.node(1).map().await.unwrap().shards[0].group, GroupId(3));
        assert_eq!(cluster.node(1).write(Increment(key)).await, Ok(1));

        for id in 1..=5 {
            cluster.restart(NodeId(id)).await;
        }
        assert_eq!(cluster.settled().await.shards[0].group, GroupId(1));
    });
}

#[test]
fn a_bug_in_restore_blocks_the_move_but_no_shard() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        let increment = async |shard| cluster.node(1).write(Increment(key_in(shard))).await;
        assert_eq!(increment(0).await, Ok(1));
        RESTORE_FAILS.set(true);
        cluster.node(1).change(move_to(2)).await.unwrap();
        cluster.sleep(1000).await;
        assert_eq!(increment(0).await, Ok(2), "the shard is not frozen");
        assert_eq!((increment(1).await, increment(2).await), (Ok(1), Ok(1)));
        let error = cluster.node(1).change(move_to(1)).await.unwrap_err().to_string();
        assert_eq!(error, "shard 0 is moving to group 2; wait until it has arrived");
        // The log of the source is the only readable copy of the shard.
        let (_, source) = cluster.leader(GroupId(1)).await.unwrap();
        let error = source.snapshot().await.unwrap_err().to_string();
        assert!(error.contains("shard 0: a bug in restore"), "{error}");

        RESTORE_FAILS.set(false);
        assert_eq!(cluster.settled().await.shards[0].group, GroupId(2));
        assert_eq!(increment(0).await, Ok(3));
    });
}

#[test]
fn a_data_group_digests_its_shards_and_reads_their_snapshots_back() {
    simulate(1, async |simulator| {
        let (cluster, key) = (Cluster::start(&simulator).await, key_in(0));
        let mut hashes = Vec::new();
        cluster.change(move_to(2)).await;
        for _ in 0..2 {
            cluster.node(1).write(Increment(key)).await.unwrap();
            cluster.sleep(32_000).await;
            let (leader, _) = cluster.leader(GroupId(2)).await.unwrap();
            let digest = *leader.digests.last().unwrap();
            for member in leader.membership.nodes() {
                let status = cluster.groups(member.0).nodes()[&GroupId(2)].status().await;
                assert_eq!(status.digests.last(), Some(&digest));
            }
            hashes.push(digest.value.hash);
        }
        assert_ne!(hashes[0], hashes[1]);

        let (_, leader) = cluster.leader(GroupId(2)).await.unwrap();
        leader.snapshot().await.unwrap();
        RESTORE_FAILS.set(true);
        let error = leader.snapshot().await.unwrap_err().to_string();
        assert!(error.contains("shard 0: a bug in restore"), "{error}");
    });
}

#[test]
fn a_stuck_move_raises_an_alarm_with_its_cause_under_any_leader() {
    simulate(1, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        let alarms = async |node| {
            let alarms = cluster.groups(node).evidence().await.alarms.into_iter();
            Vec::from_iter(alarms.filter(|it| it.name == "move_stuck").map(|it| it.message))
        };
        cluster.node(1).write(Increment(key_in(0))).await.unwrap();
        cluster.sleep(2000).await;
        cluster.elect(2, 1).await;
        RESTORE_FAILS.set(true);
        cluster.node(1).change(move_to(2)).await.unwrap();
        cluster.sleep(20_000).await;
        assert!(alarms(1).await.is_empty());
        cluster.elect(2, 2).await;
        cluster.sleep(11_000).await;
        let (of_follower, of_leader) = (alarms(1).await, alarms(2).await);
        assert!(of_follower.is_empty() && of_leader[0].contains("a bug in restore"), "{of_leader:?}");
        RESTORE_FAILS.set(false);
        cluster.settled().await;
        cluster.sleep(500).await;
        assert!(alarms(2).await.is_empty());
    });
}

#[test]
fn a_long_move_that_makes_progress_raises_no_alarm() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        cluster.configure(|config| {
            config.heartbeat_interval = Duration::from_millis(500);
            config.election_timeout_min = Duration::from_secs(6);
            config.election_timeout_max = Duration::from_secs(12);
            config.request_timeout = Duration::from_secs(15);
        });
        for node in NODES {
            cluster.restart(node).await;
        }
        cluster.settled().await;
        // The sessions make the shard large.
        for _ in 0..100 {
            cluster.client(ClientConfig::default()).write(Increment(key_in(0))).await.unwrap();
        }
        cluster.network.delay(Duration::from_millis(500)..=Duration::from_millis(500));
        cluster.node(1).change(move_to(2)).await.unwrap();
        let began = cluster.runtime.now();
        while !cluster.node(1).map().await.unwrap().is_settled() {
            for node in NODES {
                let alarms = cluster.groups(node.0).evidence().await.alarms;
                assert!(alarms.iter().all(|it| it.name != "move_stuck"), "{alarms:?}");
            }
            cluster.sleep(1000).await;
        }
        let simulated = cluster.runtime.now().since(began);
        assert!(simulated > Duration::from_secs(40), "the move is long enough for this test: {simulated:?}");
    });
}

/// Keeps its commands, all in shard 0.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Blobs(Vec<Bytes>);

impl StateMachine for Blobs {
    type Command = Bytes;
    type Output = ();

    fn apply(&mut self, _: Position, blob: Bytes) {
        self.0.push(blob);
    }
}

impl Queries for Blobs {
    type Query = ();
    type Answer = usize;

    fn answer(&self, (): ()) -> usize {
        self.0.len()
    }
}

impl Sharded for Blobs {
    fn command_key(_: &Bytes) -> Option<impl AsRef<[u8]>> {
        Some([key_in(0)])
    }

    fn query_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some([key_in(0)])
    }
}

#[test]
fn a_move_over_slow_links_causes_no_election() {
    simulate(1, async |simulator| {
        let (cluster, mut nodes) = (Cluster::new(&simulator), Vec::new());
        cluster.configure(|config| *config = Config::default());
        for id in NODES {
            nodes.push(cluster.restart_as::<SerdeMachine<Blobs>>(id).await);
        }
        cluster.sleep(5000).await;
        let (groups, node) = (cluster.groups(1), &nodes[0]);
        node.write(vec![0; 1 << 20].into()).await.unwrap();
        let terms = async || Vec::from_iter(groups.status().await.into_values().map(|it| it.term));
        let before = terms().await;
        cluster.network.bandwidth(250_000);
        node.change(move_to(2)).await.unwrap();
        cluster.sleep(15_000).await;
        assert!(node.map().await.unwrap().is_settled());
        assert_eq!((node.query(()).await, terms().await), (Ok(1), before));
    });
}

//! Clusters whose disks fill up: no node stops, and the cluster continues by itself.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use raft_actor::{
    Consistency, MembershipChange, ShutdownOutcome,
    config::Config,
    entry::SnapshotView,
    error::{SnapshotError, WriteError},
    node::Node,
    runtime::{SharedRuntime, sleep},
    state_machine::{Position, StateMachine, StateMachineError},
    status::{Cause, Evidence, Health},
    types::{ClusterId, GroupId, NodeId, Role},
};
use raft_actor_testkit::{
    Faults, Simulation,
    network::Network,
    seeds,
    simulation::{Chance, Operation, Workload, coverage},
};
use raft_storage_file::{simulated_disk::Unflushed, simulation::SimulatedStorage};

use crate::{
    nodes::{Machines, simulate},
    support::used_bytes,
};

const SECOND: Duration = Duration::from_secs(1);
const SEGMENT_BYTES: u64 = 512 << 10;

#[derive(Default)]
struct Values(BTreeMap<u32, Bytes>);

impl StateMachine for Values {
    type Command = (u32, Bytes);
    type Output = usize;

    fn apply(&mut self, _: Position, (key, value): (u32, Bytes)) -> usize {
        self.0.insert(key, value).map_or(0, |previous| previous.len())
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let bytes = postcard::to_vec(&self.0).ok()?;
        Some(Box::new(move |writer| writer.write_all(&bytes)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes)?;
        self.0 = postcard::from_bytes(&bytes)?;
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut Self::default(), reader)
    }
}

fn put(key: u32, bytes: usize) -> (u32, Bytes) {
    (key, vec![7; bytes].into())
}

struct Cluster {
    machines: Machines,
    backup: Option<PathBuf>,
    nodes: Vec<Node<Values>>,
}

impl Cluster {
    fn new(runtime: &SharedRuntime, count: usize, config: Config) -> Cluster {
        let mut machines = Machines::new(runtime.clone(), count, config);
        machines.segment_bytes = SEGMENT_BYTES;
        Cluster { machines, backup: None, nodes: Vec::new() }
    }

    async fn start(runtime: &SharedRuntime, count: usize, config: Config) -> Cluster {
        let mut cluster = Cluster::new(runtime, count, config);
        for node in 0..count {
            cluster.nodes.push(cluster.start_node(node).await);
        }
        cluster.nodes[0].write(put(0, 1)).await.unwrap();
        cluster.wait(1).await;
        cluster
    }

    async fn start_node(&self, node: usize) -> Node<Values> {
        let id = node as u64 + 1;
        let builder = Node::builder(NodeId(id), Values::default());
        self.machines.start_builder(id, builder, self.backup.as_deref()).await.unwrap()
    }

    async fn restart(&mut self, node: usize) {
        self.nodes[node].shutdown().await;
        self.machines.disks[node] = self.machines.disks[node].crash(Unflushed::Dropped);
        self.nodes[node] = self.start_node(node).await;
    }

    async fn wait(&self, seconds: u32) {
        sleep(&self.machines.runtime, SECOND * seconds).await;
    }

    fn leave_free(&self, node: usize, bytes: u64) {
        self.machines.disks[node].set_bytes_max(Some(used_bytes(&self.machines.disks[node]) + bytes));
    }

    fn leave_free_everywhere(&self, bytes: u64) {
        (0..self.machines.disks.len()).for_each(|node| self.leave_free(node, bytes));
    }

    async fn leader(&self) -> usize {
        let leader = self.health().await.groups[&GroupId(0)].leader.unwrap();
        leader.0 as usize - 1
    }

    async fn health(&self) -> Health {
        let mut all = BTreeMap::new();
        for node in &self.nodes {
            let (mut evidence, status) = (Evidence::default(), node.status().await);
            assert_eq!(status.failure, None);
            evidence.groups.insert(GroupId(0), status);
            all.insert(node.id(), evidence);
        }
        Health::of(&all)
    }

    async fn alarms(&self) -> Vec<String> {
        self.health().await.alarms.into_keys().map(|alarm| alarm.name).collect()
    }

    /// Writes new keys until a write is rejected. Returns the acknowledged keys, and the reason.
    async fn write_until_full(&self, node: usize) -> (Vec<u32>, String) {
        let mut keys = Vec::new();
        for key in 1..1000 {
            match self.nodes[node].write(put(key, 5000)).await {
                Ok(_) => keys.push(key),
                Err(WriteError::Unreachable { reason }) => return (keys, reason),
                Err(error) => assert_eq!(error, WriteError::Unknown),
            }
        }
        panic!("the disks do not fill up");
    }

    async fn assert_all_have(&self, keys: &[u32]) {
        for node in &self.nodes {
            let keys = keys.to_vec();
            assert_eq!(
                node.read(move |values| keys.iter().all(|key| values.0.contains_key(key))).await,
                Ok(true)
            );
        }
    }
}

#[test]
fn with_all_disks_full_a_cluster_says_why_serves_backups_and_continues_by_itself() {
    simulate(|runtime| async move {
        for count in [1, 3] {
            let cluster = Cluster::start(&runtime, count, Config::default()).await;
            cluster.leave_free_everywhere(0);
            let (keys, reason) = cluster.write_until_full(cluster.leader().await).await;
            assert!(
                keys.len() > 20 && reason.contains("is full") && reason.contains("/raft/log"),
                "{reason}"
            );
            cluster.wait(60).await;
            for node in &cluster.nodes {
                assert!(matches!(node.write(put(0, 1)).await, Err(WriteError::Unreachable { .. })));
                assert_eq!(node.status().await.disk_stalled_for, None);
                node.backup(Consistency::Linearizable).await.unwrap();
            }
            cluster.assert_all_have(&keys).await;
            let health = cluster.health().await;
            assert!(!health.is_writable());
            assert!(health.groups[&GroupId(0)].problems.values().all(|cause| *cause == Cause::Storage));
            assert_eq!(cluster.alarms().await, ["disk_full"]);

            cluster.leave_free_everywhere(10 << 20);
            cluster.wait(1).await;
            cluster.nodes[count - 1].write(put(0, 1)).await.unwrap();
            cluster.wait(2).await;
            assert!(cluster.health().await.is_healthy());
            cluster.assert_all_have(&keys).await;
        }
    });
}

#[test]
fn nodes_restart_on_full_disks_elect_a_leader_and_serve_reads() {
    simulate(|runtime| async move {
        let mut cluster = Cluster::start(&runtime, 3, Config::default()).await;
        cluster.leave_free_everywhere(0);
        let (keys, _) = cluster.write_until_full(cluster.leader().await).await;
        // Only the leader restarts, so the others must vote while they hold an entry.
        cluster.restart(cluster.leader().await).await;
        cluster.wait(5).await;
        cluster.assert_all_have(&keys).await;
        for node in 0..3 {
            cluster.restart(node).await;
        }
        cluster.wait(5).await;
        cluster.assert_all_have(&keys).await;
    });
}

#[test]
fn a_node_records_its_last_applied_entry_on_a_disk_that_was_full_before_its_first_one() {
    simulate(|runtime| async move {
        let mut cluster = Cluster::new(&runtime, 2, Config::default());
        for node in 0..2 {
            cluster.nodes.push(cluster.start_node(node).await);
        }
        cluster.leave_free_everywhere(0);
        cluster.nodes[0].write(put(1, 1)).await.unwrap();
        cluster.wait(1).await;
        for node in &cluster.nodes {
            node.shutdown().await;
        }
        cluster.machines.disks[0] = cluster.machines.disks[0].crash(Unflushed::Kept);
        let node = cluster.start_node(0).await;
        assert_eq!(node.read_with(Consistency::Local, |values| values.0.len()).await, Ok(1));
    });
}

#[test]
fn a_member_can_be_added_without_space_for_a_new_file() {
    simulate(|runtime| async move {
        let cluster = Cluster::start(&runtime, 3, Config::default()).await;
        cluster.leave_free_everywhere(0);
        let change = MembershipChange::new()
            .add_learner(NodeId(4), Network::address(NodeId(4)))
            .promote_when_ready(NodeId(4));
        cluster.nodes[0].change_membership(change).await.unwrap();
        cluster.nodes[0].write(put(1, 1)).await.unwrap();
    });
}

#[test]
fn a_leader_with_a_full_disk_hands_over_and_catches_up_later() {
    simulate(|runtime| async move {
        let cluster = Cluster::start(&runtime, 3, Config::default()).await;
        let full = cluster.leader().await;
        cluster.leave_free(full, 0);
        let mut keys = Vec::new();
        for key in 1..=100 {
            keys.extend(cluster.nodes[full].write(put(key, 5000)).await.ok().map(|_| key));
        }
        assert_eq!(keys.len(), 99, "only the write that finds no space has an unknown outcome");
        let (status, health) = (cluster.nodes[full].status().await, cluster.health().await);
        assert!(status.is_log_full && status.role == Role::Follower);
        assert_eq!(health.failures_tolerated(), Some(0));
        cluster.wait(2).await;
        let error = cluster.nodes[full].read(|_| ()).await.unwrap_err();
        assert!(error.to_string().contains("is full"), "{error}");
        let error = cluster.nodes[full].backup(Consistency::Linearizable).await.err().unwrap();
        assert!(error.to_string().contains("is full"), "{error}");
        cluster.machines.disks[full].set_bytes_max(None);
        cluster.wait(3).await;
        cluster.assert_all_have(&keys).await;
    });
}

#[test]
fn a_node_that_holds_entries_outlasts_several_terms() {
    simulate(|runtime| async move {
        let cluster = Cluster::start(&runtime, 3, Config::default()).await;
        let leader = cluster.leader().await;
        let (full, other) = ((leader + 1) % 3, (leader + 2) % 3);
        cluster.leave_free(full, 0);
        // The entry is larger than the reserve of the log.
        cluster.nodes[leader].write(put(1, 2 * SEGMENT_BYTES as usize)).await.unwrap();
        for (from, to) in [(leader, other), (other, leader), (leader, other)] {
            cluster.nodes[from].transfer_leadership(Some(cluster.nodes[to].id())).await.unwrap();
            cluster.wait(1).await;
        }
        assert_eq!(cluster.alarms().await, ["disk_full"]);
        cluster.machines.disks[full].set_bytes_max(None);
        cluster.wait(3).await;
        cluster.assert_all_have(&[1]).await;
    });
}

#[test]
fn writes_are_rejected_with_the_reason_if_only_the_followers_are_full() {
    simulate(|runtime| async move {
        let cluster = Cluster::start(&runtime, 3, Config::default()).await;
        let leader = cluster.leader().await;
        (0..3).filter(|node| *node != leader).for_each(|node| cluster.leave_free(node, 0));
        for node in 0..3 {
            let (_, reason) = cluster.write_until_full(node).await;
            assert!(reason.contains("is full"), "{reason}");
        }
        cluster.leave_free((leader + 1) % 3, 10 << 20);
        cluster.wait(1).await;
        cluster.nodes[leader].write(put(0, 1)).await.unwrap();
    });
}

#[test]
fn a_snapshot_that_does_not_fit_keeps_the_log_raises_an_alarm_and_is_retried() {
    simulate(|runtime| async move {
        let cluster = Cluster::start(&runtime, 3, Config::default()).await;
        for key in 1..=4 {
            cluster.nodes[0].write(put(key, 70_000)).await.unwrap();
        }
        cluster.leave_free_everywhere(200_000);
        cluster.wait(2).await;
        let warning = cluster.nodes[0].status().await.storage_warning.unwrap();
        assert!(warning.contains("the next snapshot may not fit"), "{warning}");
        for node in &cluster.nodes {
            assert!(matches!(node.snapshot().await, Err(SnapshotError::NoSpace { .. })));
        }
        cluster.nodes[0].write(put(5, 1)).await.unwrap();
        assert_eq!(cluster.alarms().await, ["no_space_for_snapshot"]);
        assert_eq!(cluster.nodes[0].status().await.snapshot_error, None, "the application is not the cause");

        // The backoff reaches minutes, but more space ends it.
        cluster.wait(130).await;
        cluster.leave_free_everywhere(10 << 20);
        cluster.wait(5).await;
        assert!(cluster.health().await.is_healthy());
        assert!(cluster.nodes[0].status().await.snapshot.is_some());
    });
}

#[test]
fn a_follower_without_space_for_the_snapshot_of_the_leader_waits_for_space() {
    simulate(|runtime| async move {
        let mut config = Config::default();
        (config.trailing_entries, config.snapshot_bytes_per_second) = (0, 1 << 20);
        let mut cluster = Cluster::start(&runtime, 3, config).await;
        cluster.nodes[2].shutdown().await;
        cluster.wait(2).await;
        cluster.nodes[0].write(put(1, 2_000_000)).await.unwrap();
        cluster.wait(1).await;
        for node in &cluster.nodes[..2] {
            node.snapshot().await.unwrap();
        }
        cluster.leave_free(2, 1_500_000);
        cluster.restart(2).await;
        // The attempts take long enough for the node to see its free space shrink and return.
        cluster.wait(100).await;
        let calls = cluster.machines.disks[2].calls();
        cluster.wait(40).await;
        assert_eq!(cluster.machines.disks[2].calls(), calls, "the backoff has reached 80 seconds");
        let error = cluster.nodes[2].status().await.replication_error.unwrap();
        assert!(error.contains("no space for the leader's snapshot"), "{error}");
        cluster.leave_free(2, 10 << 20);
        cluster.wait(10).await;
        cluster.assert_all_have(&[1]).await;
        assert!(cluster.health().await.is_healthy());
    });
}

#[test]
fn a_restored_cluster_waits_for_the_space_of_its_first_snapshot() {
    simulate(|runtime| async move {
        let old = Cluster::start(&runtime, 1, Config::default()).await;
        old.nodes[0].write(put(1, 2_000_000)).await.unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        let backup = old.nodes[0].backup(Consistency::Linearizable).await.unwrap();
        backup.write_to(ClusterId(1), &mut file.as_file()).unwrap();

        let mut cluster = Cluster::new(&runtime, 3, Config::default());
        cluster.backup = Some(file.path().to_owned());
        for node in 0..3 {
            cluster.machines.disks[node].set_bytes_max(Some(3_800_000));
            cluster.nodes.push(cluster.start_node(node).await);
        }
        cluster.wait(100).await;
        assert_eq!(cluster.alarms().await, ["no_space_for_snapshot"]);
        for node in 0..3 {
            assert!(matches!(cluster.nodes[node].shutdown().await, ShutdownOutcome::Clean));
            cluster.restart(node).await;
        }
        cluster.wait(5).await;
        cluster.leave_free_everywhere(10 << 20);
        cluster.wait(40).await;
        cluster.nodes[0].write(put(2, 1)).await.unwrap();
        cluster.assert_all_have(&[1, 2]).await;
        assert!(cluster.health().await.is_healthy());
    });
}

#[test]
fn a_small_state_lives_on_a_disk_that_is_far_smaller_than_the_limits_of_the_log() {
    simulate(|runtime| async move {
        for (bytes, writes) in [(10, 600), (50_000, 100)] {
            let cluster = Cluster::start(&runtime, 1, Config::default()).await;
            cluster.leave_free_everywhere(3 * SEGMENT_BYTES);
            cluster.wait(1).await;
            for number in 0..writes {
                cluster.nodes[0].write(put(number % 4, bytes)).await.unwrap();
                sleep(&runtime, Duration::from_millis(20)).await;
            }
            assert_eq!(cluster.alarms().await, [""; 0]);
        }
    });
}

#[test]
fn a_state_of_a_quarter_of_the_disk_never_blocks_writes() {
    simulate(|runtime| async move {
        let mut cluster = Cluster::new(&runtime, 1, Config::default());
        cluster.machines.segment_bytes = 64 << 20;
        cluster.machines.disks[0].set_bytes_max(Some(32 << 20));
        cluster.nodes.push(cluster.start_node(0).await);
        for number in 0..160 {
            cluster.nodes[0].write(put(number % 22, 400_000)).await.unwrap();
            sleep(&runtime, Duration::from_millis(200)).await;
        }
    });
}

#[test]
fn a_log_that_fills_the_disk_between_two_checks_leaves_space_for_a_small_snapshot() {
    simulate(|runtime| async move {
        let cluster = Cluster::start(&runtime, 1, Config::default()).await;
        cluster.leave_free_everywhere(3 * SEGMENT_BYTES);
        for _ in 0..100 {
            cluster.nodes[0].write(put(1, 50_000)).await.unwrap();
        }
    });
}

#[test]
fn the_trailing_entries_are_limited_in_bytes_however_large_the_state_is() {
    for keys in [1, 60] {
        simulate(move |runtime| async move {
            let mut config = Config::default();
            config.snapshot_bytes = 200_000;
            let cluster = Cluster::start(&runtime, 1, config).await;
            for number in 0..60 {
                cluster.nodes[0].write(put(number % keys, 20_000)).await.unwrap();
            }
            let snapshot = cluster.nodes[0].snapshot().await.unwrap();
            cluster.wait(1).await;
            assert_eq!(snapshot.last.index.0 + 1 - cluster.nodes[0].status().await.first_index.0, 10);
        });
    }
}

struct Overwrites;

impl Workload for Overwrites {
    type Machine = Values;
    type Query = u32;
    type Answer = Option<usize>;

    fn machine(&self) -> Values {
        Values::default()
    }

    /// No two writes are equal, so that the simulation can tell them apart.
    fn next(&self, client: u64, number: u64, chance: &mut Chance) -> Operation<(u32, Bytes), u32> {
        let key = chance.below(8) as u32;
        let value = format!("{client} {number} {}", "x".repeat(chance.below(600) as usize));
        if chance.once_in(4) { Operation::Read(key) } else { Operation::Write((key, value.into())) }
    }

    fn read(values: &Values, key: &u32) -> Option<usize> {
        values.0.get(key).map(Bytes::len)
    }
}

/// `TEST_FIRST_SEED` repeats a seed, or divides the seeds among several processes.
#[test]
fn no_rule_is_broken_if_all_disks_fill_up_among_other_faults() {
    let first = std::env::var("TEST_FIRST_SEED").map_or(0, |seed| seed.parse().unwrap());
    let total = Simulation::new(Overwrites)
        .disks(|seed| Arc::new(SimulatedStorage::new(seed)))
        .faults(Faults::default().with_full_disks(20).every(SECOND))
        .duration(SECOND * 12)
        .clients(3)
        .pause(Duration::from_millis(200))
        .check(first..first + seeds(2));
    println!("{total}");
    let minimum = [
        (coverage::ALL_DISKS_FULL, seeds(2)),
        (coverage::NO_SPACE, seeds(20)),
        (coverage::ACKNOWLEDGED, seeds(20)),
    ];
    assert_eq!(total.below(&minimum), [""; 0]);
}

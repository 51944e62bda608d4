//! A shard that some replicas can't restore never stops them.

use std::{
    cell::Cell,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use raft_actor::{
    GroupId, NodeId, Position, Queries, SerdeMachine, Sharded, ShardedNode, StateMachine, Status, WriteError,
    message::Message,
    status::{Cause, Health},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    cluster::{Cluster, join},
    releases::{Counter, V1, V2, add_group, key_in, lose, lose_requests, move_to, restart, start},
};
use crate::support::simulate;

type Old = Counter<V1>;
type TooEarly = Counter<V2<2>>;

/// Starts the old release. Shard 0 has the count 1, and is in group 3. Group 4 has other shards.
async fn start_with(cluster: &Cluster, group_3: &[u64], group_4: &[u64]) -> ShardedNode<Old> {
    let node = start::<Old>(cluster, group_3).await;
    add_group(cluster, &node, join(4, group_4), 3).await;
    assert_eq!(increment(&node).await, 1);
    node
}

async fn increment(node: &ShardedNode<Old>) -> u64 {
    node.write(V1 { key: key_in(0) }).await.unwrap()
}

/// Returns the status of a replica of group 4, which must be running.
async fn status(cluster: &Cluster, id: u64) -> Status {
    let status = cluster.groups(id).status().await.remove(&GroupId(4)).unwrap();
    assert_eq!(status.failure, None);
    status
}

#[test]
fn a_shard_moves_in_a_format_that_all_members_can_restore() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let old = start_with(&cluster, &[1, 2, 3], &[1, 2, 3]).await;
        restart::<TooEarly>(&cluster, &[2, 3]).await;
        cluster.elect(4, 3).await;
        assert_eq!(move_to(&cluster, &old, 4).await, 4);
        assert_eq!(status(&cluster, 1).await.snapshot_error, None);
        // The log contains nothing that the old release can't read.
        restart::<Old>(&cluster, &[1]).await;
        cluster.elect(4, 1).await;
        assert_eq!(increment(&old).await, 2);
    });
}

#[test]
fn a_shard_that_no_quorum_can_restore_waits_for_the_upgrade() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let old = start_with(&cluster, &[3], &[1, 2, 3]).await;
        restart::<TooEarly>(&cluster, &[3]).await;
        cluster.elect(4, 3).await;
        assert_eq!(move_to(&cluster, &old, 4).await, 3);
        assert_eq!(status(&cluster, 1).await.snapshot_error, None);

        restart::<TooEarly>(&cluster, &[2]).await;
        assert_eq!(move_to(&cluster, &old, 4).await, 4);
        assert_eq!(increment(&old).await, 2);
    });
}

#[test]
fn a_leader_that_cannot_restore_a_shard_completes_the_move_and_transfers_leadership() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let old = start_with(&cluster, &[3], &[1, 2, 3]).await;
        restart::<TooEarly>(&cluster, &[2, 3]).await;
        cluster.elect(4, 1).await;
        assert_eq!(move_to(&cluster, &old, 4).await, 4);
        assert_ne!(status(&cluster, 1).await.leader, Some(NodeId(1)));
        assert_eq!(increment(&old).await, 2);
    });
}

#[test]
fn a_replica_that_was_down_runs_without_the_shard_until_it_is_upgraded() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        cluster.configure(|config| config.trailing_entries = 1000);
        let other = start_with(&cluster, &[3], &[1, 2, 3]).await;
        restart::<TooEarly>(&cluster, &[2, 3]).await;
        cluster.crash(NodeId(1));
        assert_eq!(move_to(&cluster, &other, 4).await, 4);
        let old = restart::<Old>(&cluster, &[1]).await;
        let error = status(&cluster, 1).await.snapshot_error.unwrap();
        assert!(error.contains("cannot restore shard 0 (unknown snapshot format)"), "{error}");

        // The replica still completes the quorum, and sends reads to another member.
        cluster.crash(NodeId(2));
        cluster.sleep(4000).await;
        assert_eq!((increment(&old).await, old.query(key_in(0)).await), (2, Ok(2)));

        let new = restart::<TooEarly>(&cluster, &[1]).await;
        cluster.elect(4, 1).await;
        assert_eq!(new.write(V2 { key: key_in(0), limit: None }).await, Ok(3));
        assert_eq!(status(&cluster, 1).await.snapshot_error, None);
    });
}

#[test]
fn a_replica_without_a_shard_survives_a_snapshot_and_recovers_when_the_shard_leaves() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let node = start_with(&cluster, &[3], &[1, 2, 3]).await;
        restart::<TooEarly>(&cluster, &[2, 3]).await;
        assert_eq!(move_to(&cluster, &node, 4).await, 4);
        // The reply names the leader. Otherwise, node 5 could send its first write to node 1.
        assert_eq!(node.query(key_in(0)).await, Ok(1));
        cluster.network.detach(NodeId(1));
        for count in 2..50 {
            assert_eq!(increment(&node).await, count);
        }
        cluster.intercept(1, |_| {});
        cluster.sleep(3000).await;
        restart::<Old>(&cluster, &[1]).await;
        assert_eq!(status(&cluster, 1).await.applied_index, status(&cluster, 2).await.applied_index);

        assert_eq!(move_to(&cluster, &node, 3).await, 3);
        cluster.groups(1).nodes()[&GroupId(4)].snapshot().await.unwrap();
        assert_eq!(increment(&node).await, 50);
    });
}

#[test]
fn a_member_that_does_not_finish_its_trial_does_not_approve_a_copy() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let old = start_with(&cluster, &[3], &[1, 2, 3]).await;
        restart::<TooEarly>(&cluster, &[3]).await;
        cluster.elect(4, 3).await;
        [1, 2].into_iter().for_each(|id| cluster.intercept(id, lose_requests::<6>));
        // The interception breaks the connections to these nodes.
        cluster.sleep(1000).await;
        for _ in 0..6 {
            assert_eq!(move_to(&cluster, &old, 4).await, 3);
        }
    });
}

#[test]
fn a_shard_stays_available_unless_a_quorum_reports_its_release() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let old = start_with(&cluster, &[3], &[1, 2, 3]).await;
        restart::<TooEarly>(&cluster, &[3]).await;
        cluster.elect(4, 3).await;
        [1, 2].into_iter().for_each(|id| cluster.intercept(id, lose_requests::<5>));
        // The interception breaks the connections to these nodes.
        cluster.sleep(1000).await;
        assert_eq!(move_to(&cluster, &old, 4).await, 3);
        assert_eq!(increment(&old).await, 2);
    });
}

/// Has the same version as [`TooEarly`], but can't read its snapshots.
type Broken = Counter<V2<1>>;

/// Starts group 3 on the nodes 1 to 3, each with a snapshot in which shard 0 has the count 1.
async fn start_with_snapshots(cluster: &Cluster) -> ShardedNode<TooEarly> {
    let node = start::<TooEarly>(cluster, &[1, 2, 3]).await;
    assert_eq!(write(&node, 0).await, Ok(1));
    cluster.sleep(1000).await;
    for id in 1..=3 {
        cluster.groups(id).nodes()[&GroupId(3)].snapshot().await.unwrap();
    }
    node
}

async fn write(node: &ShardedNode<TooEarly>, shard: u32) -> Result<u64, WriteError> {
    node.write(V2 { key: key_in(shard), limit: None }).await
}

async fn status_in_3(cluster: &Cluster, id: u64) -> Status {
    cluster.groups(id).status().await.remove(&GroupId(3)).unwrap()
}

async fn health(cluster: &Cluster) -> Health {
    let mut nodes = Vec::new();
    for id in 1..=5 {
        nodes.push((NodeId(id), cluster.groups(id).evidence().await));
    }
    Health::of(&nodes.into_iter().collect())
}

#[test]
fn a_node_with_an_unreadable_shard_is_neither_ready_nor_healthy() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        start_with_snapshots(&cluster).await;
        restart::<Broken>(&cluster, &[1]).await;
        let own = Health::of(&[(NodeId(1), cluster.groups(1).evidence().await)].into());
        assert_eq!(Vec::from_iter(own.obstacles(NodeId(1))), [(GroupId(3), Cause::CannotReplicate)]);
        let all = health(&cluster).await;
        assert!(!all.is_working() && all.is_writable() && all.alarms.is_empty(), "{all:?}");
        let error = status_in_3(&cluster, 1).await.replication_error.unwrap();
        assert!(error.contains("cannot restore shard 0 (unknown snapshot format)"), "{error}");

        restart::<TooEarly>(&cluster, &[1]).await;
        assert!(health(&cluster).await.is_healthy());
    });
}

#[test]
fn if_no_member_can_read_a_shard_the_leader_stays_and_rejects_only_its_writes() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let node = start_with_snapshots(&cluster).await;
        restart::<Broken>(&cluster, &[1, 2, 3]).await;
        cluster.sleep(2000).await;
        let before = status_in_3(&cluster, 1).await;
        let Err(WriteError::Unreachable { reason }) = write(&node, 0).await else { panic!("not rejected") };
        assert!(reason.contains("cannot restore shard 0"), "{reason}");
        assert_eq!(write(&node, 1).await, Ok(1));
        assert_eq!(status_in_3(&cluster, 1).await.term, before.term);

        // A follower that can read the shard forwards a write, but misses each transfer of leadership.
        let follower = before.leader.unwrap().0 % 3 + 1;
        let follower_node = cluster.restart_as::<TooEarly>(NodeId(follower)).await;
        cluster.intercept(follower, |message| {
            if let Message::TimeoutNow(_) = message {
                lose(message);
            }
        });
        cluster.sleep(3000).await;
        assert!(write(&follower_node, 0).await.is_err());
        restart::<TooEarly>(&cluster, &[1, 2, 3]).await;
        assert_eq!(node.query(key_in(0)).await, Ok(1));
    });
}

#[test]
fn a_replica_without_a_shard_survives_a_snapshot_that_it_rejects() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let node = start_with_snapshots(&cluster).await;
        restart::<Broken>(&cluster, &[1]).await;
        cluster.network.detach(NodeId(1));
        cluster.sleep(3000).await;
        for count in 2..50 {
            assert_eq!(write(&node, 0).await, Ok(count));
        }
        cluster.intercept(1, |message| {
            if let Message::InstallSnapshot(install) = message {
                install.data = vec![0; install.data.len()].into();
            }
        });
        cluster.sleep(3000).await;
        let (behind, ahead) = (status_in_3(&cluster, 1).await, status_in_3(&cluster, 2).await);
        assert_eq!(behind.failure, None);
        assert!(behind.applied_index < ahead.applied_index);
    });
}

/// A state whose next release adds a field.
trait Tally: Default + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static {
    fn increment(&mut self) -> u64;
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Plain {
    count: u64,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct WithHistory {
    count: u64,
    #[serde(default)]
    history: Vec<u64>,
}

impl Tally for Plain {
    fn increment(&mut self) -> u64 {
        self.count += 1;
        self.count
    }
}

impl Tally for WithHistory {
    fn increment(&mut self) -> u64 {
        self.count += 1;
        self.history.push(self.count);
        self.count
    }
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct State<T>(T);

impl<T: Tally> StateMachine for State<T> {
    type Command = ();
    type Output = u64;

    fn apply(&mut self, _: Position, (): ()) -> u64 {
        self.0.increment()
    }
}

impl<T: Tally> Queries for State<T> {
    type Query = ();
    type Answer = ();

    fn answer(&self, (): ()) {}
}

impl<T: Tally> Sharded for State<T> {
    fn command_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some([key_in(0)])
    }

    fn query_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some([key_in(0)])
    }
}

#[test]
fn a_new_field_of_the_state_does_not_stop_an_old_replica() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        cluster.configure(|config| config.command_bytes_max = 1024);
        let old = start::<SerdeMachine<State<Plain>>>(&cluster, &[3]).await;
        add_group(&cluster, &old, join(4, &[1, 2, 3]), 3).await;
        restart::<SerdeMachine<State<WithHistory>>>(&cluster, &[2, 3]).await;
        cluster.elect(4, 3).await;
        assert_eq!(old.write(()).await, Ok(1));
        assert_eq!(move_to(&cluster, &old, 4).await, 4);
        let error = status(&cluster, 1).await.snapshot_error.unwrap();
        assert!(error.contains("cannot restore shard 0") && error.contains("history"), "{error}");
        assert_eq!(old.write(()).await, Ok(2));
    });
}

#[test]
fn a_shard_that_an_earlier_build_has_frozen_does_not_fail_snapshots() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        cluster.configure(|config| config.command_bytes_max = 1024);
        let old = start::<SerdeMachine<State<Plain>>>(&cluster, &[3]).await;
        add_group(&cluster, &old, join(4, &[1]), 3).await;
        *cluster.machines[&NodeId(1)].hanging_log.lock().unwrap() = Some(GroupId(4));
        assert_eq!(move_to(&cluster, &old, 4).await, 3);
        assert!(old.write(()).await.is_err(), "the shard is frozen");
        cluster.groups(3).nodes()[&GroupId(3)].snapshot().await.unwrap();
        restart::<SerdeMachine<State<WithHistory>>>(&cluster, &[3]).await;
        cluster.groups(3).nodes()[&GroupId(3)].snapshot().await.unwrap();
    });
}

thread_local! {
    /// How many more times a [`Brittle`] state can be encoded.
    static ENCODINGS_LEFT: Cell<u32> = const { Cell::new(u32::MAX) };
}

#[derive(Default, PartialEq, Deserialize)]
struct Brittle(u64);

impl Serialize for Brittle {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        ENCODINGS_LEFT.set(ENCODINGS_LEFT.get().checked_sub(1).expect("the state is broken"));
        self.0.serialize(serializer)
    }
}

impl Tally for Brittle {
    fn increment(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[test]
fn a_panic_in_the_snapshot_of_a_freezing_shard_does_not_stop_its_group() {
    let was_frozen = Cell::new(false);
    // With one of these counts, only the trial succeeds, as if a write broke the state after it.
    for encodings in 1..=3 {
        simulate(1, async |simulator| {
            let cluster = Cluster::new(&simulator);
            let node = start::<SerdeMachine<State<Brittle>>>(&cluster, &[3]).await;
            add_group(&cluster, &node, join(4, &[1]), 3).await;
            ENCODINGS_LEFT.set(encodings);
            move_to(&cluster, &node, 4).await;
            ENCODINGS_LEFT.set(u32::MAX);
            if let Err(error) = cluster.groups(3).nodes()[&GroupId(3)].snapshot().await {
                assert!(error.to_string().contains("cannot export the frozen shard 0"), "{error}");
                was_frozen.set(true);
            }
        });
    }
    assert!(was_frozen.get());
}

/// Another build with the same format.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
struct Rebuilt(WithHistory);

impl Tally for Rebuilt {
    fn increment(&mut self) -> u64 {
        self.0.increment()
    }
}

#[test]
fn a_trial_that_takes_longer_than_a_request_counts_in_the_next_attempt() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let node = start::<SerdeMachine<State<WithHistory>>>(&cluster, &[4]).await;
        add_group(&cluster, &node, join(4, &[1, 2, 3]), 3).await;
        restart::<SerdeMachine<State<Rebuilt>>>(&cluster, &[3]).await;
        for count in 1..=100 {
            assert_eq!(node.write(()).await, Ok(count));
        }
        cluster.elect(0, 3).await;
        cluster.elect(4, 3).await;
        // The shard has at least two parts.
        for id in [1, 2] {
            cluster.network.slow(NodeId(4), NodeId(id), Duration::from_secs(3));
        }
        assert_eq!(move_to(&cluster, &node, 4).await, 3);
        cluster.sleep(30_000).await;
        assert_eq!(node.map().await.unwrap().shards[0].group, GroupId(4));
    });
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Amount {
    Float(f64),
    Int(u64),
}

/// After an odd number of commands, the snapshot restores another state.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Lossy {
    count: u64,
    amount: Option<Amount>,
}

impl Tally for Lossy {
    fn increment(&mut self) -> u64 {
        self.count += 1;
        self.amount = (self.count % 2 == 1).then_some(Amount::Int(9_007_199_254_740_993));
        self.count
    }
}

#[test]
fn a_shard_whose_snapshot_would_change_it_stays_available_until_it_is_repaired() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let node = start::<SerdeMachine<State<Lossy>>>(&cluster, &[3]).await;
        add_group(&cluster, &node, join(4, &[1]), 3).await;
        assert_eq!(node.write(()).await, Ok(1));
        assert_eq!(move_to(&cluster, &node, 4).await, 3);
        assert!(health(&cluster).await.alarms.keys().any(|alarm| alarm.name == "snapshot_failed"));
        assert_eq!(node.write(()).await, Ok(2));
        assert_eq!(move_to(&cluster, &node, 4).await, 4);
    });
}

#[test]
fn a_lagging_replica_does_not_approve_a_freeze() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let node = start::<SerdeMachine<State<Lossy>>>(&cluster, &[1, 2, 3]).await;
        add_group(&cluster, &node, join(4, &[3]), 3).await;
        cluster.elect(3, 1).await;
        // Node 3 is the first choice for the trial, and misses the write.
        *cluster.machines[&NodeId(3)].hanging_log.lock().unwrap() = Some(GroupId(3));
        assert_eq!(node.write(()).await, Ok(1));
        assert_eq!(move_to(&cluster, &node, 4).await, 3);
        assert_eq!(node.write(()).await, Ok(2));
    });
}

/// After a command, only its first snapshot restores the same state, so it passes the trial before the
/// freeze.
#[derive(Default, Serialize, Deserialize)]
struct Fickle {
    #[serde(serialize_with = "count_up", skip_deserializing)]
    snapshots: Option<AtomicU64>,
}

/// Only the encodings show the change.
impl PartialEq for Fickle {
    fn eq(&self, _: &Fickle) -> bool {
        true
    }
}

fn count_up<S: serde::Serializer>(count: &Option<AtomicU64>, output: S) -> Result<S::Ok, S::Error> {
    output.serialize_u64(count.as_ref().map_or(0, |count| count.fetch_add(1, Ordering::Relaxed)))
}

impl Tally for Fickle {
    fn increment(&mut self) -> u64 {
        self.snapshots = Some(AtomicU64::new(0));
        1
    }
}

#[test]
fn a_frozen_shard_whose_snapshot_would_change_it_does_not_move() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let node = start::<SerdeMachine<State<Fickle>>>(&cluster, &[1]).await;
        add_group(&cluster, &node, join(4, &[3]), 3).await;
        // A snapshot of the group can come before the trial, so the first write may not suffice.
        for _ in 0..3 {
            let _ = node.write(()).await;
            assert_eq!(move_to(&cluster, &node, 4).await, 3);
        }
        assert!(node.write(()).await.is_err(), "the shard is frozen");
        let error = status_in_3(&cluster, 1).await.snapshot_error.unwrap();
        assert!(error.contains("cannot read it back"), "{error}");
    });
}

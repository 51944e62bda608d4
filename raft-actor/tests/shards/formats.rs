//! A shard that some replicas can't restore never stops them.

use raft_actor::{
    GroupId, NodeId, Position, Queries, SerdeMachine, Sharded, ShardedNode, StateMachine, Status,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    cluster::{Cluster, join},
    releases::{Counter, V1, V2, add_group, imitate_last_release, key_in, move_to, restart, start},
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
fn a_member_with_the_last_release_gets_no_copy_of_a_newer_version() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let node = start_with(&cluster, &[2, 3], &[1, 2, 3]).await;
        imitate_last_release(&cluster, 1);
        restart::<TooEarly>(&cluster, &[2, 3]).await;
        cluster.elect(4, 3).await;
        assert_eq!(move_to(&cluster, &node, 4).await, 3);
        assert_eq!(increment(&node).await, 2, "the shard is not frozen");

        restart::<TooEarly>(&cluster, &[1]).await;
        assert_eq!(move_to(&cluster, &node, 4).await, 4);
    });
}

#[test]
fn a_member_with_the_last_release_gets_a_copy_from_the_same_release() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let node = start_with(&cluster, &[1, 2, 3], &[1, 2, 3]).await;
        imitate_last_release(&cluster, 1);
        restart::<TooEarly>(&cluster, &[2, 3]).await;
        cluster.elect(4, 3).await;
        assert_eq!(move_to(&cluster, &node, 4).await, 4);
        assert_eq!(status(&cluster, 1).await.snapshot_error, None);
    });
}

/// A state whose next release adds a field.
trait Tally: Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    fn increment(&mut self) -> u64;
}

#[derive(Default, Serialize, Deserialize)]
struct Plain {
    count: u64,
}

#[derive(Default, Serialize, Deserialize)]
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

#[derive(Default, Serialize, Deserialize)]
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

//! Several releases of one application, and helpers that run them side by side.

use std::{io, marker::PhantomData};

use bytes::Bytes;
use raft_actor::{
    GroupId, NodeId, Position, Queries, ShardId, Sharded, ShardedNode, SnapshotView, StateMachine,
    StateMachineError,
    message::{Message, ShardMessage},
    shards::{MapChange, shard_of},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::cluster::{Cluster, NODES, SHARDS, join, leave};

/// The command of one release. The log stores it as JSON.
pub(super) trait Release:
    Clone + Default + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static
{
    const VERSION: u32;
    const SNAPSHOT_FORMAT: u8 = 1;

    fn key(&self) -> u8;

    fn limit(&self) -> Option<u64> {
        None
    }
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct V1 {
    pub(super) key: u8,
}

/// Adds an optional field. With a `FORMAT` above 1, it writes its new snapshots too early.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct V2<const FORMAT: u8 = 1> {
    pub(super) key: u8,
    #[serde(default)]
    pub(super) limit: Option<u64>,
}

impl Release for V1 {
    const VERSION: u32 = 1;

    fn key(&self) -> u8 {
        self.key
    }
}

impl<const FORMAT: u8> Release for V2<FORMAT> {
    const VERSION: u32 = 2;
    const SNAPSHOT_FORMAT: u8 = FORMAT;

    fn key(&self) -> u8 {
        self.key
    }

    fn limit(&self) -> Option<u64> {
        self.limit
    }
}

/// Counts the commands of a shard, up to the limit in the command.
#[derive(Default)]
pub(super) struct Counter<R>(u64, PhantomData<R>);

impl<R: Release> StateMachine for Counter<R> {
    type Command = R;
    type Output = u64;

    fn apply(&mut self, _: Position, command: R) -> u64 {
        self.0 += u64::from(command.limit().is_none_or(|limit| self.0 < limit));
        self.0
    }

    fn version(&self) -> u32 {
        R::VERSION
    }

    fn since(command: &R) -> u32 {
        command.limit().map_or(1, |_| 2)
    }

    fn encode_command(command: &R) -> Result<Bytes, StateMachineError> {
        Ok(serde_json::to_vec(command)?.into())
    }

    fn decode_command(bytes: &Bytes) -> Result<R, StateMachineError> {
        Ok(serde_json::from_slice(bytes)?)
    }

    /// An empty shard has the first format in every release.
    fn snapshot(&self) -> Option<SnapshotView> {
        let state = (if self.0 == 0 { 1 } else { R::SNAPSHOT_FORMAT }, self.0);
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &state)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let format: u8;
        (format, self.0) = serde_json::from_reader(reader)?;
        if format <= R::SNAPSHOT_FORMAT { Ok(()) } else { Err("unknown snapshot format".into()) }
    }
}

impl<R: Release> Queries for Counter<R> {
    type Query = u8;
    type Answer = u64;

    fn answer(&self, _: u8) -> u64 {
        self.0
    }
}

impl<R: Release> Sharded for Counter<R> {
    fn command_key(command: &R) -> Option<impl AsRef<[u8]>> {
        Some([command.key()])
    }

    fn query_key(key: &u8) -> Option<impl AsRef<[u8]>> {
        Some([*key])
    }
}

/// Returns a key of this shard. Even shards start in group 1, and odd ones in group 2.
pub(super) fn key_in(shard: u32) -> u8 {
    (0..=u8::MAX).find(|key| shard_of(&[*key], SHARDS) == ShardId(shard)).unwrap()
}

/// Restarts nodes, and returns the last one when it has caught up.
pub(super) async fn restart<S: Sharded>(cluster: &Cluster, ids: &[u64]) -> ShardedNode<S> {
    let mut last = None;
    for id in ids {
        last = Some(cluster.restart_as(NodeId(*id)).await);
    }
    cluster.sleep(3000).await;
    last.unwrap()
}

/// Starts all nodes with one data group, 3, on these members. Returns node 5.
pub(super) async fn start<S: Sharded>(cluster: &Cluster, members: &[u64]) -> ShardedNode<S> {
    let node = restart::<S>(cluster, &NODES.map(|id| id.0)).await;
    for change in [join(3, members), leave(1), leave(2)] {
        node.change(change).await.unwrap();
        while !node.map().await.unwrap().is_settled() {
            cluster.sleep(100).await;
        }
    }
    node
}

/// Adds a group, and then moves shard 0 to group `home`.
pub(super) async fn add_group<S: Sharded>(
    cluster: &Cluster,
    node: &ShardedNode<S>,
    change: MapChange,
    home: u32,
) {
    node.change(change).await.unwrap();
    cluster.sleep(3000).await;
    assert_eq!(move_to(cluster, node, home).await, home);
}

/// Asks for a move of shard 0, and returns its group after a while.
pub(super) async fn move_to<S: Sharded>(cluster: &Cluster, node: &ShardedNode<S>, group: u32) -> u32 {
    node.change(MapChange::Move { shard: ShardId(0), to: GroupId(group) }).await.unwrap();
    cluster.sleep(4000).await;
    node.map().await.unwrap().shards[0].group.0
}

/// Makes a message disappear. The result is a reply that matches no request.
pub(super) fn lose(message: &mut Message) {
    *message = Message::ShardReply(ShardMessage { id: 0, body: Bytes::new() });
}

/// Loses the requests for shards of one kind.
pub(super) fn lose_requests<const KIND: u8>(message: &mut Message) {
    if matches!(message, Message::ShardRequest(request) if request.body[4] == KIND) {
        lose(message);
    }
}

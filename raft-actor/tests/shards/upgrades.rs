//! A rolling upgrade of an application that changes the formats of its commands and snapshots.

use std::io;

use raft_actor::{
    GroupId, NodeId, Position, Queries, Sharded, ShardedNode, SnapshotView, StateMachine, StateMachineError,
    WriteError,
    shards::{MapChange, shard_of},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::cluster::{Cluster, NODES, SHARDS, join};
use crate::support::simulate;

const KEY: &[u8] = b"key";

/// The command of one release.
trait Release: Clone + Default + PartialEq + Serialize + DeserializeOwned + Send + 'static {
    const VERSION: u32;

    /// Returns the amount to add, if the command names one.
    fn amount(&self) -> Option<u64> {
        None
    }
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
enum Old {
    #[default]
    Increment,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
enum New {
    #[default]
    Increment,
    Add(u64),
}

/// Adds a field to the old command. Its encoding begins with that of [`Old`].
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Extended(Old, u64);

impl Release for Old {
    const VERSION: u32 = 1;
}

impl Release for New {
    const VERSION: u32 = 2;

    fn amount(&self) -> Option<u64> {
        if let New::Add(amount) = self { Some(*amount) } else { None }
    }
}

impl Release for Extended {
    const VERSION: u32 = 2;

    fn amount(&self) -> Option<u64> {
        Some(self.1).filter(|amount| *amount > 0)
    }
}

/// Its snapshot is a number. From version 2 on, it is a pair, which the old release cannot read.
#[derive(Default)]
struct Total<R> {
    value: u64,
    version: u32,
    _release: R,
}

impl<R: Release> StateMachine for Total<R> {
    type Command = R;
    type Output = u64;

    fn apply(&mut self, at: Position, command: R) -> u64 {
        self.version = at.version;
        self.value += command.amount().unwrap_or(1);
        self.value
    }

    fn version(&self) -> u32 {
        R::VERSION
    }

    fn since(command: &R) -> u32 {
        command.amount().map_or(1, |_| 2)
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let Total { value, version, .. } = self;
        let text = if *version < 2 { format!("{value}") } else { format!("[{value},{version}]") };
        Some(Box::new(move |writer| writer.write_all(text.as_bytes())))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let text = io::read_to_string(reader)?;
        let is_pair = R::VERSION >= 2 && text.starts_with('[');
        (self.value, self.version) = if is_pair { serde_json::from_str(&text)? } else { (text.parse()?, 1) };
        Ok(())
    }
}

impl<R: Release> Queries for Total<R> {
    type Query = ();
    type Answer = u64;

    fn answer(&self, (): ()) -> u64 {
        self.value
    }
}

impl<R: Release> Sharded for Total<R> {
    fn command_key(_: &R) -> Option<impl AsRef<[u8]>> {
        Some(KEY)
    }

    fn query_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some(KEY)
    }
}

async fn restart<R: Release>(cluster: &Cluster, id: u64) -> ShardedNode<Total<R>> {
    let node = cluster.restart_as(NodeId(id)).await;
    cluster.sleep(3000).await;
    node
}

/// Asks for a move of the shard, and returns its group after a while.
async fn move_to<R: Release>(cluster: &Cluster, node: &ShardedNode<Total<R>>, group: u32) -> u32 {
    let shard = shard_of(KEY, SHARDS);
    node.change(MapChange::Move { shard, to: GroupId(group) }).await.unwrap();
    cluster.sleep(5000).await;
    node.map().await.unwrap().shards[shard.0 as usize].group.0
}

/// Starts the old release with the shard in group 3, on the nodes 1 to 3. Returns node 5.
async fn start(cluster: &Cluster) -> ShardedNode<Total<Old>> {
    for id in &NODES[..4] {
        cluster.restart_as::<Total<Old>>(*id).await;
    }
    let node = restart(cluster, 5).await;
    node.change(join(3, &[1, 2, 3])).await.unwrap();
    cluster.sleep(5000).await;
    assert_eq!(move_to(cluster, &node, 3).await, 3);
    node
}

#[test]
fn a_shard_moves_between_releases_and_its_new_format_reaches_only_upgraded_groups() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let old = start(&cluster).await;
        let new = restart::<New>(&cluster, 1).await;
        for (count, group) in [(1, 1), (2, 3)] {
            assert_eq!(new.write(New::Add(10)).await, Err(WriteError::NotYet { version: 2, in_force: 1 }));
            assert_eq!(new.write(New::Increment).await, Ok(count));
            assert_eq!(move_to(&cluster, &old, group).await, group);
        }
        for id in [2, 3] {
            restart::<New>(&cluster, id).await;
        }
        let not_yet = Err(WriteError::NotYet { version: 2, in_force: 1 });
        assert_eq!(new.write(New::Add(10)).await, not_yet, "nodes outside of the group have the old release");
        assert_eq!(old.write(Old::Increment).await, Ok(3));

        for id in [4, 5] {
            restart::<New>(&cluster, id).await;
        }
        assert_eq!(new.write(New::Add(10)).await, Ok(13));
        assert_eq!(move_to(&cluster, &new, 1).await, 1);
        assert_eq!(restart::<New>(&cluster, 5).await.write(New::Add(10)).await, Ok(23));
    });
}

#[test]
fn an_old_node_does_not_apply_a_forwarded_command_without_its_new_field() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        let old = start(&cluster).await;
        let new = restart::<Extended>(&cluster, 4).await;
        let not_yet = Err(WriteError::NotYet { version: 2, in_force: 1 });
        assert_eq!(new.write(Extended(Old::Increment, 10)).await, not_yet);
        // Without an amount, the command claims to be an old one.
        assert_eq!(new.write(Extended(Old::Increment, 0)).await, Err(WriteError::Malformed));
        assert_eq!(old.query(()).await, Ok(0));
    });
}

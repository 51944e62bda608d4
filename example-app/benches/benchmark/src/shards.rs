//! Writes to the sharded store of the example, and moves its shards.

use std::{
    thread,
    time::{Duration, Instant},
};

use raft_actor::{ClientConfig, GroupId, ShardClient, ShardId, shards::MapChange};
use raft_service::raft_actor_client::{Operator, connect_sharded};

use crate::{
    Result,
    cluster::Cluster,
    example_store::{Command, Store},
};

/// The default of the example.
pub const SHARDS: u32 = 256;

/// The number of data groups between which shards move.
pub const GROUPS: u32 = 8;

/// Waits until this number of data groups is ready.
pub async fn connect(cluster: &Cluster, groups: u32) -> Result<ShardClient<Store>> {
    cluster.wait_for_groups(groups)?;
    Ok(connect_sharded(cluster.addresses(), ClientConfig::default()).await?)
}

/// Returns the latency.
pub async fn put(client: &ShardClient<Store>, key: String, value_bytes: usize) -> Result<Duration> {
    let start = Instant::now();
    client.write(Command::Put { key: key.into(), value: "x".repeat(value_bytes).into() }).await?;
    Ok(start.elapsed())
}

/// Moves a shard to the next group, and blocks until it has arrived.
pub fn move_shard(operator: &Operator, shard: ShardId) -> Result {
    let group = || operator.shard_map().map(|map| map.shards[shard.0 as usize].group);
    let to = GroupId(group()?.0 % GROUPS + 1);
    operator.change_shard_map(&MapChange::Move { shard, to })?;
    while group()? != to {
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

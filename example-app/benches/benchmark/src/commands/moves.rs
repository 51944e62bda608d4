//! `move`: moves a large shard between the groups while clients write 1,000 times per second.

use std::time::{Duration, Instant};

use clap::Args;
use futures_util::future::try_join_all;
use raft_actor::{ShardClient, ShardId, shards::shard_of};
use raft_service::tokio::{self, task, time};

use crate::{
    Result,
    cluster::Cluster,
    example_store::Store,
    load::{KEYS, VALUE_BYTES},
    positive,
    program::Example,
    shards::{self, GROUPS, SHARDS, move_shard, put},
    table::{Figures, percentile},
};

#[derive(Args)]
pub struct Move {
    /// Number of moves per round
    #[arg(long, value_parser = positive(), default_value_t = 20)]
    times: u32,
    /// Size of the shard. The example limits it to 32 MiB, including its overhead
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=28), default_value_t = 16)]
    mebibytes: u32,
    #[command(flatten)]
    example: Example,
}

impl Move {
    pub async fn measure(&self) -> Result<Figures> {
        let cluster = Cluster::started(&self.example.sharded(GROUPS), "")?;
        let client = &shards::connect(&cluster, GROUPS).await?;
        // The part of a key before the slash selects its shard.
        let shard = shard_of(b"large", SHARDS);
        for batch in 0..self.mebibytes * 4 {
            let large = |key| (format!("large/{batch}/{key}"), 1024);
            let keys = (0..256).flat_map(|key| [large(key), ((batch * 256 + key).to_string(), VALUE_BYTES)]);
            try_join_all(keys.map(|(key, bytes)| put(client, key, bytes))).await?;
        }
        // The disks are still busy with the data for a moment.
        time::sleep(Duration::from_secs(2)).await;

        let start = Instant::now();
        let (_, mut before) = steady_load(client, shard, || start.elapsed().as_secs() >= 3).await?;
        let (mut pauses, mut during) = (Vec::new(), Vec::new());
        for _ in 0..self.times {
            time::sleep(Duration::from_millis(500)).await;
            let operator = cluster.operator();
            let mover = task::spawn_blocking(move || move_shard(&operator, shard));
            let (own, others) = steady_load(client, shard, || mover.is_finished()).await?;
            mover.await??;
            pauses.extend(own.into_iter().max());
            during.extend(others);
        }
        let (before, during) = (percentile(&mut before, 99), percentile(&mut during, 99));
        Ok(vec![
            ("Moving shard: median pause, ms".into(), percentile(&mut pauses, 50)),
            ("Moving shard: longest pause, ms".into(), percentile(&mut pauses, 100)),
            ("Other shards: p99 before the moves, ms".into(), before),
            ("Other shards: p99 during a move, ms".into(), during),
            ("Other shards: during / before".into(), during / before),
        ])
    }
}

/// Starts a put every millisecond, and sends every tenth one to the large shard. Returns the times of the
/// puts to that shard, and those of the other puts.
async fn steady_load(
    client: &ShardClient<Store>,
    large: ShardId,
    is_over: impl Fn() -> bool,
) -> Result<(Vec<Duration>, Vec<Duration>)> {
    let (mut ticks, mut puts) = (time::interval(Duration::from_millis(1)), Vec::new());
    while !is_over() {
        ticks.tick().await;
        let key = if puts.len() % 10 == 0 { "large".to_owned() } else { fastrand::u32(..KEYS).to_string() };
        let (client, is_large) = (client.clone(), shard_of(key.as_bytes(), SHARDS) == large);
        puts.push((is_large, tokio::spawn(async move { put(&client, key, VALUE_BYTES).await })));
    }
    let (mut own, mut others) = (Vec::new(), Vec::new());
    for (is_large, put) in puts {
        if is_large { &mut own } else { &mut others }.push(put.await??);
    }
    Ok((own, others))
}

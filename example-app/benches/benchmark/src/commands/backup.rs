//! `backup`: saves the sharded store while clients write and shards move, and restores it elsewhere.

use std::{
    cell::Cell,
    fs::File,
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use futures_util::future::try_join_all;
use raft_actor::{ShardClient, ShardId};
use raft_service::{
    raft_actor_client::Operator,
    tokio::{
        task::{self, JoinHandle},
        time,
    },
};

use crate::{
    Result,
    cluster::Cluster,
    example_store::{Query, Store},
    load::VALUE_BYTES,
    positive,
    program::Example,
    shards::{self, GROUPS, SHARDS, move_shard, put},
    table::Figures,
    usage,
};

const LARGE_VALUE_BYTES: usize = 16 << 10;
const WRITERS: u64 = 16;
const RESTORED_NODES: usize = 2;
const RESTORED_GROUPS: u32 = 5;

#[derive(Args)]
pub struct Backup {
    /// Size of the data
    #[arg(long, value_parser = positive(), default_value_t = 1024)]
    mebibytes: u32,
    #[command(flatten)]
    example: Example,
}

impl Backup {
    pub async fn measure(&self) -> Result<Figures> {
        let directory = tempfile::tempdir()?;
        let file = directory.path().join("backup");
        let (mut figures, keys) = self.fill_and_save(&file).await?;
        figures.extend(self.restore(&file, keys).await?);
        Ok(figures)
    }

    /// The first keys have the large values.
    fn large_keys(&self) -> u64 {
        (u64::from(self.mebibytes) << 20) / LARGE_VALUE_BYTES as u64
    }

    fn value_bytes(&self, key: u64) -> usize {
        if key < self.large_keys() { LARGE_VALUE_BYTES } else { VALUE_BYTES }
    }

    /// Writes new keys. Each key below `next` is acknowledged, or belongs to a put in progress.
    async fn write(
        &self,
        client: &ShardClient<Store>,
        next: &Cell<u64>,
        is_over: impl Fn() -> bool,
    ) -> Result {
        let writer = async |_| -> Result {
            while !is_over() {
                let key = next.replace(next.get() + 1);
                put(client, key.to_string(), self.value_bytes(key)).await?;
            }
            Ok(())
        };
        try_join_all((0..WRITERS).map(&writer)).await.map(drop)
    }

    /// Also returns the number of keys that were acknowledged before the backup began.
    async fn fill_and_save(&self, file: &Path) -> Result<(Figures, u64)> {
        let cluster = Cluster::started(&self.example.sharded(GROUPS), "")?;
        let (client, next) = (shards::connect(&cluster, GROUPS).await?, Cell::new(0));
        self.write(&client, &next, || next.get() >= self.large_keys() + 1000).await?;
        let acknowledged = next.get();
        // The groups are still writing snapshots for a moment.
        time::sleep(Duration::from_secs(10)).await;
        // Puts and moves need memory of their own, for the logs and the snapshots of the groups.
        let alone = save(&cluster, file, Arc::default()).await??;

        let (start, operator, is_saved) = (Instant::now(), cluster.operator(), Arc::default());
        let saved = save(&cluster, file, Arc::clone(&is_saved));
        let moves = task::spawn_blocking(move || move_until(&operator, &is_saved));
        self.write(&client, &next, || saved.is_finished()).await?;
        let (saved, moves) = (saved.await??, moves.await??);
        let figures = vec![
            ("Backup alone: more memory in a node, MiB".into(), alone.memory_growth),
            ("Backup under load: size, MiB".into(), (saved.bytes >> 20) as f64),
            ("Backup under load: duration, s".into(), start.elapsed().as_secs_f64()),
            ("Backup under load: moves".into(), f64::from(moves)),
            ("Backup under load: puts".into(), (next.get() - acknowledged) as f64),
            ("Backup under load: more memory in a node, MiB".into(), saved.memory_growth),
        ];
        Ok((figures, acknowledged))
    }

    /// Fails unless the new cluster has the first `keys` keys.
    async fn restore(&self, file: &Path, keys: u64) -> Result<Figures> {
        let start = Instant::now();
        let mut cluster =
            Cluster::new(&self.example.sharded(RESTORED_GROUPS), RESTORED_NODES, "--cluster-id 2");
        cluster.flags.extend(["--restore".into(), file.into()]);
        cluster.start_voters()?;
        let (client, operator) = (shards::connect(&cluster, RESTORED_GROUPS).await?, cluster.operator());
        cluster.retry(|| match operator.shard_map()?.is_settled() {
            true => Ok(()),
            false => Err("some shards are not restored".into()),
        })?;
        let seconds = start.elapsed().as_secs_f64();

        let reader = async |first: u64| -> Result {
            for key in (first..keys).step_by(WRITERS as usize) {
                let found = client.query(Query::Get { key: key.to_string().into() }).await?.values;
                if found.values().map(|value| value.len()).ne([self.value_bytes(key)]) {
                    return Err(format!("the restored cluster lacks the key {key}").into());
                }
            }
            Ok(())
        };
        try_join_all((0..WRITERS).map(&reader)).await?;
        Ok(vec![("Restore: duration, s".into(), seconds), ("Restore: keys found".into(), keys as f64)])
    }
}

struct Saved {
    bytes: u64,
    /// By how many MiB the memory of any node has exceeded its first value.
    memory_growth: f64,
}

/// Saves a backup in the background, and sets `is_saved` when it has ended.
fn save(cluster: &Cluster, file: &Path, is_saved: Arc<AtomicBool>) -> JoinHandle<Result<Saved>> {
    let (operator, processes, file) = (cluster.operator(), cluster.process_ids(), file.to_owned());
    let copy =
        move || -> Result<u64> { Ok(io::copy(&mut operator.backup(false)?, &mut File::create(file)?)?) };
    task::spawn_blocking(move || {
        thread::scope(|scope| {
            let growth = scope.spawn(|| memory_growth(&processes, &is_saved));
            let bytes = copy();
            is_saved.store(true, Ordering::Relaxed);
            Ok(Saved { bytes: bytes?, memory_growth: growth.join().expect("sampling does not panic")? })
        })
    })
}

fn memory_growth(processes: &[u32], is_over: &AtomicBool) -> Result<f64> {
    let memory = || processes.iter().map(|id| usage::memory(*id, "VmRSS")).collect::<Result<Vec<_>>>();
    let (first, mut growth) = (memory()?, 0.0);
    while !is_over.load(Ordering::Relaxed) {
        growth = memory()?.iter().zip(&first).map(|(now, first)| now - first).fold(growth, f64::max);
        thread::sleep(Duration::from_millis(20));
    }
    Ok(growth)
}

/// Moves one shard after the other, and returns their number.
fn move_until(operator: &Operator, is_over: &AtomicBool) -> Result<u32> {
    let mut moves = 0;
    while !is_over.load(Ordering::Relaxed) {
        move_shard(operator, ShardId(fastrand::u32(..SHARDS)))?;
        moves += 1;
    }
    Ok(moves)
}

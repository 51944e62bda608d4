//! Generates the same load for every system.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use raft_service::{
    Client, ShardClient,
    tokio::{task::JoinSet, time},
};

use crate::{Result, TIMEOUT, grpc, map::Map};

pub const KEYS: u32 = 10_000;
pub const VALUE_BYTES: usize = 128;
const WARM_UP: Duration = Duration::from_millis(200);

/// The kind of request, and the client that sends it.
pub enum Requests {
    Write(Client<Map>),
    Read(Client<Map>),
    Sharded(ShardClient<Map>),
    Etcd(Vec<grpc::Connection>),
}

pub struct Load {
    pub requests: Requests,
    pub acknowledged: AtomicU64,
}

pub struct Measurement {
    pub per_second: f64,
    pub median_ms: f64,
    pub p99_ms: f64,
}

impl Load {
    pub fn new(requests: Requests) -> Arc<Load> {
        Arc::new(Load { requests, acknowledged: AtomicU64::new(0) })
    }

    pub async fn send(&self, caller: u32) -> Result<()> {
        let (key, value) = (format!("key-{:09}", fastrand::u32(..KEYS)), "v".repeat(VALUE_BYTES));
        match &self.requests {
            Requests::Write(client) => client.write(vec![(key, value)]).await?,
            Requests::Read(client) => drop(client.query(key).await?),
            Requests::Sharded(client) => client.write(vec![(key, value)]).await?,
            Requests::Etcd(all) => all[caller as usize % all.len()].put(&key, &value).await?,
        }
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Keeps requests in flight for a warm-up and then for `duration`. Fails if any request fails.
    pub async fn run(self: &Arc<Load>, in_flight: u32, duration: Duration) -> Result<Measurement> {
        let start = Instant::now() + WARM_UP;
        let callers = JoinSet::from_iter((0..in_flight).map(|caller| {
            let load = self.clone();
            async move {
                // Callers that start together stay in lockstep, which is the best case for batching.
                time::sleep(WARM_UP / 4 * caller / in_flight).await;
                let (mut times, mut sent) = (Vec::new(), Instant::now());
                loop {
                    load.send(caller).await?;
                    let now = Instant::now();
                    times.extend((now >= start).then(|| now - sent));
                    if now >= start + duration {
                        return Ok(times);
                    }
                    sent = now;
                }
            }
        }));
        let results = time::timeout(duration + TIMEOUT, callers.join_all()).await?;
        let mut times = results.into_iter().collect::<Result<Vec<Vec<Duration>>>>()?.concat();
        times.sort_unstable();
        let percentile = |percent: usize| times[times.len() * percent / 100].as_secs_f64() * 1e3;
        // The last response of each caller arrives after the end, so it counts only for the latency.
        let per_second = (times.len() as f64 - f64::from(in_flight)) / duration.as_secs_f64();
        Ok(Measurement { per_second, median_ms: percentile(50), p99_ms: percentile(99) })
    }
}

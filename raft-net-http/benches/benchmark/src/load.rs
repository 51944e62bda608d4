//! Generates the same load for the map and for etcd.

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

use crate::{Result, cluster::Cluster, grpc, json_api, map::Map, table::percentile};

pub const KEYS: u32 = 10_000;
pub const VALUE_BYTES: usize = 128;
const WARM_UP: Duration = Duration::from_millis(200);

/// How long a request may take.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The kind of request, and the client that sends it.
pub enum Requests {
    Write(Client<Map>),
    Read(Client<Map>),
    Sharded(ShardClient<Map>),
    Etcd(Vec<grpc::Connection>),
}

pub struct Load {
    requests: Requests,
    acknowledged: AtomicU64,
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

    /// Prepares writes through one node. Only etcd uses `grpc_connections`.
    pub async fn writes(cluster: &Cluster, node: usize, grpc_connections: u32) -> Result<Arc<Load>> {
        if !cluster.is_etcd() {
            return Ok(Load::new(Requests::Write(cluster.client(&[node]).await?)));
        }
        let mut connections = Vec::new();
        for _ in 0..grpc_connections {
            connections.push(grpc::Connection::open(&cluster.processes.address(node)).await?);
        }
        Ok(Load::new(Requests::Etcd(connections)))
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
        // The last response of each caller arrives after the end, so it counts only for the latency.
        let per_second = (times.len() as f64 - f64::from(in_flight)) / duration.as_secs_f64();
        let (median_ms, p99_ms) = (percentile(&mut times, 50), percentile(&mut times, 99));
        Ok(Measurement { per_second, median_ms, p99_ms })
    }

    /// Returns the number of applied writes. Fails unless as many were acknowledged.
    pub async fn check_applied(&self, cluster: &Cluster) -> Result<u64> {
        let applied = match &self.requests {
            Requests::Write(client) | Requests::Read(client) => client.query(String::new()).await?.1,
            Requests::Sharded(client) => client.query_all(String::new()).await?.iter().map(|it| it.1).sum(),
            Requests::Etcd(_) => json_api::revision(&cluster.status(cluster.leader()?)?)? - 1,
        };
        match self.acknowledged.load(Ordering::Relaxed) {
            count if count == applied => Ok(count),
            count => Err(format!("{count} writes were acknowledged, but {applied} were applied").into()),
        }
    }
}

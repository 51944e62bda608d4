//! Generates the same load for the map, etcd and PostgreSQL, and that of the metering service.

use std::{
    fmt::Write,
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

use crate::{
    Result,
    cluster::Cluster,
    grpc, json_api,
    map::Map,
    postgres::Session,
    program::Program,
    reports::{self, Api},
    table::percentile,
};

pub const KEYS: u32 = 10_000;
pub const VALUE_BYTES: usize = 128;
const GRPC_CONNECTIONS: u32 = 4;
const WARM_UP: Duration = Duration::from_millis(200);

/// How long a request may take.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The kind of request, and the client that sends it.
pub enum Requests {
    Write(Client<Map>),
    Read(Client<Map>),
    Sharded(ShardClient<Map>),
    Report {
        client: Client<Api>,
        retention: u64,
    },
    Latest(Client<Api>),
    Etcd(Vec<grpc::Connection>),
    EtcdRead(Vec<grpc::Connection>),
    /// One session per caller.
    Postgres(Arc<[Session]>),
    PostgresRead(Arc<[Session]>),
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

    /// Prepares writes with the addresses of all nodes. etcd gets its best case, the address of its leader.
    pub async fn writes(cluster: &Cluster) -> Result<Arc<Load>> {
        match cluster.program {
            Program::Etcd => Load::through(cluster, cluster.leader()?, GRPC_CONNECTIONS).await,
            Program::Sharded { groups } => {
                cluster.wait_for_groups(groups)?;
                let client =
                    raft_service::connect_sharded(cluster.addresses(), cluster.client_config.clone());
                Ok(Load::new(Requests::Sharded(client.await?)))
            }
            _ => Ok(Load::new(Requests::Write(cluster.connect().await?))),
        }
    }

    /// Returns linearizable reads of the same keys, through the same client.
    pub fn reads(&self) -> Result<Arc<Load>> {
        Ok(Load::new(match &self.requests {
            Requests::Write(client) => Requests::Read(client.clone()),
            Requests::Etcd(all) => Requests::EtcdRead(all.clone()),
            Requests::Postgres(all) => Requests::PostgresRead(all.clone()),
            _ => return Err("this load has no reads".into()),
        }))
    }

    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Prepares writes through one node of etcd.
    pub async fn through(cluster: &Cluster, node: usize, grpc_connections: u32) -> Result<Arc<Load>> {
        let mut connections = Vec::new();
        for _ in 0..grpc_connections {
            connections.push(grpc::Connection::open(&cluster.processes.address(node)).await?);
        }
        Ok(Load::new(Requests::Etcd(connections)))
    }

    pub async fn send(&self, caller: u32) -> Result<()> {
        self.send_with(caller, fastrand::u32(..KEYS), VALUE_BYTES).await
    }

    pub async fn send_with(&self, caller: u32, number: u32, value_bytes: usize) -> Result<()> {
        // `format!` would allocate twice, which the counts include.
        let (mut key, value) = (String::with_capacity(13), "v".repeat(value_bytes));
        write!(key, "key-{number:09}")?;
        match &self.requests {
            Requests::Write(client) => client.write(vec![(key, value)]).await?,
            Requests::Read(client) => drop(client.query(key).await?),
            Requests::Sharded(client) => client.write(vec![(key, value)]).await?,
            Requests::Report { client, retention } => {
                _ = client.write(reports::plain_write(*retention)).await?
            }
            Requests::Latest(client) => drop(client.query(reports::plain_read()).await?),
            Requests::Etcd(all) => all[caller as usize % all.len()].put(&key, &value).await?,
            Requests::EtcdRead(all) => all[caller as usize % all.len()].get(&key).await?,
            Requests::Postgres(all) => all[caller as usize].put(&key, &value).await?,
            Requests::PostgresRead(all) => all[caller as usize].get(&key).await?,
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
            _ => return Err("this load has not written to the cluster".into()),
        };
        match self.acknowledged() {
            count if count == applied => Ok(count),
            count => Err(format!("{count} writes were acknowledged, but {applied} were applied").into()),
        }
    }
}

//! `failover` and `crash`: what clients notice when the leader fails.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use clap::Args;
use raft_service::tokio::{self, sync::Notify, task::JoinSet, time};

use crate::{
    Result,
    cluster::Cluster,
    load::{Load, Requests, TIMEOUT},
    positive,
    program::{ETCD_TIMEOUTS, Program, Systems},
    rounds::Rounds,
    table::{Figures, milliseconds},
};

#[derive(Args)]
pub struct Failover {
    #[command(flatten)]
    systems: Systems,
}

impl Failover {
    pub fn run(&self, rounds: Rounds) -> Result {
        rounds.compare(&self.systems.etcd_and(Program::Plain)?, time_without_writes)
    }
}

async fn time_without_writes(program: &Program) -> Result<Figures> {
    let cluster = Cluster::started(program, if *program == Program::Etcd { ETCD_TIMEOUTS } else { "" })?;
    let mut figures = Vec::new();
    for signal in ["STOP", "KILL"] {
        let (leader, mut clients) = (cluster.leader()?, Vec::new());
        // The client for etcd can't change its node, so it gets the survivors.
        for node in cluster.others(leader).into_iter().filter(|_| cluster.is_etcd()) {
            clients.push(Load::through(&cluster, node, 1).await?);
        }
        if clients.is_empty() {
            clients.push(Load::writes(&cluster).await?);
        }
        // The random duration spreads the failures between two heartbeats.
        clients[0].run(1, Duration::from_millis(fastrand::u64(500..600))).await?;
        if cluster.leader()? != leader {
            return Err("the leader has changed before its failure".into());
        }
        let start = Instant::now();
        cluster.processes.send_signal(leader, signal);
        time::timeout(TIMEOUT, first_write(&clients)).await?;
        figures.push((format!("No writes after SIG{signal}, ms"), milliseconds(start.elapsed())));
        if signal == "STOP" {
            cluster.processes.thaw(leader);
        }
    }
    Ok(figures)
}

/// Starts a write every 5 ms until one succeeds, so that the result does not depend on a client's backoff.
async fn first_write(clients: &[Arc<Load>]) {
    let (success, mut writes) = (Arc::new(Notify::new()), JoinSet::new());
    while writes.is_empty() || time::timeout(Duration::from_millis(5), success.notified()).await.is_err() {
        let (load, success) = (clients[writes.len() % clients.len()].clone(), success.clone());
        writes.spawn(async move { load.send(0).await.map(|()| success.notify_one()) });
    }
}

#[derive(Args)]
pub struct Crash {
    /// Number of concurrent writes
    #[arg(long, value_parser = positive(), default_value_t = 256)]
    in_flight: u32,
}

impl Crash {
    /// Kills the leader under load. Every write must succeed, and be applied once.
    pub async fn measure(&self) -> Result<Figures> {
        let cluster = Cluster::started(&Program::Plain, "")?;
        let leader = cluster.leader()?;
        let load = Load::new(Requests::Write(cluster.connect().await?));
        let kill = async {
            time::sleep(Duration::from_millis(500)).await;
            cluster.processes.send_signal(leader, "KILL");
        };
        tokio::join!(load.run(self.in_flight, Duration::from_millis(800)), kill).0?;
        Ok(vec![("Writes acknowledged, and applied".into(), load.check_applied(&cluster).await? as f64)])
    }
}

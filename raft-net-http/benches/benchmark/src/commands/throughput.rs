//! `writes`, `tls` and `groups`: the throughput of the Rust client.

use std::{sync::Arc, time::Duration};

use clap::Args;
use raft_service::ConnectOptions;

use crate::{
    Result,
    cluster::Cluster,
    load::{Load, Requests},
    positive,
    program::{Program, Systems},
    rounds::Rounds,
    table::Figures,
};

const WARM_UP_IN_FLIGHT: u32 = 256;

#[derive(Args)]
pub struct Writes {
    /// Numbers of concurrent writes
    #[arg(long, value_parser = positive(), value_delimiter = ',', default_value = "1,16,64,256,1024")]
    in_flight: Vec<u32>,
    /// Duration of each measurement
    #[arg(long, value_parser = positive(), default_value_t = 3)]
    seconds: u32,
    /// Number of connections to the leader of etcd
    #[arg(long, value_parser = positive(), default_value_t = 4)]
    grpc_connections: u32,
    #[command(flatten)]
    systems: Systems,
}

impl Writes {
    pub fn run(&self, rounds: Rounds) -> Result {
        rounds.compare(&self.systems.etcd_and(Program::Plain)?, async |program| {
            let cluster = Cluster::started(program, "")?;
            let load = Load::writes(&cluster, cluster.leader()?, self.grpc_connections).await?;
            measure(&cluster, &load, &self.in_flight, self.seconds).await
        })
    }
}

#[derive(Args)]
pub struct Tls {
    /// Number of concurrent writes
    #[arg(long, value_parser = positive(), default_value_t = 256)]
    in_flight: u32,
    /// Duration of each measurement
    #[arg(long, value_parser = positive(), default_value_t = 3)]
    seconds: u32,
}

impl Tls {
    pub fn run(&self, rounds: Rounds) -> Result {
        rounds.compare(&["none", "TLS"], async |variant| {
            let mut cluster = Cluster::new(&Program::Plain, 3, "");
            if *variant == "TLS" {
                cluster.enable_tls()?;
            }
            cluster.start_voters()?;
            let load = Load::new(Requests::Write(cluster.client(&[cluster.leader()?]).await?));
            measure(&cluster, &load, &[self.in_flight], self.seconds).await
        })
    }
}

#[derive(Args)]
pub struct Groups {
    /// Numbers of data groups
    #[arg(long, value_parser = positive(), value_delimiter = ',', default_value = "1,8,64")]
    groups: Vec<u32>,
    /// Number of concurrent writes
    #[arg(long, value_parser = positive(), default_value_t = 256)]
    in_flight: u32,
    /// Duration of each measurement
    #[arg(long, value_parser = positive(), default_value_t = 3)]
    seconds: u32,
}

impl Groups {
    pub fn run(&self, rounds: Rounds) -> Result {
        rounds.compare(&self.groups, async |&groups| {
            let cluster = Cluster::started(&Program::Sharded { groups }, "")?;
            cluster.wait_for_groups(groups)?;
            let client =
                raft_service::connect_sharded(cluster.addresses(), ConnectOptions::default()).await?;
            measure(&cluster, &Load::new(Requests::Sharded(client)), &[self.in_flight], self.seconds).await
        })
    }
}

async fn measure(cluster: &Cluster, load: &Arc<Load>, points: &[u32], seconds: u32) -> Result<Figures> {
    // This opens the connections and the sessions.
    load.run(WARM_UP_IN_FLIGHT, Duration::from_millis(300)).await?;
    let mut figures = Vec::new();
    for in_flight in points {
        let result = load.run(*in_flight, Duration::from_secs(seconds.into())).await?;
        figures.push((format!("{in_flight} in flight: writes per second"), result.per_second));
        figures.push((format!("{in_flight} in flight: p99, ms"), result.p99_ms));
        // This excludes mapped files, such as the database of etcd.
        figures.push((format!("{in_flight} in flight: RssAnon, MiB"), cluster.memory("RssAnon")?));
    }
    load.check_applied(cluster).await?;
    Ok(figures)
}

//! `writes`, `archive` and `groups`: the throughput of the Rust client.

use std::{fs, sync::Arc, time::Duration};

use clap::Args;

use crate::{
    Result,
    cluster::Cluster,
    load::{Load, Requests},
    positive,
    postgres::{Postgres, SESSIONS_MAX},
    program::{Program, Systems},
    rounds::Rounds,
    table::Figures,
    usage,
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
    /// Numbers of concurrent linearizable reads, which follow the writes
    #[arg(long, value_parser = positive(), value_delimiter = ',')]
    reads: Vec<u32>,
    /// Also measure PostgreSQL, with up to 64 in flight. `pg_config --bindir` must name its programs
    #[arg(long)]
    postgres: bool,
    #[command(flatten)]
    systems: Systems,
}

impl Writes {
    pub fn run(&self, rounds: Rounds) -> Result {
        let programs = self.systems.etcd_and(Program::Plain)?;
        let mut names = Vec::from_iter(programs.iter().map(Program::to_string));
        names.extend(self.postgres.then(|| "PostgreSQL".to_owned()));
        rounds.compare(&names, async |name| match programs.iter().find(|it| it.to_string() == *name) {
            Some(program) => {
                let cluster = Cluster::started(program, "")?;
                self.measure(Some(&cluster), &Load::writes(&cluster).await?).await
            }
            None => {
                let postgres = Postgres::start().await?;
                let load = Load::new(Requests::Postgres(postgres.sessions().await?.into()));
                let figures = self.measure(None, &load).await?;
                postgres.check_standbys().await.map(|()| figures)
            }
        })
    }

    async fn measure(&self, cluster: Option<&Cluster>, load: &Arc<Load>) -> Result<Figures> {
        let mut figures = measure(cluster, load, &self.in_flight, self.seconds).await?;
        for in_flight in &self.reads {
            figures.extend(point("reads", cluster, &load.reads()?, *in_flight, self.seconds).await?);
        }
        Ok(figures)
    }
}

#[derive(Args)]
pub struct Archive {
    /// Numbers of concurrent writes
    #[arg(long, value_parser = positive(), value_delimiter = ',', default_value = "1,256")]
    in_flight: Vec<u32>,
    /// Duration of each measurement
    #[arg(long, value_parser = positive(), default_value_t = 5)]
    seconds: u32,
}

impl Archive {
    pub fn run(&self, rounds: Rounds) -> Result {
        rounds.compare(&["none", "archive"], async |variant| {
            let flags = format!("--log-archive={} --backup-to", *variant == "archive");
            let mut cluster = Cluster::new(&Program::Plain, 3, &flags);
            let backups = cluster.processes.path("backups");
            cluster.flags.push(backups.clone().into());
            cluster.start_voters()?;
            let load = Load::writes(&cluster).await?;
            let mut figures = measure(Some(&cluster), &load, &self.in_flight, self.seconds).await?;
            // A clean stop saves the rest.
            cluster.voters().for_each(|node| _ = cluster.processes.signal(node, "TERM"));
            let files = fs::read_dir(backups.join("archive")).into_iter().flatten();
            let bytes = files.map(|file| Ok(file?.metadata()?.len())).sum::<Result<u64>>()?;
            let per_write = bytes as f64 / cluster.voters().count() as f64 / load.acknowledged() as f64;
            figures.push(("Archived bytes per write and node".into(), per_write));
            Ok(figures)
        })
    }
}

#[derive(Args)]
pub struct Groups {
    /// Numbers of data groups. 0 is a cluster without shards
    #[arg(long, value_delimiter = ',', default_value = "1,0,8,64")]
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
            let cluster = Cluster::started(&Program::with_groups(groups), "")?;
            measure(Some(&cluster), &Load::writes(&cluster).await?, &[self.in_flight], self.seconds).await
        })
    }
}

/// `cluster` is `None` for PostgreSQL.
async fn measure(
    cluster: Option<&Cluster>,
    load: &Arc<Load>,
    points: &[u32],
    seconds: u32,
) -> Result<Figures> {
    // This opens the connections and the sessions.
    load.run(cluster.map_or(SESSIONS_MAX, |_| WARM_UP_IN_FLIGHT), Duration::from_millis(300)).await?;
    let mut figures = Vec::new();
    for in_flight in points {
        figures.extend(point("writes", cluster, load, *in_flight, seconds).await?);
    }
    if let Some(cluster) = cluster {
        load.check_applied(cluster).await?;
    }
    Ok(figures)
}

async fn point(
    kind: &str,
    cluster: Option<&Cluster>,
    load: &Arc<Load>,
    in_flight: u32,
    seconds: u32,
) -> Result<Figures> {
    let processes = cluster.map(Cluster::process_ids).unwrap_or_default();
    let (woken, sent) = (usage::wake_ups(&processes)?, load.acknowledged());
    // The table leaves these cells empty.
    let [mut per_second, mut p99, mut memory, mut wake_ups] = [f64::NAN; 4];
    if cluster.is_some() || in_flight <= SESSIONS_MAX {
        let result = load.run(in_flight, Duration::from_secs(seconds.into())).await?;
        (per_second, p99) = (result.per_second, result.p99_ms);
    }
    if let Some(cluster) = cluster {
        // This excludes mapped files, such as the database of etcd.
        memory = cluster.memory("RssAnon")?;
        let added = usage::wake_ups(&processes)?
            .into_iter()
            .map(|(id, count)| count - woken.get(&id).unwrap_or(&0.0));
        wake_ups = added.sum::<f64>() / (load.acknowledged() - sent) as f64;
    }
    let rows =
        [("per second", per_second), ("p99, ms", p99), ("RssAnon, MiB", memory), ("wake-ups each", wake_ups)];
    Ok(rows.map(|(label, value)| (format!("{in_flight} {kind} in flight: {label}"), value)).into())
}

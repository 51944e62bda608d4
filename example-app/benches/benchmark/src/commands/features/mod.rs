//! `features`: every interface, feature and chore on the metering service, at two sizes.

mod offline;
mod requests;

use std::time::Instant;

use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};

use self::requests::{PLAIN_READS, PLAIN_WRITES, Rates};
use crate::{
    Result, chores,
    cluster::Cluster,
    metering::Command,
    positive,
    program::Program,
    reports::{self, TENANTS},
    rounds::Rounds,
    table::Figures,
};

/// The events in each write of the fill. Each write also leaves an idempotency key.
const FILL_EVENTS: u32 = 10;

#[derive(Args)]
pub struct Features {
    /// The smaller size, rounded up to a multiple of 10,000. From 40,000, almost all pages are full
    #[arg(long, value_parser = positive(), default_value_t = 50_000)]
    rows: u32,
    /// Duration of each measurement of requests
    #[arg(long, value_parser = positive(), default_value_t = 3)]
    seconds: u32,
}

impl Features {
    pub fn run(&self, rounds: Rounds) -> Result {
        let sizes = [1, 10].map(|factor| factor * self.rows.next_multiple_of(TENANTS * FILL_EVENTS));
        rounds.compare_with_bases(&sizes, Some(base), async |rows| self.measure(*rows).await)
    }

    async fn measure(&self, rows: u32) -> Result<Figures> {
        let mut cluster = Cluster::new(&Program::Metering { server: "axum" }, 3, "--backup-to");
        let (backups, retention) = (cluster.processes.path("backups"), u64::from(rows / TENANTS));
        cluster.flags.push(backups.clone().into());
        cluster.start_voters()?;
        let first_backup = offline::first_backup(&cluster, &backups)?;
        let mut chores = vec![("Fill, s".into(), fill(&cluster, rows).await?)];
        chores.push(("Peak memory in the fill, MiB".into(), cluster.memory("VmHWM")?));
        chores.extend(chores::restarts(&mut cluster)?);
        chores.extend(offline::measure(&mut cluster, &first_backup, rows)?);
        // Only the replay needs the log archive, which the default settings lack.
        cluster.flags.clear();
        let rates = Rates { cluster: &mut cluster, retention, seconds: self.seconds, failures: 0 };
        let figures = rates.measure().await?;
        chores.extend(panic_and_erase(&cluster, retention).await?);
        Ok([figures, chores].concat())
    }
}

/// Returns the plain row with which to compare a row.
fn base(label: &str) -> Option<&'static str> {
    match label.split_once(": ").map_or(label, |(_, figure)| figure) {
        "writes per second" | "rows per second" => Some(PLAIN_WRITES),
        "reads per second" => Some(PLAIN_READS),
        "Lost disk, s" | "Export, s" | "Import, s" | "Erasure, s" => Some("Backup, s"),
        "Replay, s" => Some("Fill, s"),
        _ => None,
    }
}

async fn fill(cluster: &Cluster, rows: u32) -> Result<f64> {
    let (client, began) = (cluster.log_in().await?, Instant::now());
    let report = |number| reports::report(number % TENANTS, (rows / TENANTS).into(), FILL_EVENTS.into());
    let writes = stream::iter(0..rows / FILL_EVENTS).map(|it| client.write(Command::Record(report(it))));
    writes.buffer_unordered(64).try_for_each(async |_| Ok(())).await?;
    Ok(began.elapsed().as_secs_f64())
}

async fn panic_and_erase(cluster: &Cluster, retention: u64) -> Result<Figures> {
    let (client, began) = (cluster.log_in().await?, Instant::now());
    if client.write(Command::Panic).await.is_ok() {
        return Err("the command that panics has succeeded".into());
    }
    client.write(reports::plain_write(retention)).await?;
    let (pause, began) = (began.elapsed().as_secs_f64(), Instant::now());
    client.write(Command::Erase { tenant: reports::plain_read().tenant }).await?;
    chores::purge(cluster)?;
    Ok(vec![("Pause after a panic, s".into(), pause), ("Erasure, s".into(), began.elapsed().as_secs_f64())])
}

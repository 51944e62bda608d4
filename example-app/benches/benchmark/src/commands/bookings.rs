//! `bookings`: the booking example, compared with the same service on PostgreSQL.

use std::{
    env, fmt,
    net::TcpStream,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use clap::{Args, ValueEnum};
use raft_harness::{Processes, poll};
use serde_json::json;

use super::soak;
use crate::{
    Result,
    cluster::Cluster,
    positive,
    postgres::Postgres,
    program::{CUSTOMERS, Program, customer_tokens},
    rounds::Rounds,
    table::Figures,
    wrk::{self, Outcome},
};

const BOOKING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/release/booking");

#[derive(Args)]
pub struct Bookings {
    /// The booking example, from `cargo build --release -p booking`. Repeat it to compare several builds
    #[arg(long, default_value = BOOKING)]
    booking: Vec<PathBuf>,
    /// Measure only one of the two systems
    #[arg(long)]
    only: Option<System>,
    /// The number of connections and the percentage of reads in each row
    #[arg(long, value_delimiter = ',', value_parser = Row::parse, default_value = "64:0,64:50,64:90,1:0")]
    rows: Vec<Row>,
    /// Duration of each row
    #[arg(long, value_parser = positive(), default_value_t = 10)]
    seconds: u32,
    /// Minimum number of bookings before the first row. With the default, almost every page is full
    #[arg(long, default_value_t = 30_000)]
    fill: u32,
    /// Soak one build instead: write holds of one minute for this long, and then time the chores
    #[arg(long, value_parser = positive(), conflicts_with_all = ["only", "rows", "seconds", "fill"])]
    minutes: Option<u32>,
    /// Writes per second of the soak [default: full speed]
    #[arg(long, value_parser = positive(), requires = "minutes")]
    rate: Option<u32>,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum System {
    RaftActor,
    Postgres,
}

#[derive(Clone, Copy)]
struct Row {
    connections: u32,
    reads_percent: u32,
}

impl Row {
    fn parse(text: &str) -> Result<Row> {
        match text.split_once(':').map(|(connections, reads)| (connections.parse(), reads.parse())) {
            Some((Ok(connections @ 1..), Ok(reads_percent @ ..=100))) => {
                Ok(Row { connections, reads_percent })
            }
            _ => Err("write the connections and the percentage of reads, as in 64:90".into()),
        }
    }

    fn run(self, url: &str, seconds: u32) -> Result<Outcome> {
        wrk::run_on(self.connections, url, &script(self.reads_percent, 3600), seconds)
    }
}

fn script(reads_percent: u32, hold_seconds: u32) -> String {
    let requests = include_str!("bookings.lua");
    format!("local customers, reads, hold_seconds = {CUSTOMERS}, {reads_percent}, {hold_seconds}\n{requests}")
}

pub(super) fn start(executable: &Path, flags: &str) -> Result<Cluster> {
    let cluster = Cluster::started(&Program::Booking(executable.to_owned()), flags)?;
    cluster.retry(|| cluster.http(1).post_json("/raft/v1/init", &json!({})))?;
    // The indexes begin with their version, just after the creation.
    cluster.retry(|| cluster.http(1).get("/rooms/a/availability?from=0&to=1"))?;
    Ok(cluster)
}

enum Side {
    Postgres,
    Ours { executable: PathBuf, is_only_build: bool },
}

impl fmt::Display for Side {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Side::Postgres => write!(formatter, "PostgreSQL"),
            Side::Ours { is_only_build: true, .. } => write!(formatter, "raft-actor"),
            Side::Ours { executable, .. } => write!(formatter, "{}", executable.display()),
        }
    }
}

impl Bookings {
    pub fn run(&self, rounds: Rounds) -> Result {
        if let Some(minutes) = self.minutes {
            let [executable] = &self.booking[..] else { return Err("a soak takes one `--booking`".into()) };
            return soak::run(start(executable, "")?, &script(0, 60), minutes, self.rate);
        }
        let mut sides = Vec::from_iter((self.only != Some(System::RaftActor)).then_some(Side::Postgres));
        for path in self.booking.iter().filter(|_| self.only != Some(System::Postgres)) {
            let executable = path.canonicalize().map_err(|error| {
                format!(
                    "cannot find {}: {error}; build the package `booking`, or pass `--booking`",
                    path.display()
                )
            })?;
            sides.push(Side::Ours { executable, is_only_build: self.booking.len() == 1 });
        }
        rounds.compare(&sides, async |side| match side {
            Side::Postgres => self.measure_postgres().await,
            Side::Ours { executable, .. } => self.measure_ours(&start(executable, "")?),
        })
    }

    fn measure_ours(&self, cluster: &Cluster) -> Result<Figures> {
        let (url, mut figures) =
            (|| cluster.leader().map(|leader| cluster.http(leader).url("/")), Figures::new());
        self.fill(&url()?)?;
        for row in &self.rows {
            figures.extend(self.measure(*row, &url()?)?);
        }
        Ok(figures)
    }

    async fn measure_postgres(&self) -> Result<Figures> {
        let (postgres, mut server) = (Postgres::start().await?, Processes::new(1));
        let (address, mut command) =
            (server.address(1), Command::new(env::current_exe()?.with_file_name("booking-postgres")));
        command.args([&address, &postgres.primary_url(), &customer_tokens()]);
        server.spawn(1, command).map_err(|error| format!("cannot run booking-postgres: {error}"))?;
        poll(Duration::from_secs(60), Duration::from_millis(20), || TcpStream::connect(&address).ok())
            .ok_or_else(|| format!("booking-postgres has not started:\n{}", server.logs()))?;
        let (url, mut figures) = (format!("http://{address}/"), Figures::new());
        self.fill(&url)?;
        for row in &self.rows {
            postgres.analyze().await?;
            figures.extend(self.measure(*row, &url)?);
        }
        postgres.check_standbys().await?;
        Ok(figures)
    }

    /// This is also the warm-up, so it runs at least once.
    fn fill(&self, url: &str) -> Result {
        let mut bookings = 0.0;
        while bookings < f64::from(self.fill.max(1)) {
            bookings += Row { connections: 64, reads_percent: 0 }.run(url, 2)?.without_failures()? * 2.0;
        }
        Ok(())
    }

    fn measure(&self, row: Row, url: &str) -> Result<Figures> {
        let outcome = row.run(url, self.seconds)?;
        let label =
            |figure| format!("{} in flight, {} % reads: {figure}", row.connections, row.reads_percent);
        Ok(vec![
            (label("per second"), outcome.per_second),
            (label("p99, ms"), outcome.p99_ms),
            (label("longest, ms"), outcome.longest_ms),
            (label("failed"), outcome.failures as f64),
        ])
    }
}

//! Measures the headline figures: three nodes of a map with default settings, compared with etcd over gRPC.

mod grpc;
mod load;
#[path = "../../map.rs"]
mod map;
mod nodes;
mod parts;
mod proxy;
mod table;

use std::{
    process::{Command, ExitCode},
    time::Duration,
};

use clap::{Parser, ValueEnum, builder::RangedI64ValueParser};
use raft_service::tokio::runtime;

use self::table::Figures;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Prints a Markdown table for each part. The nodes keep their data in TMPDIR, which must be on a disk
#[derive(Parser)]
struct Options {
    #[arg(long, value_delimiter = ',', default_value = "writes,json,tls,groups,delay,failover,crash")]
    parts: Vec<Part>,
    #[arg(long, value_parser = positive(), default_value_t = 5)]
    rounds: u32,
    /// Duration of each measurement of throughput
    #[arg(long, value_parser = positive(), default_value_t = 3)]
    seconds: u32,
    /// Numbers of concurrent writes in the part `writes`
    #[arg(long, value_parser = positive(), value_delimiter = ',', default_value = "1,16,64,256,1024")]
    in_flight: Vec<u32>,
    /// Number of concurrent writes in the parts `tls`, `groups` and `crash`
    #[arg(long, value_parser = positive(), default_value_t = 256)]
    writers: u32,
    /// Number of connections to the leader of etcd
    #[arg(long, value_parser = positive(), default_value_t = 4)]
    grpc_connections: u32,
    /// Numbers of groups in the part `groups`
    #[arg(long, value_parser = positive(), value_delimiter = ',', default_value = "1,8,64")]
    groups: Vec<u32>,
    /// Round trip between the nodes in the part `delay`
    #[arg(long, value_parser = positive(), default_value_t = 20)]
    round_trip_ms: u32,
    /// Absolute path of another build of `plain`, for the part `json`
    #[arg(long)]
    baseline: Option<String>,
    /// If a part has this column, such as `etcd` or `continents`, skip its other columns
    #[arg(long)]
    only: Option<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    Writes,
    Json,
    Tls,
    Groups,
    Delay,
    Failover,
    Crash,
}

fn positive() -> RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..)
}

fn main() -> ExitCode {
    let options = Options::parse();
    let etcd = Command::new("etcd").arg("--version").output().ok();
    let etcd = etcd.and_then(|output| Some(str::from_utf8(&output.stdout).ok()?.lines().next()?.to_owned()));
    println!("{}.", etcd.as_deref().unwrap_or("`etcd` is not on the PATH, so it is not measured"));
    println!("Median and range of {} alternating rounds. A ratio compares within a round.", options.rounds);
    let mut code = ExitCode::SUCCESS;
    for part in &options.parts {
        println!("\n## {part:?}\n");
        if let Err(error) = compare(*part, etcd.is_some(), &options) {
            eprintln!("the part {part:?} has failed: {error}");
            code = ExitCode::FAILURE;
        }
    }
    code
}

fn compare(part: Part, has_etcd: bool, options: &Options) -> Result<()> {
    let mut variants: Vec<String> = match part {
        Part::Writes | Part::Failover if has_etcd => vec!["etcd".into(), "raft-actor".into()],
        Part::Writes | Part::Failover | Part::Crash => vec!["raft-actor".into()],
        Part::Json => options.baseline.iter().cloned().chain(["plain".into()]).collect(),
        Part::Tls => vec!["none".into(), "TLS".into()],
        Part::Groups => options.groups.iter().map(u32::to_string).collect(),
        Part::Delay => vec!["default".into(), "zones".into(), "continents".into()],
    };
    if let Some(only) = options.only.as_ref().filter(|only| variants.contains(only)) {
        variants = vec![only.clone()];
    }
    let mut results = vec![Vec::new(); variants.len()];
    for round in 1..=options.rounds {
        for turn in 0..variants.len() {
            let index = if round % 2 == 1 { turn } else { variants.len() - 1 - turn };
            let variant = &variants[index];
            // The tasks of the clients end with this runtime, so they can't disturb the next cluster.
            let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
            let figures = runtime.block_on(measure(part, variant, options));
            let figures = figures.map_err(|error| format!("round {round}, {variant}: {error}"))?;
            eprintln!("round {round}, {variant}: {figures:.2?}");
            results[index].push(figures);
        }
    }
    table::print(&variants, &results);
    Ok(())
}

async fn measure(part: Part, variant: &str, options: &Options) -> Result<Figures> {
    match part {
        Part::Writes => parts::writes(variant, options).await,
        Part::Json => parts::json(variant, options),
        Part::Tls => parts::tls(variant, options).await,
        Part::Groups => parts::groups(variant.parse()?, options).await,
        Part::Delay => parts::delay(variant, options).await,
        Part::Failover => parts::failover(variant).await,
        Part::Crash => parts::crash(options).await,
    }
}

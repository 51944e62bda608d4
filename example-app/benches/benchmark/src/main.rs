//! Measures the figures of `docs/src/reference/benchmarks.md` on real processes.

mod cgroup;
mod chores;
mod cluster;
mod commands;
#[path = "../../../src/sharded/store.rs"]
mod example_store;
mod grpc;
mod http;
mod json_api;
mod load;
mod map;
mod metering;
mod postgres;
mod program;
mod proxy;
mod reports;
mod rounds;
mod shards;
mod table;
mod usage;
mod wrk;

use std::process::ExitCode;

use clap::{Parser, builder::RangedI64ValueParser};

use self::{commands::Command, rounds::Rounds};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Measures real nodes, and prints a Markdown table. They keep their data in TMPDIR, which must be on a disk
#[derive(Parser)]
struct Options {
    #[command(subcommand)]
    command: Command,
    /// Number of times to measure each column, each time on a new cluster [default: 5, but 1 for `features`]
    #[arg(long, global = true, value_parser = positive())]
    rounds: Option<u32>,
}

fn positive() -> RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..)
}

fn main() -> ExitCode {
    let options = Options::parse();
    let rounds = options.rounds.unwrap_or(if let Command::Features(_) = options.command { 1 } else { 5 });
    match options.command.run(Rounds(rounds)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the benchmark has failed: {error}");
            ExitCode::FAILURE
        }
    }
}

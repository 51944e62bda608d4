//! Measures the figures of `docs/src/reference/benchmarks.md` on real processes.

mod cgroup;
mod cluster;
mod commands;
#[path = "../../../../example-app/src/sharded/store.rs"]
mod example_store;
mod grpc;
mod http;
mod json_api;
mod load;
mod map;
mod postgres;
mod program;
mod proxy;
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
    /// Number of times to measure each column, each time on a new cluster
    #[arg(long, global = true, value_parser = positive(), default_value_t = 5)]
    rounds: u32,
}

fn positive() -> RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..)
}

fn main() -> ExitCode {
    let options = Options::parse();
    match options.command.run(Rounds(options.rounds)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the benchmark has failed: {error}");
            ExitCode::FAILURE
        }
    }
}

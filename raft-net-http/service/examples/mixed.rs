//! Runs the mixed simulation on the file storage. Prints each failure, the counts, and the rarest pairs.

#[path = "../tests/store/counters.rs"]
mod counters;

use std::process::ExitCode;

use clap::Parser;
use raft_actor_testkit::simulation::{Coverage, mixed};

#[derive(Parser)]
struct Arguments {
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// The number of seeds.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
}

fn main() -> ExitCode {
    let Arguments { first, seeds } = Arguments::parse();
    let (mut coverage, mut pairs, mut failed) = (Coverage::default(), mixed::Pairs::default(), Vec::new());
    for seed in first..first.saturating_add(seeds) {
        match counters::run(seed) {
            Ok((report, met)) => {
                coverage.add(&report.coverage);
                pairs.add(&met);
            }
            Err(failure) => {
                println!("{failure}\n");
                failed.push(seed);
            }
        }
    }
    let (never, met): (Vec<_>, Vec<_>) = pairs.counts().into_iter().partition(|(_, runs)| *runs == 0);
    if !met.is_empty() {
        println!("{coverage}\n\n{} pairs have met. The rarest, with their runs:", met.len());
        met.iter().take(10).for_each(|(pair, runs)| println!("  {pair}: {runs}"));
        println!("{} pairs have never met:", never.len());
        never.iter().for_each(|(pair, _)| println!("  {pair}"));
    }
    println!("{} of {seeds} seeds have failed: {failed:?}", failed.len());
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

//! Simulates whole clusters of this service in virtual time, with all kinds of faults at once, and uses all
//! processor cores. The nodes run the service's own store with client sessions, and `raft-storage-file` on a
//! simulated disk.
//!
//! `cargo run --release -p example-app --example simulate -- --seeds 2000`
//!
//! Prints statistics. If a rule was broken, also prints the command that replays the failure, and the exit
//! code is 1. To see what a failure looks like, use `--no-unknown`.

mod runner;
mod workload;

use std::{
    io::{self, Write},
    num::ParseIntError,
    process::ExitCode,
    str::FromStr,
    sync::Arc,
    time::{Duration, Instant},
};

use clap::Parser;
use raft_actor_testkit::{
    Faults, Simulation,
    simulation::{Failure, coverage},
};
use raft_storage_file::simulation::SimulatedStorage;

use runner::{Results, Runner};
use workload::Shop;

/// Simulates clusters of the service with faults, in virtual time.
#[derive(Clone, Debug, Parser)]
pub(crate) struct Settings {
    /// Number of seeds to run.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// First seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Start no new seeds after this many seconds of real time.
    #[arg(long)]
    seconds: Option<u64>,
    /// Number of seeds to run in parallel. Default: one per processor core.
    #[arg(long)]
    jobs: Option<usize>,
    /// Duration of the faults in each run, in minutes of virtual time.
    #[arg(long, default_value_t = 15)]
    minutes: u64,
    /// Average time between two faults, in milliseconds.
    #[arg(long, default_value_t = 5000)]
    fault_every: u64,
    /// Average pause of a client between two calls, in milliseconds.
    #[arg(long, default_value_t = 1000)]
    pause: u64,
    /// Run every n-th seed twice, and check that both runs are identical. 0 disables this.
    #[arg(long, default_value_t = 20)]
    twice: u64,
    /// Run only this seed, and print the result.
    #[arg(long)]
    replay: Option<u64>,
    /// With `--replay`: use only the faults with these numbers, for example `3,17,22`. An empty list means no
    /// faults.
    #[arg(long)]
    faults: Option<FaultNumbers>,
    /// Maximum number of runs for shortening a failure.
    #[arg(long, default_value_t = 60)]
    shrink: usize,
    /// Also fail if a client does not learn whether its write was applied. Faults make this unavoidable, so
    /// this option only shows what a failure looks like.
    #[arg(long)]
    no_unknown: bool,
}

impl Settings {
    fn simulation(&self) -> Simulation<Shop> {
        Simulation::new(Shop { no_unknown: self.no_unknown })
            .disks(|seed| Arc::new(SimulatedStorage::new(seed)))
            .duration(Duration::from_secs(60 * self.minutes))
            .faults(Faults::default().with_full_disks(2).every(Duration::from_millis(self.fault_every)))
            .pause(Duration::from_millis(self.pause))
    }

    fn print_failure(&self, failure: &Failure, out: &mut impl Write) -> io::Result<()> {
        writeln!(out, "\nFAILED: {failure}")?;
        let numbers: Vec<String> = failure.numbers().iter().map(usize::to_string).collect();
        let (minutes, every, pause) = (self.minutes, self.fault_every, self.pause);
        let (seed, numbers) = (failure.seed, numbers.join(","));
        let no_unknown = if self.no_unknown { " --no-unknown" } else { "" };
        write!(out, "command: --minutes {minutes} --fault-every {every} --pause {pause}{no_unknown}")?;
        writeln!(out, " --replay {seed} --faults={numbers}")
    }
}

/// The numbers of faults, separated by commas.
#[derive(Clone, Debug)]
struct FaultNumbers(Vec<usize>);

impl FromStr for FaultNumbers {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<FaultNumbers, ParseIntError> {
        let numbers = text.split(',').filter(|number| !number.is_empty()).map(str::parse);
        numbers.collect::<Result<_, _>>().map(FaultNumbers)
    }
}

fn main() -> ExitCode {
    let settings = Settings::parse();
    // The simulation catches panics of nodes and reports them as failures, so do not print them in the middle
    // of the table.
    std::panic::set_hook(Box::new(|_| {}));
    match carry_out(&settings, &mut io::stdout()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) | Err(_) => ExitCode::FAILURE,
    }
}

/// Runs the command. Returns true if no rule was broken and the runs have done enough work.
pub(crate) fn carry_out(settings: &Settings, out: &mut impl Write) -> io::Result<bool> {
    match settings.replay {
        Some(seed) => replay(settings, seed, out),
        None => run(settings, out),
    }
}

fn run(settings: &Settings, out: &mut impl Write) -> io::Result<bool> {
    let began = Instant::now();
    let runner = Runner::new(settings);
    let failures = runner.run_all(|results| {
        let hours = results.coverage.simulated().as_secs_f64() / 3600.0;
        eprint!("\r{} of {} seeds, {hours:.1} simulated hours", results.seeds, settings.seeds);
    });
    eprintln!();
    print_report(&runner.results(), began.elapsed(), out)?;
    for failure in failures.iter().take(3) {
        settings.print_failure(failure, out)?;
    }
    if let Some(first) = failures.into_iter().next() {
        let shortest = settings.simulation().shrink(first, settings.shrink);
        write!(out, "\nafter removing unnecessary faults:")?;
        settings.print_failure(&shortest, out)?;
        return Ok(false);
    }
    let results = runner.results();
    let too_little = results.coverage.below(&minimum(results.seeds, settings.minutes));
    for line in &too_little {
        writeln!(out, "the runs did too little: {line}")?;
    }
    Ok(too_little.is_empty() && results.differing.is_empty())
}

fn replay(settings: &Settings, seed: u64, out: &mut impl Write) -> io::Result<bool> {
    let simulation = settings.simulation();
    let outcome = match &settings.faults {
        Some(FaultNumbers(numbers)) => simulation.replay(seed, numbers),
        None => simulation.run(seed),
    };
    match outcome {
        Ok(report) => {
            let (hash, coverage) = (report.hash, report.coverage);
            writeln!(out, "seed {seed} breaks no rule. Its hash is {hash:016x}\n{coverage}")?;
            Ok(true)
        }
        Err(failure) => {
            settings.print_failure(&failure, out)?;
            Ok(false)
        }
    }
}

/// The minimum amount of work, so that the simulation is a meaningful test. It is 0 for very short runs,
/// because a short run may do nothing at all.
fn minimum(seeds: u64, minutes: u64) -> Vec<(&'static str, u64)> {
    let much = seeds * minutes / 10;
    vec![
        (coverage::ACKNOWLEDGED, much * 20),
        (coverage::READS, much * 10),
        (coverage::ELECTIONS, much),
        (coverage::SNAPSHOTS, much),
        (coverage::INSTALLED, much / 10),
        (coverage::MEMBERSHIP_CHANGES, much / 4),
    ]
}

fn print_report(results: &Results, real: Duration, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "{}", results.coverage)?;
    writeln!(out, "{:<32} {:>12.1}", "real seconds", real.as_secs_f64())?;
    let times = results.coverage.simulated().as_secs_f64() / real.as_secs_f64().max(0.001);
    writeln!(out, "{:<32} {times:>12.0}", "times faster than real time")?;
    writeln!(out, "{:<32} {:>12}", "run twice", results.twice)?;
    writeln!(out, "{:<32} {:>12}", "of them identical", results.twice - results.differing.len() as u64)?;
    for seed in &results.differing {
        writeln!(out, "FAILED: two runs of seed {seed} differ")?;
    }
    Ok(())
}

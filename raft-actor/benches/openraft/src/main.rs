//! Compares the write throughput of raft-actor and openraft: three nodes in one process, in memory. The setup
//! follows openraft's own published benchmark. See example-app/benches/README.md.
//!
//! All implementations run the same workload. After a warm-up, clients write commands in a closed loop for a
//! fixed time. The state machine is empty, and there is no network and no disk. Each run starts a new
//! cluster.
//!
//! In each round, the implementations run one after the other, and ratios compare only results of the same
//! round. So other load on the machine affects all implementations alike. After each run, every node must
//! have applied exactly as many commands as were acknowledged. Otherwise the benchmark fails.

mod load;
mod openraft_cluster;
mod raft_actor_cluster;
mod report;
mod settings;
mod variant;
mod workload;

use std::{collections::BTreeMap, fs, process::ExitCode, thread};

use report::{Point, Report};
use settings::{Settings, USAGE};
use variant::Variant;
use workload::{Plan, Sample};

fn main() -> ExitCode {
    let settings = match Settings::parse(std::env::args().skip(1)) {
        Ok(settings) => settings,
        Err(error) => {
            eprintln!("{error}\n\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    if settings.help {
        print!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    match bench(&settings) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn bench(settings: &Settings) -> Result<(), String> {
    let samples = run_rounds(settings)?;
    let points = samples.iter().map(|(clients, samples)| Point::new(*clients, samples)).collect();
    let report = Report {
        openraft: openraft_version().to_owned(),
        cores: thread::available_parallelism().map_or(1, usize::from),
        payload_bytes: settings.payload,
        rounds: settings.rounds,
        warm_up_seconds: settings.warm_up.as_secs_f64(),
        measured_seconds: settings.measured.as_secs_f64(),
        points,
    };
    println!(
        "raft-actor compared with openraft {}: commands of {} bytes, {} rounds of {} s, {} cores",
        report.openraft, report.payload_bytes, report.rounds, report.measured_seconds, report.cores
    );
    report::print_header();
    report.points.iter().for_each(Point::print);
    if let Some(path) = &settings.json {
        let json = serde_json::to_string_pretty(&report).map_err(|error| error.to_string())?;
        fs::write(path, json).map_err(|error| format!("cannot write {}: {error}", path.display()))?;
    }
    Ok(())
}

type Samples = BTreeMap<usize, BTreeMap<Variant, Vec<Sample>>>;

fn run_rounds(settings: &Settings) -> Result<Samples, String> {
    let mut samples = Samples::new();
    for round in 0..settings.rounds {
        for &clients in &settings.clients {
            let Settings { payload, warm_up, measured, .. } = *settings;
            let plan = Plan { clients, payload, warm_up, measured };
            // Each round starts with a different implementation, so that the order has less influence.
            let count = settings.variants.len();
            for position in 0..count {
                let variant = settings.variants[(round + position) % count];
                let (sample, disturbed) = variant.run(plan).map_err(|error| {
                    format!("{} with {clients} clients, round {}: {error}", variant.name(), round + 1)
                })?;
                let sample = Sample { disturbed, ..sample };
                eprintln!(
                    "round {}, {clients} clients, {}: {:.0} writes/s",
                    round + 1,
                    variant.name(),
                    sample.writes_per_second
                );
                samples.entry(clients).or_default().entry(variant).or_default().push(sample);
            }
        }
    }
    Ok(samples)
}

/// Returns the version of openraft that this program was built with.
fn openraft_version() -> &'static str {
    let locked = include_str!("../Cargo.lock");
    let after = locked.split_once("name = \"openraft\"\nversion = \"").map(|(_, after)| after);
    after.and_then(|after| after.split_once('"')).map_or("(unknown version)", |(version, _)| version)
}

//! `bench headline`: measures the example and the template with default settings, and prints Markdown.

use std::time::{Duration, Instant};

use clap::ArgMatches;

use crate::{
    Failure, counters, endurance,
    http::{Point, VALUE_BYTES},
    idle, machine,
    nodes::{Cluster, Stage, System},
    numbers,
    report::{Report, Sample},
    shards::{Setup, number, percentile, sample},
    template,
    wrk::{self, KEYS, Load},
};

/// The parts that run by default. The part `endurance` takes ten minutes, so it runs only on request.
pub(crate) const DEFAULT_PARTS: [&str; 4] = ["writes", "tls", "groups", "idle"];

/// The number of connections for reads and for the comparison with TLS.
pub(crate) const CONNECTIONS: u64 = 64;

/// The number of puts in flight to the sharded store.
pub(crate) const WRITERS: u64 = 256;

/// With more connections, opening them is a noticeable part of a short run. So the measurement takes a second
/// longer.
pub(crate) const FEW_CONNECTIONS_MAX: u64 = 256;

/// The number of keys that reads ask for.
const READ_KEYS: usize = 1_000;

pub(crate) const TLS_POINT: &str = "TLS";
pub(crate) const ENDURANCE_POINT: &str = "endurance";

pub(crate) fn has_part(flags: &ArgMatches, part: &str) -> bool {
    flags.get_many::<String>("parts").is_some_and(|mut parts| parts.any(|name| name == part))
}

/// Measures each selected part once. Every other round reverses the order within a part.
pub(crate) fn round(
    stage: &Stage,
    flags: &ArgMatches,
    round: u64,
    report: &mut Report,
) -> Result<(), Failure> {
    let (start, seconds): (Instant, u64) = (Instant::now(), number(flags, "seconds"));
    if has_part(flags, "writes") {
        for system in stage.systems(round) {
            writes(stage, system, flags, round, report)?;
        }
    }
    if has_part(flags, "tls") {
        for system in alternate(vec![System::Ours, System::Encrypted], round) {
            let cluster: Cluster = stage.start(system, 3, &[])?;
            let load: Load = etcd_requests()?;
            let point: Point =
                Point { load: &load, cluster: &cluster, system, round, seconds: tls_seconds(seconds) };
            report.add(Sample { point: TLS_POINT.to_owned(), ..point.take("put", CONNECTIONS)? });
        }
    }
    if has_part(flags, "groups") {
        for count in alternate(numbers(flags, "groups"), round) {
            report.add(groups(stage, count, seconds + 1, round)?);
        }
    }
    if has_part(flags, "idle") {
        report.add(idle::measure(stage, number(flags, "idle-groups"), number(flags, "idle-seconds"), round)?);
    }
    if has_part(flags, "endurance") && !report.points().contains(&ENDURANCE_POINT) {
        let figures: Sample =
            endurance::endure(stage, 64, WRITERS, number(flags, "endurance-seconds"), round)?;
        report.add(Sample { point: ENDURANCE_POINT.to_owned(), ..figures });
    }
    eprintln!("round {} took {} s", round + 1, start.elapsed().as_secs());
    Ok(())
}

/// Each run of wrk begins with its handshakes, which would dominate a short one.
pub(crate) fn tls_seconds(seconds: u64) -> u64 {
    seconds.max(10)
}

fn alternate<T>(mut items: Vec<T>, round: u64) -> Vec<T> {
    if round % 2 == 1 {
        items.reverse();
    }
    items
}

fn etcd_requests() -> Result<Load, Failure> {
    let load: Load = Load::new()?;
    load.keep("put", wrk::puts(KEYS, VALUE_BYTES))?;
    load.keep("range", wrk::ranges(KEYS, false).take(READ_KEYS))?;
    Ok(load)
}

/// Measures writes with each number of connections, and then linearizable reads, on one new cluster.
fn writes(
    stage: &Stage,
    system: System,
    flags: &ArgMatches,
    round: u64,
    report: &mut Report,
) -> Result<(), Failure> {
    let cluster: &Cluster = &stage.start(system, 3, &[])?;
    let load: &Load =
        &if system == System::Template { template::prepare(cluster)? } else { etcd_requests()? };
    let put = |connections: u64, seconds: u64| {
        let leader: usize = cluster.wait_for_leader()?;
        Ok::<u64, Failure>(load.run((cluster, leader), "/v3/kv/put", "put", connections, seconds)?.requests)
    };
    // Each run of wrk begins with the first key, so a single run must set all keys that the reads ask for.
    let mut warm_up: u64 = 1;
    while put(CONNECTIONS, warm_up)? < READ_KEYS as u64 + CONNECTIONS {
        warm_up *= 2;
    }
    let seconds: u64 = number(flags, "seconds");
    let point = |seconds: u64| Point { load, cluster, system, round, seconds };
    for connections in numbers(flags, "connections") {
        let are_many: bool = connections > FEW_CONNECTIONS_MAX;
        let mut sample: Sample = point(seconds + u64::from(are_many)).measure("put", connections)?;
        if numbers(flags, "counting").contains(&connections) {
            // The revision also counts the writes whose responses wrk has not waited for.
            sample.figures.extend(counters::per_write(&cluster.processes(), || {
                let leader: usize = cluster.wait_for_leader()?;
                let revision = || cluster.revision(leader).ok_or("the leader does not respond");
                let before: i64 = revision()?;
                put(connections, 1)?;
                Ok(u64::try_from(revision()? - before)?)
            })?);
        }
        report.add(sample);
    }
    report.add(point(seconds).measure("range", CONNECTIONS)?);
    Ok(())
}

/// Measures puts to the sharded store. Its client sends each put to the leader of the shard.
fn groups(stage: &Stage, count: u64, seconds: u64, round: u64) -> Result<Sample, Failure> {
    let setup: Setup = Setup::start(stage, count)?;
    let processes: Vec<u32> = setup.cluster.processes();
    let mut acknowledged: usize = setup.write(WRITERS, 1)?.len();

    let written = || processes.iter().map(|id| machine::written_bytes(*id)).sum::<Option<f64>>();
    let (before, clock, start) = (written(), machine::Clock::start(&processes), Instant::now());
    let mut times: Vec<Duration> = setup.write(WRITERS, seconds)?;
    let (elapsed, spent, after) = (start.elapsed(), clock.stop(), written());
    let puts: f64 = times.len() as f64;
    let mut figures: Vec<(&str, f64)> = vec![
        ("per second", puts / elapsed.as_secs_f64()),
        ("p99 ms", percentile(&mut times, 99)),
        ("us of CPU per request", spent.seconds.iter().sum::<f64>() * 1e6 / puts),
        ("% CPU of other programs", spent.others * 100.0),
    ];
    let bytes: Option<f64> = before.zip(after).map(|(before, after)| after - before);
    figures.extend(bytes.map(|bytes| ("disk bytes per put and node", bytes / puts / processes.len() as f64)));

    let mut sample: Sample = sample(format!("{count} groups"), round, &figures);
    sample.figures.extend(counters::per_write(&processes, || {
        let puts: usize = setup.write(WRITERS, 1)?.len();
        acknowledged += puts;
        Ok(puts as u64)
    })?);
    setup.check_applied((acknowledged + times.len()) as u64)?;
    Ok(sample)
}

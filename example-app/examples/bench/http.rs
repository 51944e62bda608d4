//! `bench http`: measures puts, linearizable reads and serializable reads on a cluster of three nodes on this
//! machine.

use clap::ArgMatches;

use crate::{
    Failure, machine,
    nodes::{Cluster, Stage, System},
    numbers,
    report::{Report, Sample},
    wrk::{self, KEYS, Load},
};

/// The size of each value.
pub(crate) const VALUE_BYTES: usize = 128;

/// The connection counts to measure, and the duration of each measurement.
pub(crate) struct Course {
    connections: Vec<u64>,
    reading: Vec<u64>,
    seconds: u64,
}

impl Course {
    pub(crate) fn new(flags: &ArgMatches) -> Course {
        let seconds = flags.get_one("seconds").copied().unwrap_or(3);
        Course { connections: numbers(flags, "connections"), reading: numbers(flags, "reading"), seconds }
    }
}

/// Measures each point once, with a new cluster for each system.
pub(crate) fn round(stage: &Stage, course: &Course, round: u64, report: &mut Report) -> Result<(), Failure> {
    let load = Load::new()?;
    load.keep("put", wrk::puts(KEYS, VALUE_BYTES))?;
    load.keep("range", wrk::ranges(KEYS, false))?;
    load.keep("serializable range", wrk::ranges(KEYS, true))?;
    for system in stage.systems(round) {
        let cluster = stage.start(system, 3, &[])?;
        let point = Point { load: &load, cluster: &cluster, system, round, seconds: course.seconds };
        fill(&point)?;
        for connections in &course.connections {
            report.add(point.take("put", *connections)?);
        }
        for kind in ["range", "serializable range"] {
            for connections in &course.reading {
                report.add(point.take(kind, *connections)?);
            }
        }
    }
    Ok(())
}

/// Sets every key.
fn fill(point: &Point<'_>) -> Result<(), Failure> {
    let leader = point.cluster.wait_for_leader()?;
    let mut set = 0;
    while set < KEYS as u64 {
        set += point.load.run((point.cluster, leader), "/v3/kv/put", "put", 16, 1)?.requests;
    }
    Ok(())
}

fn route(kind: &str) -> &'static str {
    if kind.contains("range") { "/v3/kv/range" } else { "/v3/kv/put" }
}

/// The conditions of a measurement.
pub(crate) struct Point<'a> {
    pub(crate) load: &'a Load,
    pub(crate) cluster: &'a Cluster,
    pub(crate) system: System,
    pub(crate) round: u64,
    pub(crate) seconds: u64,
}

impl Point<'_> {
    /// Measures requests to the leader over `connections` connections, with the request bodies in the file
    /// `kind`.
    pub(crate) fn take(&self, kind: &str, connections: u64) -> Result<Sample, Failure> {
        let target = (self.cluster, self.cluster.wait_for_leader()?);
        // With TLS, each new connection takes some milliseconds.
        let warm_up = if self.cluster.token().is_some() { 1 + connections / 100 } else { 1 };
        self.load.run(target, route(kind), kind, connections, warm_up)?;
        self.measure(kind, connections)
    }

    /// Does the same as [`Point::take`] without a warm-up.
    pub(crate) fn measure(&self, kind: &str, connections: u64) -> Result<Sample, Failure> {
        let (path, leader) = (route(kind), self.cluster.wait_for_leader()?);
        let target = (self.cluster, leader);
        let before = self.cluster.revision(leader).ok_or("the leader does not respond")?;
        let clock = machine::Clock::start(&self.cluster.processes());
        let seen = self.load.run(target, path, kind, connections, self.seconds)?;
        let spent = clock.stop();
        let after = self.cluster.revision(leader).ok_or("the leader does not respond")?;
        let applied = u64::try_from(after - before)?;
        // The store contains every acknowledged put. Each connection can add up to two more: one without a
        // response, and one whose response arrived after wrk had stopped counting.
        // The applied index of the template also counts the few entries that the node adds itself.
        let extra: u64 = 2 * connections + if self.system == System::Template { 4 } else { 0 };
        if path.ends_with("put") && !(seen.requests..=seen.requests + extra).contains(&applied) {
            return Err(
                format!("{} puts were acknowledged, but {applied} were applied", seen.requests).into()
            );
        }
        // In base64, a value is larger by a third.
        if path.ends_with("range") && seen.answer_bytes < VALUE_BYTES as f64 * 1.33 {
            return Err(
                format!("responses of {} bytes are too small to contain a value", seen.answer_bytes).into()
            );
        }
        let resident = self.cluster.processes().into_iter().map(|id| machine::mebibytes(id, "VmRSS"));
        Ok(Sample {
            point: format!("{kind}, {connections} connections"),
            system: self.system,
            round: self.round,
            figures: vec![
                ("per second".to_owned(), seen.per_second),
                ("p50 ms".to_owned(), seen.p50_ms),
                ("p99 ms".to_owned(), seen.p99_ms),
                (
                    "us of CPU per request".to_owned(),
                    spent.seconds.iter().sum::<f64>() * 1e6 / seen.requests as f64,
                ),
                ("MiB of the largest node".to_owned(), resident.fold(0.0, f64::max)),
                ("% CPU of other programs".to_owned(), spent.others * 100.0),
            ],
        })
    }
}

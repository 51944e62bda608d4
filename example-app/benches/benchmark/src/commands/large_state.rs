//! `large-state`: fills the nodes, and measures what their clients notice of the housekeeping.

use std::{
    fmt,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use serde_json::{Value, json};

use crate::{
    Result,
    cluster::Cluster,
    http::Http,
    positive,
    program::Program,
    rounds::Rounds,
    table::{Figures, milliseconds},
    usage, wrk,
};

#[derive(Args)]
pub struct LargeState {
    /// `plain`, `cloned`, `stored`, or the path of another build of a map
    #[arg(required = true, value_parser = parse_form)]
    forms: Vec<Program>,
    /// Numbers of entries in the map
    #[arg(long, value_parser = positive(), value_delimiter = ',', default_value = "200000,2000000")]
    entries: Vec<u32>,
    /// Size of each value
    #[arg(long, default_value_t = 128)]
    value_bytes: u32,
    /// Number of voters
    #[arg(long, value_parser = positive(), default_value_t = 3)]
    nodes: u32,
    /// Limit the heap of each node to this many MiB. Needs prlimit
    #[arg(long)]
    memory_max: Option<u64>,
    /// Measure only the writes and reads per second of random keys, with 64 connections
    #[arg(long)]
    writes: bool,
}

fn parse_form(text: &str) -> Result<Program> {
    match text {
        "plain" => Ok(Program::Plain),
        "cloned" => Ok(Program::Cloned),
        "stored" => Ok(Program::Stored),
        path if path.contains('/') => Ok(Program::Baseline(path.into())),
        _ => Err("use `plain`, `cloned`, `stored`, or a path with a slash".into()),
    }
}

struct Column<'a> {
    form: &'a Program,
    entries: u32,
}

impl fmt::Display for Column<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}, {}", self.form, self.entries)
    }
}

impl LargeState {
    pub fn run(&self, rounds: Rounds) -> Result {
        let columns = |&entries| self.forms.iter().map(move |form| Column { form, entries });
        let columns = Vec::from_iter(self.entries.iter().flat_map(columns));
        rounds.compare(&columns, async |column| self.measure(column.form, column.entries))
    }

    fn measure(&self, form: &Program, entries: u32) -> Result<Figures> {
        let mut cluster = Cluster::new(form, self.nodes as usize, "");
        cluster.memory_max = self.memory_max;
        restart(&mut cluster)?;
        self.fill(&cluster, entries)?;
        if self.writes {
            let writes = self.overwrite(&cluster, entries, 15)?;
            let requests = format!(
                "function request() return wrk.format('GET', '/get/'..math.random(0, {entries} - 1)) end"
            );
            let reads = wrk::run(&cluster.http(cluster.leader()?).url("/"), &requests, 10)?.per_second;
            return Ok(vec![("Writes per second".into(), writes), ("Reads per second".into(), reads)]);
        }
        let began = Instant::now();
        restart(&mut cluster)?;
        let mut figures = vec![
            ("Restart of all nodes, ms".into(), milliseconds(began.elapsed())),
            ("Memory, MiB".into(), cluster.memory("VmRSS")?),
            ("Disk, MiB".into(), usage::disk_space(&cluster.processes.data(1))),
        ];
        let digest = || admin(&cluster, "compare?in_turns=true", &Value::Null);
        figures.extend(observe("Snapshot", &cluster, || admin(&cluster, "snapshot", &Value::Null))?);
        figures.extend(observe("Digest", &cluster, digest)?);
        figures
            .extend(observe("Backup", &cluster, || cluster.http(cluster.leader()?).get("/raft/v1/backup"))?);
        let learner = self.nodes as usize + 1;
        cluster.start(learner)?;
        figures.extend(observe("New node", &cluster, || add_learner(&cluster, learner, entries - 1))?);
        figures.push(("Peak memory, MiB".into(), cluster.memory("VmHWM")?));
        Ok(figures)
    }

    /// Stores the entries in large commands, and compacts the logs.
    fn fill(&self, cluster: &Cluster, entries: u32) -> Result {
        let step = (1 << 19) / (self.value_bytes + 16) + 1;
        for first in (0..entries).step_by(step as usize) {
            cluster.retry(|| put(&cluster.http(1), first, step.min(entries - first), self.value_bytes))?;
        }
        let last_index =
            || Ok(cluster.status(1)?["last_index"].as_u64().ok_or("the status has no last_index")?);
        // Only with more than `trailing_entries` after them do the large commands leave the log.
        while cluster.retry(last_index)? < u64::from(entries / step) + 11_000 {
            self.overwrite(cluster, entries, 1)?;
        }
        // The first request can end with an earlier snapshot that is still in progress.
        (0..2).try_for_each(|_| cluster.retry(|| admin(cluster, "snapshot", &Value::Null)))
    }

    /// Overwrites random keys, and returns the successful writes per second.
    fn overwrite(&self, cluster: &Cluster, entries: u32, seconds: u32) -> Result<f64> {
        let path = format!("'/put/'..math.random({entries})..'/1/{}'", self.value_bytes);
        let requests = format!("function request() return wrk.format('POST', {path}) end");
        Ok(wrk::run(&cluster.http(cluster.leader()?).url("/"), &requests, seconds)?.per_second)
    }
}

/// Kills all nodes, and returns when each of them serves reads again.
fn restart(cluster: &mut Cluster) -> Result {
    cluster.voters().for_each(|node| cluster.processes.kill(node));
    cluster.start_voters()?;
    cluster.retry(|| put(&cluster.http(1), 0, 1, 128))?;
    cluster.voters().try_for_each(|node| cluster.retry(|| get(&cluster.http(node), 0)))
}

/// Returns when the learner has this key.
fn add_learner(cluster: &Cluster, node: usize, key: u32) -> Result {
    let change = json!({ "learners": { node.to_string(): cluster.processes.address(node) } });
    cluster.retry(|| admin(cluster, "members", &change))?;
    cluster.retry(|| get(&cluster.http(node), key))
}

fn put(node: &Http, first: u32, count: u32, value_bytes: u32) -> Result {
    node.post(&format!("/put/{first}/{count}/{value_bytes}"))
}

fn get(node: &Http, key: u32) -> Result {
    node.get(&format!("/get/{key}"))
}

/// Fails unless every node succeeds.
fn admin(cluster: &Cluster, route: &str, body: &Value) -> Result {
    let response = cluster.http(1).post_json(&format!("/raft/v1/{route}"), body)?;
    match response["failed"].as_object().filter(|failed| !failed.is_empty()) {
        Some(failed) => Err(format!("{route} has failed: {failed:?}").into()),
        None => Ok(()),
    }
}

/// Writes and reads through each voter during `work`, and for two more seconds.
fn observe(name: &str, cluster: &Cluster, work: impl Fn() -> Result) -> Result<Figures> {
    let is_done = &AtomicBool::new(false);
    let probe = |node: usize, writes: bool| {
        let (node, mut longest, mut failures) = (cluster.http(node), Duration::ZERO, 0.0);
        while !is_done.load(Ordering::Relaxed) {
            let began = Instant::now();
            let result = if writes { put(&node, 0, 1, 128) } else { get(&node, 0) };
            (longest, failures) = (longest.max(began.elapsed()), failures + f64::from(result.is_err()));
            thread::sleep(Duration::from_millis(5));
        }
        (milliseconds(longest), failures)
    };
    thread::scope(|scope| {
        let start =
            |writes| Vec::from_iter(cluster.voters().map(|node| scope.spawn(move || probe(node, writes))));
        let (probes, began) = ([("write", start(true)), ("read", start(false))], Instant::now());
        let result = work();
        let mut figures = vec![(format!("{name}: duration, ms"), milliseconds(began.elapsed()))];
        thread::sleep(Duration::from_secs(2));
        is_done.store(true, Ordering::Relaxed);
        for (kind, threads) in probes {
            let results = threads.into_iter().map(|thread| thread.join().expect("a probe does not panic"));
            let (longest, failures) = results.fold((0.0, 0.0), |all, one| (one.0.max(all.0), one.1 + all.1));
            figures.push((format!("{name}: longest {kind}, ms"), longest));
            figures.push((format!("{name}: failed {kind}s"), failures));
        }
        result.map(|()| figures)
    })
}

//! Fills real nodes with a large state, and measures what their clients notice of the housekeeping.

mod cluster;

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use clap::Parser;
use serde_json::Value;

use self::cluster::{Cluster, disk_usage};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

type Figures = Vec<(String, f64)>;

/// Prints one column per program and size, with its ratios to the first column. Needs wrk
#[derive(Parser)]
struct Options {
    /// `plain`, `clone`, `disk`, or the absolute path of another build
    #[arg(required = true)]
    programs: Vec<PathBuf>,
    #[arg(long, value_delimiter = ',', default_value = "200000,2000000")]
    entries: Vec<u64>,
    #[arg(long, default_value_t = 128)]
    value_bytes: u64,
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Limit the heap of each node to this many MiB
    #[arg(long)]
    memory_max: Option<u64>,
    /// Measure only the writes per second to random keys, with 64 connections
    #[arg(long)]
    writes: bool,
}

fn main() -> Result<()> {
    let options = Options::parse();
    let mut columns = Vec::new();
    print!("| |");
    for entries in &options.entries {
        for program in &options.programs {
            columns.push(run(&std::env::current_exe()?.with_file_name(program), *entries, &options)?);
            print!(" {}, {entries} |", program.display());
        }
    }
    println!("\n|---|{}", "---|".repeat(columns.len()));
    for (row, (name, first)) in columns[0].iter().enumerate() {
        let cells = columns.iter().map(|column| match column[row].1 {
            value if *first > 0.0 => format!(" {value:.0} ({:.2}) |", value / first),
            value => format!(" {value:.0} |"),
        });
        println!("| {name} |{}", String::from_iter(cells));
    }
    Ok(())
}

fn run(program: &Path, entries: u64, options: &Options) -> Result<Figures> {
    let mut cluster = Cluster::start(program, options.nodes, options.memory_max)?;
    let (bytes, step) = (options.value_bytes, (1 << 19) / (options.value_bytes + 16) + 1);
    for first in (0..entries).step_by(step as usize) {
        cluster.retry(|| cluster.put(0, first, step.min(entries - first), bytes))?;
    }
    // Only with more than `trailing_entries` after them do the large commands leave the log.
    while cluster.status("last_index")? < entries / step + 11_000 {
        write_for(&cluster, 1, entries, bytes)?;
    }
    // The first request can end with an earlier snapshot that is still in progress.
    (0..2).try_for_each(|_| cluster.retry(|| cluster.admin("snapshot", &Value::Null)))?;
    if options.writes {
        return Ok(vec![("Writes per second".to_owned(), write_for(&cluster, 15, entries, bytes)?)]);
    }
    let began = Instant::now();
    cluster.restart()?;
    let mut figures = vec![
        ("Restart of all nodes, ms".to_owned(), milliseconds(began.elapsed())),
        ("Memory, MiB".to_owned(), cluster.memory("VmRSS")?),
        ("Disk, MiB".to_owned(), (disk_usage(&cluster.directory.path().join("1")) >> 20) as f64),
    ];
    let nodes = options.nodes;
    figures.extend(observe("Snapshot", &cluster, nodes, || cluster.admin("snapshot", &Value::Null))?);
    figures
        .extend(observe("Digest", &cluster, nodes, || cluster.admin("compare?in_turns=true", &Value::Null))?);
    figures.extend(observe("Backup", &cluster, nodes, || {
        let response = cluster.http.get(cluster.url(cluster.leader()?, "raft/v1/backup")).call()?;
        Ok(io::copy(&mut response.into_body().into_reader(), &mut io::sink()).map(drop)?)
    })?);
    cluster.spawn(&["--join"])?;
    figures.extend(observe("New node", &cluster, nodes, || cluster.join(entries - 1))?);
    figures.push(("Peak memory, MiB".to_owned(), cluster.memory("VmHWM")?));
    Ok(figures)
}

/// Writes and reads through each node during `work`, and for two more seconds.
fn observe(name: &str, cluster: &Cluster, nodes: usize, work: impl Fn() -> Result<()>) -> Result<Figures> {
    let is_done = &AtomicBool::new(false);
    let probe = |node: usize, writes: bool| {
        let (mut longest, mut failures) = (Duration::ZERO, 0.0);
        while !is_done.load(Ordering::Relaxed) {
            let began = Instant::now();
            let result = if writes { cluster.put(node, 0, 1, 128) } else { cluster.get(node, 0) };
            (longest, failures) = (longest.max(began.elapsed()), failures + f64::from(result.is_err()));
            thread::sleep(Duration::from_millis(5));
        }
        (milliseconds(longest), failures)
    };
    thread::scope(|scope| {
        let start = |writes| Vec::from_iter((0..nodes).map(|node| scope.spawn(move || probe(node, writes))));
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

/// Overwrites random keys, and returns the successful writes per second.
fn write_for(cluster: &Cluster, seconds: u32, entries: u64, bytes: u64) -> Result<f64> {
    let script = cluster.directory.path().join("put.lua");
    let lua = format!(
        "function request() return wrk.format('POST', '/put/'..math.random({entries})..'/1/{bytes}') end
         function done(it) print((it.requests - it.errors.status) / it.duration * 1e6) end"
    );
    fs::write(&script, lua)?;
    let mut wrk = Command::new("wrk");
    wrk.args(["-t1", "-c64", &format!("-d{seconds}"), "-s"]).arg(script);
    let output = wrk.arg(cluster.url(cluster.leader()?, "")).output();
    let output = String::from_utf8(output.map_err(|error| format!("cannot run wrk: {error}"))?.stdout)?;
    Ok(output.lines().last().ok_or("wrk has printed nothing")?.parse()?)
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

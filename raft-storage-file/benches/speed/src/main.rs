//! Compares the speed of the file log with a bare file and with the crate raft-engine.
//!
//! ```text
//! cargo run --release --manifest-path raft-storage-file/benches/speed/Cargo.toml
//! ```
//!
//! The three logs run in turn, so that other load on the machine affects all of them. The program prints the
//! median of all rounds. To test only some operations, pass a part of their names.

mod groups;
mod logs;

use std::{fs, path::Path, time::Instant};

use logs::{BareFile, Engine, FileLogOnThread, Log};

type Error = Box<dyn std::error::Error>;

const ROUNDS: usize = 5;

/// Entries per flush, bytes per entry, and the number of flushes.
const APPENDS: [(usize, usize, usize); 5] =
    [(1, 128, 1500), (64, 128, 1200), (1024, 128, 400), (64, 1024, 800), (1024, 1024, 150)];

/// Before the measurement, each log writes this many batches of 1 MiB. Afterwards, every log uses a file of
/// its full size.
const WARM_UP: usize = 90;

/// How many entries of 1 KiB a log contains when it is opened again.
const REOPENED_ENTRIES: usize = 256 << 10;

/// The results of one operation and one log: the values of all rounds for each unit.
type Results = Vec<(&'static str, Vec<f64>)>;

fn main() -> Result<(), Error> {
    let filter = std::env::args().nth(1).unwrap_or_default();
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/logs");
    for (count, bytes, batches) in APPENDS {
        let name = format!("append {count} x {bytes} B");
        if name.contains(&filter) {
            compare(&name, |log| append(&folder, log, count, bytes, batches))?;
        }
    }
    if "open again".contains(&filter) {
        compare("open again", |log| open_again(&folder, log))?;
    }
    if groups::NAME.contains(&filter) {
        groups::compare(&folder)?;
    }
    Ok(())
}

/// Measures all logs in turn, and prints the medians.
fn compare(
    operation: &str,
    mut measure: impl FnMut(&str) -> Result<Vec<(&'static str, f64)>, Error>,
) -> Result<(), Error> {
    let mut results = logs::NAMES.map(|_| Results::new());
    for round in 0..ROUNDS {
        for position in 0..logs::NAMES.len() {
            let log = (round + position) % logs::NAMES.len();
            for (unit, value) in measure(logs::NAMES[log])? {
                match results[log].iter_mut().find(|(known, _)| *known == unit) {
                    Some((_, values)) => values.push(value),
                    None => results[log].push((unit, vec![value])),
                }
            }
        }
    }
    for (log, results) in logs::NAMES.iter().zip(results) {
        let median = |(unit, mut values): (&str, Vec<f64>)| {
            values.sort_by(f64::total_cmp);
            format!("{:>12.0} {unit}", values[values.len() / 2])
        };
        let medians: Vec<String> = results.into_iter().map(median).collect();
        println!("{operation:<22} {log:<18} {}", medians.join(" "));
    }
    Ok(())
}

fn open(log: &str, folder: &Path) -> Result<Box<dyn Log>, Error> {
    Ok(match log {
        logs::BARE_FILE => Box::new(BareFile::open(folder)?),
        logs::FILE_LOG => Box::new(FileLogOnThread::open(folder)?),
        _ => Box::new(Engine::open(folder)?),
    })
}

fn empty(folder: &Path) -> Result<(), Error> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    Ok(fs::create_dir_all(folder)?)
}

fn append(
    folder: &Path,
    log: &str,
    count: usize,
    bytes: usize,
    batches: usize,
) -> Result<Vec<(&'static str, f64)>, Error> {
    empty(folder)?;
    let mut log = open(log, folder)?;
    for _ in 0..WARM_UP {
        log.prepare(1024, 1024);
        log.append()?;
    }
    let mut seconds = Vec::new();
    for _ in 0..batches {
        log.prepare(count, bytes);
        let started = Instant::now();
        log.append()?;
        seconds.push(started.elapsed().as_secs_f64());
    }
    let total: f64 = seconds.iter().sum();
    seconds.sort_by(f64::total_cmp);
    let quantile = |part: usize| seconds[seconds.len() * part / 100] * 1e6;
    let per_second = (count * batches) as f64 / total;
    Ok(vec![("entries/s", per_second), ("us median", quantile(50)), ("us p99", quantile(99))])
}

fn open_again(folder: &Path, name: &str) -> Result<Vec<(&'static str, f64)>, Error> {
    empty(folder)?;
    let mut log = open(name, folder)?;
    for _ in 0..REOPENED_ENTRIES / 1024 {
        log.prepare(1024, 1024);
        log.append()?;
    }
    drop(log);
    let started = Instant::now();
    let last = open(name, folder)?.last_index();
    let seconds = started.elapsed().as_secs_f64();
    match last == REOPENED_ENTRIES as u64 {
        true => Ok(vec![("ms", seconds * 1e3)]),
        false => Err(format!("{name} contains {last} instead of {REOPENED_ENTRIES} entries").into()),
    }
}

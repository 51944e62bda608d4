//! Reads the resource usage of processes, and of the rest of the machine, from Linux.

use std::{
    fs, io,
    os::unix::fs::{FileExt, MetadataExt},
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

/// Ticks of processor time per second. Linux uses this value for the files in `/proc` on all current
/// architectures.
const TICKS_PER_SECOND: f64 = 100.0;

/// Processor time counters at the start of a measurement, in ticks.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    processes: Vec<u32>,
    theirs: Vec<u64>,
    /// The time of this program, and of the load generators that have already exited.
    own: u64,
    busy: u64,
    total: u64,
}

/// Processor time used during a measurement.
#[derive(Clone, Debug)]
pub(crate) struct Spent {
    /// Processor time of each process, in seconds.
    pub(crate) seconds: Vec<f64>,
    /// The share of the machine that all other programs used, from 0 to 1.
    pub(crate) others: f64,
}

impl Clock {
    pub(crate) fn start(processes: &[u32]) -> Clock {
        let all = fs::read_to_string("/proc/stat").unwrap_or_default();
        let all = all.lines().next().unwrap_or_default().split_whitespace().skip(1).take(8);
        let all: Vec<u64> = all.filter_map(|field| field.parse().ok()).collect();
        let total: u64 = all.iter().sum();
        let idle: u64 = all.iter().skip(3).take(2).sum();
        Clock {
            processes: processes.to_vec(),
            theirs: processes.iter().map(|process| ticks(&process.to_string(), 2)).collect(),
            own: ticks("self", 4),
            busy: total - idle,
            total,
        }
    }

    pub(crate) fn stop(&self) -> Spent {
        let end = Clock::start(&self.processes);
        let theirs: Vec<u64> =
            end.theirs.iter().zip(&self.theirs).map(|(end, begin)| end.saturating_sub(*begin)).collect();
        let known = theirs.iter().sum::<u64>() + end.own.saturating_sub(self.own);
        let busy = (end.busy.saturating_sub(self.busy)).saturating_sub(known);
        Spent {
            seconds: theirs.iter().map(|ticks| *ticks as f64 / TICKS_PER_SECOND).collect(),
            others: busy as f64 / end.total.saturating_sub(self.total).max(1) as f64,
        }
    }
}

/// Returns the user and system time of a process. If `fields` is 4, includes child processes that have
/// already exited.
fn ticks(process: &str, fields: usize) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    // The program name is in parentheses and can contain any character, so count from the closing one. The
    // times are in fields 14 to 17.
    let after = stat.rsplit_once(')').map_or("", |(_, after)| after);
    after.split_whitespace().skip(11).take(fields).filter_map(|field| field.parse::<u64>().ok()).sum()
}

/// Returns a value in MiB from a line of the process status that is in kB, such as `VmRSS` or `VmHWM`.
pub(crate) fn mebibytes(process: u32, line: &str) -> f64 {
    figure(process, line) / 1024.0
}

pub(crate) fn threads(process: u32) -> f64 {
    figure(process, "Threads")
}

/// Returns the bytes that a process has sent to disks, or `None` if Linux does not count them.
pub(crate) fn written_bytes(process: u32) -> Option<f64> {
    read(format!("/proc/{process}/io").as_ref(), "write_bytes")
}

/// Returns the disk space of a file, or of a directory with its content, as `du` does.
pub(crate) fn allocated_bytes(path: &Path) -> io::Result<u64> {
    let metadata: fs::Metadata = match fs::symlink_metadata(path) {
        // A running node renames and deletes files.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        result => result?,
    };
    let mut bytes: u64 = metadata.blocks() * 512;
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            bytes += allocated_bytes(&entry?.path())?;
        }
    }
    Ok(bytes)
}

/// Describes this machine and the file system of `directory` in a sentence.
pub(crate) fn describe(directory: &Path) -> String {
    let cpus: String = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model =
        cpus.lines().find_map(|line| Some(line.strip_prefix("model name")?.split_once(':')?.1.trim()));
    let kernel: String = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let df = Command::new("df").arg("--output=fstype").arg(directory).output();
    let df: String = df.map(|df| String::from_utf8_lossy(&df.stdout).into_owned()).unwrap_or_default();
    format!(
        "The machine has {} cores ({}) and {:.0} GiB of memory, and runs Linux {}. The file system is {}, \
         and {}.",
        thread::available_parallelism().map_or(1, usize::from),
        model.unwrap_or("unknown model"),
        read("/proc/meminfo".as_ref(), "MemTotal").unwrap_or_default() / f64::from(1 << 20),
        kernel.trim(),
        df.lines().nth(1).unwrap_or("unknown"),
        match fsync_time(directory) {
            Ok(time) => format!("overwriting 4 KiB with an fsync takes {:.2} ms", time.as_secs_f64() * 1e3),
            Err(error) => format!("the time of an fsync is not measured ({error})"),
        }
    )
}

/// Returns the median of 101 attempts.
fn fsync_time(directory: &Path) -> io::Result<Duration> {
    let file: fs::File = tempfile::tempfile_in(directory)?;
    let mut times: Vec<Duration> = Vec::new();
    for byte in 0..=100 {
        let start: Instant = Instant::now();
        file.write_all_at(&[byte; 4096], 0)?;
        file.sync_data()?;
        times.push(start.elapsed());
    }
    times.sort();
    Ok(times[times.len() / 2])
}

fn figure(process: u32, line: &str) -> f64 {
    read(format!("/proc/{process}/status").as_ref(), line).unwrap_or_default()
}

fn read(file: &Path, line: &str) -> Option<f64> {
    let status = fs::read_to_string(file).ok()?;
    let after = status.lines().find_map(|found| found.strip_prefix(line)?.strip_prefix(':'))?;
    after.split_whitespace().next()?.parse().ok()
}

//! Reads the resource usage of a process from Linux.

use std::{collections::HashMap, fs, os::unix::fs::MetadataExt, path::Path};

use crate::Result;

/// The unit of CPU time in `/proc`, on all current architectures.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the number in a field of the status of a process, such as `Threads`.
pub fn status(process: u32, field: &str) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let value = line.and_then(|line| line.split_whitespace().next());
    Ok(value.ok_or_else(|| format!("the process {process} reports no {field}"))?.parse()?)
}

/// Returns a field such as `VmRSS`, in MiB.
pub fn memory(process: u32, field: &str) -> Result<f64> {
    Ok(status(process, field)? / 1024.0)
}

/// A child that has exited keeps its status until its parent waits for it, but has no memory.
pub fn has_exited(process: u32) -> bool {
    memory(process, "VmRSS").is_err()
}

/// Returns the sum of user and system time.
pub fn cpu_seconds(process: u32) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    // The second field is the program's name in parentheses, and can contain spaces. The times are 14 and 15.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks = fields.skip(11).take(2).map(|field| Ok(field.parse::<f64>()?)).sum::<Result<f64>>()?;
    Ok(ticks / TICKS_PER_SECOND)
}

/// Returns the allocated MiB, as `du` does. A file that a node deletes meanwhile counts as empty.
pub fn disk_space(path: &Path) -> f64 {
    let bytes = fs::symlink_metadata(path).map_or(0, |file| file.blocks() * 512);
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    bytes as f64 / f64::from(1 << 20) + entries.map(|entry| disk_space(&entry.path())).sum::<f64>()
}

pub fn free_bytes(directory: &Path) -> Result<u64> {
    let disk = rustix::fs::statvfs(directory)?;
    Ok(disk.f_bavail * disk.f_frsize)
}

/// Returns the CPU time that the host has withheld from this virtual machine, and all CPU time, in ticks.
pub fn stolen_and_total() -> Result<(f64, f64)> {
    let stat = fs::read_to_string("/proc/stat")?;
    let ticks = stat.split_whitespace().skip(1).take(8).map(|field| Ok(field.parse()?));
    let ticks = ticks.collect::<Result<Vec<f64>>>()?;
    Ok((*ticks.last().ok_or("/proc/stat is empty")?, ticks.iter().sum()))
}

/// Returns how often each thread of these processes has slept and been woken.
pub fn wake_ups(processes: &[u32]) -> Result<HashMap<u32, f64>> {
    let mut counts = HashMap::new();
    for process in processes {
        for thread in fs::read_dir(format!("/proc/{process}/task"))? {
            let thread = thread?.file_name().to_string_lossy().parse()?;
            // The thread can end meanwhile.
            counts.extend(status(thread, "voluntary_ctxt_switches").map(|count| (thread, count)));
        }
    }
    Ok(counts)
}

/// Returns how many TCP connections this machine has accepted.
pub fn accepted_connections() -> Result<f64> {
    let counters = fs::read_to_string("/proc/net/snmp")?;
    let mut lines = counters.lines().filter(|line| line.starts_with("Tcp:")).map(|line| line.split(' '));
    let (names, values) = lines.next().zip(lines.next()).ok_or("/proc/net/snmp has no counters of TCP")?;
    Ok(names
        .zip(values)
        .find(|(name, _)| *name == "PassiveOpens")
        .ok_or("TCP has no PassiveOpens")?
        .1
        .parse()?)
}

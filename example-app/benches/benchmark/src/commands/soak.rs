//! `bookings --minutes`: writes for a long time, and then times the chores on what has accumulated.

use std::env;

use crate::{
    Result,
    chores::{self, timed},
    cluster::Cluster,
    table, usage, wrk,
};

const FREE_BYTES_MIN: u64 = 10_000_000_000;

/// Gives each request the next slot of a fixed schedule, so the load catches up after a pause.
const PACING: &str = "
local ffi = require('ffi')
ffi.cdef('int clock_gettime(int, long *);')
local clock, slot = ffi.new('long[2]'), nil
function delay()
  ffi.C.clock_gettime(1, clock)
  local now = tonumber(clock[0]) * 1e3 + tonumber(clock[1]) / 1e6
  slot = (slot or now) + 1e3 / rate
  return math.max(0, math.floor(slot - now))
end";

/// `requests` is the script for wrk. Without a rate, it runs at full speed.
pub fn run(mut cluster: Cluster, requests: &str, minutes: u32, rate: Option<u32>) -> Result {
    let pacing = rate.map(|rate| format!("local rate = {rate}{PACING}")).unwrap_or_default();
    let (script, seconds) = (format!("{requests}\n{pacing}"), 60 * minutes);
    let period = if minutes < 20 { seconds / 10 } else { 600 };
    let is_disk_low = || usage::free_bytes(&env::temp_dir()).is_ok_and(|free| free < FREE_BYTES_MIN);
    println!(
        "| Until minute | Per second | p99, ms | Longest, ms | Refused | No response | Memory, MiB \
         | Peak, MiB | Disk, MiB |\n|{}",
        "---|".repeat(9)
    );
    for start in (0..seconds).step_by(period as usize) {
        let (end, url) = (seconds.min(start + period), cluster.url(cluster.leader()?));
        let outcome = wrk::run_until(64, &url, &script, end - start, is_disk_low)?;
        let disks = cluster.voters().map(|node| usage::disk_space(&cluster.processes.data(node)));
        println!(
            "| {:.1} | {:.0} | {:.0} | {:.0} | {} | {} | {:.0} | {:.0} | {:.0} |",
            (f64::from(start) + outcome.seconds) / 60.0,
            outcome.per_second,
            outcome.p99_ms,
            outcome.longest_ms,
            outcome.refusals,
            outcome.failures - outcome.refusals,
            cluster.memory("VmRSS")?,
            cluster.memory("VmHWM")?,
            disks.fold(0.0, f64::max),
        );
        if outcome.is_interrupted {
            println!("\nThe writes have stopped, because less than 10 GB of the disk is free.");
            break;
        }
    }
    println!();
    let mut figures = chores::restarts(&mut cluster)?;
    let purge = timed(|| chores::purge(&cluster));
    figures.extend(purge.as_ref().map(|seconds| ("Purge, s".into(), *seconds)));
    table::print(&["raft-actor".into()], &[vec![figures]], None);
    purge.map(drop)
}

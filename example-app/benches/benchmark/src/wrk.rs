//! Sends HTTP requests with wrk, from one thread and by default on 64 connections.

use std::{
    fs,
    io::Write,
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use raft_harness::process::signal;
use tempfile::NamedTempFile;

use crate::Result;

/// Every script can call this function.
const UUID: &str = "
function uuid()
  local random = math.random
  return ('%08x-%04x-4%03x-%04x-%06x%06x'):format(
    random(0, 0xffffffff), random(0, 0xffff), random(0, 0xfff), random(0x8000, 0xbfff),
    random(0, 0xffffff), random(0, 0xffffff))
end
";

const PRINT_RESULT: &str = "
function done(it, latency)
  local failures = 0
  for _, count in pairs(it.errors) do failures = failures + count end
  local per_second = (it.requests - it.errors.status) / it.duration * 1e6
  print(per_second, failures, it.errors.status, latency:percentile(99) / 1e3, latency.max / 1e3,
    it.duration / 1e6)
end";

pub struct Outcome {
    /// Counts only the successful requests.
    pub per_second: f64,
    pub failures: u64,
    /// The failures that got a response.
    pub refusals: u64,
    pub p99_ms: f64,
    pub longest_ms: f64,
    pub seconds: f64,
    pub is_interrupted: bool,
}

impl Outcome {
    /// Returns the requests per second. Fails unless there were requests, and all of them succeeded.
    pub fn without_failures(self) -> Result<f64> {
        match self.failures {
            0 if self.per_second > 0.0 => Ok(self.per_second),
            0 => Err("no request of wrk has got a response".into()),
            count => Err(format!("{count} requests of wrk have failed").into()),
        }
    }
}

/// `requests` is Lua code that defines the function `request`.
pub fn run(url: &str, requests: &str, seconds: u32) -> Result<Outcome> {
    run_on(64, url, requests, seconds)
}

pub fn run_on(connections: u32, url: &str, requests: &str, seconds: u32) -> Result<Outcome> {
    run_until(connections, url, requests, seconds, || false)
}

/// Ends early once `is_over` returns true.
pub fn run_until(
    connections: u32,
    url: &str,
    requests: &str,
    seconds: u32,
    is_over: impl Fn() -> bool,
) -> Result<Outcome> {
    let mut script = NamedTempFile::new()?;
    // A repeated seed would repeat the idempotency keys, and so measure retries.
    write!(script, "math.randomseed({}){UUID}{requests}{PRINT_RESULT}", fastrand::u32(..))?;
    let mut wrk = Command::new("wrk");
    wrk.args(["-t1", &format!("-c{connections}"), &format!("-d{seconds}"), "--timeout", "10"]);
    wrk.arg("-s").arg(script.path()).arg(url);
    // A broken script reports an error for each request, which would fill a pipe.
    let (errors, mut is_interrupted) = (NamedTempFile::new()?, false);
    wrk.stdout(Stdio::piped()).stderr(errors.reopen()?);
    let mut wrk = wrk.spawn().map_err(|error| format!("cannot run wrk: {error}"))?;
    while !is_interrupted && wrk.try_wait()?.is_none() {
        thread::sleep(Duration::from_millis(20));
        is_interrupted = is_over();
    }
    if is_interrupted {
        signal(wrk.id(), "INT")?;
    }
    let output = wrk.wait_with_output()?;
    let text = String::from_utf8([fs::read(errors)?, output.stdout].concat())?;
    let parse = |line: &str| {
        let numbers: Vec<f64> = line.split('\t').map(|word| word.parse().ok()).collect::<Option<_>>()?;
        let [per_second, failures, refusals, p99_ms, longest_ms, seconds] = numbers.try_into().ok()?;
        let (failures, refusals) = (failures as u64, refusals as u64);
        Some(Outcome { per_second, failures, refusals, p99_ms, longest_ms, seconds, is_interrupted })
    };
    Ok(text.lines().last().and_then(parse).ok_or(format!("wrk has printed no result:\n{text}"))?)
}

//! Sends HTTP requests with wrk, from one thread and by default on 64 connections.

use std::{io::Write, process::Command};

use tempfile::NamedTempFile;

use crate::Result;

const PRINT_RESULT: &str = "
function done(it, latency)
  local failures = 0
  for _, count in pairs(it.errors) do failures = failures + count end
  local per_second = (it.requests - it.errors.status) / it.duration * 1e6
  print(per_second, failures, latency:percentile(99) / 1e3, latency.max / 1e3)
end";

pub struct Outcome {
    /// Counts only the successful requests.
    pub per_second: f64,
    pub failures: u64,
    pub p99_ms: f64,
    pub longest_ms: f64,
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
    let mut script = NamedTempFile::new()?;
    script.write_all([requests, PRINT_RESULT].concat().as_bytes())?;
    let mut wrk = Command::new("wrk");
    wrk.args(["-t1", &format!("-c{connections}"), &format!("-d{seconds}"), "--timeout", "10"]);
    wrk.arg("-s").arg(script.path()).arg(url);
    let output = wrk.output().map_err(|error| format!("cannot run wrk: {error}"))?;
    let text = String::from_utf8([output.stderr, output.stdout].concat())?;
    let parse = |line: &str| {
        let numbers: Vec<f64> = line.split('\t').map(|word| word.parse().ok()).collect::<Option<_>>()?;
        let [per_second, failures, p99_ms, longest_ms] = numbers.try_into().ok()?;
        Some(Outcome { per_second, failures: failures as u64, p99_ms, longest_ms })
    };
    Ok(text.lines().last().and_then(parse).ok_or(format!("wrk has printed no result:\n{text}"))?)
}

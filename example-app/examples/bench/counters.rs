//! Counts the context switches and system calls of the nodes with `perf stat`. The counts include threads
//! that start or end in the meantime.

use std::{
    io::{Read, Write},
    process::{Child, Command, Output, Stdio},
};

use crate::Failure;

pub(crate) const SWITCHES: &str = "context switches per write";
pub(crate) const CALLS: &str = "system calls per write";

/// The events of `perf`, and the names of their figures.
const EVENTS: [(&str, &str); 2] = [("context-switches", SWITCHES), ("raw_syscalls:sys_enter", CALLS)];

/// Runs `write`, which returns its number of writes, and returns the counts per write for all `processes`
/// together. Counting slows the nodes down, so do not measure anything else in `write`.
///
/// If `perf` is missing or lacks permission, prints the reason and returns no figures.
pub(crate) fn per_write(
    processes: &[u32],
    write: impl FnOnce() -> Result<u64, Failure>,
) -> Result<Vec<(String, f64)>, Failure> {
    let perf: Result<Child, Failure> = start(processes);
    let writes: Result<u64, Failure> = write();
    let counts: Result<Vec<(&str, f64)>, Failure> = perf.and_then(stop);
    let writes: f64 = writes? as f64;
    let counts: Vec<(&str, f64)> = counts.unwrap_or_else(|error| {
        eprintln!("context switches and system calls are not measured: {error}");
        Vec::new()
    });
    Ok(counts.into_iter().map(|(name, count)| (name.to_owned(), count / writes)).collect())
}

/// `perf` counts while its command runs. `cat` echoes a byte once it runs, and exits when its input closes.
fn start(processes: &[u32]) -> Result<Child, Failure> {
    let processes: Vec<String> = processes.iter().map(u32::to_string).collect();
    let mut perf: Child = Command::new("perf")
        .args(["stat", "-x", ",", "-p", &processes.join(",")])
        .args(EVENTS.iter().flat_map(|(event, _)| ["-e", event]))
        .args(["--", "cat"])
        .env("LC_ALL", "C")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("cannot start `perf`: {error}"))?;
    if let (Some(input), Some(output)) = (&mut perf.stdin, &mut perf.stdout) {
        // If `perf` has failed, `stop` reports its message.
        let _ = input.write_all(b"\n").and_then(|()| output.read_exact(&mut [0]));
    }
    Ok(perf)
}

fn stop(perf: Child) -> Result<Vec<(&'static str, f64)>, Failure> {
    let output: Output = perf.wait_with_output()?;
    let text: String = String::from_utf8_lossy(&output.stderr).into_owned();
    // Without permission, `perf` appends `:u` to an event and counts nothing in the kernel. The exact name
    // excludes that result.
    let count = |event: &str| {
        text.lines().find_map(|line| match line.split(',').collect::<Vec<&str>>()[..] {
            [count, _, name, ..] if name == event => count.parse::<f64>().ok(),
            _ => None,
        })
    };
    let counts: Option<Vec<(&str, f64)>> =
        EVENTS.iter().map(|(event, name)| Some((*name, count(event)?))).collect();
    Ok(counts.ok_or_else(|| format!("`perf stat` usually needs root, and printed: {}", text.trim()))?)
}

//! Runs the requests of the README.

use std::process::Command;

use raft_harness::wait_until;

use crate::{TIMEOUT, start};

#[test]
fn the_session_prints_what_the_readme_shows() {
    let nodes = start(3);
    let session = include_str!("../README.md").split_once("```console").unwrap().1;
    for step in session.split_once("\n```").unwrap().0.split("\n$ ").skip(1) {
        let (command, expected) = step.split_once('\n').unwrap();
        let mut command = command.replace("data/booking/node*/log.txt", "node*.log");
        for node in nodes.nodes() {
            command = command.replace(&format!("localhost:700{node}"), &nodes.address(node));
        }
        let mut bash = Command::new("bash");
        bash.args(["-ec", &command]).current_dir(nodes.path("")).env("no_proxy", "127.0.0.1");
        let (start, end) = expected.split_once("[..]").unwrap_or((expected, ""));
        // Each write has an idempotency key, so it can be repeated while the cluster is unavailable.
        wait_until(TIMEOUT, step, || {
            let printed = String::from_utf8(bash.output().unwrap().stdout).unwrap();
            printed.starts_with(start) && printed.trim_end().ends_with(end)
        });
    }
}

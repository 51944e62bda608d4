//! Runs the commands of the store's guide.

use std::{fs, os::unix::fs::symlink, path::Path, process::Command};

use raft_harness::{Processes, wait_until};

use crate::{TIMEOUT, start};

const GUIDE: &str = include_str!("../../../docs/src/guides/database.md");

/// Returns the first block in this language.
fn block(language: &str) -> &'static str {
    GUIDE.split_once(&format!("```{language}\n")).unwrap().1.split_once("```").unwrap().0
}

fn bash(directory: &Path, script: &str) -> Command {
    let mut bash = Command::new("bash");
    bash.args(["-ec", script]).current_dir(directory).env("no_proxy", "127.0.0.1");
    bash
}

#[test]
fn the_copy_has_the_modules_and_the_features_of_the_example() {
    let (scratch, example) = (Processes::new(1), Path::new(env!("CARGO_MANIFEST_DIR")));
    symlink(example.join("../.."), scratch.path("raft-actor")).unwrap();
    let script = format!("cargo() {{ :; }}\nraftctl() {{ :; }}\n{}", block("sh"));
    assert!(bash(&scratch.path(""), &script).status().unwrap().success());

    let read = |file: &str| fs::read_to_string(scratch.path("rooms").join(file)).unwrap();
    let (main, manifest) = (read("src/main.rs"), read("Cargo.toml"));
    assert!(main.contains("store::builder") && !main.contains("#[path"), "{main}");
    for module in main.lines().filter_map(|line| line.strip_prefix("mod ")?.strip_suffix(';')) {
        read(&format!("src/{module}.rs"));
    }
    assert_eq!(read("src/machine/tests.rs"), include_str!("../src/machine/tests.rs"));
    for (_, features) in include_str!("../Cargo.toml").lines().filter_map(|it| it.split_once("features")) {
        assert!(manifest.contains(features), "{manifest} lacks{features}");
    }
    assert!(!manifest.contains("/path/to"), "{manifest}");
}

#[test]
fn the_session_prints_what_the_guide_shows() {
    let nodes = start(3);
    for step in format!("\n{}", block("console").trim_end()).split("\n$ ").skip(1) {
        let (command, expected) = step.split_once('\n').unwrap();
        let mut command = command.replace("data/node*/log.txt", "node*.log");
        for node in nodes.nodes() {
            command = command.replace(&format!("localhost:700{node}"), &nodes.address(node));
        }
        let (start, end) = expected.split_once("[..]").unwrap_or((expected, ""));
        // Each write has an idempotency key, so it can be repeated while the cluster is unavailable.
        wait_until(TIMEOUT, step, || {
            let output = bash(&nodes.path(""), &command).output().unwrap();
            let printed = String::from_utf8(output.stdout).unwrap();
            printed.starts_with(start) && printed.trim_end().ends_with(end)
        });
    }
}

//! The command `cluster`, which runs several nodes.

use std::{
    fs,
    io::BufReader,
    process::{Command, Stdio},
    time::Duration,
};

use raft_harness::process::Process;

use super::{PROGRAM, harness::wait_until};

/// The command `cluster`, running on free ports. Dropping this kills it.
struct Supervised {
    supervisor: Process,
    lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
    processes: Vec<u32>,
    directory: tempfile::TempDir,
}

impl Supervised {
    fn start(nodes: usize, flags: &[&str]) -> Supervised {
        let port = crate::ports::reserve().port();
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        let mut command = Command::new(PROGRAM);
        command
            .args(["cluster", "--nodes", &nodes.to_string(), "--port", &port.to_string(), "--data"])
            .arg(directory.path())
            .args(flags)
            .stdout(Stdio::piped());
        let mut supervisor = Process::spawn(&mut command).expect("the program can start");
        let mut lines = supervisor.lines();
        let mut processes = Vec::new();
        while processes.len() < nodes {
            let line = lines.next().expect("the command prints another line").expect("the line is text");
            let id = line.split("is process ").nth(1).and_then(|rest| rest.split(' ').next());
            processes.push(id.expect("each line names a process").parse().expect("a process id is a number"));
        }
        Supervised { supervisor, lines, processes, directory }
    }

    fn wait_for_line(&mut self, words: &str) -> String {
        let found = self.lines.by_ref().map_while(Result::ok).find(|line| line.contains(words));
        found.unwrap_or_else(|| panic!("the output has no line with {words:?}"))
    }
}

fn runs(process: u32) -> bool {
    // A zombie process no longer runs.
    let status = Command::new("ps").args(["-o", "state=", "-p", &process.to_string()]).output();
    status.expect("ps is installed").stdout.trim_ascii().first().is_some_and(|state| *state != b'Z')
}

#[test]
fn the_command_cluster_runs_nodes_that_end_with_it() {
    let mut supervised = Supervised::start(1, &["--trace"]);
    supervised.wait_for_line("Node 1 leads.");
    let trace = supervised.directory.path().join("node1").join("trace");
    assert!(trace.exists(), "the node writes a trace");
    assert!(runs(supervised.processes[0]));
    supervised.supervisor.signal("KILL");
    wait_until(Duration::from_secs(20), "the node to stop", || !runs(supervised.processes[0]));
    let log = fs::read_to_string(supervised.directory.path().join("node1").join("log.txt"));
    let log = log.expect("the node has written its log");
    assert!(log.contains("the parent process has ended: shutting down") && log.contains("stopped"), "{log}");
}

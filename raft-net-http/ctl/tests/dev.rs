//! `raftctl dev`, with a shell script instead of a node.

use std::{
    io::{BufRead, BufReader, Lines},
    process::{Child, ChildStdout, Command, Stdio},
};

/// Prints the role of the node, and waits for SIGTERM.
const SCRIPT: &str = "trap 'exit 0' TERM; echo \"$RAFT_NODE_ID {node} $RAFT_ADDRESS $RAFT_MEMBERS\"; \
                      while :; do sleep 0.05; done";

struct Supervisor {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
    directory: tempfile::TempDir,
}

impl Supervisor {
    fn start(arguments: &[&str]) -> Supervisor {
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        let mut process = Command::new(env!("CARGO_BIN_EXE_raftctl"))
            .args(["dev", "--port", "17001", "--logs", "--data"])
            .arg(directory.path())
            .args(arguments)
            .stdout(Stdio::piped())
            .spawn()
            .expect("the program can start");
        let output = BufReader::new(process.stdout.take().expect("the output is piped")).lines();
        Supervisor { process, output, directory }
    }

    /// Reads lines until each of `expected` was part of one. Their order does not matter, because the nodes
    /// and the supervisor print at the same time. Returns the line with the first of `expected`.
    fn read_until(&mut self, expected: &[&str]) -> String {
        let mut lines = Vec::new();
        let has = |lines: &[String], words: &str| lines.iter().any(|line| line.contains(words));
        while !expected.iter().all(|words| has(&lines, words)) {
            let line = self.output.next().unwrap_or_else(|| panic!("no {expected:?} in {lines:?}"));
            lines.push(line.expect("the output is text"));
        }
        lines.into_iter().find(|line| line.contains(expected[0])).unwrap_or_default()
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn signal(process: &str, name: &str) {
    let sent = Command::new("kill").args([&format!("-{name}"), process]).status();
    assert!(sent.expect("kill is installed").success());
}

#[test]
fn any_program_runs_as_a_cluster_and_is_restarted() {
    let mut supervisor = Supervisor::start(&["--nodes", "2", "--", "sh", "-c", SCRIPT]);
    let role = "2 2 127.0.0.1:17002 1=127.0.0.1:17001,2=127.0.0.1:17002";
    let line = supervisor.read_until(&["node 2 is process ", role]);
    let process = line.split(' ').nth(4).expect("the line names the process");
    let directory = supervisor.directory.path().join("node2").metadata().expect("the directory exists");
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&directory) & 0o777, 0o700);
    signal(process, "KILL");
    supervisor.read_until(&["node 2 was restarted", role]);
    signal(&supervisor.process.id().to_string(), "TERM");
    supervisor.read_until(&["node 2: stopped cleanly"]);
    assert!(supervisor.process.wait().expect("the process ends").success());
}

#[test]
fn a_program_that_does_not_exist_is_an_error() {
    let mut supervisor = Supervisor::start(&["--", "/nonexistent"]);
    assert_eq!(supervisor.process.wait().expect("the process ends").code(), Some(1));
}

#[test]
fn a_fresh_start_deletes_everything_but_lost_and_found() {
    let data = tempfile::tempdir().unwrap();
    let log = data.path().join("node1/raft");
    std::fs::create_dir_all(log.join("lost+found")).unwrap();
    std::fs::write(log.join("META"), "old").unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_raftctl"));
    command.args(["dev", "--nodes", "1", "--fresh", "--no-restart", "--data"]).arg(data.path());
    command.args(["--port", &crate::ports::reserve().port().to_string(), "--", "true"]).output().unwrap();
    assert!(log.join("lost+found").exists() && !log.join("META").exists());
}

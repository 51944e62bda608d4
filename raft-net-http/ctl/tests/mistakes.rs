//! What the commands say about mistakes in the application.

use std::{
    io::Read,
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use raft_actor::{
    Digest, Node, NodeId, Position, SerdeMachine, SnapshotView, StateMachine, StateMachineError,
};
use raft_harness::process::Process;
use raftctl::commands;
use serde::{Deserialize, Serialize};

use crate::{dev::placeholder, run, support::Nodes};

/// Starts a cluster in which `machine` creates the state machine of each node.
fn start<S: StateMachine>(count: usize, machine: impl Fn(usize) -> S) -> Nodes {
    let mut nodes = Nodes::listen(count, 0, None);
    (1..=count).for_each(|id| nodes.run_builder(id, Node::builder(NodeId(id as u64), machine(id))));
    nodes.wait_until("a healthy cluster", |cluster| cluster.is_healthy);
    nodes
}

/// Runs a command that must fail, and returns its exit code, and its output with the error.
fn failure(nodes: &Nodes, arguments: &[&str]) -> (u8, String) {
    let (mut output, address) = (Vec::new(), nodes.address(1));
    let arguments = [&["raftctl", "--node", &address], arguments].concat();
    let error = commands::run(arguments.into_iter().map(Into::into), &mut output).unwrap_err();
    (error.exit_code(), format!("{}{error}", String::from_utf8(output).unwrap()))
}

/// Writes a snapshot of this size, which it can't read back.
struct Unreadable(usize);

impl StateMachine for Unreadable {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {}

    fn snapshot(&self) -> Option<SnapshotView> {
        let bytes = vec![0; self.0];
        Some(Box::new(move |writer| {
            // A large backup fails after its response has begun.
            thread::sleep(Duration::from_micros(bytes.len() as u64 / 10));
            writer.write_all(&bytes)
        }))
    }

    fn check_snapshot(_: &mut dyn Read) -> Result<(), StateMachineError> {
        Err("recursion limit\x1b exceeded".into())
    }
}

#[test]
fn snapshot_backup_and_health_name_the_error_of_the_snapshot_code() {
    const CAUSE: &str = "cannot read the snapshot back: recursion limit  exceeded";
    for bytes in [10, 1 << 20] {
        let (nodes, directory) = (start(1, |_| Unreadable(bytes)), tempfile::tempdir().unwrap());
        let file = directory.path().join("backup");
        let (code, text) = failure(&nodes, &["backup", "save", file.to_str().unwrap()]);
        assert!(code == 1 && text.contains(CAUSE) && !text.contains("try again"), "{text}");
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);

        let (code, text) = failure(&nodes, &["snapshot"]);
        assert!(code == 1 && text.contains(CAUSE), "{text}");
        let (code, text) = failure(&nodes, &["health"]);
        assert!(code == 10 && text.contains(CAUSE) && text.contains("run `raftctl snapshot`"), "{text}");
        run(&nodes.address(1), &["health", "--ignore-warnings"]).unwrap();
        let metrics = nodes.send(1, "GET /metrics", "host: localhost\r\n", "");
        assert!(metrics.contains("raft_alarm{alarm=\"snapshot_failed\"} 1"), "{metrics}");
    }
}

/// Has the state `value`, in the build `schema`.
struct Fixed {
    value: u64,
    schema: u32,
}

impl StateMachine for Fixed {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {}

    fn digest(&self) -> Option<Digest> {
        Some(Digest::of(&self.value).with_schema(self.schema))
    }
}

#[test]
fn compare_succeeds_only_if_every_replica_has_the_same_digest() {
    let mut nodes = start(3, |_| Fixed { value: 1, schema: 1 });
    let text = run(&nodes.address(2), &["compare"]).unwrap();
    assert!(text.lines().count() == 6 && text.ends_with("All replicas have the same state.\n"), "{text}");
    nodes.stop(3);
    let (code, text) = failure(&nodes, &["compare"]);
    assert!(code == 1 && text.contains("Node 3 has no digest") && !text.contains("same state"), "{text}");

    let (code, text) = failure(&Nodes::start(1, 0), &["compare"]);
    assert!(code == 1 && text.contains("does not implement `digest`"), "{text}");
}

#[test]
fn compare_health_and_the_metrics_name_the_replica_that_differs() {
    let nodes = start(3, |id| Fixed { value: u64::from(id == 3), schema: 1 });
    for command in [&["compare"][..], &["health", "--ignore-warnings"]] {
        let (code, text) = failure(&nodes, command);
        assert_eq!(code, 10);
        for part in ["node 3 differs from that of nodes 1 and 2 at index ", "`HashMap`", "member replace 3 "]
        {
            assert!(text.contains(part), "{text}");
        }
    }
    for (node, value) in [(1, 0), (3, 1)] {
        let metrics = nodes.send(node, "GET /metrics", "host: localhost\r\n", "");
        assert!(metrics.contains(&format!("raft_problem{{problem=\"diverged\"}} {value}")), "{metrics}");
    }
    run(&nodes.address(1), &["leader", "move", "1"]).unwrap();
    let is_ready = |node| nodes.send(node, "GET /readyz", "host: localhost\r\n", "").contains("200 OK");
    nodes.wait_until("a refusal of node 3 alone", |_| [1, 2, 3].map(is_ready) == [true, true, false]);
}

#[test]
fn different_builds_are_not_compared_and_the_commands_say_so() {
    let nodes = start(3, |id| Fixed { value: u64::from(id == 3), schema: u32::from(id == 3) });
    let (code, compared) = failure(&nodes, &["compare"]);
    assert_eq!(code, 1);
    for text in [compared, run(&nodes.address(1), &["health"]).unwrap()] {
        assert!(
            text.contains("builds are not compared") && text.contains("nodes 1 and 2; node 3."),
            "{text}"
        );
    }
}

/// Each `BUILD` is another type, and so another build.
#[derive(PartialEq, Serialize, Deserialize)]
struct Account<const BUILD: u8>(u64);

impl<const BUILD: u8> StateMachine for Account<BUILD> {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {}
}

#[test]
fn health_compares_the_states_of_different_builds() {
    let mut nodes = Nodes::listen(3, 0, None);
    (1..=2).for_each(|id| nodes.run(id, SerdeMachine::new(Account::<1>(100))));
    nodes.run(3, SerdeMachine::new(Account::<2>(90)));
    nodes.wait_until("a healthy cluster", |cluster| cluster.is_healthy);
    let (code, text) = failure(&nodes, &["health", "--ignore-warnings"]);
    assert!(code == 10 && text.contains(" 3 differ at index "), "{text}");
    // The leader can have the changed rule, so the advice names no node to replace.
    assert!(text.contains("member replace OLD_ID "), "{text}");
    for node in 1..=3 {
        assert!(nodes.send(node, "GET /readyz", "host: localhost\r\n", "").contains("200 OK"));
    }
}

/// The supervisor runs a placeholder, and finds the nodes of this test at the placeholder's address.
fn assert_dev_prints(nodes: &Nodes, expected: &str) {
    let (address, directory) = (nodes.address(1), tempfile::tempdir().unwrap());
    let mut command = Command::new(env!("CARGO_BIN_EXE_raftctl"));
    command.args(["dev", "--no-restart", "--nodes", "1", "--port", address.rsplit(':').next().unwrap()]);
    command.arg("--data").arg(directory.path()).arg("--").args(placeholder()).stdout(Stdio::piped());
    let mut dev = Process::spawn(&mut command).unwrap();
    assert!(dev.lines().any(|line| line.unwrap().contains(expected)), "{expected}");
}

#[test]
fn dev_reports_unreadable_snapshots_and_divergence_after_a_few_entries() {
    let unreadable = start(2, |_| Unreadable(10));
    let diverged = start(2, |id| Fixed { value: id as u64, schema: 1 });
    for (nodes, expected) in
        [(unreadable, "recursion limit"), (diverged, "The states of nodes 1 and 2 differ")]
    {
        run(&nodes.address(1), &["leader", "move"]).unwrap();
        assert_dev_prints(&nodes, expected);
    }
}

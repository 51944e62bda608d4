//! What the commands say about mistakes in the application.

use std::{io::Read, thread, time::Duration};

use raft_actor::{Node, NodeId, Position, SnapshotView, StateMachine, StateMachineError};
use raftctl::commands;

use crate::{run, support::Nodes};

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

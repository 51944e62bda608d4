//! Backups over HTTP.

use std::{
    io::Read,
    sync::{Arc, RwLock},
};

use raft_actor::{
    Node, NodeId, Position, SnapshotView, StateMachine, StateMachineError, backup::BackupReader,
};

use crate::support::Nodes;

const HOST: &str = "host: localhost\r\n";

/// Its snapshots wait until the test allows them.
struct Slow(Arc<RwLock<()>>);

impl StateMachine for Slow {
    type Command = u64;
    type Output = Option<u64>;

    fn apply(&mut self, _: Position, _: u64) -> Option<u64> {
        None
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let allowed = self.0.clone();
        Some(Box::new(move |writer| {
            drop(allowed.read());
            writer.write_all(b"slow")
        }))
    }

    fn restore(&mut self, _: &mut dyn Read) -> Result<(), StateMachineError> {
        Ok(())
    }

    fn check_snapshot(_: &mut dyn Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

#[test]
fn a_node_sends_at_most_two_backups_at_a_time() {
    let mut nodes = Nodes::start(1, 1);
    let allowed = Arc::new(RwLock::new(()));
    nodes.run(2, Slow(allowed.clone()));
    let change = format!(r#"{{"learners": {{"2": "{}"}}}}"#, nodes.address(2));
    nodes.send(1, "POST /raft/v1/members", HOST, &change);
    nodes.wait_until("the learner to catch up", |cluster| {
        cluster.progress(NodeId(2)).is_some_and(|progress| progress.lag == 0)
    });
    let not_yet = allowed.write().expect("no thread panics");
    let backups = [0, 1].map(|_| nodes.operator(2).backup(false).expect("two backups are allowed"));
    let answer = nodes.send(2, "GET /raft/v1/backup", HOST, "");
    assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("already sends 2 backups"), "{answer}");
    drop(not_yet);
    for backup in backups {
        let mut state = String::new();
        let mut reader = BackupReader::new(backup).expect("the backup has a header");
        assert_eq!(reader.header().node_id, NodeId(2));
        reader.read_to_string(&mut state).expect("the backup is complete");
        assert_eq!(state, "slow");
    }
    let answer = nodes.send(2, "GET /metrics", HOST, "");
    assert!(answer.contains("\nraft_backup_timestamp_seconds "), "{answer}");
}

#[test]
fn a_witness_has_no_backup() {
    let mut nodes = Nodes::start(1, 1);
    nodes.run_builder(2, Node::witness(NodeId(2)));
    let change = format!(r#"{{"witnesses": {{"2": "{}"}}}}"#, nodes.address(2));
    nodes.send(1, "POST /raft/v1/members", HOST, &change);
    nodes.wait_until("the witness to vote", |cluster| cluster.members.voters.len() == 2);
    let answer = nodes.send(2, "GET /raft/v1/backup", HOST, "");
    assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("is a witness"), "{answer}");
}

//! `backup save` warns if replicas have diverged.

use std::{
    process::Command,
    sync::atomic::{AtomicU64, Ordering},
};

use raft_actor::{Position, Queries, SerdeMachine, Sharded, StateMachine};
use raft_harness::wait_until;
use serde::{Deserialize, Serialize};

use crate::{
    run,
    support::{Nodes, PATIENCE},
};

/// Has another state on each replica.
#[derive(PartialEq, Serialize, Deserialize)]
struct Ticket(u64);

impl Default for Ticket {
    fn default() -> Ticket {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Ticket(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

impl StateMachine for Ticket {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {}
}

impl Queries for Ticket {
    type Query = ();
    type Answer = ();

    fn answer(&self, (): ()) {}
}

impl Sharded for Ticket {
    fn command_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some("key")
    }

    fn query_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some("key")
    }
}

/// Saves a backup, and returns standard error.
fn save(nodes: &Nodes, flags: &[&str]) -> String {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_raftctl"));
    command.args(["--node", &nodes.address(1), "backup", "save"]).arg(directory.path().join("backup"));
    let output = command.args(flags).output().unwrap();
    assert!(output.status.success() && directory.path().join("backup").exists(), "{output:?}");
    assert!(!String::from_utf8(output.stdout).unwrap().contains("diverged"));
    String::from_utf8(output.stderr).unwrap()
}

fn compare_until_they_differ(nodes: &Nodes, flags: &[&str]) {
    let arguments = [&["compare"], flags].concat();
    let differ = || run(&nodes.address(1), &arguments).is_err_and(|error| error.exit_code() == 10);
    wait_until(PATIENCE, "different digests", differ);
}

#[test]
fn a_backup_of_one_group_warns_only_if_its_replicas_differ() {
    for is_diverged in [false, true] {
        let mut nodes = Nodes::listen(3, 0, None);
        (1..=3).for_each(|id| nodes.run(id, SerdeMachine::new(Ticket(u64::from(is_diverged && id == 3)))));
        nodes.wait_until("a leader", |cluster| cluster.is_healthy);
        if !is_diverged {
            run(&nodes.address(1), &["compare"]).unwrap();
            assert_eq!(save(&nodes, &[]), "");
            continue;
        }
        compare_until_they_differ(&nodes, &[]);
        for flags in [&[][..], &["--json"]] {
            let warning = save(&nodes, flags);
            assert!(warning.starts_with("warning: replicas have diverged"), "{warning}");
            assert!(warning.contains("node 3 differs from that of nodes 1 and 2"), "{warning}");
        }
    }
}

#[test]
fn a_backup_of_shards_names_the_group_whose_replicas_differ() {
    let mut nodes = Nodes::listen(3, 0, None);
    let _running = [1, 2, 3].map(|id| nodes.run_sharded::<SerdeMachine<Ticket>>(id));
    compare_until_they_differ(&nodes, &["--group", "1"]);
    let warning = save(&nodes, &[]);
    assert!(warning.contains("replicas have diverged") && warning.contains(" of group 1."), "{warning}");
}

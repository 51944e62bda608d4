//! The effects and the output of the commands.

use std::{
    io::{self, Write},
    sync::mpsc,
    thread,
};

use raft_actor_client::Cluster;

use crate::{
    run,
    support::{Nodes, PATIENCE, Queue},
};

#[test]
fn the_status_begins_with_a_summary() {
    let nodes = Nodes::start(3, 0);
    let leader = nodes.leader();
    let text = run(&nodes.address(1), &["status"]).expect("node 1 answers");
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines[0], format!("Node {leader} leads. The cluster can lose one node."));
    let heading: Vec<&str> = lines[2].split_whitespace().collect();
    assert_eq!(
        heading,
        ["NODE", "ROLE", "ADDRESS", "TERM", "COMMITTED", "BEHIND", "LAST", "CONTACT", "FRAMEWORK"]
    );
    for (id, line) in (1..).zip(&lines[3..]) {
        let cells: Vec<&str> = line.split_whitespace().collect();
        let role = if id == leader { "leader" } else { "follower" };
        assert_eq!(cells[..3], [&id.to_string(), role, &nodes.address(id)], "{text}");
        assert_eq!(cells.last(), Some(&raft_actor::FRAMEWORK_VERSION), "{text}");
    }
    let json = run(&nodes.address(1), &["status", "--json"]).expect("node 1 answers");
    let cluster: Cluster = serde_json::from_str(&json).expect("the output is JSON");
    assert_eq!(cluster.leader.map(|leader| leader.0), Some(leader as u64));
}

#[test]
fn members_are_changed() {
    let mut nodes = Nodes::start(1, 1);
    let (first, second) = (nodes.address(1), nodes.address(2));
    let adding = {
        let (first, second) = (first.clone(), second.clone());
        thread::spawn(move || run(&first, &["member", "add", "2", &second]))
    };
    nodes.wait_until("the learner to be added", |cluster| cluster.members.learners.len() == 1);
    nodes.run(2, Queue::default());
    let added = adding.join().expect("the command ends").expect("the node is added");
    assert_eq!(added, "node 2 was added as a learner\nnode 2 has caught up, and is a voter now\n");
    let change = |arguments: &[&str]| {
        let arguments = [&["member"], arguments].concat();
        run(&second, &arguments).unwrap_or_else(|error| panic!("{arguments:?}: {error}"))
    };
    assert_eq!(change(&["priority", "1", "7"]), "node 1 has priority 7 now\n");
    assert!(run(&first, &["status"]).expect("node 1 answers").contains("node 1: has priority 7"));
    assert_eq!(change(&["demote", "2"]), "node 2 is a learner now\n");
    assert_eq!(change(&["promote", "2"]), "node 2 is a voter now\n");
    assert_eq!(change(&["move", "2", &second]), format!("node 2 has the address {second} now\n"));
    assert_eq!(change(&["remove", "2"]), "node 2 was removed; stop its process, if it still runs\n");
}

#[test]
fn leadership_is_transferred_and_snapshots_are_taken() {
    let nodes = Nodes::start(3, 0);
    let next = nodes.leader() % 3 + 1;
    for asked in [1, 1, next] {
        let moved = run(&nodes.address(asked), &["leader", "move", &next.to_string()]);
        assert_eq!(moved.expect("the transfer succeeds"), format!("node {next} leads now\n"));
    }
    let snapshots = run(&nodes.address(1), &["snapshot"]).expect("all nodes take a snapshot");
    assert_eq!(snapshots.lines().count(), 4, "{snapshots}");
}

/// Sends each piece of the output to a channel. Writing fails when the receiver is gone.
struct Lines(mpsc::Sender<String>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.send(String::from_utf8_lossy(bytes).into_owned());
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn watch_prints_an_election_even_if_its_node_stops() {
    let mut nodes = Nodes::start(3, 0);
    let leader = nodes.leader();
    let order = [leader, leader % 3 + 1].map(|id| nodes.address(id)).join(",");
    let (sender, output) = mpsc::channel();
    let watching = thread::spawn(move || {
        let arguments = ["raftctl", "watch", "--node", &order].map(Into::into);
        raftctl::commands::run(arguments, &mut Lines(sender))
    });
    let mut text = String::new();
    let mut wait_for = |words: &str| {
        while !text.contains(words) {
            text += &output.recv_timeout(PATIENCE).unwrap_or_else(|_| panic!("no {words:?} in {text}"));
        }
        text.clear();
    };
    wait_for(&format!("node {leader}  is leader in term"));
    wait_for("  history  Node ");
    nodes.stop(leader);
    wait_for("is leader in term");
    drop(output);
    let next = nodes.leader();
    nodes.operator(next).take_snapshots().expect("the node answers");
    let ended = watching.join().expect("the command ends").expect_err("the output is closed");
    assert_eq!(ended.exit_code(), 0, "{ended}");
}

#[test]
fn shells_can_complete_the_commands() {
    for shell in ["bash", "fish", "zsh"] {
        assert!(run("", &["completions", shell]).expect("the shell is known").contains("snapshot"));
    }
}

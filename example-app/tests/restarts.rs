//! Nodes that stop, cleanly or not, and start again.

use std::{process::Stdio, time::Duration};

use raft_harness::process::Process;

use super::{PROGRAM, harness::Cluster};

const TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn a_killed_node_restarts_with_its_data() {
    let mut cluster = Cluster::started(PROGRAM, 1);
    assert_eq!(cluster.put(1, "key", "value").0, 200);
    cluster.kill(1);
    cluster.start(1);
    cluster.wait_for_leader(TIMEOUT);
    assert_eq!(cluster.get(1, "key").as_deref(), Some("value"));
}

#[test]
fn a_leader_that_is_asked_to_stop_transfers_leadership_and_exits_with_0() {
    let mut cluster = Cluster::started(PROGRAM, 3);
    let leader = cluster.wait_for_leader(TIMEOUT);
    assert_eq!(cluster.put(leader, "key", "value").0, 200);
    assert_eq!(cluster.signal(leader, "TERM").code(), Some(0), "{}", cluster.log(leader));
    let next = cluster.wait_for_leader(TIMEOUT);
    assert_ne!(next, leader);
    assert_eq!(cluster.get(next, "key").as_deref(), Some("value"));
}

#[test]
fn a_node_stops_when_its_parent_process_ends() {
    let cluster = Cluster::new(PROGRAM, 1);
    let mut process =
        Process::spawn(cluster.command(1).stderr(Stdio::null())).expect("the program can start");
    drop(process.stdin.take());
    assert!(process.wait_for_exit(TIMEOUT).success());
}

//! What an operator does with a cluster.

use std::fs;

use raft_harness::{any_program::raftctl, wait_until};

use crate::cluster::{Cluster, TIMEOUT};

#[test]
fn a_node_that_was_down_receives_a_snapshot() {
    let mut cluster = Cluster::create(None);
    cluster.processes.kill(3);
    cluster.wait_for_outage(1, 3);
    cluster.count(1, "missed", 0, 100);
    // Without this, a leader might keep its log for the missing node.
    for node in [1, 2] {
        cluster.processes.kill(node);
        cluster.start(node);
    }
    cluster.count(1, "missed", 100, 150);
    cluster.start(3);
    cluster.wait_for_health(3);
    assert_eq!(cluster.counters(3)["missed"], 150);
    cluster.processes.wait_for_log(3, "snapshot received");

    let status = cluster.eventually(3, &["status"]);
    assert!(
        !status.contains("Storage::") && !status.contains("Transport::"),
        "a method is missing: {status}"
    );
    for node in 1..=3 {
        assert_eq!(cluster.processes.signal(node, "TERM").code(), Some(0), "node {node} stops cleanly");
    }
}

#[test]
fn a_lost_disk_heals() {
    let mut cluster = Cluster::create(None);
    cluster.count(1, "kept", 0, 60);
    let lost = cluster.leader(1);
    let (other, third) = (lost % 3 + 1, (lost + 1) % 3 + 1);
    cluster.processes.kill(lost);
    fs::remove_dir_all(cluster.processes.data(lost)).unwrap();
    cluster.wait_for_outage(other, lost);
    cluster.start(lost);
    cluster.wait_for_health(other);

    // Writes need the vote of the repaired node.
    cluster.processes.kill(third);
    cluster.count(lost, "kept", 60, 65);
    assert_eq!(cluster.counters(lost)["kept"], 65);
}

#[test]
fn a_new_node_replaces_a_dead_one() {
    let mut cluster = Cluster::create(None);
    cluster.count(1, "kept", 0, 60);
    cluster.processes.kill(3);
    cluster.wait_for_outage(1, 3);
    cluster.start(4);
    assert_eq!(cluster.counters(4)["kept"], 60, "the node joins by itself");
    let replace =
        || raftctl(&cluster.processes.address(1), &["member", "replace", "3", "4", &cluster.grpc[3]]);
    // An attempt can succeed although it times out.
    wait_until(TIMEOUT, "the replacement", || {
        replace().err().is_none_or(|error| error.to_string().contains("node 3 is not a member"))
    });
    [1, 2, 4].into_iter().for_each(|node| cluster.wait_for_health(node));

    cluster.eventually(2, &["leader", "move", "4"]);
    cluster.processes.kill(1);
    cluster.count(2, "kept", 60, 65);
    cluster.wait_for_outage(4, 1);
}

#[test]
fn a_witness_completes_the_quorum() {
    let mut cluster = Cluster::create(Some(3));
    cluster.count(1, "kept", 0, 5);
    cluster.eventually(1, &["leader", "move", "1"]);
    cluster.processes.kill(2);
    cluster.wait_for_outage(3, 2);
    cluster.count(1, "kept", 5, 10);
    cluster.start(2);
    cluster.wait_for_health(3);
}

#[test]
fn a_purge_removes_a_deleted_value_from_all_files() {
    let cluster = Cluster::create(None);
    cluster.count(1, "kept", 0, 3);
    cluster.write(1, "POST", "a-secret-name", "first");
    for node in 1..=3 {
        assert_eq!(cluster.counters(node)["a-secret-name"], 1);
    }
    cluster.eventually(1, &["snapshot"]);
    assert_eq!(cluster.write(1, "DELETE", "a-secret-name", "second"), 1);
    assert_eq!(cluster.files_with(1, "a-secret-name"), ["log.redb", "snapshots.redb"]);

    let output = cluster.eventually(1, &["purge"]);
    assert!(!output.contains("::erase"), "{output}");
    for node in 1..=3 {
        assert_eq!(cluster.files_with(node, "a-secret-name"), [""; 0], "node {node}");
    }
    cluster.count(2, "kept", 3, 6);
    cluster.wait_for_health(1);
}

//! Members that are added, moved and removed.

use std::time::Duration;

use raft_harness::any_program::raftctl;

use super::{
    PROGRAM,
    harness::{Cluster, load::Load, wait_until},
};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Runs a command of `raftctl`, and returns its output.
#[track_caller]
pub(crate) fn run(cluster: &Cluster, arguments: &[&str]) -> String {
    raftctl(&cluster.addresses().join(","), arguments)
        .unwrap_or_else(|error| panic!("{arguments:?}: {error}"))
}

/// Waits until a node sees exactly these voters.
pub(crate) fn wait_for_voters(cluster: &Cluster, node: usize, voters: &[u64]) {
    wait_until(TIMEOUT, &format!("node {node} to see the voters {voters:?}"), || {
        cluster.status(node).is_some_and(|status| {
            let seen: Vec<u64> = status.members.voters.iter().map(|node| node.0).collect();
            seen == voters && status.members.outgoing.is_empty()
        })
    });
}

#[test]
fn a_new_node_replaces_the_leader_under_load() {
    let mut cluster = Cluster::growing(PROGRAM, 3, 1);
    let first = cluster.wait_for_leader(TIMEOUT);
    let follower = first % 3 + 1;
    let load = Load::start(&[cluster.address(follower)], 4, Duration::from_millis(5));
    load.wait_for_writes(20);
    let output = run(&cluster, &["member", "add", "4", &cluster.address(4), "--no-wait"]);
    assert!(output.contains("learner"), "{output}");
    cluster.start(4);
    wait_for_voters(&cluster, 4, &[1, 2, 3, 4]);
    run(&cluster, &["member", "remove", &first.to_string()]);
    // The removed node leads until another one is elected.
    wait_until(TIMEOUT, "another leader", || cluster.leader().is_some_and(|leader| leader != first));
    cluster.kill(first);
    load.wait_for_writes(20);
    let record = load.stop();
    let voters: Vec<u64> = (1..=4).filter(|node| *node != first as u64).collect();
    wait_for_voters(&cluster, 4, &voters);
    cluster.wait_until_caught_up(4, TIMEOUT);
    let audit = cluster.audit(4, &record);
    assert_eq!((&audit.lost, &audit.twice, &audit.invented), (&vec![], &vec![], &vec![]));
}

#[test]
fn a_node_can_move_to_another_address() {
    let mut cluster = Cluster::growing(PROGRAM, 3, 1);
    let leader = cluster.wait_for_leader(TIMEOUT);
    let moved = leader % 3 + 1;
    cluster.kill(moved);
    cluster.exchange_addresses(moved, 4);
    run(&cluster, &["member", "move", &moved.to_string(), &cluster.address(moved)]);
    cluster.start(moved);
    assert_eq!(cluster.put(leader, "key", "value").0, 200);
    cluster.wait_until_caught_up(moved, TIMEOUT);
    assert_eq!(cluster.get(moved, "key").as_deref(), Some("value"));
}

#[test]
fn a_node_that_was_started_in_the_wrong_role_stops() {
    let mut cluster = Cluster::growing(PROGRAM, 1, 1);
    run(&cluster, &["member", "add", "2", &cluster.address(2), "--witness", "--no-wait"]);
    cluster.start(2);
    wait_until(TIMEOUT, "node 2 to stop", || {
        cluster.log(2).contains("node 2 is a witness in the cluster, but was started as a full member")
    });
}

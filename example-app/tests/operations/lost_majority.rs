//! A cluster that has lost the majority of its nodes forever.

use std::{fs, time::Duration};

use actix_web::rt::System;
use raft_actor::types::NodeId;
use raft_storage_file::internal::survivor::{self, Survivor};

use super::{
    PROGRAM,
    harness::{Cluster, wait_until},
    membership::{run, wait_for_voters},
};

/// Does the same as `raft-storage recover`. Returns the error if there is one.
fn recover(cluster: &Cluster, node: usize, really: bool) -> Result<Survivor, String> {
    let folder = cluster.data(node);
    System::new().block_on(survivor::recover(&folder, really)).map_err(|error| error.to_string())
}

/// Returns the reason why the other nodes reject node 2.
fn reason(cluster: &Cluster) -> String {
    cluster.status(2).and_then(|status| status.refusal).unwrap_or_default()
}

#[test]
fn one_surviving_node_becomes_a_new_cluster_with_all_its_data() {
    let mut cluster = Cluster::growing(PROGRAM, 3, 2);
    let leader = cluster.wait_for_leader(Duration::from_secs(10));
    for number in 0..40 {
        assert_eq!(cluster.put(leader, &format!("key {number}"), &format!("value {number}")).0, 200);
    }
    cluster.wait_until_caught_up(1, Duration::from_secs(10));
    let aside = cluster.data(2).with_extension("aside");
    for node in [2, 3] {
        cluster.kill(node);
    }
    fs::rename(cluster.data(2), &aside).expect("the directory exists");
    fs::remove_dir_all(cluster.data(3)).expect("the directory exists");
    assert_ne!(cluster.put(1, "late", "lost").0, 200, "one of three nodes cannot commit");

    let running = recover(&cluster, 1, false).expect_err("the directory of a running node is in use");
    assert!(running.contains("in use by process"), "{running}");
    cluster.kill(1);
    let found = recover(&cluster, 1, false).expect("the node has stopped");
    assert_eq!(found.membership.voters(), [1, 2, 3].map(NodeId).into());
    recover(&cluster, 3, true).expect_err("the directory is lost");
    assert!(!cluster.data(3).exists(), "nothing creates the directory");
    let recovered = recover(&cluster, 1, true).expect("the node becomes a new cluster");
    assert!(recovered.new_cluster_from > Some(found.last_log_id));

    cluster.start(1);
    assert_eq!(cluster.wait_for_leader(Duration::from_secs(20)), 1);
    for number in 0..40 {
        assert_eq!(cluster.get(1, &format!("key {number}")), Some(format!("value {number}")));
    }
    assert_eq!(cluster.put(1, "after", "all").0, 200);
    for node in [4, 5] {
        cluster.start(node);
        run(&cluster, &["member", "add", &node.to_string(), &cluster.address(node)]);
    }
    wait_for_voters(&cluster, 1, &[1, 4, 5]);
    wait_for_voters(&cluster, 5, &[1, 4, 5]);

    // An old member returns with all its data, and is rejected.
    fs::rename(&aside, cluster.data(2)).expect("the directory still exists");
    cluster.start(2);
    wait_until(Duration::from_secs(20), "node 2 to be rejected", || {
        cluster.log(2).contains("node 2 is not a member of the cluster")
            || reason(&cluster).contains("recovered from a single node")
    });
    assert_eq!(cluster.status(2).and_then(|status| status.leader), None);

    cluster.kill(1);
    cluster.wait_for_leader(Duration::from_secs(20));
    assert_eq!(cluster.get(5, "after").as_deref(), Some("all"));
    assert_eq!(cluster.get(4, "key 39").as_deref(), Some("value 39"));
    assert_eq!(cluster.put(4, "more", "of it").0, 200);
}

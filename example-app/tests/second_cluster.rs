//! Edited member lists, a lost first node, a partial restore and new addresses, with the real transport.

use std::{fs, time::Duration};

use serde_json::json;

use super::{
    PROGRAM,
    harness::{Cluster, wait_until},
    health::{fails_with, get, raftctl, without_self_repair},
    membership::{run, wait_for_voters},
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts the `first` members, and waits for their leader.
fn founded(mut cluster: Cluster, first: usize) -> Cluster {
    cluster.first_members = first;
    (1..=first).for_each(|node| cluster.start(node));
    (1..=first).for_each(|node| cluster.wait_until_caught_up(node, TIMEOUT));
    cluster
}

/// Starts node 1 alone, and adds the other two.
fn grown(cluster: Cluster) -> Cluster {
    let mut cluster = founded(cluster, 1);
    for node in [2, 3] {
        cluster.start(node);
        run(&cluster, &["member", "add", &node.to_string(), &cluster.address(node)]);
    }
    cluster.nodes().for_each(|node| wait_for_voters(&cluster, node, &[1, 2, 3]));
    cluster
}

fn write(cluster: &Cluster, node: usize) {
    wait_until(TIMEOUT, &format!("a write on node {node}"), || {
        cluster.status(node).is_some() && cluster.put(node, "key", "value").0 == 200
    });
}

/// Returns the reason why a node does not serve.
pub(crate) fn assert_refuses(cluster: &Cluster, node: usize) -> String {
    let refusal = || cluster.status(node).and_then(|status| status.refusal).unwrap_or_default();
    wait_until(TIMEOUT, &format!("node {node} to yield"), || refusal().contains("already exists"));
    assert_eq!(cluster.put(node, "key", "lost").0, 503);
    assert_eq!(cluster.post(node, "/v3/kv/range", &json!({"key": "a2V5", "serializable": true})).0, 503);
    let ready = cluster.agent.get(format!("http://{}/readyz", cluster.address(node))).call().unwrap();
    assert_eq!(ready.status(), 503);
    refusal()
}

/// Lets node 1 lose its disk and lead alone, before the others return.
pub(crate) fn with_retired_node() -> Cluster {
    let mut cluster = grown(without_self_repair(3));
    cluster.nodes().for_each(|node| cluster.kill(node));
    fs::remove_dir_all(cluster.data(1)).unwrap();
    cluster.start(1);
    write(&cluster, 1);
    cluster.start(2);
    cluster.start(3);
    assert_refuses(&cluster, 1);
    cluster
}

#[test]
fn the_first_node_does_not_serve_after_it_has_lost_its_disk() {
    let mut cluster = grown(without_self_repair(3));
    write(&cluster, 1);
    cluster.kill(1);
    fs::remove_dir_all(cluster.data(1)).unwrap();
    cluster.start(1);
    assert_refuses(&cluster, 1);
    write(&cluster, 2);
    // Its own member list is not that of the cluster, and must not suggest a recovery.
    fails_with(&cluster, 1, "Check that its volume is mounted");
}

#[test]
fn health_names_the_steps_for_a_former_volume_that_costs_the_quorum() {
    let mut cluster = grown(without_self_repair(3));
    let former = cluster.data(3).with_extension("former");
    cluster.kill(3);
    fs::rename(cluster.data(3), &former).unwrap();
    write(&cluster, 1);
    run(&cluster, &["member", "remove", "3"]);
    cluster.start(3);
    run(&cluster, &["member", "add", "3", &cluster.address(3)]);
    wait_for_voters(&cluster, 1, &[1, 2, 3]);
    cluster.kill(2);
    cluster.kill(3);
    fs::remove_dir_all(cluster.data(3)).unwrap();
    fs::rename(&former, cluster.data(3)).unwrap();
    cluster.start(3);
    fails_with(&cluster, 1, "If this is its former volume, don't empty it");
}

#[test]
fn the_leader_of_another_cluster_does_not_count_as_added() {
    let (cluster, mut other) = (Cluster::started(PROGRAM, 1), Cluster::new(PROGRAM, 2));
    let (address, data) = (other.address(2), other.data(2).display().to_string());
    let alone =
        r#"exec "$0" serve --insecure --join=false --node-id 2 --data "$1" --address "$2" --members "2=$2""#;
    other.under.insert(2, ["sh", "-c", alone, PROGRAM, &data, &address].map(String::from).into());
    other.start(2);
    (0..20).for_each(|_| write(&other, 2));
    // The other cluster has the longer log and member list. It accepts connections from its own node 1.
    for (learner, address) in [("1", other.address(1)), ("5", crate::ports::reserve().to_string())] {
        run(&other, &["member", "add", learner, &address, "--learner"]);
    }
    run(&cluster, &["member", "add", "2", &address, "--no-wait"]);
    wait_until(TIMEOUT, "node 2 to be recognized", || {
        run(&cluster, &["status"]).starts_with("Node 1 leads. Node 2 belongs to another cluster")
    });
    run(&cluster, &["member", "remove", "2"]);
}

#[test]
fn the_survivor_of_another_cluster_does_not_decide_the_verdict() {
    let (cluster, mut other) = (Cluster::started(PROGRAM, 1), Cluster::started(PROGRAM, 2));
    (0..20).for_each(|_| write(&other, 2));
    other.kill(1);
    wait_until(TIMEOUT, "the loss of the leader", || other.status(2).is_some_and(|it| it.leader.is_none()));
    run(&cluster, &["member", "add", "2", &other.address(2), "--no-wait"]);
    let mut status = String::new();
    wait_until(TIMEOUT, "the response of node 2", || {
        status = raftctl(&cluster, 1, "status").1;
        status.contains("another cluster") || status.contains("rejected")
    });
    assert!(status.starts_with("Node 1 leads. Node 2 belongs to another cluster"), "{status}");
    run(&cluster, &["member", "remove", "2"]);
}

#[test]
fn the_only_node_that_reaches_all_others_is_not_removed() {
    let mut cluster = grown(without_self_repair(3));
    for node in [2, 3] {
        cluster.kill(node);
        cluster.change_address(node);
        cluster.start(node);
    }
    wait_until(TIMEOUT, "the partition", || {
        raftctl(&cluster, 1, "leader move 1");
        let health = raftctl(&cluster, 1, "health").1;
        health.contains("Node 1 leads") && health.contains("cannot reach all")
    });
    fails_with(&cluster, 1, "raftctl member move");
    assert_eq!(raftctl(&cluster, 1, "member remove 1").0, 1);
    write(&cluster, 1);
}

#[test]
fn a_node_outside_the_cluster_exports_no_verdict() {
    let mut cluster = Cluster::growing(PROGRAM, 1, 1);
    cluster.start(2);
    wait_until(TIMEOUT, "node 2", || cluster.status(2).is_some());
    let has_verdict = |node| get(&cluster, node, "/metrics").1.contains("\nraft_cluster_writable");
    assert!(has_verdict(1) && !has_verdict(2));
}

#[test]
fn a_longer_member_list_points_to_member_add() {
    // A single node rejects the messages of the new nodes. A larger cluster refuses their connections.
    for old in [1, 2] {
        let mut cluster = founded(without_self_repair(2 * old + 1), old);
        write(&cluster, 1);
        cluster.kill(1);
        cluster.first_members = 2 * old + 1;
        cluster.start(1);
        write(&cluster, 1);
        cluster.nodes().skip(old).for_each(|node| cluster.start(node));
        cluster.nodes().skip(old).for_each(|node| drop(assert_refuses(&cluster, node)));
        write(&cluster, 1);
        cluster.wait_for_log(1, &format!("raftctl member add 3 {}", cluster.address(3)));
    }
}

#[test]
fn nodes_without_the_backup_name_it() {
    let old = Cluster::started(PROGRAM, 1);
    let file = old.data(1).with_file_name("backup").to_str().unwrap().to_owned();
    run(&old, &["backup", "save", &file]);
    let mut cluster = without_self_repair(3);
    cluster.flags.push(format!("--restore={file}"));
    cluster.start(1);
    cluster.flags.pop();
    cluster.start(2);
    cluster.start(3);
    assert!(assert_refuses(&cluster, 2).contains("the same backup"));
}

fn assert_addresses_are_shown(cluster: &Cluster) {
    for node in cluster.nodes() {
        write(cluster, node);
        wait_until(TIMEOUT, &format!("node {node} to list the addresses in use"), || {
            let list = cluster.post(node, "/v3/cluster/member/list", &json!({})).1;
            cluster.nodes().all(|member| {
                let (listed, urls) =
                    (&list["members"][member - 1], json!([format!("http://{}", cluster.address(member))]));
                listed["peerURLs"] == urls && listed["clientURLs"] == urls
            })
        });
    }
    run(cluster, &["health", "--wait", "60s"]);
    let status = run(cluster, &["status"]);
    assert!(cluster.nodes().all(|node| status.contains(&cluster.address(node))), "{status}");
}

#[test]
fn nodes_of_a_grown_cluster_restart_at_new_addresses() {
    let mut cluster = grown(Cluster::new(PROGRAM, 3));
    // This node has no member list, so only its listen address changes.
    cluster.kill(3);
    cluster.change_address(3);
    cluster.start(3);
    assert_addresses_are_shown(&cluster);

    cluster.first_members = 3;
    cluster.nodes().for_each(|node| cluster.change_address(node));
    cluster.restart();
    assert_addresses_are_shown(&cluster);
    run(&cluster, &["member", "move", "2", &cluster.address(2)]);
    assert_addresses_are_shown(&cluster);
}

#[test]
fn an_empty_node_at_the_old_address_does_not_hide_a_member_that_has_moved() {
    let mut cluster = Cluster::started(PROGRAM, 3);
    run(&cluster, &["health", "--wait", "60s"]);
    let old = cluster.address(3);
    let members = format!("1={},2={},3={old}", cluster.address(1), cluster.address(2));
    cluster.kill(3);
    cluster.change_address(3);
    write(&cluster, 1);
    run(&cluster, &["member", "move", "3", &cluster.address(3)]);
    let mut stray = Cluster::new(PROGRAM, 3);
    (stray.first_members, stray.ports[2]) = (0, old.rsplit(':').next().unwrap().parse().unwrap());
    stray.start(3);
    // After a restart, the nodes no longer know that the address in their settings is the older one.
    (cluster.first_members, cluster.flags) = (0, vec!["--members".to_owned(), members]);
    for node in [1, 2] {
        cluster.kill(node);
        cluster.start(node);
    }
    wait_until(TIMEOUT, "the stray node to be rejected", || {
        stray.status(3).is_some_and(|it| it.refusal.is_some())
    });
    cluster.start(3);
    write(&cluster, 3);
}

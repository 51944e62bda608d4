//! `raftctl health` judges the cluster, whichever of the addresses comes first.

use raft_actor::{
    FRAMEWORK_VERSION, NodeId,
    types::{ClusterId, LogId},
};
use raft_actor_client::{Cluster, HealthReport};
use serde_json::{Value, json};

use crate::{
    mock::always,
    outcomes::exit_code,
    run,
    support::{Nodes, Queue, config},
};

fn remove_node_1(nodes: &Nodes) {
    run(&nodes.address(2), &["member", "remove", "1"]).unwrap();
    run(&nodes.address(2), &["health", "--wait", "60s"]).unwrap();
    // For one more election timeout, a removed node still learns about new members.
    std::thread::sleep(2 * config().election_timeout_max);
}

#[test]
fn a_removed_node_does_not_speak_for_the_members() {
    let mut nodes = Nodes::start(2, 1);
    remove_node_1(&nodes);
    nodes.run(3, Queue::default());
    run(&nodes.address(2), &["member", "replace", "2", "3", &nodes.address(3)]).unwrap();
    run(&nodes.address(3), &["health", "--wait", "60s"]).unwrap();
    nodes.stop(2);
    assert_eq!(exit_code(&nodes.address(1), "health"), 10, "node 1 knows only node 2");
    let all = [1, 2, 3].map(|node| nodes.address(node)).join(",");
    assert!(run(&all, &["health", "--wait", "20s"]).unwrap().starts_with("Node 3 leads."));
}

#[test]
fn a_removed_node_does_not_speak_for_several_groups() {
    let mut nodes = Nodes::start_groups(2, 1, &[&[1, 2], &[1, 2]]);
    remove_node_1(&nodes);
    nodes.run_process(3);
    (1..=2).for_each(|group| drop(nodes.run_group(3, group, &[], Queue::default())));
    run(&nodes.address(2), &["member", "replace", "2", "3", &nodes.address(3)]).unwrap();
    run(&nodes.address(3), &["health", "--wait", "60s"]).unwrap();
    nodes.stop(2);
    let all = [1, 2, 3].map(|node| nodes.address(node)).join(",");
    for command in ["health", "health --group 2"] {
        assert_eq!(exit_code(&nodes.address(1), command), 10, "{command}");
        assert_eq!(exit_code(&all, &format!("{command} --wait 20s")), 0, "{command}");
    }
}

#[test]
fn only_a_newer_member_list_of_the_same_cluster_overrules_a_node() {
    let mut nodes = Nodes::start(3, 0);
    run(&nodes.address(1), &["member", "priority", "3", "0"]).unwrap();
    let with = nodes.wait_until("the change", |it| it.is_healthy && it.members.log_id > LogId::ZERO);
    let mut isolated = with.clone();
    isolated.nodes.retain(|node, _| *node == NodeId(3));
    run(&nodes.address(1), &["member", "remove", "3"]).unwrap();
    nodes.stop(3);
    let without = nodes.wait_until("the removal", |it| it.is_healthy && it.members.addresses.len() == 2);
    let foreign = Cluster { cluster_id: ClusterId(99), ..without.clone() };
    let mut older = without.clone();
    older.members.log_id = LogId::ZERO;
    let respond = |(cluster, is_healthy): (&Cluster, bool)| {
        let mut health = HealthReport::default();
        (health.is_healthy, health.is_working) = (is_healthy, is_healthy);
        health.framework_versions.insert(cluster.collected_by, Some(FRAMEWORK_VERSION.to_owned()));
        let mut body = json!(Cluster { is_healthy, ..cluster.clone() });
        body["health"] = json!(health);
        always("200 OK", &body.to_string())
    };
    let codes = [without, with, foreign, older].map(|second| {
        let both = [(&isolated, false), (&second, true)].map(respond);
        exit_code(&both.join(","), "health")
    });
    assert_eq!(codes, [0, 10, 10, 10]);
}

#[test]
fn a_group_without_a_live_member_is_not_healthy() {
    let mut nodes = Nodes::start_groups(2, 0, &[&[1], &[2]]);
    assert_eq!(exit_code(&nodes.address(1), "health --group 9"), 1, "the group does not exist");
    nodes.stop(2);
    assert_eq!(exit_code(&nodes.address(1), "health --group 1"), 0);
    assert_eq!(exit_code(&nodes.address(1), "health --group 2 --ignore-warnings"), 10);
    let (line, mut out) =
        (format!("raftctl --node {} health --group 2 --json", nodes.address(1)), Vec::new());
    let failure = raftctl::commands::run(line.split(' ').map(Into::into), &mut out).unwrap_err();
    let json: Value = serde_json::from_slice(&out).unwrap();
    assert_eq!((failure.exit_code(), &json["is_healthy"]), (10, &json!(false)));
}

#[test]
fn only_all_members_waits_for_a_node_without_a_vote() {
    for mut nodes in [Nodes::start(3, 0), Nodes::start_groups(3, 0, &[&[1, 2, 3], &[1, 2, 3]])] {
        run(&nodes.address(1), &["health", "--wait", "60s"]).unwrap();
        run(&nodes.address(1), &["member", "demote", "3"]).unwrap();
        run(&nodes.address(1), &["health", "--all-members", "--wait", "60s"]).unwrap();
        nodes.stop(3);
        assert_eq!(exit_code(&nodes.address(1), "health --wait 60s"), 0);
        assert_eq!(exit_code(&nodes.address(1), "health --all-members"), 10);
    }
}

//! Member changes finish, or say that they did not.

use std::{fs, thread, time::Duration};

use raft_actor::NodeId;
use raft_actor_client::status::Members;
use serde_json::{Value, json};

use crate::{
    PROGRAM,
    harness::{Cluster, wait_until},
    sharded::{addresses, raftctl, repeat, start},
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the members of each group that responds.
fn members(cluster: &Cluster) -> Vec<[Value; 4]> {
    let response = cluster.agent.get(format!("http://{}/raft/v1/groups", cluster.address(1))).call();
    let status: Value = response.unwrap().body_mut().read_json().unwrap();
    let groups = status["groups"].as_object().unwrap().values();
    groups
        .map(|it| ["voters", "learners", "addresses", "priorities"].map(|key| it["members"][key].clone()))
        .collect()
}

#[track_caller]
fn assert_refused(nodes: &[String], command: &str, reason: &str) {
    let line = format!("raftctl --node {} {command}", nodes.join(","));
    let failure = raftctl::commands::run(line.split(' ').map(Into::into), &mut Vec::new()).unwrap_err();
    assert!(failure.exit_code() == 1 && failure.to_string().contains(reason), "{command}: {failure}");
}

#[test]
fn no_group_changes_if_one_of_them_cannot() {
    let mut cluster = start(1, 2, 1);
    let nodes = addresses(&cluster);
    for group in [0, 1] {
        repeat(&cluster, &format!("member add 2 {} --learner --group {group}", nodes[1]));
    }
    repeat(&cluster, "shard join 2 --members 2");
    let before = members(&cluster);
    for command in ["member remove 2", "member priority 2 0"] {
        assert_refused(&nodes, command, "group 2: ");
    }
    assert_eq!(members(&cluster), before);

    repeat(&cluster, "member remove 2 --group 1");
    cluster.kill(2);
    let before = members(&cluster);
    thread::scope(|scope| {
        for command in
            ["replace 2 3 @", "add 3 @", "move 2 @", "remove 2", "remove 2 --force", "remove 2 --group 0"]
        {
            let (nodes, command) = (&nodes, format!("member {}", command.replace('@', &nodes[2])));
            scope.spawn(move || assert_refused(nodes, &command, "group 2"));
        }
    });
    assert_eq!(members(&cluster), before);
    raftctl(&cluster, "member priority 1 2").expect("group 2 does not have this node");
}

#[test]
fn a_node_with_a_lost_disk_keeps_its_groups_under_a_new_id() {
    let mut cluster = start(3, 1, 1);
    repeat(&cluster, "shard join 2 --members 1");
    for node in [3, 4] {
        cluster.kill(node);
    }
    fs::remove_dir_all(cluster.data(3)).unwrap();
    cluster.exchange_addresses(3, 4);
    cluster.start(4);
    repeat(&cluster, &format!("member replace 3 4 {}", cluster.address(4)));
    let voters: Vec<Value> = members(&cluster).into_iter().map(|[voters, ..]| voters).collect();
    assert_eq!(json!(voters), json!([[1, 2, 4], [1, 2, 4], [1]]));
}

#[test]
fn promotions_survive_log_compaction_and_a_restart() {
    let mut cluster = Cluster::new(PROGRAM, 4);
    (cluster.first_members, cluster.flags) = (1, vec!["--trailing-entries=0".to_owned()]);
    cluster.start(1);
    repeat(&cluster, &format!("member add 2 {} --no-wait", cluster.address(2)));
    let add = json!({ "ID": 3, "peerURLs": [cluster.address(3)] });
    assert_eq!(cluster.post(1, "/v3/cluster/member/add", &add).0, 200);
    repeat(&cluster, &format!("member add 4 {} --learner", cluster.address(4)));
    assert_eq!(cluster.post(1, "/raft/v1/snapshot", &json!({})).0, 200);
    cluster.restart();
    wait_until(TIMEOUT, "two promotions", || {
        cluster.status(4).is_some_and(|it| it.members.learners == [NodeId(4)])
    });
    let printed = repeat(&cluster, &format!("member add 4 {} --json", cluster.address(4)));
    let members: Members = serde_json::from_str(&printed).unwrap();
    assert_eq!((members.voters.len(), members.outgoing), (4, vec![]));
}

#[test]
fn the_member_list_has_the_client_address_in_use_or_none() {
    let mut cluster = Cluster::growing(PROGRAM, 1, 2);
    let peer = crate::ports::reserve();
    repeat(&cluster, &format!("member add 2 {peer} --learner"));
    let listed =
        |cluster: &Cluster| cluster.post(1, "/v3/cluster/member/list", &json!({})).1["members"][1].clone();
    cluster.flags = vec![format!("--peer-address={peer}")];
    for _ in 0..2 {
        cluster.start(2);
        let expected = json!([format!("http://{}", cluster.address(2))]);
        wait_until(TIMEOUT, "the client address", || listed(&cluster)["clientURLs"] == expected);
        assert_eq!(listed(&cluster)["peerURLs"], json!([format!("http://{peer}")]));
        cluster.kill(2);
        cluster.exchange_addresses(2, 3);
    }
    let add = json!({ "peerURLs": [cluster.address(3)], "isLearner": true });
    let silent = &cluster.post(1, "/v3/cluster/member/add", &add).1["member"];
    assert_eq!((&silent["ID"], silent.get("clientURLs")), (&json!("3"), None));
}

#[test]
fn the_member_list_follows_nodes_that_restart_at_new_addresses() {
    let mut cluster = Cluster::growing(PROGRAM, 2, 2);
    for node in [1, 2] {
        cluster.kill(node);
        cluster.exchange_addresses(node, node + 2);
    }
    (1..=2).for_each(|node| cluster.start(node));
    cluster.wait_for_leader(TIMEOUT);
    wait_until(TIMEOUT, "the new addresses", || {
        let list = cluster.post(1, "/v3/cluster/member/list", &json!({})).1;
        (1..=2).all(|node| {
            let (member, url) = (&list["members"][node - 1], format!("http://{}", cluster.address(node)));
            member["peerURLs"][0] == url && member["clientURLs"][0] == url
        })
    });
}

#[test]
fn two_resizes_at_once_leave_the_wanted_number_of_voters() {
    for commands in
        [["resize 3 --remove 4,5", "resize 3 --remove 2,3"], ["resize 3", "resize 3 --remove 2,3"]]
    {
        let cluster = crate::health::healthy(PROGRAM.as_ref(), 5, 0, None);
        repeat(&cluster, "leader move 1");
        let outputs = thread::scope(|scope| {
            let cluster = &cluster;
            let threads = commands.map(|it| scope.spawn(move || crate::health::raftctl(cluster, 1, it)));
            threads.map(|thread| thread.join().unwrap())
        });
        let voters = cluster.status(1).unwrap().members.voters;
        assert!(voters.len() >= 3, "{voters:?} after {outputs:?}");
    }
}

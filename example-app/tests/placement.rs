//! `raftctl shard spread`, `drain` and `rebuild`, with real processes.

use std::{collections::BTreeMap, fs, time::Duration};

use raft_actor::{GroupId, NodeId, shards::ShardMap};
use raft_actor_client::{Operator, Placeholder, changes::MembersChange};
use raft_harness::any_program;
use serde_json::{Value, json};

use crate::{
    harness::{Cluster, wait_until},
    sharded::{addresses, raftctl, repeat, start},
};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

fn operator(cluster: &Cluster) -> Operator {
    Operator::new(addresses(cluster), TIMEOUT)
}

/// Runs a command through one node. A failure has the exit code and the message.
pub(crate) fn through(address: &str, command: &str) -> Result<String, (u8, String)> {
    any_program::raftctl(address, &Vec::from_iter(command.split(' ')))
        .map_err(|it| (it.exit_code(), it.to_string()))
}

pub(crate) fn spread(cluster: &Cluster, nodes: &[usize]) -> String {
    nodes.iter().fold("shard spread".to_owned(), |line, it| format!("{line} {it}={}", cluster.address(*it)))
}

/// Returns the voters and the learners of each group, according to a node.
pub(crate) fn roles(cluster: &Cluster, node: usize) -> BTreeMap<u32, (Vec<u64>, Vec<u64>)> {
    let overview = Operator::new([cluster.address(node)], TIMEOUT).groups().unwrap().unwrap();
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    overview
        .groups
        .iter()
        .map(|(id, it)| (id.0, (ids(&it.members.voters), ids(&it.members.learners))))
        .collect()
}

fn write_keys(address: &str) {
    for key in 0..16 {
        through(address, &format!("write {}", json!({ "put": { "key": key.to_string(), "value": "v" } })))
            .unwrap();
    }
}

fn check_keys(address: &str) {
    for key in (0..16).map(|key| key.to_string()) {
        let answer = Operator::new([address], TIMEOUT).query(&json!({ "get": { "key": key } })).unwrap();
        assert_eq!(answer["values"][&key], "v", "key {key}");
    }
}

#[test]
fn a_cluster_grows_after_an_interruption_and_then_leaves_its_first_machines() {
    let mut cluster = start(3, 3, 1);
    let (first, last) = (cluster.address(1), cluster.address(6));
    repeat(&cluster, "health");
    write_keys(&first);
    let (before, command) = (roles(&cluster, 1), spread(&cluster, &[4, 5, 6]));
    let (code, message) = through(&first, "shard drain 3").unwrap_err();
    assert!(code == 1 && message.contains("the number of nodes would fall to 2"), "{message}");
    for (bad, code) in
        [("spread 4", 2), ("drain 2 2", 2), ("drain 0", 2), ("spread 2=127.0.0.1:1", 1), ("rebuild 9", 1)]
    {
        assert_eq!(through(&first, &format!("shard {bad}")).unwrap_err().0, code, "{bad}");
    }
    let plan: Value =
        serde_json::from_str(&through(&first, &format!("{command} --dry-run --json")).unwrap()).unwrap();
    assert_eq!(plan["steps"][1], json!({ "step": "start_group", "group": 2, "members": [4, 5, 6] }));
    assert_eq!(roles(&cluster, 1), before);

    // An interrupted command has left these learners.
    for group in [0, 1] {
        repeat(&cluster, &format!("member add 4 {} --learner --group {group}", cluster.address(4)));
    }
    println!("{}", through(&first, &command).unwrap());
    let (old, new) = (vec![1, 2, 3], vec![4, 5, 6]);
    let mut expected = BTreeMap::from([(0, (old.clone(), new.clone()))]);
    expected.extend((1..=6).zip([old, new.clone()].map(|voters| (voters, vec![])).into_iter().cycle()));
    assert_eq!(roles(&cluster, 1), expected);
    let map: ShardMap = operator(&cluster).shard_map().unwrap();
    assert!((5..=6).contains(&map.shards.iter().filter(|shard| shard.group == GroupId(2)).count()));
    assert_eq!(through(&first, &command).unwrap(), "there is nothing to do\n");

    // One of the nodes is dead, the command talks to another one, and node 4 has old files of group 1.
    cluster.kill(3);
    println!("{}", through(&first, "shard drain 1 2 3").unwrap());
    cluster.nodes().for_each(|node| cluster.kill(node));
    (4..=6).for_each(|node| cluster.start(node));
    through(&last, "health --wait 60s").unwrap();
    assert_eq!(roles(&cluster, 6), (0..=6).map(|group| (group, (new.clone(), vec![]))).collect());
    assert!(through(&last, "shard drain 1 2 3").unwrap().ends_with("there is nothing to do\n"));
    check_keys(&last);
}

#[test]
fn a_new_node_that_does_not_run_changes_nothing() {
    let mut cluster = start(1, 1, 1);
    cluster.kill(2);
    repeat(&cluster, "health");
    let before = roles(&cluster, 1);
    let (code, message) = through(&cluster.address(1), &spread(&cluster, &[2])).unwrap_err();
    assert!(code == 1 && message.contains("waiting for node 2"), "{message}");
    assert_eq!(roles(&cluster, 1), before);
}

#[test]
fn a_node_with_a_new_disk_gets_its_groups_and_roles_back() {
    let mut cluster = crate::sharded::start_nodes(crate::health::without_self_repair(4), 3, 4);
    repeat(&cluster, &spread(&cluster, &[4]));
    write_keys(&cluster.address(1));
    let before = roles(&cluster, 1);
    // Node 2 starts without `join`, and votes in group 0. Node 4 is a learner there.
    for node in [2, 4] {
        cluster.kill(node);
        fs::remove_dir_all(cluster.data(node)).unwrap();
        cluster.start(node);
        let command = format!("shard rebuild {node}");
        let reports = |words: &str| through(&cluster.address(1), "status").is_ok_and(|it| it.contains(words));
        wait_until(TIMEOUT, "the advice", || reports("wrong data directory") && reports(&command));
        if node == 4 {
            // An interrupted command has removed the node from one group.
            let group = before.iter().find(|(_, (voters, _))| voters.contains(&4)).unwrap().0;
            let placeholder = Placeholder::id(NodeId(4), true, 1).unwrap();
            let learners = [(placeholder, cluster.address(4))].into();
            let change = MembersChange { remove: vec![NodeId(4)], learners, ..MembersChange::default() };
            operator(&cluster).with_group(GroupId(*group)).change_members(&change).unwrap();
            assert!(reports("It is a placeholder for node 4. Run `raftctl shard rebuild 4`"));
            assert!(raftctl(&cluster, "shard spread").unwrap_err().contains(&command));
        }
        println!("{}", raftctl(&cluster, &command).unwrap());
        assert_eq!(roles(&cluster, 1), before);
        raftctl(&cluster, "health --wait 60s").unwrap();
        assert!(raftctl(&cluster, &command).unwrap().ends_with("there is nothing to do\n"));
        check_keys(&cluster.address(node));
    }
}

//! With `self_repair`, real processes join, replace dead machines, and move to new addresses by themselves.

use std::{fs, thread, time::Duration};

use raft_actor::{ClusterId, NodeId};
use raft_actor_client::{Operator, certificates::create_for};
use raft_harness::wait_for;

use super::{
    PROGRAM,
    harness::{Cluster, load::Load, wait_until},
    self_repair::{await_health, lose_disk},
};
use crate::{
    placement::{roles, through},
    sharded::repeat,
};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Starts the first three nodes.
fn start(nodes: usize, subcommand: &'static str, flags: &str) -> Cluster {
    let mut cluster = Cluster::new(PROGRAM, nodes);
    (cluster.subcommand, cluster.first_members) = (subcommand, 3);
    cluster.flags = flags.split_whitespace().map(str::to_owned).collect();
    (1..=3).for_each(|node| cluster.start(node));
    await_health(&cluster);
    cluster
}

/// Starts a node with `join`, which knows only the address of one member.
fn join(cluster: &mut Cluster, node: usize, member: usize) {
    let members = format!("{member}={}", cluster.address(member));
    cluster.variables.entry(node).or_default().push(("RAFT_MEMBERS", members));
    cluster.start(node);
}

fn await_voters(cluster: &Cluster, voters: [usize; 3]) {
    let voters = voters.map(|node| NodeId(node as u64));
    wait_until(TIMEOUT, &format!("the voters {voters:?}"), || {
        cluster.status(voters[0].0 as usize).is_some_and(|it| it.members.voters == voters)
    });
    await_health(cluster);
}

fn await_address(cluster: &Cluster, node: usize) {
    wait_until(TIMEOUT, "the new address in the log", || {
        let logs = String::from_iter((1..=4).map(|it| cluster.log(it)));
        logs.contains(&format!("records the address {} of node {node}", cluster.address(node)))
    });
}

#[test]
fn a_spare_replaces_each_node_in_turn_under_load_and_no_write_is_lost() {
    let mut cluster = start(6, "serve", "--voters 3 --voter-timeout 6s");
    let load = Load::start(&cluster.addresses(), 3, Duration::from_millis(20));
    for dead in 1..=3 {
        join(&mut cluster, dead + 3, dead + 1);
        cluster.wait_until_caught_up(dead + 3, TIMEOUT);
        load.wait_for_writes(20);
        cluster.kill(dead);
        await_voters(&cluster, [dead + 1, dead + 2, dead + 3]);
    }
    load.wait_for_writes(20);
    let record = load.stop();
    for node in 4..=6 {
        let audit = cluster.audit(node, &record);
        assert_eq!((&audit.lost, &audit.twice, &audit.invented), (&vec![], &vec![], &vec![]), "node {node}");
    }
    assert_eq!(record.stale_reads, Vec::<String>::new());

    let status = through(&cluster.address(4), "status").unwrap();
    assert!(status.contains("Node 1 has no vote, and does not respond"), "{status}");
    assert!(status.contains("`raftctl member remove 1`") && !status.contains("Start it"), "{status}");
    assert_eq!(status.matches(" learner ").count(), 3, "{status}");
    let metrics = cluster.agent.get(format!("http://{}/metrics", cluster.address(4))).call();
    let metrics = metrics.unwrap().body_mut().read_to_string().unwrap();
    for line in [r#"raft_cluster_node_votes{peer="1"} 0"#, r#"raft_cluster_node_votes{peer="5"} 1"#] {
        assert!(metrics.contains(line), "{metrics}");
    }
    // Without a quorum, nobody confirms the members.
    (5..=6).for_each(|node| cluster.kill(node));
    assert!(!through(&cluster.address(4), "status").unwrap().contains("has no vote"));
}

#[test]
fn health_waits_for_a_voter_that_has_lent_its_vote() {
    let mut cluster =
        start(4, "serve", "--voters 3 --election-timeout-min-ms 1500 --election-timeout-max-ms 3000");
    join(&mut cluster, 4, 1);
    cluster.wait_until_caught_up(4, TIMEOUT);
    for returns in [true, false] {
        repeat(&cluster, "health --all-members");
        assert!(cluster.signal(3, "TERM").success());
        repeat(&cluster, "health");
        for command in ["health --wait 1s", "health --wait 1s --ignore-warnings"] {
            assert_eq!(through(&cluster.address(1), command).unwrap_err().0, 10, "{command}");
        }
        let (line, mut out) =
            (format!("raftctl --node {} health --wait 1s --json", cluster.address(1)), Vec::new());
        raftctl::commands::run(line.split(' ').map(Into::into), &mut out).unwrap_err();
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&out).unwrap()["is_healthy"], false);
        assert!(repeat(&cluster, "health").contains("Node 3 has lent its vote to node 4"));
        match returns {
            true => cluster.start(3),
            false => drop(repeat(&cluster, "member remove 3")),
        }
        through(&cluster.address(1), "health --wait 90s").unwrap();
        await_voters(&cluster, [1, 2, if returns { 3 } else { 4 }]);
    }
}

#[test]
fn health_waits_until_lent_data_groups_are_back() {
    let flags =
        "--groups 1 --shards 2 --voters 3 --election-timeout-min-ms 1500 --election-timeout-max-ms 3000";
    let mut cluster = start(4, "serve-sharded", flags);
    join(&mut cluster, 4, 1);
    wait_until(TIMEOUT, "the new learner", || roles(&cluster, 1)[&0].1 == [4]);
    repeat(&cluster, "health --all-members");
    [3, 2].into_iter().for_each(|node| assert!(cluster.signal(node, "TERM").success()));
    cluster.start(2);
    assert!(repeat(&cluster, "health").contains("Node 3 has lent its data groups to node 4"));
    cluster.start(3);
    through(&cluster.address(1), "health --wait 90s").unwrap();
    let map = Operator::new([cluster.address(1)], TIMEOUT).shard_map().unwrap();
    assert!(map.groups.values().all(|it| it.members == [1, 2, 3].map(NodeId).into()), "{map:?}");
}

#[test]
fn a_node_can_move_with_or_without_its_disk_but_does_not_return_after_its_removal() {
    let mut cluster = start(4, "serve", "--voters 3");
    assert_eq!(cluster.put(1, "key", "value").0, 200);
    wait_for(TIMEOUT, "the size", || Operator::new([cluster.address(1)], TIMEOUT).want_voters(4).ok());
    join(&mut cluster, 4, 2);
    wait_until(TIMEOUT, "a fourth voter", || {
        cluster.status(4).is_some_and(|it| it.members.voters.len() == 4)
    });
    for keeps_disk in [true, false] {
        await_health(&cluster);
        cluster.kill(4);
        cluster.change_address(4);
        if !keeps_disk {
            fs::remove_dir_all(cluster.data(4)).unwrap();
        }
        cluster.start(4);
        await_address(&cluster, 4);
    }
    await_health(&cluster);
    assert_eq!(cluster.get(4, "key").as_deref(), Some("value"));

    wait_until(TIMEOUT, "the removal", || {
        let removal = through(&cluster.address(1), "member remove 4");
        removal.err().is_none_or(|(_, error)| error.contains("is not a member"))
    });
    lose_disk(&mut cluster, 4);
    cluster.wait_for_log(4, "node 4 was removed from the cluster; give it a new id");
    assert_eq!(cluster.status(1).unwrap().members.addresses.len(), 3);
}

#[test]
fn a_sharded_node_joins_the_map_and_gets_data_from_spread() {
    let mut cluster = start(4, "serve-sharded", "--groups 2 --shards 4 --voters 3");
    let before = roles(&cluster, 1);
    join(&mut cluster, 4, 1);
    wait_until(TIMEOUT, "the new learner", || roles(&cluster, 1)[&0] == (vec![1, 2, 3], vec![4]));
    assert_eq!(roles(&cluster, 1).split_off(&1), before.clone().split_off(&1));
    repeat(&cluster, "shard spread");
    assert!(roles(&cluster, 1).values().any(|(voters, _)| voters.contains(&4)));
}

#[test]
fn a_recovered_data_group_is_unhealthy_until_it_has_its_replicas_again() {
    let mut cluster = start(5, "serve-sharded", "--groups 1 --shards 2 --voters 3");
    (1..=3).for_each(|node| cluster.kill(node));
    for group in ["group0", "group1"].map(|group| cluster.data(1).join(group)) {
        actix_web::rt::System::new()
            .block_on(raft_storage_file::internal::survivor::recover(&group, true))
            .unwrap();
    }
    cluster.start(1);
    [4, 5].into_iter().for_each(|node| join(&mut cluster, node, 1));
    wait_until(TIMEOUT, "the advice", || {
        let report = Operator::new([cluster.address(1)], TIMEOUT).groups_health().ok().flatten();
        let advice = "Group 1 has 1 of 3 voters. Run `raftctl shard spread`";
        report
            .is_some_and(|(_, it)| !it.is_healthy && it.problems.iter().any(|it| it.message.contains(advice)))
    });
    wait_until(TIMEOUT, "the new voters", || roles(&cluster, 1).get(&0).is_some_and(|it| it.0 == [1, 4, 5]));
    repeat(&cluster, "shard spread");
    repeat(&cluster, "health");
    assert_eq!(roles(&cluster, 1)[&1], (vec![1, 4, 5], vec![]));
}

#[test]
fn health_names_a_data_group_whose_replicas_are_all_empty() {
    let mut cluster = start(4, "serve-sharded", "--groups 1 --shards 2 --voters 3");
    join(&mut cluster, 4, 1);
    repeat(&cluster, "shard join 2 --members 4");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("all.backup").display().to_string();
    repeat(&cluster, &format!("backup save {file}"));
    lose_disk(&mut cluster, 4);
    let waits = |node| cluster.log(node).contains("does not repair node 4 yet, because group 2");
    wait_until(TIMEOUT, "the leader's decision", || (1..=3).any(waits));
    wait_until(TIMEOUT, "the advice", || {
        let report = Operator::new([cluster.address(1)], TIMEOUT).groups_health().ok().flatten();
        let advice = "There is no quorum in group 2. No member runs with its data.";
        report.is_some_and(|(_, it)| it.problems.iter().any(|it| it.message.contains(advice)))
    });
    repeat(&cluster, &format!("shard recover 2 {file} --yes-i-know-that-writes-may-be-lost"));
    repeat(&cluster, "health --all-members");
}

#[test]
fn a_node_without_the_volume_of_a_data_group_gets_a_successor_and_health_names_it() {
    let mut cluster = start(4, "serve-sharded", "--groups 1 --shards 2 --voters 3 --voter-timeout 6s");
    cluster.kill(3);
    let directory = cluster.data(3).join("group1");
    fs::remove_dir_all(&directory).unwrap();
    std::os::unix::fs::symlink(cluster.data(3).join("unmounted/group1"), directory).unwrap();
    cluster.start(3);
    cluster.wait_for_log(3, "cannot start the group yet");
    join(&mut cluster, 4, 1);
    let names_node_3 = || {
        let (_, report) = Operator::new([cluster.address(1)], TIMEOUT).groups_health().ok()??;
        let is_named = report.problems.iter().any(|it| it.message.contains("`raftctl member priority 3 1`"));
        report.is_healthy.then_some(is_named)
    };
    wait_until(TIMEOUT, "the unfit node", || names_node_3() == Some(true));
    wait_until(TIMEOUT, "the successor's vote", || roles(&cluster, 1)[&1] == (vec![1, 2, 4], vec![]));
    wait_until(TIMEOUT, "the end of the succession", || {
        let (_, refusal) = through(&cluster.address(1), "shard drain 2 --dry-run").unwrap_err();
        refusal.contains("Node 3 got a successor")
    });
    repeat(&cluster, "member priority 3 1");
    wait_until(TIMEOUT, "a report without it", || names_node_3() == Some(false));
}

#[test]
fn a_node_joins_with_its_certificate_once_the_cluster_has_self_repair() {
    let (certs, mut cluster) = (tempfile::tempdir().unwrap(), Cluster::new(PROGRAM, 2));
    let nodes = [1, 2].map(|node| (NodeId(node), Vec::new())).into();
    create_for(Duration::from_secs(90 * 86_400), certs.path(), ClusterId(1), &nodes).unwrap();
    let with_certs = |node| vec![("RAFT_CERTS", format!("{}/node-{node}", certs.path().display()))];
    (cluster.first_members, cluster.variables) = (1, [1, 2].map(|node| (node, with_certs(node))).into());
    cluster.flags = vec!["--self-repair=false".to_owned()];
    cluster.start(1);
    cluster.flags.clear();
    join(&mut cluster, 2, 1);
    cluster.wait_for_log(2, "it lacks `self_repair`");
    for (flag, line) in [("--self-repair", "it needs the setting `join`"), ("--join", "is a member")] {
        cluster.kill(1);
        cluster.flags.push(flag.to_owned());
        cluster.start(1);
        cluster.wait_for_log(2, line);
    }
    cluster.wait_for_log(1, "adds node 2 as a learner, because it has asked to join");
}

#[test]
fn health_names_the_spare_and_member_replace_uses_it() {
    let mut cluster = start(4, "serve", "--voters 3");
    join(&mut cluster, 4, 1);
    cluster.wait_until_caught_up(4, TIMEOUT);
    cluster.kill(3);
    let operator = Operator::new([cluster.address(1)], TIMEOUT);
    wait_until(TIMEOUT, "the advice", || {
        let problems = operator.cluster_health().map(|it| it.1.problems).unwrap_or_default();
        problems.iter().any(|it| it.message.ends_with("this heals by itself: a spare replaces it."))
            && problems.iter().any(|it| it.message.contains("the leader waits until node 3 works"))
    });
    repeat(&cluster, &format!("member replace 3 4 {}", cluster.address(4)));
    await_voters(&cluster, [1, 2, 4]);
}

#[test]
fn health_promises_no_spare_for_a_witness() {
    let mut cluster = Cluster::new(PROGRAM, 4);
    (cluster.first_members, cluster.witness) = (3, Some(3));
    cluster.flags = vec!["--voters=3".to_owned()];
    (1..=3).for_each(|node| cluster.start(node));
    await_health(&cluster);
    cluster.witness = None;
    join(&mut cluster, 4, 1);
    cluster.wait_until_caught_up(4, TIMEOUT);
    cluster.kill(3);
    let operator = Operator::new([cluster.address(1)], TIMEOUT);
    let advice = wait_for(TIMEOUT, "a single problem", || {
        let mut problems = operator.cluster_health().ok()?.1.problems;
        problems.retain(|it| it.name != "join_is_off");
        let [problem] = problems.try_into().ok()?;
        Some(problem.message)
    });
    assert!(advice.starts_with("Node 3") && !advice.contains("spare"), "{advice}");
}

/// The new node is a spare and a successor, so it gets its votes while the command runs.
#[test]
fn member_replace_completes_if_the_leader_promotes_the_new_node_first() {
    let mut cluster = start(4, "serve-sharded", "--groups 1 --shards 2 --voters 3 --voter-timeout 3s");
    cluster.kill(3);
    wait_until(TIMEOUT, "the advice", || {
        let report = Operator::new([cluster.address(1)], TIMEOUT).groups_health().ok().flatten();
        report.is_some_and(|(_, it)| it.problems.iter().any(|it| it.message.contains("shard drain 3")))
    });
    cluster.start(4);
    // The advice needs a leader in each group, so node 3 counts as dead after this time.
    thread::sleep(Duration::from_secs(3));
    let replaced = through(&cluster.address(1), &format!("member replace 3 4 {}", cluster.address(4)));
    if let Err((_, error)) = replaced {
        // On a busy machine, the leader can finish before the command begins.
        assert!(error.contains("run `raftctl member remove 3`"), "{error}");
        through(&cluster.address(1), "member remove 3").unwrap();
    }
    assert_eq!(roles(&cluster, 1), [0, 1].map(|group| (group, (vec![1, 2, 4], vec![]))).into());
}

/// The leader adds the node to its own log alone, and the next leader drops that entry.
#[test]
fn a_node_asks_again_if_its_admission_is_lost() {
    let mut cluster = start(4, "serve", "--election-timeout-min-ms 4000 --election-timeout-max-ms 5000");
    assert_eq!(cluster.put(1, "key", "value").0, 200);
    let leader = cluster.wait_for_leader(TIMEOUT);
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
    others.iter().for_each(|node| cluster.kill(*node));
    cluster.variables.insert(4, vec![("RAFT_MEMBERS", cluster.members(3))]);
    cluster.start(4);
    wait_until(TIMEOUT, "the admission, or the end of the leadership", || {
        cluster.status(4).is_some_and(|it| it.members.learners == [NodeId(4)]) || cluster.leader().is_none()
    });
    cluster.kill(leader);
    others.iter().for_each(|node| cluster.start(*node));
    wait_until(TIMEOUT, "the second admission", || {
        cluster.status(others[0]).is_some_and(|it| it.members.learners == [NodeId(4)])
    });
}

/// The witness shows that neither the setting `join` nor a state machine is needed to ask.
#[test]
fn a_frozen_machine_that_continues_does_not_displace_its_successor() {
    let mut cluster = Cluster::new(PROGRAM, 3);
    cluster.witness = Some(3);
    cluster.nodes().for_each(|node| cluster.start(node));
    await_health(&cluster);
    let leader = cluster.wait_for_leader(TIMEOUT);
    cluster.freeze(3);
    cluster.wait_for_log(leader, "has not responded to a ping");
    let mut successor = Cluster::new(PROGRAM, 3);
    (successor.witness, successor.flags) = (cluster.witness, cluster.flags.clone());
    successor.ports[..2].copy_from_slice(&cluster.ports[..2]);
    successor.start(3);
    await_health(&successor);

    cluster.thaw(3);
    cluster.wait_for_log(3, "only stop the rejected one");
    wait_until(TIMEOUT, "the advice of the old machine", || {
        let report = Operator::new([cluster.address(3)], TIMEOUT).cluster_health();
        report.is_ok_and(|it| it.1.summary.meaning.contains(&format!("runs at {}", successor.address(3))))
    });
    successor.kill(3);
    successor.start(3);
    await_health(&successor);
    cluster.kill(3 - leader);
    wait_until(TIMEOUT, "a write that the successor acknowledges", || {
        cluster.put(leader, "key", "value").0 == 200
    });
}

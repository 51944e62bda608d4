//! Under load, new machines replace all old ones, and the cluster grows to five nodes and shrinks again.

use std::{
    fs,
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use raft_actor_client::Operator;
use serde_json::json;

use super::{
    PROGRAM,
    harness::{Cluster, agent, load::Load, wait_until},
    self_repair::await_health,
};
use crate::placement::{roles, through};

const TIMEOUT: Duration = Duration::from_secs(90);

fn start(subcommand: &'static str, flags: &str) -> Cluster {
    let mut cluster = Cluster::new(PROGRAM, 8);
    (cluster.subcommand, cluster.first_members) = (subcommand, 3);
    cluster.flags = flags.split_whitespace().chain(["--voters=3"]).map(str::to_owned).collect();
    (1..=3).for_each(|node| cluster.start(node));
    await_health(&cluster);
    cluster
}

fn add(cluster: &mut Cluster, node: usize) {
    let members = format!("{}={}", node - 1, cluster.address(node - 1));
    cluster.variables.insert(node, vec![("RAFT_MEMBERS", members)]);
    cluster.start(node);
    let url = format!("http://{}/readyz", cluster.address(node));
    wait_until(TIMEOUT, "readiness", || agent(TIMEOUT).get(&url).call().is_ok_and(|it| it.status() == 200));
}

/// Waits for nothing but `/readyz` of the new node, and the exit of the old one.
fn replace_all(cluster: &mut Cluster, await_writes: impl Fn()) {
    for old in 1..=3 {
        add(cluster, old + 3);
        assert_eq!(cluster.signal(old, "TERM").code(), Some(0));
        fs::remove_dir_all(cluster.data(old)).unwrap();
        await_writes();
    }
}

/// An election on a busy machine can interrupt a command.
fn run(cluster: &Cluster, command: &str) {
    let attempts = (0..3).map(|_| through(&cluster.address(5), command));
    let errors = Vec::from_iter(attempts.map_while(Result::err));
    assert!(errors.len() < 3, "{command}: {errors:?}");
}

fn health(cluster: &Cluster) -> (bool, String) {
    let operator = Operator::new([cluster.address(5)], TIMEOUT);
    let report =
        operator.groups_health().unwrap().map_or_else(|| operator.cluster_health().unwrap().1, |it| it.1);
    (report.is_healthy, String::from_iter(report.problems.into_iter().map(|it| it.message)))
}

fn await_problem(cluster: &Cluster, text: &str) {
    wait_until(TIMEOUT, text, || matches!(health(cluster), (false, problems) if problems.contains(text)));
}

#[test]
fn all_machines_are_replaced_and_the_cluster_scales_up_and_down() {
    let mut cluster = start("serve", "");
    let load = Load::start(&cluster.addresses(), 3, Duration::from_millis(10));
    replace_all(&mut cluster, || load.wait_for_writes(20));
    // `health --wait` would wait for the old nodes, which are still members.
    wait_until(TIMEOUT, "health", || health(&cluster).0);
    let voters =
        |cluster: &Cluster| Vec::from_iter(cluster.status(5).unwrap().members.voters.iter().map(|it| it.0));
    assert_eq!(voters(&cluster), [4, 5, 6]);

    assert!(through(&cluster.address(5), "resize 5").unwrap_err().1.contains("only 3 of 5 voters"));
    (7..=8).for_each(|node| add(&mut cluster, node));
    run(&cluster, "resize 5 --remove 1,2,3");
    await_health(&cluster);
    assert_eq!(voters(&cluster), [4, 5, 6, 7, 8]);
    run(&cluster, "member demote 8");
    wait_until(TIMEOUT, "the spare's vote", || voters(&cluster).len() == 5);
    run(&cluster, "member remove 8");
    await_problem(&cluster, "The cluster has 4 of 5 voters");
    run(&cluster, "resize 3 --remove 4");
    [4, 8].into_iter().for_each(|node| cluster.kill(node));
    await_health(&cluster);
    assert_eq!(voters(&cluster), [5, 6, 7]);

    load.wait_for_writes(20);
    let record = load.stop();
    for node in 5..=7 {
        let audit = cluster.audit(node, &record);
        assert_eq!((&audit.lost, &audit.twice, &audit.invented), (&vec![], &vec![], &vec![]), "node {node}");
    }
    assert_eq!(record.stale_reads, Vec::<String>::new());
}

/// Writes new keys through all nodes in turn, until `running` has no other owner. Sends the acknowledged
/// ones.
fn write_keys(addresses: Vec<String>, running: Arc<()>, acknowledged: mpsc::Sender<String>) {
    let agent = agent(Duration::from_secs(4));
    for (address, key) in addresses.iter().cycle().zip(0..).take_while(|_| Arc::strong_count(&running) > 1) {
        let put = json!({ "put": { "key": key.to_string(), "value": "v" } });
        if agent
            .post(format!("http://{address}/raft/v1/write"))
            .send_json(put)
            .is_ok_and(|it| it.status() == 200)
        {
            _ = acknowledged.send(key.to_string());
        }
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn all_sharded_machines_are_replaced_and_the_cluster_scales_up_and_down() {
    let mut cluster = start("serve-sharded", "--groups 2 --shards 8");
    let (running, (sender, acknowledged), keys) =
        (Arc::new(()), mpsc::channel(), std::cell::RefCell::new(Vec::new()));
    let writer = thread::spawn({
        let (addresses, running) = (cluster.addresses(), running.clone());
        || write_keys(addresses, running, sender)
    });
    let await_writes = || {
        keys.borrow_mut().extend(acknowledged.try_iter());
        keys.borrow_mut().extend((0..20).map(|_| acknowledged.recv_timeout(TIMEOUT).unwrap()));
    };
    replace_all(&mut cluster, await_writes);
    // Nothing has shown yet that the last machine is gone.
    await_problem(&cluster, "a spare replaces it. To do that now, run `raftctl shard drain 3`");
    assert!(roles(&cluster, 5).split_off(&1).values().all(|it| *it == (vec![3, 4, 5], vec![])));
    run(&cluster, "shard drain 1 2 3");

    (7..=8).for_each(|node| add(&mut cluster, node));
    run(&cluster, "resize 5 --group 0");
    run(&cluster, "shard spread");
    await_health(&cluster);
    let sizes = |cluster: &Cluster| Vec::from_iter(roles(cluster, 5).into_values().map(|it| it.0.len()));
    assert_eq!(sizes(&cluster), [5, 3, 3, 3, 3, 3]);
    run(&cluster, "member remove 8");
    await_problem(&cluster, "2 of 3 voters. Run `raftctl shard spread`");
    run(&cluster, "shard spread");
    assert_eq!(sizes(&cluster)[..6], [4, 3, 3, 3, 3, 3]);
    run(&cluster, "resize 3 --remove 4");
    [4, 8].into_iter().for_each(|node| cluster.kill(node));
    await_health(&cluster);
    assert!(roles(&cluster, 5).values().all(|it| *it == (vec![5, 6, 7], vec![])));

    await_writes();
    drop(running);
    writer.join().unwrap();
    let operator = Operator::new([cluster.address(6)], TIMEOUT);
    for key in keys.take().into_iter().chain(acknowledged) {
        assert_eq!(
            operator.query(&json!({ "get": { "key": key } })).unwrap()["values"][&key],
            "v",
            "key {key}"
        );
    }
}

#[test]
fn member_replace_gives_the_new_node_a_vote_that_the_old_one_has_lent() {
    let mut cluster = start("serve", "");
    add(&mut cluster, 4);
    let refusal = |cluster: &Cluster, old, new| {
        through(&cluster.address(4), &format!("member replace {old} {new} {}", cluster.address(new)))
            .unwrap_err()
            .1
    };
    assert!(refusal(&cluster, 4, 1).contains("already a voter"));
    for (old, new, voters) in [(3, 5, [1, 2, 5]), (2, 4, [1, 4, 5])] {
        cluster.signal(old, "TERM");
        // The vote goes to the first spare that responds, so node 4 must be the only one until now.
        if new == 5 {
            add(&mut cluster, 5);
        }
        assert!(refusal(&cluster, 1, 4).contains(&format!("node 4 is replacing node {old}")));
        assert!(refusal(&cluster, old, 1).contains("node 1 is already a voter"));
        run(&cluster, &format!("member replace {old} {new} {}", cluster.address(new)));
        let voters = voters.map(raft_actor::NodeId);
        wait_until(TIMEOUT, "the new voters", || cluster.status(5).unwrap().members.voters == voters);
    }
}

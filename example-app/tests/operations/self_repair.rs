//! With `self_repair`, real processes heal lost disks and damaged files. The tests only start them again, as
//! a supervisor would, and run no command that changes anything.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use actix_web::rt::System;
use example_app::sharded::Store;
use raft_actor::{ClientConfig, GroupId, NodeId};
use raft_actor_client::{Operator, changes::MembersChange, connect_sharded, operator::ClusterEvent};
use raft_storage_file::{
    disk::RealDisk,
    internal::convert::{Direction, convert},
};

use super::{
    PROGRAM,
    harness::{Cluster, load::Load, wait_until},
};
use crate::{
    placement::{roles, through},
    sharded::{addresses, repeat, use_store},
};

const TIMEOUT: Duration = Duration::from_secs(90);
const PAUSE: Duration = Duration::from_millis(20);

fn start(nodes: usize, subcommand: &'static str, flags: &str) -> Cluster {
    let mut cluster = Cluster::new(PROGRAM, nodes);
    cluster.subcommand = subcommand;
    cluster.flags = flags.split_whitespace().map(str::to_owned).collect();
    cluster.nodes().for_each(|node| cluster.start(node));
    await_health(&cluster);
    cluster
}

pub(super) fn await_health(cluster: &Cluster) {
    repeat(cluster, "health --wait 60s");
}

pub(super) fn lose_disk(cluster: &mut Cluster, node: usize) {
    cluster.kill(node);
    fs::remove_dir_all(cluster.data(node)).unwrap();
    cluster.start(node);
}

fn last_file(directory: &Path, extension: &str) -> PathBuf {
    let files = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|file| file.extension().is_some_and(|it| it == extension)).max().unwrap()
}

fn used_blocks(file: &Path) -> usize {
    fs::read(file).unwrap().chunks(4096).rposition(|block| block != &[0; 4096][..block.len()]).unwrap_or(0)
}

/// Kills a node, and flips bits in its log, between entries that `write` adds. The memberships come before
/// those, and stay readable. Some frames have no entries, so this damages several blocks. Returns the file
/// with its new content.
fn damage_log(cluster: &mut Cluster, node: usize, log: &str, write: fn(&Cluster)) -> (PathBuf, Vec<u8>) {
    let directory = cluster.data(node).join(log).join("log");
    let (mut file, mut first) = (PathBuf::new(), 0);
    wait_until(TIMEOUT, "a longer log", || {
        // The log may have begun its next segment.
        let last = last_file(&directory, "seg");
        if last != file {
            (first, file) = (used_blocks(&last) + 5, last);
        }
        write(cluster);
        used_blocks(&file) >= first + 12
    });
    cluster.kill(node);
    let mut bytes = fs::read(&file).unwrap();
    (first..first + 3).for_each(|block| bytes[block * 4096 + 20] ^= 1);
    fs::write(&file, &bytes).unwrap();
    (file, bytes)
}

/// Restarts the node as a service manager would, if the others need long to elect a leader.
fn start_until_repaired(cluster: &mut Cluster, node: usize) {
    cluster.start(node);
    wait_until(TIMEOUT, "the repair", || {
        if let Some(status) = cluster.take_exit(node) {
            assert_eq!(status.code(), Some(75));
            cluster.start(node);
        }
        cluster.log(node).contains("self-repair: repaired the files")
    });
}

/// Each node loses its disk, and then gets a damaged segment in the directory `log`.
fn break_each_node(cluster: &mut Cluster, log: &str) {
    for node in cluster.nodes() {
        lose_disk(cluster, node);
        await_health(cluster);
        assert!(cluster.log(node).contains("self-repair: this node joins the cluster"));
    }
    for node in cluster.nodes() {
        damage_log(cluster, node, log, |_| ());
        start_until_repaired(cluster, node);
        await_health(cluster);
        await_repair_event(cluster, node, (log == "wal").then_some(GroupId(1)));
    }
}

/// Reads the streams of `raftctl watch` and of the dashboard from another node.
fn await_repair_event(cluster: &Cluster, node: usize, group: Option<GroupId>) {
    let address = cluster.address(node % 3 + 1);
    let action = format!("repairs its files at startup, because {}", cluster.data(node).display());
    let operator = group.into_iter().fold(Operator::new([address.clone()], TIMEOUT), Operator::with_group);
    let (expected, (found, result)) = (action.clone(), mpsc::channel());
    // The stream blocks until the next event, or until the cluster ends.
    thread::spawn(move || {
        let is_repair =
            |event| matches!(event, ClusterEvent::Change(it) if it.to_string().contains(&expected));
        found.send(operator.events().unwrap().any(is_repair))
    });
    assert_eq!(result.recv_timeout(TIMEOUT), Ok(true), "{action}");
    wait_until(TIMEOUT, "the repair in the dashboard", || {
        let page = cluster.agent.get(format!("http://{address}/raft/v1/events?words=true")).call();
        let Ok(page) = page else { return false };
        let lines = BufReader::new(page.into_body().into_reader()).lines().map_while(Result::ok);
        lines.take(1000).any(|line| line.contains(&format!("Node {node} {action}")))
    });
}

fn assert_needs_an_operator(cluster: &mut Cluster, node: usize, code: i32, reason: &str) {
    // With small values, the log would need hundreds of polls to grow.
    let write = |cluster: &Cluster| drop(cluster.put(1, "key", &"x".repeat(2000)));
    let (file, damaged) = damage_log(cluster, node, "raft", write);
    cluster.start(node);
    assert_eq!(cluster.wait_for_end(node, TIMEOUT), Ok(Some(code)));
    assert!(cluster.log(node).contains(reason), "{}", cluster.log(node));
    assert!(fs::read(file).unwrap() == damaged, "the files are unchanged");
}

#[test]
fn each_node_heals_under_load_and_no_write_is_lost() {
    let mut cluster = start(3, "serve", "");
    let load = Load::start(&addresses(&cluster), 3, PAUSE);
    load.wait_for_writes(50);
    break_each_node(&mut cluster, "raft");
    load.wait_for_writes(50);
    let record = load.stop();
    for node in cluster.nodes() {
        let audit = cluster.audit(node, &record);
        assert_eq!((&audit.lost, &audit.twice, &audit.invented), (&vec![], &vec![], &vec![]), "node {node}");
        assert_eq!(cluster.status(node).unwrap().members.voters.len(), 3);
    }
    assert_eq!(record.stale_reads, Vec::<String>::new());
    assert_needs_an_operator(&mut cluster, 3, 70, "the last attempt is less than a day old");
}

#[test]
fn each_sharded_node_heals_under_load_and_no_write_is_lost() {
    let (mut cluster, system) = (start(3, "serve-sharded", "--groups 2 --shards 4"), System::new());
    let before = roles(&cluster, 1);
    let config = ClientConfig::default().with_deadline(TIMEOUT);
    let client = system.block_on(connect_sharded::<Store>(addresses(&cluster), config)).unwrap();
    let (puts, applied) = thread::scope(|scope| {
        let faults = scope.spawn(|| break_each_node(&mut cluster, "wal"));
        system.block_on(use_store(client, 5 * PAUSE, || faults.is_finished()))
    });
    assert_eq!((applied, roles(&cluster, 1)), (puts, before));
}

#[test]
fn health_and_rebuild_leave_the_repair_to_the_cluster() {
    // With this timeout, the leader waits 12 seconds before it begins.
    let mut cluster = start(
        3,
        "serve-sharded",
        "--groups 1 --shards 4 --election-timeout-max-ms 6000 --request-timeout-ms 6000",
    );
    let before = roles(&cluster, 1);
    lose_disk(&mut cluster, 3);
    wait_until(TIMEOUT, "the advice", || {
        let report = Operator::new([cluster.address(1)], TIMEOUT).groups_health().ok().flatten();
        let advice = "Node 3 has lost its data. This heals by itself";
        report.is_some_and(|(_, health)| health.problems.iter().any(|it| it.message.starts_with(advice)))
    });
    assert!(repeat(&cluster, "shard rebuild 3").contains("there is nothing to do"));
    assert_eq!(roles(&cluster, 1), before, "the command has waited");
}

#[test]
fn a_node_that_replaces_a_voter_in_repair_gets_its_vote() {
    let mut cluster = Cluster::new(PROGRAM, 4);
    cluster.first_members = 3;
    cluster.nodes().for_each(|node| cluster.start(node));
    let ask = |command: &str| through(&cluster.address(1), command);
    wait_until(TIMEOUT, "health", || ask("health").is_ok());
    // This leaves node 3 as the first step of a repair does.
    wait_until(TIMEOUT, "the removal", || {
        ask("member remove 3").err().is_none_or(|(_, error)| error.contains("is not a member"))
    });
    let (address, operator) = (cluster.address(3), Operator::new([cluster.address(1)], TIMEOUT));
    cluster.kill(3);
    let change = MembersChange { voters: [(NodeId(3), address)].into(), ..MembersChange::default() };
    wait_until(TIMEOUT, "the addition", || operator.change_members(&change).is_ok());
    assert!(through(&cluster.address(1), "health").is_err());
    let refusal = through(&cluster.address(1), &format!("member replace 2 3 {}", cluster.address(3)));
    assert!(refusal.unwrap_err().1.contains("already awaits a vote"));
    through(&cluster.address(1), &format!("member replace 3 4 {}", cluster.address(4))).unwrap();
    assert_eq!(operator.cluster().unwrap().members.voters, [1, 2, 4].map(NodeId));
}

#[test]
fn a_damaged_snapshot_heals_after_the_log_was_compacted() {
    let mut cluster = start(3, "serve", "--trailing-entries 0");
    assert_eq!(cluster.put(1, "key", "value").0, 200);
    await_health(&cluster);
    repeat(&cluster, "snapshot");
    wait_until(TIMEOUT, "log compaction", || cluster.status(3).is_some_and(|it| it.first_index.0 > 3));
    cluster.kill(3);
    let file = last_file(&cluster.data(3).join("snapshots"), "snap");
    let mut bytes = fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(file, bytes).unwrap();
    start_until_repaired(&mut cluster, 3);
    await_health(&cluster);
    assert_eq!(cluster.get(3, "key").as_deref(), Some("value"));
}

#[test]
fn a_sharded_node_with_a_log_per_group_repairs_its_damage() {
    let mut cluster = start(3, "serve-sharded", "--groups 1 --shards 2");
    repeat(&cluster, "snapshot --group 0");
    let snapshots = cluster.data(3).join("group0/snapshots");
    assert!(cluster.signal(3, "TERM").success());
    convert(&(Arc::new(RealDisk) as _), &cluster.data(3), Direction::ToSeparate, true).unwrap();
    let file = last_file(&snapshots, "snap");
    let mut bytes = fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(file, bytes).unwrap();
    start_until_repaired(&mut cluster, 3);
    await_health(&cluster);
}

#[test]
fn damage_stays_untouched_if_the_other_voters_are_no_quorum() {
    for voters in [1, 2] {
        let mut cluster = start(voters, "serve", "");
        assert_needs_an_operator(&mut cluster, 1, 75, "no quorum of other voters");
    }
}

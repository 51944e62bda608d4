//! `raftctl health`, `/readyz` and the metrics tell the truth about real processes.

use std::{fs, net::TcpStream, path::Path, time::Duration};

use raft_actor::{ClusterId, NodeId};
use raft_actor_client::{ClientError, HttpClient, certificates::create_for};
use serde_json::{Value, json};

use crate::{
    PROGRAM,
    harness::{Cluster, wait_until},
    sharded::repeat,
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `raftctl` through one node, and returns its exit code and output.
pub(crate) fn raftctl(cluster: &Cluster, node: usize, command: &str) -> (u8, String) {
    let (line, mut out) = (format!("raftctl --node {} {command}", cluster.address(node)), Vec::new());
    let result = raftctl::commands::run(line.split(' ').map(Into::into), &mut out);
    (result.map_or_else(|failure| failure.exit_code(), |()| 0), String::from_utf8(out).unwrap())
}

#[track_caller]
fn wait_until_healthy(cluster: &Cluster) {
    let (code, output) = raftctl(cluster, 1, "health --wait 1m");
    assert_eq!(code, 0, "{output}");
}

/// Checks that `health` fails every time, until it has said `words`.
#[track_caller]
pub(crate) fn fails_with(cluster: &Cluster, node: usize, words: &str) {
    wait_until(TIMEOUT, words, || {
        let (code, output) = raftctl(cluster, node, "health");
        assert!(code == 10 && !output.contains("can lose"), "node {node} exits with {code}: {output}");
        output.contains(words)
    });
}

pub(crate) fn get(cluster: &Cluster, node: usize, path: &str) -> (u16, String) {
    let mut response = cluster.agent.get(format!("http://{}{path}", cluster.address(node))).call().unwrap();
    (response.status().as_u16(), response.body_mut().read_to_string().unwrap())
}

fn wait_for_metric(cluster: &Cluster, node: usize, sample: &str) {
    wait_until(TIMEOUT, sample, || get(cluster, node, "/metrics").1.lines().any(|it| it.starts_with(sample)));
}

fn wait_until_ready(cluster: &Cluster, node: usize) {
    wait_until(TIMEOUT, "readiness", || get(cluster, node, "/readyz").0 == 200);
}

fn start(cluster: &mut Cluster, node: usize) {
    cluster.start(node);
    wait_until(TIMEOUT, "the node to listen", || TcpStream::connect(cluster.address(node)).is_ok());
}

/// Starts `first` members, and `joining` nodes that wait. With `groups`, the cluster is sharded.
pub(crate) fn healthy(program: &Path, first: usize, joining: usize, groups: Option<u32>) -> Cluster {
    start_healthy(Cluster::new(program, first + joining), first, groups)
}

/// Returns nodes that have not started yet, and that leave each repair to the operator.
pub(crate) fn without_self_repair(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(PROGRAM, nodes);
    cluster.flags.push("--self-repair=false".to_owned());
    cluster
}

fn start_healthy(mut cluster: Cluster, first: usize, groups: Option<u32>) -> Cluster {
    cluster.first_members = first;
    cluster.flags.push("--segment-bytes=262144".to_owned());
    if let Some(groups) = groups {
        cluster.subcommand = "serve-sharded";
        cluster.flags.extend([format!("--groups={groups}"), "--shards=16".to_owned()]);
    }
    cluster.nodes().for_each(|node| start(&mut cluster, node));
    wait_until_healthy(&cluster);
    cluster
}

#[test]
fn health_fails_as_soon_as_a_follower_or_the_leader_is_gone() {
    let mut cluster = healthy(PROGRAM.as_ref(), 3, 0, None);
    for (signal, is_leader) in
        [("KILL", false), ("TERM", false), ("STOP", false), ("KILL", true), ("STOP", true)]
    {
        let leader = cluster.wait_for_leader(TIMEOUT);
        let gone = if is_leader { leader } else { leader % 3 + 1 };
        match signal {
            "STOP" => cluster.freeze(gone),
            _ => drop(cluster.signal(gone, signal)),
        }
        for asked in cluster.nodes().filter(|node| *node != gone) {
            fails_with(&cluster, asked, &format!("Node {gone} does not respond. Start it"));
        }
        cluster.kill(gone);
        cluster.start(gone);
        wait_until_healthy(&cluster);
    }
}

/// Follows "Rolling upgrade" in the book. The volume of the first follower is missing after its restart.
fn upgrade_without_a_volume(groups: Option<u32>) {
    let mut cluster = start_healthy(without_self_repair(3), 3, groups);
    let group = if groups.is_some() { " --group 0" } else { "" };
    wait_until(TIMEOUT, "node 1 to lead", || {
        raftctl(&cluster, 1, &format!("leader move 1{group}"));
        raftctl(&cluster, 1, &format!("health{group}")).1.starts_with("Node 1 leads.")
    });
    wait_until_healthy(&cluster);
    let volume = cluster.data(3).with_extension("unmounted");
    cluster.signal(3, "TERM");
    fs::rename(cluster.data(3), &volume).unwrap();
    start(&mut cluster, 3);
    let (code, output) = raftctl(&cluster, 1, "health --wait 3s");
    assert_eq!(code, 10, "the procedure must stop here: {output}");
    cluster.nodes().for_each(|asked| fails_with(&cluster, asked, "ode 3 is rejected"));
    assert_eq!(get(&cluster, 3, "/readyz").0, 503);
    wait_until_ready(&cluster, 2);
    match groups {
        Some(_) => drop(repeat(&cluster, r#"write {"put":{"key":"a","value":"b"}}"#)),
        None => wait_until(TIMEOUT, "a write", || cluster.put(2, "a", "b").0 == 200),
    }

    // With the volume, the upgrade continues.
    cluster.kill(3);
    fs::remove_dir_all(cluster.data(3)).unwrap();
    fs::rename(volume, cluster.data(3)).unwrap();
    cluster.start(3);
    for node in [2, 1] {
        let (code, output) = raftctl(&cluster, 3, "health --wait 1m");
        assert_eq!(code, 0, "{output}");
        cluster.signal(node, "TERM");
        cluster.start(node);
    }
    wait_until_healthy(&cluster);
}

#[test]
fn a_rolling_upgrade_stops_at_a_missing_volume() {
    upgrade_without_a_volume(None);
}

#[test]
fn a_rolling_upgrade_with_shards_stops_at_a_missing_volume() {
    upgrade_without_a_volume(Some(2));
}

#[test]
fn the_advice_for_a_wiped_node_and_a_lost_quorum_repairs_the_cluster() {
    for groups in [None, Some(2)] {
        let mut cluster = start_healthy(without_self_repair(4), 3, groups);
        cluster.kill(3);
        fs::remove_dir_all(cluster.data(3)).unwrap();
        start(&mut cluster, 3);
        fails_with(&cluster, 1, "Node 3 is rejected for an empty or wrong data directory. Check");
        wait_for_metric(&cluster, 3, r#"raft_problem{problem="rejected"} 1"#);
        wait_until(TIMEOUT, "a true status", || !raftctl(&cluster, 1, "status").1.contains("not respond"));
        cluster.kill(2);
        fails_with(&cluster, 1, "Start node 2 with its data.");
        cluster.start(2);
        fails_with(&cluster, 1, "`raftctl member replace 3 NEW_ID ADDRESS`");
        repeat(&cluster, &format!("member replace 3 4 {}", cluster.address(4)));
        wait_until_healthy(&cluster);
    }
}

#[test]
fn the_other_nodes_report_a_dead_data_group_and_stay_ready() {
    let mut cluster = healthy(PROGRAM.as_ref(), 1, 1, Some(1));
    repeat(&cluster, &format!("member add 2 {} --learner --group 0", cluster.address(2)));
    repeat(&cluster, "shard join 5 --members 2");
    wait_for_metric(&cluster, 1, "raft_cluster_healthy 1");
    cluster.kill(2);
    fails_with(&cluster, 1, "8 shards are unavailable.\nThere is no quorum in group 5. Start node 2 with");
    for sample in
        ["healthy 0", "writable 0", "groups_unavailable 1", "shards_unavailable 8", r#"node_up{peer="2"} 0"#]
    {
        wait_for_metric(&cluster, 1, &format!("raft_cluster_{sample}"));
    }
    wait_until_ready(&cluster, 1);
}

#[test]
fn a_restarted_node_is_ready_only_with_all_its_data_groups() {
    let mut cluster = healthy(PROGRAM.as_ref(), 1, 0, Some(16));
    cluster.restart();
    wait_until_ready(&cluster, 1);
    let metrics = get(&cluster, 1, "/metrics").1;
    assert!(metrics.contains(r#"raft_groups{state="working"} 17"#), "{metrics}");
}

#[test]
fn a_full_store_is_unhealthy_but_ready_and_a_corrupt_one_is_neither() {
    let mut cluster = Cluster::new(PROGRAM, 1);
    cluster.flags.push("--quota-backend-bytes=2000000".to_owned());
    cluster.start(1);
    wait_until_healthy(&cluster);
    wait_for_metric(&cluster, 1, "raft_disk_free_bytes ");
    assert!((0..20).any(|key| cluster.put(1, &key.to_string(), &"x".repeat(200_000)).0 == 429));
    let deactivate = r#"{"action":"DEACTIVATE","memberID":"1","alarm":"NOSPACE"}"#;
    fails_with(&cluster, 1, deactivate);
    assert_eq!(raftctl(&cluster, 1, "health --ignore-warnings").0, 10);
    wait_for_metric(&cluster, 1, r#"raft_alarm{alarm="store_full"} 1"#);
    wait_until_ready(&cluster, 1);
    cluster.post_text(1, "/v3/maintenance/alarm", deactivate);
    wait_until_healthy(&cluster);

    cluster.post(1, "/v3/maintenance/alarm", &json!({ "action": "ACTIVATE", "alarm": "CORRUPT" }));
    fails_with(&cluster, 1, "Alarm: store corrupt. Writes fail.");
    wait_until(TIMEOUT, "the alarm", || {
        get(&cluster, 1, "/readyz").1.starts_with("not ready: store_corrupt")
    });
    let client = HttpClient::new([cluster.address(1)], TIMEOUT);
    let error = client.write::<Value>("/v3/kv/put", &json!({ "key": "YQ==" })).unwrap_err();
    assert!(matches!(error, ClientError::Refused { .. }), "{error}");
}

#[test]
fn an_expiring_certificate_of_another_node_is_a_warning() {
    let (certs, mut cluster) = (tempfile::tempdir().unwrap(), Cluster::new(PROGRAM, 2));
    for (node, days) in [(2, 2), (1, 90)] {
        let nodes = [(NodeId(node as u64), Vec::new())].into();
        create_for(Duration::from_secs(days * 86_400), certs.path(), ClusterId(1), &nodes).unwrap();
        cluster.flags = vec![format!("--certs={}/node-{node}", certs.path().display())];
        cluster.start(node);
    }
    let health = format!("--certs {}/viewer health", certs.path().display());
    let (code, output) = raftctl(&cluster, 1, &format!("{health} --ignore-warnings --wait 1m"));
    assert!(code == 0 && output.contains("Node 2: The certificate expires within 2 days. Run"), "{output}");
    assert_eq!(raftctl(&cluster, 1, &health).0, 10);
}

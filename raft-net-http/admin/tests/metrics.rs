//! The metrics for Prometheus.

use std::collections::BTreeMap;

use raft_actor_admin::metrics::METRICS;

use crate::support::Nodes;

/// Returns the value of each sample, by its name with its labels. Checks that there is a description.
pub(crate) fn samples(nodes: &Nodes, id: usize) -> BTreeMap<String, f64> {
    let answer = nodes.send(id, "GET /metrics", "host: localhost\r\n", "");
    let (head, text) = answer.split_once("\r\n\r\n").expect("the answer has a head");
    assert!(head.contains("content-type: text/plain; version=0.0.4"), "{head}");
    for metric in METRICS {
        assert!(text.contains(&format!("# TYPE {} {}\n", metric.name, metric.kind())), "{text}");
    }
    let samples = text.lines().filter(|line| !line.starts_with('#'));
    let value = |line: &str| {
        let (name, value) = line.rsplit_once(' ')?;
        Some((name.to_owned(), value.parse().ok()?))
    };
    samples.map(|line| value(line).unwrap_or_else(|| panic!("{line:?} is not a sample"))).collect()
}

#[test]
fn every_node_reports_its_own_metrics() {
    let nodes = Nodes::start(3, 0);
    let leader = nodes.leader();
    let follower = leader % 3 + 1;
    let all = samples(&nodes, leader);
    let expected = [
        (
            format!("raft_info{{cluster=\"7\",node=\"{leader}\",version=\"{}\"}}", env!("CARGO_PKG_VERSION")),
            1.0,
        ),
        ("raft_role{role=\"leader\"}".to_owned(), 1.0),
        ("raft_role{role=\"follower\"}".to_owned(), 0.0),
        ("raft_has_leader".to_owned(), 1.0),
        ("raft_voters".to_owned(), 3.0),
        ("raft_failures_tolerated".to_owned(), 1.0),
        ("raft_refused_total{kind=\"write\"}".to_owned(), 0.0),
        (format!("raft_peer_link_up{{peer=\"{follower}\"}}"), 1.0),
        (format!("raft_peer_lag_entries{{peer=\"{follower}\"}}"), 0.0),
    ];
    for (name, value) in expected {
        assert_eq!(all.get(&name), Some(&value), "{name} in {all:#?}");
    }
    let count = all["raft_disk_flush_seconds_count"];
    assert!(count > 0.0 && all["raft_disk_flush_seconds_bucket{le=\"+Inf\"}"] == count, "{all:#?}");
    assert!(all.contains_key("raft_write_stage_seconds_sum{stage=\"commit\"}"), "{all:#?}");
    let all = samples(&nodes, follower);
    assert_eq!(all["raft_role{role=\"leader\"}"], 0.0);
    assert!(!all.contains_key("raft_failures_tolerated"), "only the leader knows this: {all:#?}");
}

#[test]
fn the_leader_reports_that_a_node_has_failed() {
    let mut nodes = Nodes::start(3, 0);
    let stopped = nodes.leader() % 3 + 1;
    nodes.stop(stopped);
    nodes.wait_until("the node to be missed", |cluster| !cluster.is_healthy);
    let all = samples(&nodes, nodes.leader());
    assert_eq!(all["raft_failures_tolerated"], 0.0);
    assert_eq!(all[&format!("raft_peer_link_up{{peer=\"{stopped}\"}}")], 0.0);
}

//! Traces of real processes.

use std::time::Duration;

use super::{PROGRAM, harness::Cluster, membership::run};

#[test]
fn the_traces_of_all_nodes_are_merged() {
    let mut cluster = Cluster::new(PROGRAM, 3);
    cluster.traced = true;
    for node in cluster.nodes() {
        cluster.start(node);
    }
    let leader = cluster.wait_for_leader(Duration::from_secs(20));
    assert_eq!(cluster.put(leader, "key", "value").0, 200);
    // A node is killed, restarts, and continues its trace in the same file.
    cluster.kill(leader);
    let next = cluster.wait_for_leader(Duration::from_secs(20));
    cluster.start(leader);
    cluster.wait_until_caught_up(leader, Duration::from_secs(10));
    for node in cluster.nodes() {
        assert_eq!(cluster.signal(node, "TERM").code(), Some(0));
    }
    let files: Vec<String> = cluster.nodes().map(|node| cluster.trace(node).display().to_string()).collect();
    let print = |flags: &[&str]| {
        let files = files.iter().map(String::as_str);
        run(&cluster, &["trace"].into_iter().chain(files).chain(flags.iter().copied()).collect::<Vec<_>>())
    };
    let text = print(&[]);
    assert!(text.contains("seconds  n1    n2    n3"), "there is a column for each node");
    let starts = text.lines().filter(|line| line.contains(&format!("n{leader} starts "))).count();
    assert_eq!(starts, 2, "the trace contains both runs of the node");
    assert!(text.contains(&format!("n{next} becomes leader@")));
    let json = print(&["--json"]);
    let times: Vec<u64> = json
        .lines()
        .map(|line| {
            serde_json::from_str::<serde_json::Value>(line).expect("each line is JSON")["at"]
                .as_u64()
                .expect("a time is a number")
        })
        .collect();
    assert!(times.is_sorted() && times.len() > 100);
}

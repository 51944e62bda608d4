//! Reads over HTTP that do not need a round of heartbeats.

use std::{thread, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use super::{
    PROGRAM,
    harness::{Cluster, agent, wait_until},
};

/// Reads `key` from a node, which may serve the read from its lease. Returns `None` if the node rejects the
/// read.
fn read_by_lease(address: &str, key: &str) -> Option<String> {
    let post = agent(Duration::from_secs(20)).post(format!("http://{address}/v3/kv/range"));
    let body = json!({ "key": STANDARD.encode(key) }).to_string();
    let mut answer = post.header("Raft-Consistency", "lease").send(body).ok()?;
    if answer.status().as_u16() != 200 {
        return None;
    }
    let answer: Value = answer.body_mut().read_json().expect("the response is JSON");
    let value = STANDARD.decode(answer["kvs"][0]["value"].as_str()?).expect("the value is base64");
    Some(String::from_utf8(value).expect("the values are text"))
}

#[test]
fn a_lease_read_returns_every_acknowledged_write() {
    let mut cluster = Cluster::new(PROGRAM, 3);
    cluster.flags = ["--lease-reads", "true"].map(str::to_owned).to_vec();
    cluster.nodes().for_each(|node| cluster.start(node));
    cluster.nodes().for_each(|node| cluster.wait_until_caught_up(node, Duration::from_secs(20)));
    for round in 0..20 {
        let value = round.to_string();
        assert_eq!(cluster.put(1 + round % 3, "key", &value).0, 200);
        for node in cluster.nodes() {
            assert_eq!(read_by_lease(&cluster.address(node), "key"), Some(value.clone()));
        }
    }
}

#[test]
fn a_leader_that_was_frozen_returns_no_stale_lease_reads() {
    let mut cluster = Cluster::new(PROGRAM, 3);
    cluster.flags = ["--lease-reads", "true"].map(str::to_owned).to_vec();
    cluster.nodes().for_each(|node| cluster.start(node));
    for round in 0..3 {
        let old = cluster.wait_for_leader(Duration::from_secs(20));
        let (before, after) = (format!("{round} before"), format!("{round} after"));
        assert_eq!(cluster.put(old, "key", &before).0, 200);
        assert_eq!(read_by_lease(&cluster.address(old), "key"), Some(before), "the leader has a lease");
        cluster.freeze(old);
        // The system accepts the connection, and the read waits until the process resumes.
        let address = cluster.address(old);
        let queued = thread::spawn(move || read_by_lease(&address, "key"));
        wait_until(Duration::from_secs(20), "another leader", || {
            cluster.leader().is_some_and(|leader| leader != old)
        });
        let new = cluster.leader().expect("there is a new leader");
        assert_eq!(cluster.put(new, "key", &after).0, 200);
        cluster.thaw(old);
        let answer = queued.join().expect("the read does not panic");
        assert!(answer.is_none() || answer == Some(after), "the answer is not stale: {answer:?}");
        cluster.wait_until_caught_up(old, Duration::from_secs(20));
    }
}

//! A removed node that still runs reports no outage, although the members reject its requests.

use std::time::Duration;

use crate::{
    PROGRAM,
    harness::{Cluster, wait_until},
    sharded::repeat,
};

#[test]
fn a_removed_node_says_so_and_names_the_members() {
    let cluster = Cluster::started(PROGRAM, 3);
    repeat(&cluster, "health");
    repeat(&cluster, "member remove 3");
    let members = format!("node 1 at {}, node 2 at {}.", cluster.address(1), cluster.address(2));
    wait_until(Duration::from_secs(60), "node 3 to name the members", || {
        let (line, mut out) = (format!("raftctl --node {} health", cluster.address(3)), Vec::new());
        let result = raftctl::commands::run(line.split(' ').map(Into::into), &mut out);
        let text = String::from_utf8(out).unwrap();
        let is_expected = text.starts_with("Node 3 was removed") && text.trim_end().ends_with(&members);
        result.is_err() && is_expected
    });
}

#[test]
fn a_node_that_has_missed_its_removal_refuses_writes() {
    let mut cluster = Cluster::started(PROGRAM, 3);
    repeat(&cluster, "health");
    assert_eq!(cluster.put(3, "key", "value").0, 200);
    cluster.signal(3, "TERM");
    repeat(&cluster, "member remove 3");
    cluster.restart();
    wait_until(Duration::from_secs(60), "node 3 to refuse", || {
        cluster.status(3).is_some()
            && cluster.put(3, "key", "value").1.to_string().contains("no longer a member")
    });
}

#[test]
fn a_drained_node_refuses_writes_as_not_done() {
    let cluster = crate::health::healthy(PROGRAM.as_ref(), 3, 0, Some(2));
    repeat(&cluster, "resize 2 --remove 3");
    let url = format!("http://{}/raft/v1/write", cluster.address(3));
    wait_until(Duration::from_secs(60), "node 3 to refuse", || {
        let put = serde_json::json!({ "put": { "key": "a", "value": "b" } });
        let body = cluster.agent.post(&url).send_json(put).unwrap().body_mut().read_to_string().unwrap();
        body.contains("no longer a member") && body.contains(r#""done":"no""#)
    });
}

//! Leaders that are killed while clients write.

use std::time::Duration;

use serde_json::{Value, json};

use super::{
    PROGRAM,
    harness::{Cluster, leaders::kill_leaders},
};

const TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn no_acknowledged_write_is_lost_or_applied_twice_when_a_leader_is_killed() {
    kill_leaders(PROGRAM, 1);
}

#[test]
fn a_write_that_is_repeated_after_the_leader_was_killed_is_applied_once() {
    let mut cluster = Cluster::started(PROGRAM, 3);
    let leader = cluster.wait_for_leader(TIMEOUT);
    let (_, opened) = cluster.post(leader, "/raft/session", &json!({}));
    let session = opened["session"].as_str().expect("the session is a string").to_owned();
    let write = |cluster: &Cluster, node: usize| {
        let request = cluster.agent.post(format!("http://{}/v3/kv/put", cluster.address(node)));
        let request = request.header("Raft-Session", &session).header("Raft-Sequence", "1");
        let mut answer =
            request.send_json(json!({ "key": "YQ==", "value": "MQ==" })).expect("the node responds");
        answer.body_mut().read_json::<Value>().expect("the response is JSON")["header"]["revision"].clone()
    };
    let revision = write(&cluster, leader);
    assert_eq!(cluster.put(leader, "another key", "value").0, 200);
    cluster.kill(leader);
    let next = cluster.wait_for_leader(TIMEOUT);
    assert_eq!(write(&cluster, next), revision);
    // Sessions also survive a restart of the whole cluster.
    cluster.start(leader);
    cluster.restart();
    cluster.wait_for_leader(TIMEOUT);
    assert_eq!(write(&cluster, leader), revision);
    let (_, answer) = cluster.post(next, "/v3/kv/range", &json!({ "key": "YQ==" }));
    assert_eq!(answer["kvs"][0]["version"], "1");
}

//! Retries of `write_once` that cross a rolling upgrade. The upgraded nodes run in this process.

use std::{process::Command, time::Duration};

use raft_harness::{Processes, http::agent, wait_for};
use raft_net_http::{
    run::EXIT_WITH_PARENT,
    settings::{DEFINITIONS, Sources},
};
use raft_service::{Service, Settings};

use super::{
    BASELINE, TIMEOUT,
    vouchers::{Vouchers, serve},
};

const USER: &str = "ada";

fn flags(nodes: &Processes, node: usize) -> [(&'static str, String); 5] {
    [
        ("node_id", node.to_string()),
        ("address", nodes.address(node)),
        ("members", nodes.members(3)),
        ("data", nodes.data(node).display().to_string()),
        ("insecure", "true".to_owned()),
    ]
}

async fn upgrade(nodes: &mut Processes, node: usize) -> Service<Vouchers> {
    assert!(nodes.signal(node, "TERM").success());
    let flags = flags(nodes, node).into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let mut values = Sources { flags, ..Sources::default() }.read(DEFINITIONS).unwrap();
    let settings = Settings::read(&mut values);
    assert!(values.finish().is_ok());
    let raft = Service::builder(Vouchers::default()).settings(settings).start().await.unwrap();
    tokio::spawn(serve(raft.clone()));
    raft
}

/// Returns the output, or `None` after `key_reused`. Retries while the node is unavailable.
fn issue(address: &str, scope: &str, key: usize) -> Option<usize> {
    wait_for(TIMEOUT, &format!("{address} to serve the key {key}"), || {
        let request = agent(Duration::from_secs(8)).post(format!("http://{address}/{scope}"));
        let request = request.header("authorization", format!("Bearer {USER}"));
        let mut response = request.header("idempotency-key", key.to_string()).send_json("gift").ok()?;
        let text = response.body_mut().read_to_string().ok()?;
        match response.status().as_u16() {
            200 => Some(Some(text.parse().expect("the output is a count"))),
            422 if text.contains("key_reused") => Some(None),
            503 | 504 => None,
            status => panic!("{address}: {status} {text}"),
        }
    })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs earlier releases; run `.ci/run upgrade`"]
async fn no_retry_of_write_once_applies_twice_in_any_scope_or_direction() {
    let mut nodes = Processes::new(3);
    for node in 1..=3 {
        let mut command = Command::new(BASELINE.program("vouchers"));
        command
            .args(flags(&nodes, node).map(|(name, value)| format!("--{}={value}", name.replace('_', "-"))));
        command.env(EXIT_WITH_PARENT, "1");
        nodes.spawn(node, command).expect("the program starts");
    }
    // Each write has a scope, and says whether the new release has received it. Its number is its key and its
    // output, so a retry that is applied changes the output of the next write.
    let (mut writes, mut upgraded) = (Vec::new(), Vec::new());
    for count in 0..=3 {
        if count > 0 {
            upgraded.push(upgrade(&mut nodes, count).await);
        }
        for (node, scope) in (1..=3).flat_map(|node| [(node, USER), (node, "backend")]) {
            writes.push((scope, node <= count));
            assert_eq!(issue(&nodes.address(node), scope, writes.len()), Some(writes.len()), "node {node}");
        }
        for (key, (scope, was_new)) in (1..).zip(&writes) {
            for node in 1..=3 {
                let expected = (*scope == USER || *was_new == (node <= count)).then_some(key);
                assert_eq!(
                    issue(&nodes.address(node), scope, key),
                    expected,
                    "{scope}, node {node} of {count}"
                );
            }
        }
    }
    assert_eq!(issue(&nodes.address(1), USER, 0), Some(writes.len() + 1));
    for raft in upgraded {
        _ = raft.node().shutdown().await;
    }
}

//! Provokes each exit code. The numbers are literals, so that a changed constant fails.

use std::{
    fs::{self, File},
    process::Command,
    time::Duration,
};

use serde_json::json;

use crate::{
    PROGRAM,
    harness::{Cluster, agent, wait_until},
};

const TIMEOUT: Duration = Duration::from_secs(60);

fn code(line: &str) -> Option<i32> {
    Command::new(PROGRAM).args(line.split(' ')).output().unwrap().status.code()
}

#[test]
fn success_is_0_a_rejection_1_and_a_corrupt_file_70() {
    let mut cluster = Cluster::started(PROGRAM, 1);
    let address = cluster.address(1);
    assert_eq!(code("--help"), Some(0));
    assert_eq!(code("--unknown"), Some(1));
    assert_eq!(code(&format!("check-config --node-id 1 --data d --members 1={address}")), Some(0));
    assert_eq!(code("check-config --node-id 0"), Some(1));
    assert_eq!(code("serve --node-id 0"), Some(1));
    assert_eq!(code(&format!("get missing --node {address}")), Some(0));
    assert_eq!(code(&format!("compact 99 --node {address}")), Some(1));
    assert_eq!(cluster.signal(1, "TERM").code(), Some(0));
    assert_eq!(code(&format!("get key --node {address}")), Some(1));

    fs::write(cluster.data(1).join("raft/META"), "damaged").unwrap();
    cluster.start(1);
    assert_eq!(cluster.wait_for_end(1, TIMEOUT), Ok(Some(70)));
}

#[test]
fn a_shutdown_that_times_out_is_75() {
    let mut cluster = Cluster::new(PROGRAM, 1);
    // The node blocks when its trace fills this pipe, which nobody reads.
    assert!(Command::new("mkfifo").arg(cluster.trace(1)).status().unwrap().success());
    let pipe = File::options().read(true).write(true).open(cluster.trace(1)).unwrap();
    cluster.traced = true;
    cluster.flags = vec!["--shutdown-timeout-ms=100".to_owned(), "--request-timeout-ms=600".to_owned()];
    cluster.start(1);
    cluster.wait_for_leader(TIMEOUT);
    let (agent, url) = (agent(Duration::from_secs(2)), format!("http://{}/v3/kv/put", cluster.address(1)));
    // A slow machine also causes timeouts, so `yes` makes sure that the pipe is full.
    let mut filler = Command::new("yes").stdout(pipe.try_clone().unwrap()).spawn().unwrap();
    wait_until(TIMEOUT, "the node to block", || {
        !agent.post(&url).send_json(json!({ "key": "YQ==" })).is_ok_and(|response| response.status() == 200)
    });
    filler.kill().and_then(|()| filler.wait()).unwrap();
    assert_eq!(cluster.signal(1, "TERM").code(), Some(75));
}

//! Log readers, signals, DNS, clients and restrictions of the system cannot stop a node unexpectedly.

mod clock;
mod connections;
mod files;
mod logs;
mod network;
mod next_start;
mod probes;
mod process_1;
mod sighup;
#[cfg(target_arch = "x86_64")]
mod system_calls;
mod threads;

use std::{path::PathBuf, time::Duration};

use serde_json::json;

use crate::harness::{Cluster, wait_until};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a cluster that elects a leader quickly. Its tests retry, so they survive further elections.
fn cluster(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(crate::PROGRAM, nodes);
    cluster.flags =
        vec!["--election-timeout-min-ms=400".to_owned(), "--election-timeout-max-ms=800".to_owned()];
    cluster
}

fn wait_for_write(cluster: &Cluster, node: usize) {
    let url = format!("http://{}/v3/kv/put", cluster.address(node));
    wait_until(TIMEOUT, "a write", || {
        cluster
            .agent
            .post(&url)
            .send_json(json!({ "key": "YQ==" }))
            .is_ok_and(|response| response.status() == 200)
    });
}

/// Creates a CA and the certificates of nodes 1 and 2 in a new directory, and returns it.
fn certificates(cluster: &Cluster, name: &str) -> PathBuf {
    let directory = cluster.data(1).with_file_name(name);
    let command = "raftctl certs new --cluster 1 --node 1=127.0.0.1 --node 2=127.0.0.1".split(' ');
    let command = command.chain([directory.to_str().unwrap()]).map(Into::into);
    raftctl::commands::run(command, &mut Vec::new()).unwrap();
    directory
}

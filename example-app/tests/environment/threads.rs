//! A lack of threads ends no node and no group for good.

use super::{TIMEOUT, cluster, wait_for_write};
use crate::{
    harness::{Cluster, shim::Shim, wait_until},
    health::raftctl,
    sharded::repeat,
};

const NO_WORKER: &str = "cannot start a worker thread";

fn start(subcommand: &'static str, flags: &[&str]) -> (Cluster, Shim) {
    let mut cluster = cluster(1);
    cluster.subcommand = subcommand;
    cluster.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
    let shim = Shim::install(&mut cluster, 1);
    cluster.start(1);
    repeat(&cluster, "health");
    (cluster, shim)
}

#[test]
fn a_node_without_a_thread_for_its_snapshot_asks_for_a_restart() {
    let (mut cluster, shim) = start("serve", &[]);
    wait_until(TIMEOUT, "the exit", || {
        // This leaves a worker thread, which takes the snapshot.
        shim.limit_threads(usize::from(u16::MAX));
        let _ =
            cluster.agent.post(format!("http://{}/v3/kv/put", cluster.address(1))).send(r#"{"key":"YQ=="}"#);
        shim.limit_threads(0);
        raftctl(&cluster, 1, "snapshot");
        cluster.take_exit(1).inspect(|status| assert_eq!(status.code(), Some(75))).is_some()
    });
}

#[test]
fn a_data_group_without_a_thread_for_its_snapshot_starts_again() {
    let (cluster, shim) = start("serve-sharded", &["--groups=1", "--shards=2"]);
    let url = format!("http://{}/raft/v1/write", cluster.address(1));
    let put =
        || cluster.agent.post(&url).send_json(serde_json::json!({ "put": { "key": "a", "value": "b" } }));
    wait_until(TIMEOUT, "the failure of the group", || {
        shim.limit_threads(usize::from(u16::MAX));
        put().unwrap();
        shim.limit_threads(0);
        raftctl(&cluster, 1, "snapshot --group 1");
        cluster.log(1).contains("cannot start a thread for")
    });
    wait_until(TIMEOUT, "another attempt", || {
        let log = cluster.log(1);
        log.contains("cannot start the group yet") || log.contains(NO_WORKER)
    });
    shim.allow_threads();
    wait_until(TIMEOUT, "a write", || put().unwrap().status() == 200);
}

#[test]
fn a_start_fails_or_continues_whichever_thread_it_lacks() {
    let (mut cluster, shim) = start("serve", &[]);
    for count in 0.. {
        cluster.kill(1);
        let earlier = cluster.log(1).len();
        shim.limit_threads(count);
        cluster.start(1);
        let (mut exit, mut is_ready) = (None, false);
        wait_until(TIMEOUT, "the end of the start", || {
            let log = cluster.log(1).split_off(earlier);
            (exit, is_ready) = (cluster.take_exit(1), log.contains("is ready at"));
            exit.is_some() || is_ready || log.contains(NO_WORKER)
        });
        shim.allow_threads();
        wait_until(TIMEOUT, "an exit or a response", || {
            exit = exit.or_else(|| cluster.take_exit(1));
            exit.is_some() || cluster.status(1).is_some_and(|status| status.failure.is_none())
        });
        assert_ne!(exit.and_then(|status| status.code()), Some(70), "with {count} threads");
        if exit.is_none() && is_ready {
            return wait_for_write(&cluster, 1);
        }
    }
}

//! The version gate, with real nodes of the last release before the baseline.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use raft_harness::wait_for;

use super::{Release, TIMEOUT};
use crate::{
    harness::{Cluster, wait_until},
    sharded::repeat,
};

const OLDER: Release = Release::Old("0.1.6");

const ADVICE: &str =
    "a release before 0.2.0; upgrade to 0.2.0 first, or stop all nodes and upgrade them together";

fn start(cluster: &mut Cluster, node: usize, release: Release) {
    cluster.program = release.program("example-app");
    cluster.start(node);
}

fn stop(cluster: &mut Cluster, node: usize) {
    assert!(cluster.signal(node, "TERM").success());
}

fn files_in(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    if path.is_file() {
        return [(path.to_owned(), fs::read(path).unwrap())].into();
    }
    fs::read_dir(path).unwrap().flat_map(|entry| files_in(&entry.unwrap().path())).collect()
}

/// Writes a key through node 1, once that node has a leader.
fn put(cluster: &Cluster, key: &str) {
    cluster.wait_until_caught_up(1, TIMEOUT);
    wait_until(TIMEOUT, "a write", || cluster.put(1, key, key).0 == 200);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run upgrade`"]
fn a_cluster_before_the_baseline_upgrades_only_by_a_full_stop() {
    let mut cluster = Cluster::started(OLDER.program("example-app"), 3);
    put(&cluster, "old");

    // A rolling upgrade ends at its first node, whose old program then starts again.
    stop(&mut cluster, 1);
    let files = files_in(&cluster.data(1));
    start(&mut cluster, 1, Release::New);
    assert_eq!(cluster.wait_for_end(1, TIMEOUT), Ok(Some(1)));
    assert!(cluster.log(1).contains(&format!("cannot start: nodes 2, 3 run {ADVICE}")));
    assert!(files_in(&cluster.data(1)) == files, "the new release has changed a file");
    start(&mut cluster, 1, OLDER);
    put(&cluster, "again");
    wait_until(TIMEOUT, "the old raftctl to find the cluster healthy", || {
        let mut health = Command::new(OLDER.program("raftctl"));
        health.args(["--node", &cluster.address(1), "health"]).output().unwrap().status.success()
    });

    // The operator forgets to replace the program of node 3. Even a restart beside that node succeeds.
    (1..=3).for_each(|node| stop(&mut cluster, node));
    start(&mut cluster, 3, OLDER);
    let before = wait_for(TIMEOUT, "the old node", || cluster.status(3));
    [1, 2].into_iter().for_each(|node| start(&mut cluster, node, Release::New));
    put(&cluster, "beside");
    stop(&mut cluster, 1);
    start(&mut cluster, 1, Release::New);
    put(&cluster, "restarted");
    wait_until(TIMEOUT, "the advice of health", || {
        let (line, mut out) = (format!("raftctl --node {} health", cluster.address(1)), Vec::new());
        let result = raftctl::commands::run(line.split(' ').map(Into::into), &mut out);
        let has_advice = str::from_utf8(&out).unwrap().contains(&format!("Node 3: It runs {ADVICE}"));
        has_advice && result.is_err_and(|it| it.exit_code() == 10)
    });
    // The old node has already logged that its peers are down, and logs no second cause.
    cluster.wait_for_log(1, &format!("rejected a link: node 3 runs {ADVICE}"));
    // Any Raft message would have told it the new term.
    let after = wait_for(TIMEOUT, "the old node", || cluster.status(3));
    assert!(wait_for(TIMEOUT, "the new node", || cluster.status(1)).term > before.term);
    assert_eq!((after.term, after.last_index, after.leader), (before.term, before.last_index, None));

    stop(&mut cluster, 3);
    start(&mut cluster, 3, Release::New);
    repeat(&cluster, "health --wait 60s");
    for (node, key) in (1..=3).flat_map(|node| ["old", "again", "beside", "restarted"].map(|it| (node, it))) {
        assert_eq!(cluster.get(node, key).as_deref(), Some(key), "node {node}");
    }
}

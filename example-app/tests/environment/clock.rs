//! A wrong wall clock is reported, and leaves no trace after its correction.

use std::{fs, time::UNIX_EPOCH};

use super::{TIMEOUT, cluster, wait_for_write};
use crate::{
    harness::{shim::Shim, wait_until},
    health::{get, raftctl},
    sharded::repeat,
};

#[test]
fn every_node_names_the_fast_clock_until_its_correction() {
    let mut cluster = cluster(3);
    let shim = Shim::install(&mut cluster, 1);
    shim.advance_clock();
    cluster.nodes().for_each(|node| cluster.start(node));
    for asked in [1, 2] {
        let (code, output) = raftctl(&cluster, asked, "health --wait 1m");
        assert!(code == 0 && output.contains("Node 1: The clock is 3"), "{output}");
        assert!(output.contains("s ahead of") && !output.contains("s behind"), "{output}");
    }
    let save = format!("backup save {}", cluster.path("a.backup").display());
    wait_until(TIMEOUT, "a backup", || raftctl(&cluster, 1, &save).0 == 0);
    shim.correct_clock();
    assert!(!raftctl(&cluster, 2, "health").1.contains("clock"));
    let metrics = get(&cluster, 1, "/metrics").1;
    let saved = metrics.lines().find_map(|line| line.strip_prefix("raft_backup_timestamp_seconds "));
    assert!(saved.unwrap().parse::<f64>().unwrap() <= UNIX_EPOCH.elapsed().unwrap().as_secs_f64() + 1.0);
}

#[test]
fn the_newest_backup_is_the_one_with_the_longest_log() {
    let mut cluster = cluster(1);
    cluster.start(1);
    wait_for_write(&cluster, 1);
    let share = cluster.path("share");
    fs::create_dir(&share).unwrap();
    for (year, index) in [(2021, 5), (2020, 9), (2999, 7)] {
        let file = share.join(format!("cluster1-{year}0101T000000Z-index{index}-node1.backup"));
        repeat(&cluster, &format!("backup save {}", file.display()));
    }
    cluster.kill(1);
    fs::remove_dir_all(cluster.data(1)).unwrap();
    cluster.flags.push(format!("--restore={}", share.display()));
    cluster.start(1);
    cluster.wait_for_log(1, "-index9-node1.backup");
    assert!(cluster.log(1).contains("to 2999-01-01T00:00:00Z, up to entry 9, with a future date"));
}

//! A node that is process 1 of a container receives only the signals that it handles.

use std::{fs, process::Command};

use raft_harness::{process::signal, wait_for};

use super::{TIMEOUT, cluster, wait_for_write};
use crate::harness::Cluster;

/// Starts node 1 in a PID namespace, and returns its process id outside, once it handles SIGTERM.
fn start_as_process_1(cluster: &mut Cluster) -> u32 {
    let unshare = "unshare --map-root-user --pid --fork --kill-child";
    cluster.under.insert(1, unshare.split(' ').map(str::to_owned).collect());
    cluster.start(1);
    let parent = cluster.process(1);
    wait_for(TIMEOUT, "a handler for signal 15", || {
        let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).ok()?;
        let node: u32 = children.trim().parse().ok()?;
        let status = fs::read_to_string(format!("/proc/{node}/status")).ok()?;
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"))?;
        (u64::from_str_radix(caught.trim(), 16).ok()? >> 14 & 1 == 1).then_some(node)
    })
}

#[test]
fn sigterm_stops_process_1_while_it_starts_and_later() {
    let mut cluster = cluster(1);
    // The start blocks until this pipe has a reader.
    assert!(Command::new("mkfifo").arg(cluster.trace(1)).status().unwrap().success());
    cluster.traced = true;
    signal(start_as_process_1(&mut cluster), "TERM").unwrap();
    assert_eq!(cluster.wait_for_end(1, TIMEOUT), Ok(Some(0)));
    assert!(cluster.log(1).contains("SIGTERM: stopped during the start"));

    cluster.traced = false;
    let node = start_as_process_1(&mut cluster);
    wait_for_write(&cluster, 1);
    signal(node, "TERM").unwrap();
    assert_eq!(cluster.wait_for_end(1, TIMEOUT), Ok(Some(0)));
    assert!(cluster.log(1).contains("SIGTERM: shutting down"));
}

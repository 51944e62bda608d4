//! Provokes each exit code. The numbers are literals, so that a changed constant fails.

use std::{fs, process::Command, time::Duration};

use crate::{PROGRAM, harness::Cluster};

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
    let check = format!("check-config --node-id 1 --data d --members 1={address}");
    assert_eq!([code(&format!("{check} --trust-loopback")), code(&check)], [Some(0), Some(1)]);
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
#[cfg(target_os = "linux")]
fn a_shutdown_that_times_out_is_75() {
    let mut cluster = Cluster::new(PROGRAM, 1);
    let shim = crate::harness::shim::Shim::install(&mut cluster, 1);
    cluster.flags = vec!["--shutdown-timeout-ms=100".to_owned(), "--request-timeout-ms=600".to_owned()];
    cluster.start(1);
    cluster.wait_for_leader(TIMEOUT);
    shim.block_actors(&cluster);
    assert_eq!(cluster.signal(1, "TERM").code(), Some(75));
}

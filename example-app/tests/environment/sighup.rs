//! SIGHUP reloads the credentials, and never ends a node.

use std::{fs, process::Command};

use raft_actor_client::{certificates::CallerRole, tokens};

use super::{TIMEOUT, certificates, cluster, wait_for_write};
use crate::harness::wait_until;

#[test]
fn sighup_ends_a_node_neither_while_it_starts_nor_later() {
    let mut cluster = cluster(1);
    // The start blocks until this pipe has a reader.
    assert!(Command::new("mkfifo").arg(cluster.trace(1)).status().unwrap().success());
    cluster.traced = true;
    cluster.start(1);
    wait_until(TIMEOUT, "a handler for signal 1", || {
        let status = fs::read_to_string(format!("/proc/{}/status", cluster.process(1))).unwrap();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
        u64::from_str_radix(caught.trim(), 16).unwrap() & 1 == 1
    });
    cluster.send_signal(1, "HUP");
    let _reader = fs::File::options().read(true).write(true).open(cluster.trace(1)).unwrap();
    wait_for_write(&cluster, 1);
    cluster.send_signal(1, "HUP");
    cluster.wait_for_log(1, "SIGHUP: no certificates or tokens are in use");
    wait_for_write(&cluster, 1);
    assert_eq!(cluster.signal(1, "TERM").code(), Some(0));
}

#[test]
fn sighup_reloads_the_certificates_and_the_tokens() {
    let mut cluster = cluster(1);
    let (old, new) = (certificates(&cluster, "old"), certificates(&cluster, "new"));
    let [(_, old_line), (token, new_line)] = [(); 2].map(|()| tokens::create(CallerRole::Viewer).unwrap());
    fs::write(old.join("tokens"), old_line).unwrap();
    cluster.flags.push(format!("--certs={}", old.join("node-1").display()));
    cluster.flags.push(format!("--tokens={}", old.join("tokens").display()));
    cluster.start(1);
    cluster.wait_for_log(1, "is ready");

    fs::write(old.join("tokens"), new_line).unwrap();
    fs::remove_dir_all(old.join("node-1")).unwrap();
    fs::rename(new.join("node-1"), old.join("node-1")).unwrap();
    cluster.send_signal(1, "HUP");
    wait_until(TIMEOUT, "a line for each credential", || cluster.log(1).matches("SIGHUP: ").count() == 2);
    let response = Command::new("curl")
        .args(["--silent", "--show-error", "--fail", "--noproxy", "*", "--oauth2-bearer", &token, "--cacert"])
        .arg(new.join("node-2/ca.pem"))
        .arg(format!("https://{}/raft/v1/status", cluster.address(1)))
        .output()
        .unwrap();
    assert!(response.status.success(), "{response:?}");
}

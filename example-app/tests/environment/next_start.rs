//! The service manager and health know whether a node starts.

use std::{fs, os::unix::net::UnixDatagram, process::Command};

use super::{TIMEOUT, certificates, cluster};
use crate::{
    PROGRAM,
    harness::wait_until,
    health::{get, raftctl},
};

#[test]
fn only_a_node_that_listens_notifies_the_service_manager() {
    let (mut cluster, mut message) = (cluster(3), [0; 64]);
    let path = cluster.path("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(TIMEOUT)).unwrap();
    cluster.variables.insert(1, vec![("NOTIFY_SOCKET", path.display().to_string())]);
    // The first node of a cluster must not wait for a quorum.
    cluster.start(1);
    let length = manager.recv(&mut message).unwrap();
    assert_eq!((&message[..length], get(&cluster, 1, "/livez").0), (&b"READY=1\n"[..], 200));
    assert!(!cluster.command(1).env("NOTIFY_SOCKET", path).output().unwrap().status.success());
    manager.set_nonblocking(true).unwrap();
    manager.recv(&mut message).unwrap_err();
}

#[test]
fn a_restarted_node_that_waits_for_a_leader_is_ready() {
    for groups in [None, Some(2)] {
        let (mut cluster, mut message) = (crate::health::healthy(PROGRAM.as_ref(), 2, 0, groups), [0; 64]);
        cluster.nodes().for_each(|node| cluster.kill(node));
        let manager = UnixDatagram::bind(cluster.path("notify")).unwrap();
        manager.set_read_timeout(Some(TIMEOUT)).unwrap();
        cluster.variables.insert(1, vec![("NOTIFY_SOCKET", cluster.path("notify").display().to_string())]);
        cluster.start(1);
        wait_until(TIMEOUT, "the notification", || {
            let length = manager.recv(&mut message).unwrap();
            message[..length] == *b"READY=1\n"
        });
    }
}

#[test]
fn health_fails_while_a_credential_would_prevent_the_next_start() {
    let mut cluster = cluster(1);
    let (certs, tokens) = (certificates(&cluster, "certs"), cluster.path("tokens"));
    fs::write(&tokens, "").unwrap();
    cluster
        .flags
        .extend([format!("--certs={}/node-1", certs.display()), format!("--tokens={}", tokens.display())]);
    cluster.start(1);
    let health = format!("--certs {}/viewer health", certs.display());
    for file in [certs.join("node-1/key.pem"), certs.join("node-1/ca.pem"), tokens] {
        assert_eq!(raftctl(&cluster, 1, &format!("{health} --wait 1m")).0, 0);
        let content = fs::read(&file).unwrap();
        fs::write(&file, "hunter2").unwrap();
        let (code, output) = raftctl(&cluster, 1, &health);
        assert!(code == 10 && output.contains("A restart would fail"), "{output}");
        assert!(output.contains(file.to_str().unwrap()) && !output.contains("hunter2"), "{output}");
        fs::write(&file, content).unwrap();
    }
}

#[test]
fn the_notices_follow_the_settings_file() {
    let mut cluster = cluster(1);
    let file = cluster.path("node.toml");
    fs::write(&file, "join = false").unwrap();
    // The flags of a first member would override `join` in the file.
    let mut command = Command::new(PROGRAM);
    command.args([
        "serve",
        "--node-id=1",
        "--trust-loopback",
        "--address",
        &cluster.address(1),
        "--members",
        &cluster.members(1),
    ]);
    command.arg("--data").arg(cluster.data(1)).arg("--config").arg(&file);
    cluster.spawn(1, command).unwrap();
    for (content, notice) in [
        ("join = false", Some("Node 1: `join` is off")),
        ("", None),
        ("join = true", None),
        ("join = true\nvoterz = 3", Some("voterz")),
        ("join = true\nvoters = 'many'", Some("could not restart")),
        ("join = true\ntrace = '/'", Some("could not restart")),
        ("join = true\nlog_cache_bytes_max = 9000000", None),
    ] {
        fs::write(&file, content).unwrap();
        let (code, output) = raftctl(&cluster, 1, "health --wait 1m");
        let is_right = notice.map_or(output.lines().count() == 1, |notice| output.contains(notice));
        assert!(code == 0 && is_right, "{content}: {output}");
    }
    fs::write(&file, "join = True").unwrap();
    let (code, output) = raftctl(&cluster, 1, "health");
    assert!(code == 10 && output.contains("A restart would fail") && !output.contains("is off"), "{output}");
}

#[test]
fn a_node_that_waits_because_of_join_logs_how_to_create_a_cluster() {
    for self_repair in [false, true] {
        let mut cluster = cluster(2);
        cluster.flags.extend(["--join".to_owned(), format!("--self-repair={self_repair}")]);
        cluster.start(1);
        cluster.wait_for_log(1, "create it with `raftctl init`");
    }
}

#[test]
fn a_start_logs_the_build_that_the_status_shows() {
    let mut cluster = cluster(1);
    cluster.start(1);
    cluster.wait_for_log(1, "is ready at");
    let status: serde_json::Value = serde_json::from_str(&get(&cluster, 1, "/raft/v1/cluster").1).unwrap();
    cluster.wait_for_log(1, &format!("build={}", status["health"]["builds"]["1"].as_str().unwrap()));
}

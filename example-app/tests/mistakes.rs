//! Mistakes of operators, and requests from web pages of other sites.

use std::{
    net::TcpListener,
    process::{Command, Stdio},
    time::Duration,
};

use raft_harness::http;

use super::{PROGRAM, harness::Cluster};

#[test]
fn all_mistakes_in_the_configuration_are_reported_at_once() {
    let mistakes = [
        "--node-id=0",
        "--members=1=nowhere",
        "--address=7001",
        "--heartbeat-interval-ms=1000",
        "--election-timeout-max-ms=200",
    ];
    for command in ["check-config", "serve"] {
        let arguments = [&[command, "--data=/nonexistent"], &mistakes[..]].concat();
        let output = Command::new(PROGRAM).args(arguments).output().expect("the program can start");
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1), "{error}");
        for setting in ["node_id", "members", "address", "heartbeat_interval", "election_timeout"] {
            assert!(error.contains(setting), "the error names {setting}: {error}");
        }
    }
}

#[test]
fn a_data_directory_in_use_or_of_another_node_is_rejected() {
    let mut cluster = Cluster::started(PROGRAM, 1);
    let second = |cluster: &Cluster, node_id: &str| {
        let mut command = cluster.command(1);
        command.args(["--log", "info", "--address", "127.0.0.1:0", "--node-id", node_id]);
        command.args(["--members", &format!("{node_id}=127.0.0.1:1")]);
        let process = command.stderr(Stdio::piped()).spawn().expect("the program can start");
        let output = process.wait_with_output().expect("the program exits");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (code, error) = second(&cluster, "1");
    assert_eq!(code, Some(1), "{error}");
    assert_eq!(cluster.put(1, "still", "here").0, 200);
    cluster.kill(1);
    let (code, error) = second(&cluster, "7");
    assert_eq!(code, Some(1), "{error}");
    assert!(error.contains("belongs to node 1"), "{error}");
}

#[test]
fn a_node_without_certificates_listens_only_on_its_own_machine() {
    let cluster = Cluster::new(PROGRAM, 1);
    let busy = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let busy = busy.local_addr().expect("the listener has an address").to_string();
    let start = |insecure, code| {
        let mut command = cluster.command(1);
        // The second address is in use, so the node can't start in either case.
        command.args(["--address", "0.0.0.0:0", "--peer-address", &busy, "--insecure", insecure]);
        command.arg("--trust-loopback");
        // Otherwise, the end of standard input could stop the node before it tries to listen.
        command.env_remove(raft_net_http::run::EXIT_WITH_PARENT);
        let output = command.stdin(Stdio::null()).output().expect("the program exits");
        assert_eq!(output.status.code(), Some(code));
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let error = start("false", 1);
    assert!(
        error.contains("other machines can reach 0.0.0.0:0, but this node has no certificate"),
        "{error}"
    );
    assert!(start("true", 75).contains(&format!("cannot listen on {busy}")));
}

#[test]
fn a_corrupt_log_is_reported_with_its_file_and_offset() {
    let mut cluster = Cluster::started(PROGRAM, 1);
    for number in 0..100 {
        cluster.put(1, &format!("key {number}"), "value");
    }
    assert!(cluster.signal(1, "TERM").success());
    let (file, offset) = flip_in_the_middle(&cluster);
    cluster.flags.push("--self-repair=false".to_owned());
    let process = cluster.command(1).stderr(Stdio::piped()).spawn().expect("the program can start");
    let output = process.wait_with_output().expect("the program exits");
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(70), "{error}");
    assert!(
        error.contains(&file) && error.contains("offset"),
        "the error names {file} and the offset, near {offset}: {error}"
    );
}

/// Flips one bit in the middle of the used part of the largest file. Returns the file and the offset.
fn flip_in_the_middle(cluster: &Cluster) -> (String, usize) {
    let mut files = Vec::new();
    let mut directories = vec![cluster.data(1)];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).expect("the directory exists").flatten() {
            let path = entry.path();
            if path.is_dir() {
                directories.push(path);
            } else {
                let bytes = std::fs::read(&path).expect("the file is readable");
                let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
                files.push((used, path, bytes));
            }
        }
    }
    let (used, path, mut bytes) = files.into_iter().max_by_key(|(used, ..)| *used).expect("there are files");
    bytes[used / 2] ^= 0x10;
    std::fs::write(&path, bytes).expect("the file is writable");
    (path.display().to_string(), used / 2)
}

#[test]
fn web_pages_of_other_sites_cannot_use_a_node() {
    let mut cluster = Cluster::new(PROGRAM, 1);
    cluster.flags = ["--client-addresses", "1=kv.example.org:7001"].map(str::to_owned).to_vec();
    cluster.start(1);
    cluster.wait_for_leader(Duration::from_secs(20));
    let ask = |headers: &str| http::send(cluster.address(1), "GET /raft/v1/status", headers, "");
    for headers in ["host: kv.example.org\r\n", "host: localhost\r\norigin: http://localhost\r\n"] {
        let answer = ask(headers);
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
    for headers in ["host: evil.example\r\n", "host: localhost\r\norigin: https://evil.example\r\n"] {
        let answer = ask(headers);
        assert!(answer.starts_with("HTTP/1.1 403"), "{answer}");
        assert!(answer.contains("evil.example") && answer.contains("client_addresses"), "{answer}");
    }
}

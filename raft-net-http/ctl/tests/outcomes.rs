//! A command that may have changed something exits with 4.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpListener,
    process::{Command, Stdio},
    thread,
};

use serde_json::{Value, json};

use crate::{run, support::Nodes};

/// Starts a server that sends these responses, one per connection, and then stops listening.
fn responding(responses: Vec<(u16, Value)>) -> String {
    let listener = TcpListener::bind(crate::ports::reserve()).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for (status, body) in responses {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            let head = stream.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty());
            let length = head.filter_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).last();
            stream.read_exact(&mut vec![0; length.unwrap_or(0)]).unwrap();
            let length = body.to_string().len();
            write!(stream.get_mut(), "HTTP/1.1 {status} x\r\ncontent-length: {length}\r\n\r\n{body}")
                .unwrap();
        }
    });
    address
}

fn error(status: u16, kind: &str, done: &str) -> (u16, Value) {
    (status, json!({ "error": kind, "message": kind, "done": done }))
}

pub(crate) fn exit_code(nodes: &str, command: &str) -> u8 {
    run(nodes, &Vec::from_iter(command.split(' '))).map_or_else(|failure| failure.exit_code(), |_| 0)
}

#[test]
fn a_write_is_refused_only_if_no_attempt_can_have_been_applied() {
    let opened = (200, json!({ "session": 1, "is_resumed": false, "cluster_id": 1 }));
    let refused = error(403, "forbidden", "no");
    for (first, code) in [
        (error(503, "unavailable", "no"), 1),
        (error(504, "unknown", "maybe"), 4),
        (error(410, "answer_gone", "yes"), 4),
        (error(409, "forgotten", "no"), 4),
        (error(410, "session_expired", "no"), 4),
    ] {
        let node = responding(vec![opened.clone(), first.clone(), refused.clone()]);
        assert_eq!(exit_code(&node, "write 1"), code, "{first:?}");
    }
}

#[test]
fn a_refusal_after_the_first_step_is_a_partial_change() {
    let nodes = Nodes::start(3, 0);
    run(&nodes.address(1), &["health", "--wait", "60s"]).unwrap();
    let group: Value = serde_json::from_str(&run(&nodes.address(1), &["status", "--json"]).unwrap()).unwrap();
    let (changed, refused) = ((200, group["members"].clone()), error(409, "conflict", "no"));
    let groups = json!({ "0": group, "1": group });
    let overview =
        json!({ "summary": "", "is_healthy": true, "group_count": 2, "nodes": {}, "groups": groups });
    let (several, single) = ([(200, overview), (404, Value::Null)], [(200, Value::Null), (200, group)]);
    let replace = format!("member replace 3 4 {}", crate::ports::reserve());
    for (start, command) in [
        (&several, "member priority 3 2"),
        (&several, "member remove 3"),
        (&several, &replace),
        (&single, &replace),
    ] {
        for (first, code) in [(&refused, 1), (&changed, 4)] {
            let node = responding([start.clone(), [first.clone(), refused.clone()]].concat());
            assert_eq!(exit_code(&node, command), code, "{command}");
        }
    }
}

#[test]
fn a_stopped_node_leaves_a_snapshot_partial_and_a_transfer_unknown() {
    let mut nodes = Nodes::start(3, 0);
    let leader = nodes.leader();
    nodes.stop(leader % 3 + 1);
    assert_eq!(exit_code(&nodes.address(leader), "snapshot"), 4);
    assert_eq!(exit_code(&nodes.address(leader), &format!("leader move {}", leader % 3 + 1)), 4);
}

#[test]
fn a_change_whose_result_cannot_be_printed_is_not_a_refusal() {
    let nodes = Nodes::start(1, 0);
    for (command, code) in [("member priority 1 2", 4), ("member priority 1 3 --json", 4), ("status", 1)] {
        let line = format!("raftctl --node {} {command}", nodes.address(1));
        let failure = raftctl::commands::run(line.split(' ').map(Into::into), &mut &mut [0; 0][..]);
        assert_eq!(failure.unwrap_err().exit_code(), code, "{command}");
    }
}

#[test]
fn certificates_that_were_partly_written_are_not_a_refusal() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("node-2"), "").unwrap();
    let arguments = [
        "raftctl",
        "certs",
        "new",
        "--cluster=1",
        "--node",
        "1=a",
        "--node",
        "2=b",
        directory.path().to_str().unwrap(),
    ];
    let failure = raftctl::commands::run(arguments.map(Into::into), &mut Vec::new()).unwrap_err();
    assert_eq!(failure.exit_code(), 4, "{failure}");
}

#[test]
fn member_add_prints_the_connection_error_until_the_node_is_removed() {
    let (nodes, unused) = (Nodes::start(1, 0), crate::ports::reserve().to_string());
    let mut add = Command::new(env!("CARGO_BIN_EXE_raftctl"));
    add.args(["--node", &nodes.address(1), "--json", "member", "add", "2", &unused]);
    let mut add = add.stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(add.stderr.take().unwrap()).lines().map(Result::unwrap);
    let printed = lines.find(|line| !line.contains("did not answer"));
    assert_eq!(exit_code(&nodes.address(1), "member remove 2"), 0);
    assert_eq!(add.wait().unwrap().code(), Some(4));
    assert!(printed.as_ref().is_some_and(|line| line.contains("nothing listens at")), "{printed:?}");
}

//! The routes of processes with several Raft groups.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
};

use actix_web::rt::System;
use raft_actor::{GroupId, Position, StateMachine};
use raft_actor_client::operator::ClusterEvent;

use crate::{
    metrics::samples,
    support::{CLUSTER, Nodes, Queue},
};

const HOST: &str = "host: localhost\r\n";

#[test]
fn a_request_names_its_group_even_if_the_node_runs_only_one() {
    let nodes = Nodes::start_groups(2, 0, &[&[1], &[2]]);
    for (path, header, status, words) in [
        ("backup", "", 400, "name one in the header raft-group"),
        ("backup", "raft-group: 2\r\n", 503, "node 1 does not run group 2"),
        ("status", "raft-group: first\r\n", 400, "the number of a group"),
        ("status", "raft-group: 1\r\n", 200, r#""leader":1"#),
        ("cluster", "raft-group: 2\r\n", 200, "Node 2 leads."),
        ("backup", "", 400, r#""reason":"group_required""#),
        ("cluster", "raft-group: 3\r\n", 409, r#""reason":"group_not_found""#),
        ("cluster", "raft-group: 3\r\n", 409, "runs group 3"),
    ] {
        let answer = nodes.send(1, &format!("GET /raft/v1/{path}"), &format!("{HOST}{header}"), "");
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")) && answer.contains(words), "{answer}");
    }
}

/// Returns the answer of node 1 to a request for its status, from node 2 with this release.
fn status_for_peer(nodes: &Nodes, release: &str) -> String {
    let mut stream = TcpStream::connect(nodes.address(1)).unwrap();
    let request = format!(
        "GET /raft/v1/request HTTP/1.1\r\n{HOST}connection: upgrade\r\nupgrade: websocket\r\n\
         sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
         raft-protocol-version: 1\r\nraft-cluster-id: {CLUSTER}\r\nraft-from-node: 2\r\nraft-to-node: 1\r\n\
         raft-release: {release}\r\nraft-request: \"status\"\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut reader = BufReader::new(stream);
    let head = Vec::from_iter((&mut reader).lines().map(Result::unwrap).take_while(|line| !line.is_empty()));
    assert!(head[0].starts_with("HTTP/1.1 101"), "{head:?}");
    // A text frame of at least 126 bytes has its length in two further bytes.
    let mut header = [0; 4];
    reader.read_exact(&mut header[..2]).unwrap();
    let length = if header[1] < 126 {
        header[1].into()
    } else {
        reader.read_exact(&mut header[2..]).unwrap();
        u16::from_be_bytes([header[2], header[3]])
    };
    std::io::read_to_string(reader.take(length.into())).unwrap()
}

#[test]
fn a_peer_gets_the_reason_of_an_error_as_a_value_unless_it_runs_0_2() {
    let nodes = Nodes::start_groups(2, 0, &[&[1, 2], &[1]]);
    let message = "this program has several Raft groups; name one in the header raft-group";
    let fields = format!(r#""error":"invalid","message":"{message}","done":"no""#);
    assert_eq!(status_for_peer(&nodes, "0.2.0"), format!(r#"{{"Err":{{{fields}}}}}"#));
    let with_reason = format!(r#"{{"Err":{{{fields},"reason":"group_required"}}}}"#);
    assert_eq!(status_for_peer(&nodes, "0.3.0"), with_reason);
}

#[test]
fn the_events_of_other_nodes_belong_to_the_same_group() {
    let nodes = Nodes::start_groups(2, 0, &[&[2], &[1, 2]]);
    let events = nodes.operator(1).with_group(GroupId(2)).events().unwrap();
    let voters = events.filter_map(|event| match event {
        ClusterEvent::Status(event) => Some(event.status.members.voters.len()),
        _ => None,
    });
    assert_eq!(voters.take(2).collect::<Vec<_>>(), [2, 2]);
}

#[test]
fn metrics_combine_the_groups_and_a_group_that_waits_to_be_added_raises_no_alarm() {
    let nodes = Nodes::start_groups(1, 0, &[&[1], &[1]]);
    nodes.run_group(1, 3, &[], Queue::default());
    assert!(nodes.send(1, "GET /readyz", HOST, "").ends_with("ok\n"));
    let all = samples(&nodes, 1);
    assert_eq!((all[r#"raft_role{role="leader"}"#], all["raft_has_leader"]), (2.0, 1.0));
    assert_eq!(all[r#"raft_groups{state="working"}"#], 2.0);
    assert_eq!(all[r#"raft_groups{state="not_member"}"#], 1.0);
    assert!(all["raft_disk_flush_seconds_count"] >= 2.0, "{all:#?}");
}

struct Panics;

impl StateMachine for Panics {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {
        panic!("this state machine has a bug");
    }
}

#[test]
fn one_failed_group_shows_in_the_health_checks_the_metrics_and_the_overview() {
    let nodes = Nodes::start_groups(1, 0, &[&[1]]);
    let node = nodes.run_group(1, 2, &[1], Panics);
    System::new()
        .block_on(async { assert!(node.write(()).await.is_err() && node.stopped().await.is_some()) });
    for path in ["GET /livez", "GET /readyz"] {
        let answer = nodes.send(1, path, HOST, "");
        assert!(answer.starts_with("HTTP/1.1 503") && answer.contains(": group 2: "), "{answer}");
    }
    let all = samples(&nodes, 1);
    assert_eq!((all[r#"raft_groups{state="failed"}"#], all["raft_has_leader"]), (1.0, 0.0));
    let summary = nodes.wait_for_groups(|overview| !overview.is_healthy).summary;
    assert_eq!(summary, "1 of 2 groups has no leader. In 1 group, node 1 has stopped after an error.");
}

#[test]
fn only_a_request_for_words_gets_the_overview_of_the_dashboard() {
    let nodes = Nodes::start_groups(2, 0, &[&[1], &[2]]);
    let get = |path: &str| nodes.send(1, &format!("GET {path}"), HOST, "");
    for query in ["", "?words=false", "?words=maybe", "?other=1"] {
        assert!(get(&format!("/raft/v1/groups{query}")).contains(r#""group_count":2"#), "{query}");
    }
    let response = get("/raft/v1/groups?words=true");
    let words: serde_json::Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
    let members = serde_json::json!([{ "id": 2, "role": "leader" }]);
    let second = serde_json::json!({
        "id": 2, "failures_tolerated": 0, "members": members, "shards": 0, "shown_by": 2,
    });
    assert_eq!((&words["groups"][1], &words["shards"]), (&second, &serde_json::Value::Null));
    assert!(get("/raft/").contains("overview.js") && get("/raft/?group=1").contains("page.js"));
}

#[test]
fn a_purge_covers_the_nodes_of_all_groups() {
    let mut nodes = Nodes::start_groups(3, 0, &[&[2], &[3]]);
    nodes.run_group(1, 0, &[1], Queue::default());
    nodes.wait_for_groups(|overview| overview.is_healthy && overview.group_count == 3);
    nodes.stop(3);
    let result = nodes.operator(1).purge().unwrap();
    // `MemoryLog` lacks `erase`, so the running nodes fail at their last step.
    let outcomes = result.failed.iter().map(|(node, reason)| (node.0, reason.contains("cannot erase")));
    assert_eq!(Vec::from_iter(outcomes), [(1, true), (2, true), (3, false)], "{result:?}");
}

//! The requests that each route accepts or rejects.

use raft_actor_client::{ClientError, Operator, changes::MembersChange};

use crate::support::{Nodes, PATIENCE};

const GUARDED: [&str; 13] = [
    "GET /raft/v1/groups?words=true",
    "GET /raft/v1/backup",
    "GET /raft/v1/backup/error",
    "GET /raft/v1/backup/skipped",
    "GET /metrics",
    "GET /raft/v1/cluster",
    "GET /raft/v1/status",
    "GET /raft/v1/events",
    "POST /raft/v1/members",
    "POST /raft/v1/compare",
    "POST /raft/v1/leader",
    "POST /raft/v1/snapshot",
    "POST /raft/v1/purge",
];

#[test]
fn other_machines_and_web_pages_get_no_data() {
    let nodes = Nodes::start(1, 0);
    let strangers = [
        "host: 10.0.0.1:7001\r\n",
        "host: evil.example\r\n",
        "host: localhost\r\norigin: http://evil.example\r\n",
        "host: localhost\r\nx-forwarded-for: 10.0.0.1\r\n",
    ];
    for headers in strangers {
        for route in GUARDED {
            let answer = nodes.send(1, route, headers, "");
            assert!(answer.starts_with("HTTP/1.1 403"), "{route} {headers}: {answer}");
        }
        for route in ["GET /livez", "GET /readyz", "GET /raft/", "GET /raft/page.js"] {
            let answer = nodes.send(1, route, headers, "");
            assert!(answer.starts_with("HTTP/1.1 200"), "{route} {headers}: {answer}");
        }
    }
    let answer = nodes.send(1, "GET /raft/v1/cluster", "host: localhost\r\n", "");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

#[test]
fn an_error_says_what_is_wrong_and_that_nothing_was_done() {
    let nodes = Nodes::start(1, 0);
    for (body, message) in [("{", "EOF"), (r#"{"colour": "red"}"#, "unknown field `colour`")] {
        let answer = nodes.send(1, "POST /raft/v1/members", "host: localhost\r\n", body);
        assert!(answer.starts_with("HTTP/1.1 400") && answer.contains(r#""error":"invalid""#), "{answer}");
        assert!(answer.contains(message) && answer.contains(r#""done":"no""#), "{answer}");
    }
    let answer = nodes.send(1, "GET /raft/v1/members", "host: localhost\r\n", "");
    assert!(answer.starts_with("HTTP/1.1 405"), "{answer}");
}

#[test]
fn with_tls_the_certificate_decides_what_a_caller_may_do() {
    let nodes = Nodes::start_with_tls(3);
    let refusal = |outcome: Result<_, ClientError>| match outcome.map(|_| ()) {
        Err(ClientError::Refused { message, .. }) => message,
        other => panic!("{other:?}"),
    };
    for (holder, words) in [("client", "the role client"), ("viewer", "the role viewer")] {
        let caller = nodes.caller(1, holder);
        assert!(caller.cluster().expect("the caller may look at the cluster").is_healthy);
        let message = refusal(caller.change_members(&MembersChange::default()).map(|_| ()));
        assert!(message.contains(words), "{message}");
        assert!(refusal(caller.move_leader(None).map(|_| ())).contains(words));
        assert!(refusal(caller.take_snapshots().map(|_| ())).contains(words));
        assert!(refusal(caller.backup(false).map(|_| ())).contains(words));
    }
    let anonymous =
        Operator::new([nodes.address(1)], PATIENCE).cluster().expect_err("it needs a certificate");
    assert!(
        anonymous.to_string().contains("if the nodes have certificates, you need one, too"),
        "{anonymous}"
    );
    // The certificate of a node is only for other nodes.
    let message = refusal(nodes.caller(1, "node-2").cluster().map(|_| ()));
    assert!(message.contains("the certificate has no role in cluster 7"), "{message}");

    let foreign = Nodes::start_with_tls(1);
    let operator = Operator::new([nodes.address(1)], PATIENCE);
    let operator = operator.with_certificates(&foreign.certificate("operator")).expect("the files exist");
    let error = operator.move_leader(None).expect_err("another authority has signed the certificate");
    assert!(matches!(error, ClientError::NoResponse { .. }), "nothing was sent: {error}");
    let plain = Nodes::start(1, 0);
    let operator = Operator::new([plain.address(1)], PATIENCE);
    let operator = operator.with_certificates(&nodes.certificate("operator")).expect("the files exist");
    let error = operator.cluster().expect_err("the node has no certificate");
    assert!(error.to_string().contains("does not use TLS"), "{error}");

    let leader = nodes.leader();
    let moved = nodes.operator(leader % 3 + 1).move_leader(None).expect("an operator may choose the leader");
    assert_ne!(moved.map(|node| node.0 as usize), Some(leader));
}

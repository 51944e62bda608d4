//! Exit codes and error messages.

use std::fs;

use raft_actor::NodeId;

use crate::{
    run,
    support::{Nodes, config},
};

/// Returns the exit code and the message of a command that must fail.
#[track_caller]
fn failure(nodes: &str, arguments: &[&str]) -> (u8, String) {
    let failure = run(nodes, arguments).expect_err("the command fails");
    (failure.exit_code(), failure.to_string())
}

#[test]
fn every_kind_of_failure_has_an_exit_code() {
    let (code, error) = failure("127.0.0.1:1", &["explode"]);
    assert!(code == 2 && error.contains("unrecognized subcommand"), "{error}");
    let unused = crate::ports::reserve().to_string();
    let (code, error) = failure(&unused, &["status"]);
    assert!(
        code == 3 && error.contains(&unused) && error.ends_with("name another one with --node"),
        "{error}"
    );
    let nodes = Nodes::start(1, 0);
    let (code, error) = failure(&nodes.address(1), &["member", "promote", "9"]);
    let expected = format!("{} refused: node 9 is not a member of the cluster", nodes.address(1));
    assert_eq!((code, error), (1, expected));
}

#[test]
fn a_command_needs_an_application_with_routes_for_it() {
    let nodes = Nodes::start(1, 0);
    let (code, error) = failure(&nodes.address(1), &["write", "2"]);
    assert!(code == 1 && error.contains("its program has no route for this request"), "{error}");
    let (code, error) = failure(&nodes.address(1), &["query", "{"]);
    assert!(code == 2 && error.contains("EOF while parsing"), "{error}");
}

#[test]
fn an_unhealthy_cluster_has_an_exit_code_of_its_own() {
    let mut nodes = Nodes::start(3, 0);
    let all = [1, 2, 3].map(|id| nodes.address(id)).join(",");
    let summary = run(&all, &["health"]).expect("the cluster is healthy");
    assert!(summary.ends_with("The cluster can lose one node.\n"), "{summary}");
    nodes.stop(1);
    nodes.wait_until("the node to be missed", |cluster| !cluster.is_healthy);
    assert_eq!(failure(&all, &["health", "--wait", "1s"]).0, 10);
}

#[test]
fn a_voter_stays_if_the_rest_could_not_commit_anything() {
    let mut nodes = Nodes::start(3, 0);
    let leader = nodes.leader();
    let (dead, alive) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    nodes.stop(dead);
    let silent = format!("Node {dead} does not respond.");
    nodes.wait_until("the node to be missed", |cluster| cluster.summary.contains(&silent));
    // The leader counts on a node for an election timeout after its last response.
    nodes.wait_until("the leader to miss it", |cluster| {
        let status = cluster.nodes[&NodeId(leader as u64)].status.as_ref();
        let peer = status.and_then(|status| status.peers.get(&NodeId(dead as u64)));
        let timeout = config().election_timeout_max.as_millis() as u64;
        peer.is_some_and(|peer| peer.last_contact_ms.is_none_or(|silence| silence > timeout))
    });
    for command in ["remove", "demote"] {
        let (code, error) = failure(&nodes.address(leader), &["member", command, &alive.to_string()]);
        assert!(code == 1 && error.contains("too few voters respond") && error.contains(&silent), "{error}");
        // The leader also checks this, but knows less.
        let (code, error) =
            failure(&nodes.address(leader), &["member", command, &alive.to_string(), "--force"]);
        assert!(code == 1 && !error.contains(&silent), "{error}");
    }
    let removed = run(&nodes.address(leader), &["member", "remove", &dead.to_string()]);
    assert!(removed.expect("the dead node can be removed").contains("was removed"));
}

#[test]
fn a_token_file_contains_only_a_token() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let file = directory.path().join("token");
    let path = file.to_str().expect("the path is text");
    for text in ["", "one two", "one\ntwo"] {
        fs::write(&file, text).expect("the file can be written");
        let (code, error) = failure("127.0.0.1:1", &["status", "--token-file", path]);
        assert!(code == 1 && error.contains("must contain only the token"), "{error}");
    }
    let (code, error) = failure("127.0.0.1:1", &["status", "--token-file", "missing"]);
    assert!(code == 1 && error.starts_with("missing: "), "{error}");
    let (code, error) = failure("", &["token", "new", "--role", "boss"]);
    assert!(code == 2 && error.contains("use operator, client or viewer"), "{error}");
}

#[test]
fn certs_new_says_when_the_ca_shortens_the_validity() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let path = directory.path().to_str().expect("the path is text");
    for (days, is_shortened) in [("3650", false), ("36500", true)] {
        let output = run("", &["certs", "new", path, "--cluster", "1", "--node", "1=a", "--days", days]);
        assert_eq!(
            output.expect("the command succeeds").contains("The CA expires in 3650 days"),
            is_shortened
        );
    }
}

#[test]
fn certs_new_creates_no_second_ca() {
    let directory = tempfile::tempdir().unwrap();
    let [certs, authority, safe, key] =
        ["certs", "certs/authority", "safe", "certs/operator/key.pem"].map(|it| directory.path().join(it));
    let command = ["certs", "new", certs.to_str().unwrap(), "--cluster", "1", "--node", "1=a"];
    run("", &command).unwrap();
    let before = fs::read(&key).unwrap();
    fs::rename(&authority, &safe).unwrap();
    let (code, error) = failure("", &command);
    assert!(code == 1 && error.contains("their CA is missing"), "{error}");
    assert!(!authority.exists() && fs::read(&key).unwrap() == before);
    fs::rename(&safe, &authority).unwrap();
    run("", &command).unwrap();
}

#[test]
fn certs_new_prints_json() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_str().unwrap();
    let output = run("", &["--json", "certs", "new", path, "--cluster", "1", "--node", "1=a"]).unwrap();
    let output: serde_json::Value = serde_json::from_str(&output).unwrap();
    assert_eq!(output["directories"][0], format!("{path}/node-1"));
    assert_eq!(output["authority"], format!("{path}/authority"));
}

#[test]
fn a_file_that_is_not_a_trace_is_rejected() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let file = directory.path().join("one.trace");
    fs::write(&file, "one\ntwo\n").expect("the file can be written");
    let (code, error) = failure("", &["trace", file.to_str().expect("the path is text")]);
    assert!(code == 1 && error.contains("trace 1, line 1: not a valid trace record"), "{error}");
    let (code, error) = failure("", &["trace", "missing.trace"]);
    assert!(code == 1 && error.contains("missing.trace: "), "{error}");
}

//! The forms in which people type addresses, lists and paths.

use std::process::Command;

use raft_actor::NodeId;

use crate::{ports::reserve, run, support::Nodes};

#[test]
fn addresses_can_be_urls_and_lists_have_any_separator() {
    let (nodes, unused) = (Nodes::start(1, 0), reserve());
    let list = format!("{unused}; HTTP://{}/ ,", nodes.address(1));
    run(&list, &["health", "--wait", "1m 30s"]).unwrap();
    run(&list, &["member", "add", "2", &format!("http://{unused}/\r"), "--learner"]).unwrap();
    assert_eq!(nodes.operator(1).cluster().unwrap().members.addresses[&NodeId(2)], unused.to_string());
}

#[test]
fn a_wrong_argument_is_refused_with_its_name_before_any_request() {
    let unused = reserve().to_string();
    let with_query = format!("{unused}?raft");
    for (node, line, code, words) in [
        (&with_query, "status", 2, "must not have a query"),
        (&unused, "member add 2 0.0.0.0:1", 1, "address: \"0.0.0.0:1\" is not the address of a member"),
        (&unused, "member move 2 https://127.0.0.1:1", 1, "needs the certificates"),
        (&unused, "member replace 1 2 127.0.0.1:0", 1, "port 0"),
        (&unused, "shard join 5 --members 4;5,4", 2, "--members: node 4 is named twice"),
        (&unused, "member priority '1' 1_000", 2, "it must be from 0 to 255"),
        (&unused, "backup show $HOME/backup", 2, "variable"),
    ] {
        let failure = run(node, &line.split(' ').collect::<Vec<_>>()).unwrap_err();
        assert!(failure.exit_code() == code && failure.to_string().contains(words), "{line}: {failure}");
    }
}

#[test]
fn blank_options_and_variables_are_not_set() {
    let nodes = Nodes::start(1, 0);
    let mut command = Command::new(env!("CARGO_BIN_EXE_raftctl"));
    command.envs([("RAFTCTL_CERTS", ""), ("RAFTCTL_TOKEN_FILE", " \r")]);
    command.env("RAFTCTL_NODE", format!("\"{0},{0}\"\r", nodes.address(1)));
    let output = command.args(["status", "--node", "", "--certs", ""]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn certs_new_takes_the_list_of_members() {
    let home = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_raftctl"));
    command.env("HOME", home.path()).current_dir(home.path());
    command.args(["certs", "new", "--cluster=1_000", "--node=1=https://db:1, 2=[::1]:2 3=::1", "~/certs"]);
    command.arg("--days=30d");
    assert!(command.output().unwrap().status.success());
    for node in 1..=3 {
        assert!(home.path().join(format!("certs/node-{node}")).is_dir());
    }
}

//! What a service does unless its program or its operator asks for something else.

use std::{env, fs::File, process::Command};

use raft_service::{Consistency, Service};

use crate::support::{Counters, FRAMEWORKS, Single, connect, exchange, settings, try_settings};

#[tokio::test(flavor = "multi_thread")]
async fn the_client_routes_are_closed_until_the_program_opens_them() {
    type Open = fn(Service<Counters>) -> Service<Counters>;
    let cases: [(Open, [u16; 3]); 4] = [
        (|raft| raft, [403, 403, 403]),
        (Service::with_queries, [403, 403, 200]),
        (|raft| raft.with_client_routes().with_queries(), [200, 200, 200]),
        (|raft| raft.with_queries().with_command_check(|_, _| Ok(())), [200, 200, 200]),
    ];
    for ((open, expected), framework) in cases.into_iter().zip(FRAMEWORKS.into_iter().cycle()) {
        let directory = tempfile::tempdir().unwrap();
        let builder = Service::builder(Counters::default());
        let raft = open(builder.settings(settings(directory.path(), &[])).start().await.unwrap());
        tokio::spawn(framework.serve(raft.clone()));
        let post = |(path, body): (&str, &str)| {
            let json = ["content-type: application/json"];
            exchange(connect(&raft.settings().address), &format!("POST {path}"), &json, body).status
        };
        let has_notice = || {
            let cluster = exchange(connect(&raft.settings().address), "GET /raft/v1/cluster", &[], "");
            cluster.body.contains("route_is_closed")
        };
        assert_eq!((post(("/add", "a")), has_notice()), (200, false));
        let write = ("/raft/v1/write", r#"{"type":"Add","key":"a","amount":1}"#);
        assert_eq!([write, ("/raft/v1/session", "{}"), ("/raft/v1/query", r#""a""#)].map(post), expected);
        assert_eq!(has_notice(), expected.contains(&403));
        raft.node().shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_does_not_contact_the_nodes_that_have_saved_its_backup() {
    let (node, directory) = (Single::start(&[]).await, tempfile::tempdir().unwrap());
    let file = directory.path().join("backup").display().to_string();
    let backup = node.raft.node().backup(Consistency::Linearizable).await.unwrap();
    backup.write_to(node.raft.settings().cluster_id, &mut File::create(&file).unwrap()).unwrap();
    let members = format!("1={},2=127.0.0.1:2", node.address);
    let drill = |cluster_id| {
        let own = [("node_id", "2"), ("cluster_id", cluster_id), ("members", &members), ("restore", &file)];
        try_settings(directory.path(), &[&own[..], &[("join", "auto"), ("drill", "true")]].concat())
    };
    assert!(drill("1").unwrap_err().contains("may name nodes of production"));
    assert!(!drill("2").unwrap().join);
}

#[test]
fn only_a_trial_creates_itself() {
    let directory = tempfile::tempdir().unwrap();
    let joins = |flags: &[(&str, &str)]| {
        try_settings(directory.path(), &[&[("join", "auto")], flags].concat()).unwrap().join
    };
    let three = ("members", "1=127.0.0.1:1,2=127.0.0.1:2,3=127.0.0.1:3");
    assert!(joins(&[]) && joins(&[("address", "localhost:1")]) && joins(&[("address", "[::1]:1")]));
    assert!(!joins(&[("members", "1=node1:1"), ("drill", "true")]));
    assert!(try_settings(directory.path(), &[("join", "auto"), ("drill", "true"), three]).is_err());
    assert!(joins(&[three]));
}

/// The variable belongs to the process, so each value needs a child.
#[test]
fn an_empty_node_waits_unless_the_variable_for_development_is_on() {
    if env::var_os("PRINT_JOIN").is_some() {
        let directory = tempfile::tempdir().unwrap();
        return println!("joins: {}", settings(directory.path(), &[("join", "auto")]).join);
    }
    for (value, joins) in [("0", true), ("false", true), ("", true), ("1", false)] {
        let mut child = Command::new(env::current_exe().unwrap());
        child.args(["--exact", "defaults::an_empty_node_waits_unless_the_variable_for_development_is_on"]);
        child.arg("--nocapture").env("PRINT_JOIN", "1").env("RAFT_DEVELOPMENT", value);
        let output = String::from_utf8(child.output().unwrap().stdout).unwrap();
        assert!(output.contains(&format!("joins: {joins}")), "{value:?}: {output}");
    }
}

#[test]
#[should_panic = "with_client_routes"]
fn a_default_for_a_removed_setting_names_the_upgrade_step() {
    let builder = Service::builder(Counters::default()).default_setting("packed_keys", "true");
    let _ = builder.default_setting("client_routes", "true");
}

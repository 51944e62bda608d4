//! Settings and addresses in the forms that templates and people produce.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt, process::Command, time::Duration};

use serde_json::json;

use super::{PROGRAM, harness::Cluster};

/// Returns the exit code and the error output.
fn run(command: &mut Command) -> (Option<i32>, String) {
    let output = command.output().unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

fn with_settings(subcommand: &str, cluster: &Cluster) -> Command {
    let mut command = Command::new(PROGRAM);
    command
        .args([subcommand, "--join=false", "--node-id=1", "--address", &cluster.address(1), "--data"])
        .arg(cluster.data(1));
    command.arg(format!("--members=1={}", cluster.address(1))).arg("--trust-loopback");
    command
}

#[test]
fn a_cluster_restarts_with_other_spellings_of_its_settings() {
    let mut cluster = Cluster::new(PROGRAM, 2);
    let [one, two] = [cluster.ports[0], cluster.ports[1]];
    let first = format!("--members=1=LocalHost:{one},2=127.0.0.1:{two}");
    let second = format!("--members=1=http://localhost:{one}/ 2=HTTP://127.0.0.1:{two};\r\n");
    for members in [first, second] {
        let others = ["--segment-bytes=1 MiB", "--log=Warning, raft_actor=INFO", "--config="];
        cluster.flags = others.into_iter().map(str::to_owned).chain([members]).collect();
        cluster.restart();
        cluster.wait_for_leader(Duration::from_secs(20));
        let nodes = format!("http://{}/ {};", cluster.address(1), cluster.address(2));
        let put = run(Command::new(PROGRAM).args(["put", "k", "v", "--certs=", "--node", &nodes]));
        assert_eq!(put, (Some(0), String::new()));
        let (_, list) = cluster.post(2, "/v3/cluster/member/list", &json!({}));
        assert_eq!(list["members"][1]["peerURLs"][0], format!("http://127.0.0.1:{two}"), "{list}");
    }
}

#[test]
fn every_member_route_reads_addresses_alike() {
    let cluster = Cluster::started(PROGRAM, 1);
    let routes = |id: u64, address: &str| {
        [
            ("/v3/cluster/member/add", json!({ "ID": id, "peerURLs": [address], "isLearner": true })),
            ("/raft/v1/members", json!({ "learners": { id.to_string(): address } })),
        ]
    };
    for wrong in ["0.0.0.0:1", "127.0.0.1:0", "https://127.0.0.1:1", "http://127.0.0.1:1/raft"] {
        for (path, body) in routes(2, wrong) {
            assert_eq!(cluster.post(1, path, &body).0, 400, "{path} {body}");
        }
    }
    for route in 0..2 {
        let port = crate::ports::reserve().port();
        let (path, body) = &routes(route as u64 + 2, &format!(" HTTP://LocalHost:{port}/"))[route];
        crate::harness::wait_until(Duration::from_secs(20), path, || cluster.post(1, path, body).0 == 200);
        let (_, list) = cluster.post(1, "/v3/cluster/member/list", &json!({}));
        assert_eq!(list["members"][route + 1]["peerURLs"][0], format!("http://LocalHost:{port}"));
        let (path, body) = &routes(9, &format!("localhost:{port}"))[0];
        assert_eq!(cluster.post(1, path, body).1["message"], "etcdserver: Peer URLs already exists");
    }
}

#[test]
fn check_config_refuses_with_the_words_of_serve() {
    let mut cluster = Cluster::started(PROGRAM, 1);
    assert_eq!(run(&mut with_settings("check-config", &cluster)), (Some(0), String::new()));
    cluster.kill(1);
    let file = tempfile::NamedTempFile::new().unwrap();
    let tokens = format!("--tokens={}", file.path().display());
    for flag in ["--address=0.0.0.0:0", "--cluster-id=2", &tokens] {
        let trust = format!("--trust-loopback={}", flag != tokens);
        let [check, serve] =
            ["check-config", "serve"].map(|it| run(with_settings(it, &cluster).args([flag, &trust])));
        let (_, cause) = check.1.lines().last().unwrap().split_once(": ").unwrap();
        assert!(check.0 == Some(1) && serve.0 == Some(1) && serve.1.contains(cause), "{check:?} {serve:?}");
    }
}

#[test]
fn check_config_needs_the_backup_until_the_node_has_data() {
    let mut cluster = Cluster::new(PROGRAM, 1);
    let backup = cluster.data(1).with_file_name("store");
    std::fs::write(backup.with_extension("20240101"), "").unwrap();
    let with_backup =
        |command, cluster: &Cluster| run(with_settings(command, cluster).arg("--restore").arg(&backup));
    // A start can succeed later, if the file or a leader appears.
    for (command, expected) in [("check-config", 1), ("serve", 75), ("check-config", 1)] {
        let (code, error) = with_backup(command, &cluster);
        assert!(code == Some(expected) && error.contains("backup"), "{command}: {error}");
    }
    cluster.start(1);
    cluster.wait_for_leader(Duration::from_secs(20));
    assert_eq!(with_backup("check-config", &cluster), (Some(0), String::new()));
}

#[test]
fn the_error_names_the_setting_that_opens_the_data_of_cluster_0() {
    let mut cluster = Cluster::new(PROGRAM, 1);
    cluster.flags = vec!["--cluster-id=0".to_owned()];
    cluster.start(1);
    cluster.wait_for_leader(Duration::from_secs(20));
    assert_eq!(cluster.put(1, "a", "1").0, 200);
    cluster.kill(1);
    let (code, error) = run(with_settings("serve", &cluster).env("RAFT_CLUSTER_ID", ""));
    assert!(code == Some(1) && error.contains("set `cluster_id = 0`"), "{error}");
    cluster.start(1);
    cluster.wait_for_leader(Duration::from_secs(20));
    assert_eq!(cluster.get(1, "a").as_deref(), Some("1"));
}

#[test]
fn only_the_variables_of_settings_must_be_text() {
    let (cluster, bytes) = (Cluster::new(PROGRAM, 1), OsStr::from_bytes(b"caf\xe9"));
    let mut command = with_settings("check-config", &cluster);
    command.env(bytes, "1").env("RAFT_OTHER", bytes).env("RAFT_PORT", "tcp://10.0.0.1:1").env("RAFT_LOG", "");
    assert_eq!(run(&mut command), (Some(0), String::new()));
    let (code, error) = run(command.env("RAFT_TRACE", bytes));
    assert!(code == Some(1) && error.contains("trace: ") && error.contains("UTF-8"), "{error}");
}

#[test]
fn blank_variables_leave_the_tokens_on_and_the_fault_route_off() {
    let mut cluster = Cluster::new(PROGRAM, 1);
    let blank = ["env", "RAFT_TOKENS=", "RAFT_DEVELOPMENT=", "RAFT_HTTP_WORKERS="];
    cluster.under.insert(1, blank.map(str::to_owned).to_vec());
    cluster.restart();
    assert_eq!(cluster.post(1, "/raft/v1/fault", &json!({ "node": 1, "kind": "kill" })).0, 404);

    let (tokens, file) = (cluster.data(1).with_file_name("tokens"), cluster.data(1).with_file_name("toml"));
    let mut printed = Vec::new();
    let words = ["raftctl", "token", "new", "--role", "operator"];
    raftctl::commands::run(words.map(Into::into), &mut printed).unwrap();
    std::fs::write(&tokens, String::from_utf8(printed).unwrap().lines().last().unwrap()).unwrap();
    std::fs::write(&file, format!("tokens = '{}'", tokens.display())).unwrap();
    cluster.flags = vec![format!("--config={}", file.display())];
    cluster.restart();
    assert_eq!(cluster.put(1, "k", "v").0, 401);
}

//! What reaches the terminal, a pipe, or a script that reads JSON.

use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};

use crate::{
    mock::{ESCAPES, always, assert_printable, send, serve},
    run,
    support::Nodes,
};

fn raftctl(node: &str, command: &str) -> Command {
    let mut raftctl = Command::new(env!("CARGO_BIN_EXE_raftctl"));
    raftctl.args(["--node", node]).args(command.split(' '));
    raftctl
}

fn closed_pipe() -> Stdio {
    std::io::pipe().unwrap().1.into()
}

#[test]
fn the_text_of_a_server_stays_text() {
    let nodes = Nodes::start(1, 0);
    let mut cluster: Value =
        serde_json::from_str(&run(&nodes.address(1), &["status", "--json"]).unwrap()).unwrap();
    let text = format!("{ESCAPES}\nforged");
    cluster["summary"] = json!(text);
    cluster["members"]["addresses"]["1"] = json!(text);
    cluster["nodes"]["1"]["status"]["failure"] = json!(text);
    cluster["health"]["framework_versions"]["1"] = json!(text);
    cluster["health"]["problems"] = json!([{ "name": "x", "nodes": [], "message": text }]);
    let snapshots = json!({ "taken": {}, "failed": { "1": text } });
    let event = json!({ "sequence": 1, "time": 1, "node": 1, "change": { "stopped": { "failure": text } } });
    let (node, is_first) = (cluster.to_string(), std::sync::atomic::AtomicBool::new(true));
    let node = serve(move |request, stream| match request.split([' ', '?']).nth(1).unwrap() {
        "/raft/v1/cluster" => send(stream, "200 OK", &node),
        "/raft/v1/snapshot" => send(stream, "200 OK", &snapshots.to_string()),
        "/raft/v1/query" => send(stream, "200 OK\r\nraft-from-node: 1", &json!(text).to_string()),
        "/raft/v1/events" if is_first.swap(false, std::sync::atomic::Ordering::SeqCst) => {
            send(stream, "200 OK", &format!("event: change\ndata: {event}\n\n"));
        }
        _ => send(stream, "403 x", &text),
    });
    for command in ["status", "status --json", "health", "snapshot", "query 1", "watch", "leader move"] {
        let Output { stdout, stderr, .. } = raftctl(&node, command).output().unwrap();
        let printed = String::from_utf8([stdout, stderr].concat()).unwrap();
        assert_printable(&printed);
        assert!(printed.contains(r"a\u001b[2J") && !printed.contains("\nforged"), "{command}: {printed}");
    }
    let answer: String = serde_json::from_str(&run(&node, &["query", "1"]).unwrap()).unwrap();
    assert_eq!(answer, format!("{ESCAPES}\nforged"), "JSON keeps its value");
}

#[test]
fn an_error_is_json_if_the_output_is() {
    let error = |status: &str, done| always(status, &json!({ "message": "x", "done": done }).to_string());
    let unused = crate::ports::reserve().to_string();
    for (node, command, kind, code) in [
        (&unused, "--json explode", "usage", 2),
        (&unused, "member add x --json", "usage", 2),
        (&unused, "--json", "usage", 2),
        (&unused, "status --json", "no_response", 3),
        (&unused, "backup show missing --json", "refused", 1),
        (&error("409 x", "no"), "leader move --json", "refused", 1),
        (&error("504 x", "maybe"), "leader move --json", "unknown", 4),
        (&error("410 x", "yes"), "leader move --json", "applied", 4),
    ] {
        let Output { status, stdout, stderr } = raftctl(node, command).output().unwrap();
        let error: Value = serde_json::from_slice(&stderr).unwrap();
        assert_eq!((status.code(), &error["error"], stdout), (Some(code), &json!(kind), vec![]), "{command}");
        assert!(error["message"].as_str().is_some_and(|message| !message.is_empty()), "{error}");
    }
    let help = raftctl(&unused, "--json --help").output().unwrap();
    assert!(help.status.success() && help.stdout.starts_with(b"Observe"));
}

#[test]
fn a_closed_pipe_is_no_panic_and_hides_no_failure() {
    let nodes = Nodes::start(3, 0);
    run(&nodes.address(1), &["health", "--wait", "60s"]).unwrap();
    let partial = always("200 OK", r#"{"taken":{},"failed":{"1":"lost"}}"#);
    let demote = format!("member demote {}", nodes.leader() % 3 + 1);
    for (node, command, code) in [
        (&nodes.address(1), "completions bash", 0),
        (&nodes.address(1), "completions fish", 0),
        (&nodes.address(1), "status", 0),
        (&nodes.address(1), "watch", 0),
        (&nodes.address(1), &demote, 0),
        (&partial, "snapshot", 4),
    ] {
        let status = raftctl(node, command).stdout(closed_pipe()).stderr(closed_pipe()).status().unwrap();
        assert_eq!(status.code(), Some(code), "{command}");
    }
}

#[test]
fn escaping_leaves_the_completion_scripts_unchanged() {
    for shell in <clap_complete::Shell as clap::ValueEnum>::value_variants() {
        let mut script = Vec::new();
        clap_complete::generate(*shell, &mut raftctl::commands::command_line(), "raftctl", &mut script);
        assert!(
            run("127.0.0.1:1", &["completions", &shell.to_string()]).unwrap().as_bytes() == script,
            "{shell}"
        );
    }
}

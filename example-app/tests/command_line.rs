//! The commands for clients tell the truth about a server that is not a healthy node.

use std::process::Command;

use raft_harness::mock::{ESCAPES, always, assert_printable, proxies};
use serde_json::{Value, json};

use super::PROGRAM;

/// Returns the exit code, standard output and standard error.
fn run(node: &str, command: &str) -> (Option<i32>, String, String) {
    let output = Command::new(PROGRAM).args(command.split(' ')).args(["--node", node]).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn a_proxy_is_never_a_success() {
    for proxy in proxies() {
        for (commands, kind) in
            [(&["put a 1", "del a", "compact 1"][..], "unknown"), (&["get a"], "no_response")]
        {
            for command in commands {
                let (code, output, error) = run(&proxy, &format!("{command} --json"));
                let error: Value = serde_json::from_str(&error).unwrap();
                assert_eq!(
                    (code, output.as_str(), &error["error"]),
                    (Some(1), "", &json!(kind)),
                    "{command}"
                );
            }
        }
    }
}

#[test]
fn a_usage_error_is_json_if_the_output_is() {
    let (code, _, error) = run("127.0.0.1:1", "compact x --json");
    assert_eq!((code, &serde_json::from_str::<Value>(&error).unwrap()["error"]), (Some(1), &json!("usage")));
}

#[test]
fn the_text_of_a_server_stays_text() {
    let success = json!({ "header": { "revision": ESCAPES }, "kvs": [{ "version": ESCAPES }] });
    for node in [always("200 OK", &success.to_string()), always("400 x", ESCAPES)] {
        for command in ["put a 1", "get a", "get a --json"] {
            let (_, output, error) = run(&node, command);
            let printed = output + &error;
            assert_printable(&printed);
            assert!(printed.contains(r"\u001b[2J"), "{printed}");
        }
    }
}

#[test]
fn a_closed_pipe_changes_no_exit_code() {
    let pipe = || std::io::pipe().unwrap().1;
    for (node, code) in [(always("200 OK", r#"{"header":{"revision":"1"}}"#), 0), (always("400 x", ""), 1)] {
        let status =
            Command::new(PROGRAM).args(["get", "a", "--node", &node]).stdout(pipe()).stderr(pipe()).status();
        assert_eq!(status.unwrap().code(), Some(code));
    }
}

//! The clients tell the truth about proxies, unknown names and frozen nodes.

use std::{
    io::{ErrorKind, Read, Write},
    net::TcpStream,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use raft_actor::ClientConfig;
use raft_actor_client::{ClientError, HttpClient, Operator, connect};
use serde_json::{Value, json};

use crate::{
    mock::{ESCAPES, always, assert_printable, proxies, send, serve},
    outcomes::exit_code,
    support::{Nodes, PATIENCE, Queue},
};

/// Sends nothing until the client closes the connection.
fn freeze(stream: &mut TcpStream) {
    let _ = stream.read(&mut [0]);
}

#[test]
fn a_proxy_is_never_a_success() {
    let (nodes, directory) = (Nodes::start(1, 0), tempfile::tempdir().unwrap());
    let save = format!("backup save {}", directory.path().join("backup").display());
    for proxy in proxies() {
        for command in ["status", "health", "query 1", "write 1", "compare", "shard list", "watch", &save] {
            assert_eq!(exit_code(&proxy, command), 3, "{command}");
        }
        // The proxy may have forwarded the request, so the command must not try the next address.
        let both = format!("{proxy},{}", nodes.address(1));
        for command in ["leader move", "snapshot", "shard balance", "member priority 1 2"] {
            assert_eq!(exit_code(&both, command), 4, "{command}");
        }
        assert_eq!(exit_code(&both, "status"), 0);
        let error = Operator::new([proxy], PATIENCE).cluster().unwrap_err().to_string();
        assert!(error.contains("proxy") && !error.contains("secret"), "{error}");
    }
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    assert_eq!(exit_code(&always("200 OK", "<html>"), "watch"), 1);
}

#[actix_web::test]
async fn the_async_client_accepts_no_proxy_and_no_escape_codes() {
    let error = json!({ "error": "invalid", "message": ESCAPES, "done": "no" });
    for server in proxies().into_iter().chain([always("400 x", &error.to_string())]) {
        let config = ClientConfig::default().with_deadline(PATIENCE);
        let Err(error) = connect::<Queue>([server], config).await else { panic!("a session was opened") };
        assert!(matches!(error, raft_actor::error::ClientError::Refused(_)), "{error}");
        assert_printable(&error.to_string());
    }
}

#[test]
fn a_route_of_the_application_may_return_nothing() {
    for head in ["200 OK", "204 No Content"] {
        HttpClient::new([always(head, "")], PATIENCE).write::<()>("/jobs", &1).unwrap();
    }
}

#[test]
fn a_route_of_the_application_may_return_text_but_no_html() {
    let client = |head, body| HttpClient::new([always(head, body)], PATIENCE);
    client("200 OK", "ok").get::<()>("/readyz").unwrap();
    client("200 OK", "ok").write::<()>("/jobs", &1).unwrap();
    client("200 OK", "ok").get::<()>("/raft/v1/status").unwrap_err();
    client("200 OK\r\ncontent-type: application/json", "{").get::<()>("/jobs").unwrap_err();
    for (head, body) in [("200 OK\r\ncontent-type: Text/HTML", "Log in"), ("200 OK", "\n<!DOCTYPE html>")] {
        assert!(matches!(client(head, body).write::<()>("/jobs", &1), Err(ClientError::Unknown { .. })));
    }
}

#[test]
fn a_write_that_was_not_sent_goes_to_the_next_node() {
    // The label is too long for DNS, so the lookup fails without a query.
    let unknown = format!("{}.invalid:7001", "a".repeat(64));
    let write = |nodes: &[&str]| HttpClient::new(nodes, PATIENCE).write::<Value>("/jobs", &1);
    assert_eq!(write(&[&unknown, &always("200 OK", "7")]).unwrap(), 7);
    assert!(matches!(write(&[&unknown]), Err(ClientError::NoResponse { .. })));
    let closes = serve(|_, _| {});
    assert!(matches!(write(&[&closes, &always("200 OK", "7")]), Err(ClientError::Unknown { .. })));
}

#[test]
fn a_change_passes_over_a_frozen_node() {
    let (nodes, frozen) = (Nodes::start(1, 0), serve(|_, stream| freeze(stream)));
    assert_eq!(exit_code(&format!("{frozen},{}", nodes.address(1)), "member priority 1 2"), 0);
}

#[test]
fn a_node_that_is_late_for_its_probe_still_gets_the_request() {
    let late = serve(|request, stream| match request.contains("/livez") {
        true => freeze(stream),
        false => send(stream, "200 OK", r#"{"leader":2}"#),
    });
    Operator::new([late, crate::ports::reserve().to_string()], PATIENCE).move_leader(None).unwrap();
}

#[test]
fn raftctl_waits_for_a_node_with_a_long_request_timeout() {
    let node = serve(|request, stream| {
        if !request.contains("/livez") {
            thread::sleep(Duration::from_secs(11));
        }
        send(stream, "200 OK\r\nraft-from-node: 1", "7");
    });
    assert_eq!(exit_code(&node, "query 1"), 0);
}

#[test]
fn raftctl_waits_for_a_long_move_that_raises_no_alarm() {
    let (nodes, first) = Nodes::start_sharded();
    let groups: Value = HttpClient::new([nodes.address(1)], PATIENCE).get("/raft/v1/groups").unwrap();
    let settled = json!(actix_web::rt::System::new().block_on(first.map()).unwrap());
    let mut moving = settled.clone();
    moving["shards"][0]["moving_to"] = 2.into();
    let has_asked = AtomicBool::new(false);
    let node = serve(move |request, stream| {
        let body = match request.split(' ').take(2).collect::<Vec<_>>()[..] {
            ["GET", "/raft/v1/groups"] => {
                has_asked.store(true, Ordering::Relaxed);
                &groups
            }
            ["GET", _] if has_asked.load(Ordering::Relaxed) => &settled,
            ["GET", _] => &moving,
            _ => &Value::Null,
        };
        send(stream, "200 OK", &body.to_string());
    });
    assert_eq!(exit_code(&node, "shard move 0 2"), 0);
}

#[test]
fn a_stream_fails_if_its_node_freezes() {
    let node = serve(|request, stream| {
        if !request.contains("/livez") {
            send(stream, "200 OK", "data: 1\n");
        }
        freeze(stream);
    });
    let timeout = Duration::from_secs(2);
    let (operator, http) = (Operator::new([&node], timeout), HttpClient::new([&node], timeout));
    let error_of = |stream: &mut dyn Read| stream.read_to_end(&mut Vec::new()).unwrap_err().kind();
    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(operator.events().unwrap().count(), 1));
        scope.spawn(|| assert_eq!(error_of(&mut operator.backup(false).unwrap()), ErrorKind::TimedOut));
        assert_eq!(error_of(&mut http.get_stream("/jobs").unwrap()), ErrorKind::TimedOut);
    });
}

#[test]
fn a_long_request_fails_if_its_probe_fails() {
    let node = serve(|request, stream| {
        if !request.contains("/livez") {
            freeze(stream);
        }
    });
    let operator = Operator::new([&node], Duration::from_secs(600));
    thread::scope(|scope| {
        let errors = [
            scope.spawn(|| operator.take_snapshots().err()),
            scope.spawn(|| operator.compare().err()),
            scope.spawn(|| operator.events().err()),
            scope.spawn(|| operator.backup(false).err()),
        ];
        for (number, error) in errors.map(|it| it.join().unwrap().unwrap()).into_iter().enumerate() {
            // The stream of events also has a limit for silence, which can expire first.
            let is_silent = number == 2 && error.to_string().contains("the node has sent nothing");
            assert!(is_silent || error.to_string().contains("the node has stopped responding"), "{error}");
            assert_eq!(matches!(error, ClientError::Unknown { .. }), number == 0, "{error}");
        }
    });
}

#[test]
fn a_quiet_backup_continues_while_its_node_responds() {
    let (probed, probes) = mpsc::channel();
    let probes = Mutex::new(probes);
    let node = serve(move |request, stream| {
        if request.contains("/livez") {
            let _ = probed.send(());
            return send(stream, "404 x", "");
        }
        send(stream, "200 OK", "first");
        // Five probes take longer than the timeout.
        assert_eq!(probes.lock().unwrap().iter().take(5).count(), 5);
        stream.write_all(b", last").unwrap();
    });
    let backup = Operator::new([node], Duration::from_secs(3)).backup(false).unwrap();
    assert_eq!(std::io::read_to_string(backup).unwrap(), "first, last");
}

#[test]
fn a_backup_survives_a_failed_probe() {
    let (probed, probes) = mpsc::channel();
    let (probes, has_failed) = (Mutex::new(probes), AtomicBool::new(false));
    let node = serve(move |request, stream| {
        if !request.contains("/livez") {
            send(stream, "200 OK", "first");
            probes.lock().unwrap().recv().unwrap();
            stream.write_all(b", last").unwrap();
        } else if has_failed.swap(true, Ordering::SeqCst) {
            send(stream, "200 OK", "");
            let _ = probed.send(());
        }
    });
    let backup = Operator::new([node], Duration::from_secs(3)).backup(false).unwrap();
    assert_eq!(std::io::read_to_string(backup).unwrap(), "first, last");
}

#[test]
fn an_error_contains_no_escape_codes() {
    for body in [json!({ "message": ESCAPES }).to_string(), ESCAPES.repeat(1000)] {
        let error = Operator::new([always("403 x", &body)], PATIENCE).cluster().unwrap_err().to_string();
        assert_printable(&error);
        assert!(error.contains(r"a\u001b[2J") && error.len() < 1000, "{error}");
    }
}

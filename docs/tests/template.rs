//! What the template promises about its callers and its webhook.

use std::{
    io::Write,
    net::{TcpListener, TcpStream},
    process::Command,
    time::Duration,
};

use raft_harness::{
    Processes,
    any_program::raftctl,
    http::{read_until, send},
    mock, wait_for,
};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(90);
const ADA: &str = "authorization: Bearer ada-secret\r\n";
const BOB: &str = "authorization: bearer bob-secret\r\n";
const HOLD: &str = r#"{"type":"hold","seat":"A1","seconds":600}"#;
const CONFIRM: &str = r#"{"type":"confirm","seat":"A1"}"#;
const SEAT: &str = r#"{"type":"seat","seat":"A1"}"#;

fn template(nodes: &Processes, users: &str, webhook: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_template"));
    command.envs([("RAFT_API_USERS", users), ("RAFT_WEBHOOK", webhook), ("NO_PROXY", "127.0.0.1")]);
    // That flag would raise a notice.
    let flags = nodes.node_flags(1, 1).into_iter().filter(|flag| flag != "--join=false");
    command.args(flags).arg("--insecure");
    command
}

fn start(webhook: &str) -> Processes {
    let mut nodes = Processes::new(1);
    nodes.spawn(1, template(&nodes, "ada=ada-secret,bob=bob-secret", webhook)).unwrap();
    wait_for(TIMEOUT, "the cluster", || raftctl(&nodes.address(1), &["init"]).ok());
    raftctl(&nodes.address(1), &["health", "--wait", "1m"]).unwrap();
    nodes
}

/// Returns the status and the body, with a space between them.
fn call(nodes: &Processes, request: &str, headers: &str, body: &str) -> String {
    let response = send(
        nodes.address(1),
        request,
        &format!("host: localhost\r\ncontent-type: application/json\r\n{headers}"),
        body,
    );
    format!("{} {}", &response[9..12], response.split_once("\r\n\r\n").unwrap().1.trim_end())
}

fn write(nodes: &Processes, login: &str, key: &str, command: &str) -> String {
    call(nodes, "POST /raft/v1/write", &format!("{login}idempotency-key: {key}\r\n"), command)
}

fn query(nodes: &Processes, login: &str, query: &str) -> String {
    call(nodes, "POST /raft/v1/query", login, query)
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "expected {parts:?} in {text}");
}

#[test]
fn no_client_bypasses_the_checks_or_names_another_user() {
    let nodes = start("stderr");
    assert_eq!(write(&nodes, ADA, "1", HOLD), r#"200 {"type":"held"}"#);
    for value in ["", "Bearer ", "Bearer ada", "Basic ada-secret"] {
        for login in ["", &format!("authorization: {value}\r\n")] {
            assert_has(&write(&nodes, login, "2", CONFIRM), &["401 ", "unauthenticated"]);
            assert_has(&query(&nodes, login, SEAT), &["401 ", "unauthenticated"]);
        }
    }
    assert_has(&call(&nodes, "POST /raft/v1/write", ADA, CONFIRM), &["400 ", "Idempotency-Key"]);
    assert_has(&write(&nodes, ADA, "1", CONFIRM), &["422 "]);
    assert_has(&write(&nodes, ADA, "2", &HOLD.replace("A1", "")), &["400 ", "1 to 16 bytes"]);
    assert_has(&query(&nodes, ADA, &SEAT.replace("A1", "")), &["400 ", "1 to 16 bytes"]);
    for after in ["?", "null"] {
        assert_has(
            &query(&nodes, ADA, &format!(r#"{{"type":"mine","after":"{after}"}}"#)),
            &["400 ", "cursor"],
        );
    }
    assert_eq!(write(&nodes, BOB, "1", CONFIRM), r#"200 {"type":"not_held"}"#);
    assert_eq!(query(&nodes, BOB, SEAT), r#"200 {"type":"taken"}"#);

    for (route, field, inner) in [("write", "command", CONFIRM), ("query", "query", SEAT)] {
        let wrapped = format!(r#"{{"user":"ada","{field}":{inner}}}"#);
        for body in [&wrapped, &inner.replace('{', r#"{"user":"ada","#)] {
            let headers = format!("{BOB}idempotency-key: 2\r\n");
            assert_has(&call(&nodes, &format!("POST /raft/v1/{route}"), &headers, body), &["400 "]);
        }
    }
    assert_eq!(query(&nodes, ADA, SEAT), r#"200 {"type":"yours","ticket":null}"#);
    let cluster: Value = serde_json::from_str(&call(&nodes, "GET /raft/v1/cluster", "", "")[4..]).unwrap();
    let problems = cluster["health"]["problems"].as_array().unwrap();
    assert!(problems.is_empty(), "{problems:?}");
    assert!(!nodes.log(1).contains("notice"), "{}", nodes.log(1));
}

#[test]
fn the_document_describes_requests_without_a_user() {
    let nodes = start("stderr");
    assert_eq!(call(&nodes, "HEAD /raft/v1/openapi.json", "", ""), "200 ");
    let document = call(&nodes, "GET /raft/v1/openapi.json", "", "");
    assert_has(&document, &["schemas/CommandHold\"", "schemas/QuerySeat\""]);
    assert!(!document.to_lowercase().contains("user"), "{document}");
}

#[test]
fn the_feed_shows_each_user_only_their_own_events() {
    let nodes = start("stderr");
    for (login, seat) in [(BOB, "B1"), (ADA, "A1")] {
        write(&nodes, login, "1", &HOLD.replace("A1", seat));
        write(&nodes, login, "2", &CONFIRM.replace("A1", seat));
    }
    assert_has(&call(&nodes, "GET /events?after=0", "", ""), &["401 "]);
    let mut stream = TcpStream::connect(nodes.address(1)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(stream, "GET /events?after=0 HTTP/1.1\r\nhost: localhost\r\n{ADA}\r\n").unwrap();
    assert!(!read_until(&mut stream, r#""seat":"A1","user":"ada"}"#).contains("bob"));
}

/// Accepts the delivery of the first sale, and returns its connection and its key.
fn accept_sale(receiver: &TcpListener) -> (TcpStream, String) {
    let (mut stream, _) = wait_for(TIMEOUT, "a delivery", || receiver.accept().ok());
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let request = read_until(&mut stream, r#"{"type":"sold","ticket":1,"seat":"A1","user":"ada"}"#);
    assert_has(&request, &["POST /secret?secret ", "content-type: application/json", "user-agent: "]);
    let key = request.lines().find_map(|line| line.strip_prefix("idempotency-key: ")).unwrap();
    (stream, key.to_owned())
}

#[test]
fn the_webhook_gets_an_event_again_after_a_failure_and_no_error_shows_its_url() {
    let redirect = Some("302 Found\r\nlocation: /secret");
    for (failure, cause) in [(None, "error sending request: "), (redirect, "status 302")] {
        let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
        receiver.set_nonblocking(true).unwrap();
        let nodes = start(&format!("http://user:secret@{}/secret?secret", receiver.local_addr().unwrap()));
        write(&nodes, ADA, "1", HOLD);
        write(&nodes, ADA, "2", CONFIRM);
        let key = wait_for(TIMEOUT, "the cause in the log", || {
            let (mut stream, key) = accept_sale(&receiver);
            failure.into_iter().for_each(|head| mock::send(&mut stream, head, ""));
            nodes.log(1).contains(cause).then_some(key)
        });
        let shown = nodes.log(1) + &call(&nodes, "GET /raft/v1/cluster", "", "");
        assert!(!shown.contains("secret"), "{shown}");

        let (mut stream, repeated) = accept_sale(&receiver);
        assert_eq!(key, repeated);
        let list = || raftctl(&nodes.address(1), &["outbox", "list", "webhook"]).unwrap();
        assert_has(&list(), &[&key]);
        mock::send(&mut stream, "204 No Content", "");
        wait_for(TIMEOUT, "an empty outbox", || (!list().contains(&key)).then_some(()));
    }
}

#[test]
fn the_webhook_reuses_its_connection_and_reads_only_the_start_of_a_long_response() {
    let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
    receiver.set_nonblocking(true).unwrap();
    let nodes = start(&format!("http://{}/secret?secret", receiver.local_addr().unwrap()));
    let sell = |login, seat| {
        [("1", HOLD), ("2", CONFIRM)].map(|(key, it)| write(&nodes, login, key, &it.replace("A1", seat)))
    };
    let await_delivery = || {
        let list = || raftctl(&nodes.address(1), &["outbox", "list", "webhook"]).unwrap();
        wait_for(TIMEOUT, "an empty outbox", || (!list().contains("webhook-")).then_some(()));
    };
    sell(ADA, "A1");
    let (mut stream, _) = accept_sale(&receiver);
    // A client that drops the response reads only its first chunks.
    let chunks = "1\r\na\r\n".repeat(100);
    write!(stream, "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n{chunks}0\r\n\r\n").unwrap();
    await_delivery();

    sell(BOB, "B1");
    read_until(&mut stream, r#""user":"bob"}"#);
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
    assert!(stream.write_all(&vec![0; 64 << 20]).is_err(), "the webhook has read the whole body");
    await_delivery();
}

#[test]
fn an_invalid_setting_is_refused_without_its_secret() {
    for (users, webhook, problem) in [
        ("", "stderr", "api_users is not set"),
        ("s3cret", "stderr", "api_users: item 1"),
        ("=s3cret", "stderr", "api_users: item 1"),
        ("ada=s3cret,bob=", "stderr", "api_users: item 2"),
        ("ada=s3cret,bob=s3cret", "stderr", "api_users: item 2"),
        ("ada=s3cret\n#bob=s3cret2", "stderr", "api_users: item 2"),
        ("admin=${s3cret}", "stderr", "api_users: item 1"),
        ("ada=s3cret", "", "webhook is not set"),
        ("ada=s3cret", " ", "webhook is not set"),
        ("ada=s3cret", "localhost:1/s3cret", "webhook: write a URL"),
        ("ada=s3cret", "http://localhost:/s3cret@127.0.0.1/", "percent-encode the password"),
        ("ada=s3cret", "http://localhost:1#s3cret@127.0.0.1/", "percent-encode the password"),
        ("ada=s3cret", "http://localhost:1?s3cret@127.0.0.1/", "percent-encode the password"),
        ("ada=s3cret", "http://ada:a@localhost\\s3cret@127.0.0.1/", "percent-encode the password"),
    ] {
        let output = template(&Processes::new(1), users, webhook).arg("--check-config").output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!output.status.success() && text.contains(problem) && !text.contains("s3cret"), "{text}");
    }
    for webhook in ["http://ada:%2F%23@localhost:1/a%40b", "http://localhost/a@b?to=c@d"] {
        let output = template(&Processes::new(1), "ada=a", webhook).arg("--check-config").output().unwrap();
        assert!(output.status.success(), "{webhook}: {output:?}");
    }
}

#[test]
fn each_origin_and_each_secret_of_the_webhook_needs_a_valid_form() {
    for (flag, problem) in [
        ("--webhook-secrets=s3cret", "webhook_secrets: write"),
        ("--origins=app.example.com", "is not an origin"),
    ] {
        let mut command = template(&Processes::new(1), "ada=a", "stderr");
        let output = command.args([flag, "--check-config"]).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains(problem) && !text.contains("s3cret"), "{text}");
    }
}

#[test]
fn an_operator_skips_the_failing_events_which_delay_no_other() {
    let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
    receiver.set_nonblocking(true).unwrap();
    let nodes = start(&format!("http://{}/", receiver.local_addr().unwrap()));
    for (seat, response) in [
        ("A1", "429 Later\r\nretry-after: 3600"),
        ("A2", "204 No Content"),
        ("A3", "503 Later\r\nretry-after: 3600"),
    ] {
        assert_has(&call(&nodes, &format!("POST /seats/{seat}/hold"), ADA, r#"{"seconds":600}"#), &["201 "]);
        assert_has(&call(&nodes, &format!("POST /seats/{seat}/ticket"), ADA, ""), &["201 "]);
        let (mut stream, _) = wait_for(TIMEOUT, "a delivery", || receiver.accept().ok());
        stream.set_nonblocking(false).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let request = read_until(&mut stream, r#""user":"ada"}"#);
        assert_has(&request, &[seat, "webhook-id: webhook-", "webhook-timestamp: "]);
        mock::send(&mut stream, &format!("{response}\r\nconnection: close"), "");
    }
    let outbox = |words: &[&str]| raftctl(&nodes.address(1), &[&["outbox"], words].concat());
    let list = wait_for(TIMEOUT, "two failures", || {
        outbox(&["list", "webhook", "--failing"]).ok().filter(|it| it.contains("status 503"))
    });
    assert!(list.contains("status 429") && !list.contains("A2"), "{list}");
    let keys = Vec::from_iter(list.lines().skip(1).filter_map(|line| line.split(' ').next()));
    let skip = [&["skip", "webhook"], &keys[..]].concat();
    assert_has(&outbox(&skip).unwrap(), &["skipped 2 of 2"]);
    assert_has(&outbox(&["list", "webhook"]).unwrap(), &["no event waits"]);
    assert!(outbox(&skip).is_err());
}

#[test]
fn a_rest_route_refuses_a_malformed_key_or_cursor() {
    let (nodes, hold) = (start("stderr"), r#"{"seconds":600}"#);
    assert_has(&call(&nodes, "POST /seats/A1/hold", &format!("{ADA}idempotency-key: \r\n"), hold), &["400 "]);
    assert_has(&call(&nodes, "GET /me/seats?after=null", ADA, ""), &["400 ", "cursor"]);
    assert_eq!(call(&nodes, "GET /me/seats", ADA, ""), r#"200 {"type":"mine","seats":[],"next":null}"#);
    assert_has(&call(&nodes, "POST /seats/A1/hold", "", hold), &["401 "]);
}

//! The service answers like etcd. `etcd.txt` contains requests, and the answers of a real etcd.
//!
//! To record the answers again, run `UPDATE=1 ETCD=/usr/bin/etcd cargo test -p example-app etcd::` with
//! upstream's build of etcd. Debian's build has other error messages.

use std::{
    env, fs,
    io::{BufRead, BufReader},
    process::Command,
    sync::mpsc,
    thread,
    time::Duration,
};

use raft_harness::Processes;
use serde_json::{Value, json};

use super::{
    PROGRAM,
    harness::{Cluster, agent, wait_until},
};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/etcd.txt");

/// Requests that the service answers differently on purpose. Newer builds of etcd accept the first two.
const DIFFERENT: [(&str, &str); 7] = [
    (
        r#"POST /v3/kv/range {"key":"YQ"}"#,
        concat!(
            r#"200 {"count":"1","header":"6","kvs":[{"create_revision":"2","key":"YQ==","#,
            r#""mod_revision":"6","value":"Mw==","version":"4"}]}"#
        ),
    ),
    (r#"POST /v3/kv/range {"key":"_-8="}"#, r#"200 {"header":"6"}"#),
    ("POST /v3/kv/txn {\"success\":[{}]}", r#"400 {"code":3,"message":".."}"#),
    ("POST /v3/nothing {}", r#"404 {"code":5,"message":".."}"#),
    ("GET /v3/kv/range", r#"405 {"code":12,"message":".."}"#),
    ("POST /v3/lease/keepalive xx", r#"400 {"code":3,"message":".."}"#),
    ("STREAM /v3/watch xx", r#"400 {"code":3,"message":".."}"#),
];

#[test]
fn the_answers_equal_those_of_etcd() {
    let mut recorded = fs::read_to_string(FILE).expect("the file exists");
    if let Some(program) = env::var_os("ETCD")
        && env::var_os("UPDATE").is_some_and(|update| update == "1")
    {
        let mut etcd = Processes::new(2);
        let [client, peer] = &[1, 2].map(|port| format!("http://{}", etcd.address(port)));
        let mut command = Command::new(program);
        command.args(["--listen-client-urls", client, "--advertise-client-urls", client]);
        command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
        command.args(["--initial-cluster", &format!("default={peer}"), "--data-dir"]).arg(etcd.data(1));
        etcd.spawn(1, command).expect("etcd can start");
        let is_ready = || agent(Duration::from_secs(1)).get(format!("{client}/health")).call().is_ok();
        wait_until(Duration::from_secs(20), "etcd", is_ready);
        recorded = replay(&recorded, &etcd.address(1), true);
        fs::write(FILE, &recorded).expect("the file can be written");
    }
    let cluster = Cluster::started(PROGRAM, 1);
    let answers = replay(&recorded, &cluster.address(1), false);
    let (mut request, mut differences) = ("", Vec::new());
    for (expected, actual) in recorded.lines().zip(answers.lines()) {
        if is_request(expected) {
            request = expected;
        }
        let different =
            DIFFERENT.iter().find(|(other, _)| *other == request && expected.starts_with(['4', '5']));
        let expected = different.map_or(expected, |(_, answer)| answer);
        if actual != expected {
            differences.push(format!("{request}\n  etcd: {expected}\n  here: {actual}\n"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.concat());
    assert_eq!(answers.lines().count(), recorded.lines().count());
}

#[test]
fn the_metrics_include_those_of_etcds_alert_rules() {
    let cluster = Cluster::started(PROGRAM, 1);
    for value in ["1", "2"] {
        assert_eq!(cluster.put(1, "a", value).0, 200);
    }
    let mut answer = begin(&cluster.address(1), "GET /metrics");
    let text = answer.body_mut().read_to_string().expect("the answer is text");
    for expected in [
        "etcd_server_has_leader 1",
        "etcd_server_leader_changes_seen_total 1",
        "etcd_server_quota_backend_bytes 2147483648",
        "etcd_mvcc_db_total_size_in_bytes 404",
        "etcd_mvcc_db_total_size_in_use_in_bytes 202",
        "raft_leader_changes_total 1",
    ] {
        assert!(text.lines().any(|line| line == expected), "{expected} is missing: {text}");
    }
}

fn is_request(line: &str) -> bool {
    ["GET ", "POST ", "STREAM "].iter().any(|method| line.trim_start().starts_with(method))
}

/// Sends all requests of a recording to a node. Returns the recording with its answers. The requests below a
/// stream are indented, and are sent while the stream is open.
fn replay(recorded: &str, address: &str, is_recording: bool) -> String {
    let mut lines = recorded.lines().peekable();
    let mut answers = Vec::new();
    while let Some(line) = lines.next() {
        if line.is_empty() || line.starts_with('#') {
            answers.push(line.to_owned());
        }
        if !is_request(line) {
            continue;
        }
        answers.push(line.to_owned());
        if !line.starts_with("STREAM ") {
            answers.push(send(address, line));
            continue;
        }
        let stream = Stream::open(address, line);
        while let Some(line) = lines.next_if(|line| line.starts_with("  ")) {
            if is_request(line) {
                answers.extend([line.to_owned(), format!("  {}", send(address, line.trim_start()))]);
            }
        }
        let mut expected = 0;
        while lines.next_if(|line| !line.is_empty() && !line.starts_with('#') && !is_request(line)).is_some()
        {
            expected += 1;
        }
        answers.extend(stream.read(if is_recording { None } else { Some(expected) }));
    }
    answers.join("\n") + "\n"
}

/// Sends a request. The answer may be incomplete.
fn begin(address: &str, line: &str) -> ureq::http::Response<ureq::Body> {
    let (method, request) = line.split_once(' ').expect("a method and a path");
    let (path, body) = request.split_once(' ').unwrap_or((request, ""));
    let (url, agent) = (format!("http://{address}{path}"), agent(Duration::from_secs(30)));
    // `[3 * x]` stands for `[x,x,x]`.
    let repeat = |(start, rest): (&str, &str)| {
        let (number, rest) = rest.split_once(" * ")?;
        let (part, end) = rest.split_once(']')?;
        Some(format!("{start}[{}]{end}", vec![part; number.parse().ok()?].join(",")))
    };
    let body = body.split_once('[').and_then(repeat).unwrap_or_else(|| body.to_owned());
    let answer = if method == "GET" { agent.get(url).call() } else { agent.post(url).send(body) };
    answer.unwrap_or_else(|error| panic!("no answer to {line}: {error}"))
}

/// Sends a request, and returns the status and the answer.
fn send(address: &str, line: &str) -> String {
    let mut answer = begin(address, line);
    let text = answer.body_mut().read_to_string().expect("the answer is text");
    let answers: Vec<String> = text.lines().map(|line| normalized(line).to_string()).collect();
    format!("{} {}", answer.status().as_u16(), answers.join(" ")).trim_end().to_owned()
}

/// An answer that does not end. Another thread reads it.
struct Stream(mpsc::Receiver<String>);

impl Stream {
    /// Opens a stream, and waits for its first line.
    fn open(address: &str, line: &str) -> Stream {
        let answer = begin(address, line);
        let status = answer.status().as_u16();
        let (lines, received) = mpsc::channel();
        let mut reader = BufReader::new(answer.into_body().into_reader()).lines();
        let mut read = move || {
            let line = reader.next()?.ok()?;
            let items = items(normalized(&line)).into_iter();
            let prefix = if status == 200 { "< ".to_owned() } else { format!("{status} ") };
            Some(items.map(move |item| format!("{prefix}{item}")))
        };
        read().into_iter().flatten().for_each(|item| lines.send(item).expect("the receiver exists"));
        thread::spawn(
            move || while read().is_some_and(|mut items| items.all(|item| lines.send(item).is_ok())) {},
        );
        Stream(received)
    }

    /// Returns this number of messages, or all messages until there is nothing new for some time.
    fn read(self, expected: Option<usize>) -> Vec<String> {
        let patience = Duration::from_secs(if expected.is_some() { 20 } else { 4 });
        let next = || self.0.recv_timeout(patience).ok();
        std::iter::from_fn(next).take(expected.unwrap_or(usize::MAX)).collect()
    }
}

/// Splits a message of a stream into its events, because a node can send several events in one message.
fn items(message: Value) -> Vec<Value> {
    let Some(events) = message["result"]["events"].as_array() else { return vec![message] };
    let watch = &message["result"]["watch_id"];
    events.iter().map(|event| json!({ "watch_id": watch, "event": event })).collect()
}

/// Parses an answer, and hides what differs between two clusters or two runs.
fn normalized(text: &str) -> Value {
    let Ok(mut answer) = serde_json::from_str::<Value>(text) else { return json!("..") };
    for path in ["/header", "/result/header"] {
        let Some(header) = answer.pointer_mut(path) else { continue };
        for field in ["cluster_id", "member_id", "raft_term"] {
            assert!(header[field].is_string(), "{field} is missing: {header}");
        }
        *header = header["revision"].take();
    }
    if answer["grantedTTL"].is_string() {
        answer["TTL"] = json!("..");
        let keys = answer["keys"].as_array_mut().expect("the lease has keys");
        keys.sort_by_key(Value::to_string);
    }
    if answer["etcdserver"].is_string() {
        return json!(answer.as_object().expect("this is an object").keys().collect::<Vec<_>>());
    }
    if let Some(error) = answer["error"].as_str() {
        assert_eq!(answer["message"], error);
        let is_fixed = error.starts_with("etcdserver: ");
        return json!({ "code": answer["code"], "message": if is_fixed { error } else { ".." } });
    }
    answer
}

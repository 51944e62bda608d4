//! The routes for clients in other processes, and the client that uses them.

use std::{
    fs,
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    thread,
    time::Duration,
};

use raft_actor::{
    BatchStateMachine, Client, ClientConfig, ClusterId, Consistency, GroupId, Groups, Node, Position,
    Queries, Sessions, StateMachine, TokioRuntime,
    error::{ClientError, ReadError, WriteError},
};
use raft_actor_client::{ConnectOptions, Operator, certificates::create, connect, connect_named};
use raft_actor_testkit::{memory::MemoryLog, suite::transport::Collector};
use raft_harness::http;
use raft_net_http::{Api, Endpoint, HttpTransport, RequestGuard};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::task::spawn_blocking;

use crate::support::{CLUSTER, ONE, PATIENCE, Server, TWO, certificates, tls};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Add(String),
    Clear,
    /// Postcard cannot decode this variant without its note.
    Note {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
    },
}

#[derive(Default)]
struct Words(Vec<String>);

impl StateMachine for Words {
    type Command = Command;
    type Output = usize;

    fn apply(&mut self, _: Position, command: Command) -> usize {
        match command {
            Command::Add(word) => self.0.push(word),
            Command::Clear => self.0.clear(),
            Command::Note { note } => self.0.extend(note),
        }
        self.0.len()
    }
}

/// The answer contains all words that begin with the query.
impl Queries for Words {
    type Query = String;
    type Answer = Vec<String>;

    fn answer(&self, start: String) -> Vec<String> {
        self.0.iter().filter(|word| word.starts_with(&start)).cloned().collect()
    }
}

/// Starts a cluster of one node, and its server.
async fn start(cluster: ClusterId, guard: RequestGuard) -> (Node<Sessions<Words>>, Server) {
    let node = Node::builder(TWO, Sessions::new(Words::default()))
        .members([(TWO, "127.0.0.1:1")])
        .storage(MemoryLog::new())
        .transport(HttpTransport::new(cluster, TWO))
        .start()
        .await
        .unwrap();
    let api = Api::new(&node, &Endpoint::new(cluster, TWO, node.inbox())).with_guard(guard);
    (node, Server::start_at(crate::ports::reserve(), api.routes()))
}

async fn words(node: &Node<Sessions<Words>>) -> Vec<String> {
    node.read(|sessions| sessions.answer(String::new())).await.unwrap()
}

/// Sends a request with these headers, and returns the whole answer.
pub(crate) fn post(server: &Server, path: &str, headers: &str, body: &str) -> String {
    http::send(
        server.address,
        &format!("POST /raft/v1/{path}"),
        &format!("host: localhost\r\n{headers}"),
        body,
    )
}

/// Returns the status and the body of an answer.
pub(crate) fn parts(answer: &str) -> (&str, &str) {
    let (head, body) = answer.split_once("\r\n\r\n").expect("the answer has a body");
    (&head["HTTP/1.1 ".len()..][..3], body)
}

pub(crate) const JSON: &str = "content-type: application/json\r\n";

#[tokio::test]
async fn a_write_whose_body_times_out_is_certainly_not_applied() {
    let (node, server) =
        start(CLUSTER, RequestGuard::local().with_body_timeout(Duration::from_millis(100))).await;
    let mut stream = TcpStream::connect(server.address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    write!(stream, "POST /raft/v1/write HTTP/1.1\r\nhost: localhost\r\n{JSON}content-length: 9\r\n\r\n{{")
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(parts(&answer).0 == "408" && answer.contains(r#""done":"no""#), "{answer}");
    node.shutdown().await;
}

#[tokio::test]
async fn a_follower_tells_a_client_why_its_command_cannot_be_decoded() {
    let builder = Node::builder(TWO, Sessions::new(Words::default())).join().storage(MemoryLog::new());
    let node = builder.transport(HttpTransport::new(CLUSTER, TWO)).start().await.unwrap();
    let api = Api::new(&node, &Endpoint::new(CLUSTER, TWO, node.inbox()));
    let server = Server::start_at(crate::ports::reserve(), api.routes());
    let answer = post(&server, "write", JSON, r#"{"Note":{}}"#);
    let (status, body) = parts(&answer);
    assert_eq!(status, "400");
    assert!(body.contains("the bytes end before the value") && body.contains(r#""done":"no""#), "{body}");
    node.shutdown().await;
}

#[tokio::test]
async fn commands_and_queries_can_be_sent_as_json() {
    let (node, server) = start(CLUSTER, RequestGuard::local()).await;
    assert_eq!(parts(&post(&server, "write", JSON, r#"{"Add":"one"}"#)), ("200", "1\n"));
    let session = post(&server, "session", JSON, "{}");
    let (status, session) = parts(&session);
    let session: serde_json::Value = serde_json::from_str(session).unwrap();
    assert_eq!((status, &session["cluster_id"]), ("200", &77.into()));
    let headers = format!("{JSON}raft-session: {}\r\nraft-sequence: 1\r\n", session["session"]);
    for _ in 0..2 {
        assert_eq!(parts(&post(&server, "write", &headers, r#"{"Add":"other"}"#)), ("200", "2\n"));
    }
    assert_eq!(words(&node).await, ["one", "other"], "the repeated write was applied once");
    let query = |kind| post(&server, "query", &format!("{JSON}raft-consistency: {kind}\r\n"), r#""ot""#);
    for kind in ["local", "Local", "within=500", "within=500ms", "Within = 1s"] {
        assert_eq!(parts(&query(kind)), ("200", "[\"other\"]\n"), "{kind}");
    }
    for kind in ["near", "within=", "within=1MiB"] {
        assert_eq!(parts(&query(kind)).0, "400", "{kind}");
    }
    node.shutdown().await;
}

#[tokio::test]
async fn a_request_reaches_the_group_that_it_names() {
    let http = HttpTransport::new(CLUSTER, TWO);
    let groups = Groups::new(TWO, [(TWO, "127.0.0.1:1")], http, TokioRuntime::current());
    let mut nodes = Vec::new();
    for group in [3, 4].map(GroupId) {
        let node = groups.node(group, Sessions::new(Words::default())).storage(MemoryLog::new());
        nodes.push(node.start().await.unwrap());
    }
    let api = Api::for_groups(nodes.clone(), &Endpoint::new(CLUSTER, TWO, groups.inbox()));
    let server = Server::start_at(crate::ports::reserve(), api.routes());
    for (group, word) in [(3, "three"), (4, "four")] {
        let options = ConnectOptions::default().with_group(GroupId(group));
        let client: Client<Words> = connect([server.address()], options).await.unwrap();
        assert_eq!(client.write(Command::Add(word.to_owned())).await, Ok(1));
    }
    assert_eq!((words(&nodes[0]).await, words(&nodes[1]).await), (vec!["three".into()], vec!["four".into()]));

    let add = r#"{"Add":"lost"}"#;
    let answer = post(&server, "write", JSON, add);
    assert!(answer.contains("400") && answer.contains("name one in the header raft-group"), "{answer}");
    let answer = post(&server, "write", &format!("{JSON}raft-group: 5\r\n"), add);
    assert!(answer.contains("503") && answer.contains("node 2 does not run group 5"), "{answer}");

    // The request may be meant for a group on other nodes.
    let api = Api::for_groups([nodes[0].clone()], &Endpoint::new(CLUSTER, TWO, groups.inbox()));
    let server = Server::start_at(crate::ports::reserve(), api.routes());
    assert_eq!(parts(&post(&server, "write", JSON, add)).0, "400");
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_routes_follow_groups_that_start_restart_and_stop() {
    let http = HttpTransport::new(CLUSTER, TWO);
    let groups = Groups::new(TWO, [(TWO, "127.0.0.1:1")], http, TokioRuntime::current());
    let api = Api::<Words>::for_all_groups(&groups, &Endpoint::new(CLUSTER, TWO, groups.inbox()));
    let server = Server::start_at(crate::ports::reserve(), api.routes());
    let expect = |header: &str, status: &str, text: &str| {
        let answer = post(&server, "write", &format!("{JSON}{header}"), r#"{"Add":"word"}"#);
        assert!(parts(&answer).0 == status && parts(&answer).1.contains(text), "{answer}");
    };
    let (three, log) = ("raft-group: 3\r\n", MemoryLog::new());
    expect(three, "503", "node 2 does not run group 3");
    for count in ["1\n", "2\n"] {
        let node = groups.node(GroupId(3), Sessions::new(Words::default())).storage(log.clone());
        let node = node.start().await.unwrap();
        expect(three, "200", count);
        expect("", "400", "name one in the header raft-group");
        node.shutdown().await;
        expect(three, "503", r#""done":"no""#);
    }
    groups.remove(GroupId(3)).await.unwrap();
    expect(three, "503", "node 2 does not run group 3");

    groups.node(GroupId(4), Words::default()).storage(MemoryLog::new()).start().await.unwrap();
    expect("raft-group: 4\r\n", "503", "with another state machine");
    groups.shutdown().await;
}

#[tokio::test]
async fn a_wrong_request_changes_nothing_and_the_answer_says_why() {
    let (node, server) = start(CLUSTER, RequestGuard::local()).await;
    let large = format!(r#"{{"Add":"{}"}}"#, "x".repeat(300 << 10));
    let session = |rest: &str| format!("{JSON}raft-session: 99\r\n{rest}");
    let other_cluster = format!("{JSON}raft-cluster-id: 78\r\n");
    let foreign = format!("{JSON}origin: http://evil.example\r\n");
    let add = r#"{"Add":"one"}"#;
    let wrong = [
        ("content-type: text/plain\r\n", add, "415", "content_type", r#"the content type is \"text/plain\""#),
        ("", add, "415", "content_type", "use --json"),
        (JSON, r#"{"Remove":"one"}"#, "400", "invalid", "unknown variant `Remove`"),
        (JSON, r#"{"Add":"one"} {}"#, "400", "invalid", "trailing characters"),
        ("content-type: application/postcard\r\n", "\u{1}\u{1}", "400", "invalid", "unexpected bytes follow"),
        (JSON, &large, "413", "too_large", "`body_bytes_max`"),
        (&session(""), add, "400", "invalid", "both headers, raft-session and raft-sequence"),
        (&session("raft-sequence: x\r\n"), add, "400", "invalid", "raft-sequence is not valid"),
        (&session("raft-sequence: 1\r\n"), add, "410", "session_expired", "open a new one"),
        (&other_cluster, add, "421", "wrong_cluster", "node 2 belongs to cluster 77"),
        (&foreign, add, "403", "forbidden", "a web page of another site"),
    ];
    for (headers, body, status, kind, words) in wrong {
        let answer = post(&server, "write", headers, body);
        let (actual, error) = parts(&answer);
        assert_eq!(actual, status, "{answer}");
        assert!(error.contains(&format!(r#""error":"{kind}""#)) && error.contains(words), "{answer}");
        let done = if kind == "session_expired" { "maybe" } else { "no" };
        assert!(error.contains(&format!(r#""done":"{done}""#)), "{answer}");
    }
    assert!(words(&node).await.is_empty());
    node.shutdown().await;
}

#[tokio::test]
async fn a_client_in_another_process_writes_and_queries() {
    let (node, server) = start(CLUSTER, RequestGuard::local()).await;
    // Nothing listens at the first address.
    let addresses = [&*crate::ports::reserve().to_string(), &format!("http://{}/", server.address())];
    let client: Client<Words> = connect(addresses, ClientConfig::default()).await.unwrap();
    assert_eq!(client.write(Command::Add("one".into())).await, Ok(1));
    assert_eq!(client.query("o".into()).await, Ok(vec!["one".to_owned()]));
    assert_eq!(client.query_with(Consistency::Local, "x".into()).await, Ok(Vec::new()));
    for resumed in [false, true] {
        let producer = connect_named::<Words>(addresses, "rows", ClientConfig::default()).await.unwrap();
        assert_eq!(producer.is_resumed(), resumed);
        assert_eq!(producer.write_as(7, Command::Add("row 7".into())).await, Ok(2));
    }
    assert_eq!(client.write(Command::Clear).await, Ok(0));
    node.shutdown().await;
}

async fn refused<S: BatchStateMachine<Command: Clone>>(address: String, options: ConnectOptions) -> String {
    match connect::<S>([address], options).await {
        Err(ClientError::Refused(WriteError::Rejected { reason })) => reason,
        Err(ClientError::DeadlineExceeded { last: WriteError::Unreachable { reason } }) => reason,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_client_that_cannot_connect_learns_the_reason() {
    let (node, server) = start(CLUSTER, RequestGuard::local()).await;
    let options = || ClientConfig::default().with_deadline(Duration::from_secs(3)).into();
    let nowhere = crate::ports::reserve();
    let unused = refused::<Words>(nowhere.to_string(), options()).await;
    assert!(unused.starts_with(&format!("{nowhere}: ")) && unused.contains("refused"), "{unused}");
    let no_api = Server::start(&Endpoint::new(CLUSTER, TWO, node.inbox()));
    let reason = refused::<Words>(no_api.address(), options()).await;
    assert!(reason.contains("(HTTP 404)") && reason.contains("mount `raft_net_http::Api`"), "{reason}");

    let (other_node, other_server) = start(ClusterId(78), RequestGuard::local()).await;
    let addresses = [server.address(), other_server.address()];
    let client: Client<Words> = connect(&addresses, ClientConfig::default()).await.unwrap();
    drop(server);
    let error = client.query(String::new()).await.expect_err("the other node is in another cluster");
    assert!(matches!(&error, ReadError::Rejected { reason } if reason.contains("cluster 78")), "{error}");
    node.shutdown().await;
    other_node.shutdown().await;
}

/// Reads a request or an answer with a `content-length`. Returns nothing at the end of the connection.
fn read_message(stream: &mut TcpStream) -> Vec<u8> {
    let (mut message, mut byte) = (Vec::new(), [0]);
    while !message.ends_with(b"\r\n\r\n") {
        if stream.read(&mut byte).unwrap_or(0) == 0 {
            return Vec::new();
        }
        message.push(byte[0]);
    }
    let head = String::from_utf8_lossy(&message).to_lowercase();
    let length = head.split_once("content-length: ").and_then(|(_, rest)| rest.lines().next()?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    stream.read_exact(&mut body).unwrap();
    message.extend(body);
    message
}

/// Starts a proxy that passes all requests on, but answers the first `count` writes with status 503.
fn start_proxy(server: &Server, mut count: u32) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, node) = (listener.local_addr().unwrap().to_string(), server.address);
    thread::spawn(move || {
        // The client opens a new connection only when the proxy has closed the previous one.
        for mut client in listener.incoming().flatten() {
            let request = read_message(&mut client);
            let mut node = TcpStream::connect(node).unwrap();
            node.write_all(&request).unwrap();
            let mut answer = read_message(&mut node);
            if count > 0 && request.starts_with(b"POST /raft/v1/write") {
                count -= 1;
                answer = b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 5\r\n\r\nbusy\n".to_vec();
            }
            client.write_all(&answer).unwrap();
        }
    });
    address
}

#[tokio::test]
async fn a_proxy_that_fails_after_it_has_passed_a_write_on_does_not_double_the_write() {
    let (node, server) = start(CLUSTER, RequestGuard::local()).await;
    let client: Client<Words> =
        connect([start_proxy(&server, 3)], ClientConfig::default()).await.expect("the proxy forwards this");
    assert_eq!(client.write(Command::Add("one".into())).await, Ok(1));
    assert_eq!(words(&node).await, ["one"]);

    let config = ClientConfig::default().with_deadline(Duration::from_secs(3));
    let client: Client<Words> = connect([start_proxy(&server, u32::MAX)], config).await.unwrap();
    assert_eq!(client.write(Command::Add("two".into())).await, Err(ClientError::Unknown));
    assert_eq!(words(&node).await, ["one", "two"], "the status 503 proves nothing");
    node.shutdown().await;
}

#[tokio::test]
async fn an_operator_repeats_a_write_without_doubling_it() {
    let (node, server) = start(CLUSTER, RequestGuard::local()).await;
    let write = |lost: u32, timeout| {
        let operator = Operator::new([start_proxy(&server, lost)], timeout);
        spawn_blocking(move || operator.write(&json!({ "Add": "one" })))
    };
    assert_eq!(write(3, PATIENCE).await.unwrap().unwrap(), json!(1));
    let error = write(u32::MAX, Duration::from_secs(3)).await.unwrap().expect_err("every answer is lost");
    assert!(matches!(error, raft_actor_client::ClientError::Unknown { .. }), "{error}");
    assert_eq!(words(&node).await, ["one", "one"]);
    node.shutdown().await;
}

#[tokio::test]
async fn a_client_without_certificates_learns_that_the_nodes_have_some() {
    let endpoint = Endpoint::new(CLUSTER, TWO, Collector::new());
    let server = Server::start_with_tls(([127, 0, 0, 1], 0).into(), &endpoint, tls(CLUSTER, TWO));
    let options = || ConnectOptions::from(ClientConfig::default().with_deadline(Duration::from_secs(2)));
    let reason = refused::<Words>(server.address(), options()).await;
    assert!(reason.contains("if the nodes have certificates"), "{reason}");
    let reason = refused::<Words>(format!("https://{}", server.address()), options()).await;
    assert!(reason.ends_with("needs the certificates of the cluster"), "{reason}");

    let folder = tempfile::tempdir().unwrap();
    create(folder.path(), CLUSTER, &[(ONE, Vec::new())].into()).unwrap();
    let foreign = || options().with_certificates(folder.path().join("client")).unwrap();
    let reason = refused::<Words>(server.address(), foreign()).await;
    assert!(reason.contains("UnknownIssuer"), "{reason}");
    // Now the client trusts the nodes, but they don't trust the client.
    fs::copy(certificates(CLUSTER).join("client/ca.pem"), folder.path().join("client/ca.pem")).unwrap();
    let reason = refused::<Words>(server.address(), foreign()).await;
    assert!(reason.contains("rejects the certificate of this client: UnknownCA"), "{reason}");
}

#[tokio::test]
async fn a_forgotten_write_may_have_been_applied() {
    let (node, server) = start(CLUSTER, RequestGuard::local()).await;
    let session = connect::<Words>([server.address()], ClientConfig::default()).await.unwrap().session();
    let write = |format: &str, sequence: u64, body| {
        post(
            &server,
            "write",
            &format!("{format}raft-session: {session}\r\nraft-sequence: {sequence}\r\n"),
            body,
        )
    };
    let [_, _, retry] = [1, 2000, 1].map(|sequence| write(JSON, sequence, r#"{"Add":"one"}"#));
    assert!(retry.contains("forgotten") && retry.contains(r#""done":"maybe""#), "{retry}");
    let retry = write("content-type: application/postcard\r\n", 1, "\u{1}");
    assert!(retry.contains("forgotten") && retry.contains(r#""done":"maybe""#), "{retry}");
    node.shutdown().await;
}

//! The event stream of one node.

use std::{future::poll_fn, pin::Pin, sync::Arc};

use actix_web::{App, body::MessageBody, http::StatusCode, test};
use raft_actor::{
    Config, Node, Position, StateMachine,
    runtime::{ActixRuntime, SharedRuntime},
    types::{ClusterId, Role},
};
use raft_actor_protocol::internal::words::Words;
use raft_actor_testkit::{MemoryLog, Network, suite::transport::Collector};
use raft_net_http::Endpoint;

use super::*;
use crate::Admin;

struct Sum(u64);

impl StateMachine for Sum {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, _: Position, number: u64) -> u64 {
        self.0 += number;
        self.0
    }
}

/// Starts a node that is a cluster of its own.
async fn start() -> (Admin, Node<Sum>) {
    let runtime: SharedRuntime = Arc::new(ActixRuntime::new(1).expect("a thread can start"));
    let mut config = Config::default();
    config.heartbeat_interval = Duration::from_millis(10);
    config.election_timeout_min = Duration::from_millis(30);
    config.election_timeout_max = Duration::from_millis(60);
    let id = NodeId(1);
    let node = Node::builder(id, Sum(0))
        .members([(id, "127.0.0.1:1")])
        .storage(MemoryLog::new())
        .transport(Network::new(runtime.clone(), 1).transport(id))
        .runtime(runtime)
        .config(config)
        .start()
        .await
        .expect("the node can start");
    (Admin::new(&node, &Endpoint::new(ClusterId(1), id, Collector::new())), node)
}

fn request(path: &str) -> test::TestRequest {
    test::TestRequest::get().uri(path).insert_header(("host", "localhost"))
}

/// Parses one event of a stream, and returns its type and its data. The type of a comment is `comment`.
fn parsed(piece: &str) -> (&str, &str) {
    assert!(piece.ends_with("\n\n"), "each piece is a complete event: {piece:?}");
    let field = |name: &str| piece.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    if piece.starts_with(':') { ("comment", "") } else { (field("event: "), field("data: ")) }
}

#[actix_web::test]
async fn the_stream_has_changes_and_statuses_until_the_node_stops() {
    let (admin, node) = start().await;
    let app = test::init_service(App::new().configure(admin.routes())).await;
    let response = test::call_service(&app, request("/raft/v1/events").to_request()).await;
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(response.headers().get("content-type").expect("a content type"), "text/event-stream");
    let mut body = Box::pin(response.into_body());
    let (mut changes, mut statuses, mut comments) = (Vec::new(), Vec::new(), 0);
    while let Some(piece) = poll_fn(|task| Pin::as_mut(&mut body).poll_next(task)).await {
        let piece = piece.unwrap_or_else(|_| panic!("the body has an error"));
        match parsed(std::str::from_utf8(&piece).expect("text")) {
            ("comment", _) => comments += 1,
            ("status", data) => statuses.push(serde_json::from_str::<StatusEvent>(data).expect("a status")),
            (_, data) => changes.push(serde_json::from_str::<ChangeEvent>(data).expect("a change")),
        }
        assert!(!statuses.is_empty(), "the first event is a status");
        if comments == 1 {
            comments += 1;
            let node = node.clone();
            rt::spawn(async move { node.shutdown().await });
        }
    }
    let leads =
        |event: &ChangeEvent| matches!(event.change, EventKind::RoleChanged { role: Role::Leader, .. });
    let last = statuses.last().expect("there are ten statuses per second");
    assert!(changes.iter().any(leads) || last.status.role == Role::Leader);
    assert!(statuses.len() >= 2);
    for pair in changes.windows(2) {
        assert_eq!(pair[1].sequence, pair[0].sequence + 1);
        assert!(pair[1].time >= pair[0].time);
    }
    assert_eq!(changes.last().expect("the last event").change, EventKind::Stopped { failure: None });
}

#[actix_web::test]
async fn clients_can_omit_statuses() {
    let (admin, node) = start().await;
    let app = test::init_service(App::new().configure(admin.routes())).await;
    let wrong = request("/raft/v1/events?status=perhaps").to_request();
    assert_eq!(test::call_service(&app, wrong).await.status(), StatusCode::BAD_REQUEST);
    let response = test::call_service(&app, request("/raft/v1/events?status=false").to_request()).await;
    rt::spawn(async move {
        sleep(3 * STATUS_EVERY).await;
        node.shutdown().await;
    });
    let body = test::read_body(response).await;
    let text = String::from_utf8_lossy(&body);
    let statuses = text.lines().filter(|line| line.starts_with("event: status")).count();
    assert_eq!(statuses, 1, "only the first event is a status");
}

#[actix_web::test]
async fn the_number_of_streams_is_limited() {
    let (admin, _) = start().await;
    let app = test::init_service(App::new().configure(admin.routes())).await;
    let ask = async || test::call_service(&app, request("/raft/v1/events").to_request()).await;
    let mut listening = Vec::new();
    for _ in 0..LISTENERS_MAX {
        let response = ask().await;
        assert_eq!(response.status(), StatusCode::OK);
        listening.push(response);
    }
    assert_eq!(ask().await.status(), StatusCode::SERVICE_UNAVAILABLE);
    drop(listening);
    while admin.shared.listeners.available_permits() < LISTENERS_MAX {
        sleep(STATUS_EVERY).await;
    }
    assert_eq!(ask().await.status(), StatusCode::OK);
}

#[actix_web::test]
async fn the_stream_of_a_client_that_reads_nothing_ends() {
    let (admin, _) = start().await;
    let (pieces, mut unread) = mpsc::channel(1);
    let selection = Selection { statuses: true, details: false };
    send_own(
        &admin.shared.process.local(None).expect("there is a single group"),
        selection,
        &pieces,
        Duration::from_millis(50),
    )
    .await;
    drop(pieces);
    let first = unread.recv().await.expect("the first piece has arrived");
    assert!(first.starts_with("event: status") && unread.recv().await.is_none());
}

#[actix_web::test]
async fn the_dashboard_gets_words_instead_of_changes() {
    let (admin, node) = start().await;
    let app = test::init_service(App::new().configure(admin.routes())).await;
    node.write(1).await.expect("the node is a cluster of its own");
    let response = test::call_service(&app, request("/raft/v1/events?words=true").to_request()).await;
    let mut body = Box::pin(response.into_body());
    loop {
        let piece = poll_fn(|task| Pin::as_mut(&mut body).poll_next(task)).await.expect("the stream goes on");
        let piece = piece.unwrap_or_else(|_| panic!("the body has an error"));
        match parsed(std::str::from_utf8(&piece).expect("text")) {
            ("words", data) => {
                let words: Words = serde_json::from_str(data).expect("the words are valid");
                assert_eq!(words.summary.headline, "Node 1 leads. If this node fails, the cluster stops.");
                return;
            }
            ("status" | "comment", _) => {}
            other => panic!("the dashboard does not need this: {other:?}"),
        }
    }
}

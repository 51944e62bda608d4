//! Requests, responses and streams on their way between actix-web and an axum router.

use std::{
    io::{self, Read, Write},
    net::SocketAddr,
    sync::{Arc, mpsc},
};

use futures_util::{StreamExt, stream};
use raft_service::axum::{
    Router,
    body::{Body, Bytes},
    extract::{ConnectInfo, Request},
    http::StatusCode,
    response::AppendHeaders,
    routing::{any, get, post},
};
use tokio::runtime::Handle;

use crate::support::{Single, TIMEOUT, connect, head, read_until, receive};

async fn serve(router: Router) -> Single {
    let node = Single::start(&[]).await;
    tokio::spawn(node.raft.clone().serve_axum(router));
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn the_heads_of_requests_and_responses_are_preserved() {
    let describe = async |ConnectInfo(client): ConnectInfo<SocketAddr>, request: Request| {
        let tags: Vec<_> = request.headers().get_all("tag").iter().map(|tag| tag.as_bytes()).collect();
        let tags = String::from_utf8(tags.join(&b' ')).unwrap();
        let text = format!("{} {} {tags} {}", request.method(), request.uri(), client.ip());
        (StatusCode::CREATED, AppendHeaders([("set-cookie", "a=1"), ("set-cookie", "b=2")]), text)
    };
    let router = Router::new().route("/a/{b}", any(describe)).route("/text", get("hello"));
    let node = serve(router.route("/none", get(StatusCode::NO_CONTENT))).await;
    let response = node.send("PATCH /a/b%2Fc?d=%20e", &["tag: one", "tag: zwölf"], "");
    assert_eq!(response.parts(), (201, "PATCH /a/b%2Fc?d=%20e one zwölf 127.0.0.1"));
    assert!(response.head.contains("set-cookie: a=1\r\nset-cookie: b=2"), "{response:?}");

    let response = node.send("HEAD /text", &[], "");
    assert!(response.parts() == (200, "") && response.head.contains("content-length: 5"), "{response:?}");
    assert_eq!(response.head.matches("content-length").count(), 1);
    for (request, status) in [("GET /none", 204), ("GET /missing", 404), ("POST /text", 405)] {
        assert_eq!(node.send(request, &[], "").parts(), (status, ""));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_claims_no_false_length_and_can_close_its_connection() {
    let streaming = async || Body::from_stream(stream::iter(["text"]).map(Ok::<_, io::Error>));
    let router = Router::new().route("/stream", get(streaming)).route("/old", get(StatusCode::NOT_MODIFIED));
    let node = serve(router.route("/last", get(([("connection", "Close")], "bye")))).await;
    for (request, status) in [("HEAD /stream", 200), ("GET /old", 304)] {
        let response = node.send(request, &[], "");
        assert!(
            response.parts() == (status, "") && !response.head.contains("content-length"),
            "{response:?}"
        );
    }
    let mut stream = connect(&node.address);
    stream.write_all(b"GET /last HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    assert!(receive(stream).head.contains("connection: close"));
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_and_their_streams_run_on_the_runtime_of_the_application() {
    let ours = Handle::current().id();
    let is_ours = move || format!("<{}>", Handle::current().id() == ours);
    let handler = move || async move {
        let later = stream::once(async move { is_ours() });
        Body::from_stream(stream::iter([is_ours()]).chain(later).map(Ok::<_, io::Error>))
    };
    let node = serve(Router::new().route("/", get(handler))).await;
    assert_eq!(node.send("GET /", &[], "").body.matches("<true>").count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn both_bodies_stream_at_the_same_time() {
    let node = serve(Router::new().route("/echo", post(async |body: Body| body))).await;
    let mut stream = connect(&node.address);
    stream.write_all(head("POST /echo", &["transfer-encoding: chunked"]).as_bytes()).unwrap();
    for chunk in ["3\r\none\r\n", "3\r\ntwo\r\n", "0\r\n\r\n"] {
        stream.write_all(chunk.as_bytes()).unwrap();
        read_until(&mut stream, chunk);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_body_arrives_whole_in_both_directions() {
    let node = serve(Router::new().route("/echo", post(async |body: Bytes| body))).await;
    let body: String = (0..200_000).map(|number| format!("{number} ")).collect();
    assert!(node.send("POST /echo", &[], &body).parts() == (200, &body));
}

/// Reports when it is dropped.
struct Dropped(mpsc::Sender<&'static str>);

impl Drop for Dropped {
    fn drop(&mut self) {
        let _ = self.0.send("dropped");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_and_a_stream_are_dropped_when_their_client_leaves() {
    let (report, reports) = mpsc::channel();
    let wait = move || {
        report.send("waiting").unwrap();
        let dropped = Dropped(report.clone());
        async move {
            let _dropped = dropped;
            std::future::pending::<Result<String, String>>().await
        }
    };
    let waiting = wait.clone();
    let events = move || async move { Body::from_stream(stream::once(waiting())) };
    let node = serve(Router::new().route("/handler", get(wait)).route("/stream", get(events))).await;
    for request in ["GET /handler", "GET /stream"] {
        let mut stream = connect(&node.address);
        stream.write_all(head(request, &[]).as_bytes()).unwrap();
        assert_eq!(reports.recv_timeout(TIMEOUT), Ok("waiting"));
        drop(stream);
        assert_eq!(reports.recv_timeout(TIMEOUT), Ok("dropped"), "{request}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_token_from_the_file_drops_its_quiet_stream() {
    use raft_service::raft_actor_client::{CallerRole, tokens};

    let (file, (token, line)) =
        (tempfile::NamedTempFile::new().unwrap(), tokens::create(CallerRole::Client).unwrap());
    std::fs::write(&file, line).unwrap();
    let (report, reports) = mpsc::channel();
    let events = move || async move {
        Body::from_stream(stream::once(async move {
            let _dropped = Dropped(report);
            std::future::pending::<Result<String, String>>().await
        }))
    };
    let peers = crate::ports::reserve().to_string();
    let node = Single::start(&[("tokens", file.path().to_str().unwrap()), ("peer_address", &peers)]).await;
    tokio::spawn(node.raft.clone().serve_axum(Router::new().route("/", get(events))));
    let mut stream = connect(&node.address);
    stream.write_all(head("GET /", &[&format!("authorization: Bearer {token}")]).as_bytes()).unwrap();
    assert!(read_until(&mut stream, "\r\n\r\n").starts_with("HTTP/1.1 200"));
    std::fs::write(&file, "").unwrap();
    assert_eq!(reports.recv_timeout(TIMEOUT), Ok("dropped"));
    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncated_request_never_looks_complete() {
    let (report, reports) = mpsc::channel();
    let upload = move |body: Body| async move {
        // The task survives the handler.
        tokio::spawn(async move {
            let mut chunks = body.into_data_stream();
            while let Some(chunk) = chunks.next().await {
                let _ = report.send(chunk.ok());
            }
        });
        std::future::pending::<()>().await;
    };
    let node = serve(Router::new().route("/", post(upload))).await;
    let mut stream = connect(&node.address);
    stream.write_all((head("POST /", &["transfer-encoding: chunked"]) + "1\r\na\r\n").as_bytes()).unwrap();
    assert_eq!(reports.recv_timeout(TIMEOUT), Ok(Some(Bytes::from("a"))));
    drop(stream);
    assert_eq!(reports.recv_timeout(TIMEOUT), Ok(None));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_fails_or_panics_never_looks_complete() {
    let proceed = Arc::new(tokio::sync::Notify::new());
    let signal = proceed.clone();
    let broken = move |how: String| async move {
        let last = stream::once(async move {
            signal.notified().await;
            assert_eq!(how, "error", "the stream panics");
            Err("the stream fails")
        });
        Body::from_stream(stream::iter([Ok("first")]).chain(last))
    };
    let panics = async |text: String| assert_eq!(text, "", "the handler panics");
    let node = serve(Router::new().route("/stream", post(broken)).route("/handler", post(panics))).await;
    for how in ["error", "panic"] {
        let mut stream = connect(&node.address);
        stream.write_all((head("POST /stream", &["content-length: 5"]) + how).as_bytes()).unwrap();
        read_until(&mut stream, "first\r\n");
        proceed.notify_one();
        let mut rest = String::new();
        let _ = stream.read_to_string(&mut rest);
        assert_eq!(rest, "", "{how}: the last chunk must be missing");
    }
    let response = node.send("POST /handler", &[], "panic");
    assert_eq!((response.status, response.json()["done"].as_str()), (504, Some("maybe")));
    assert_eq!(node.send("POST /handler", &[], "").status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_can_respond_without_reading_the_body() {
    let node = serve(Router::new().route("/", post(StatusCode::CONFLICT))).await;
    let mut stream = connect(&node.address);
    stream.write_all(head("POST /", &["content-length: 1000000"]).as_bytes()).unwrap();
    assert_eq!(receive(stream).status, 409);
}

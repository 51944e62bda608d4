//! Requests with many writes or queries, and the client that sends them.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use actix_web::{
    App, HttpMessage, HttpResponse,
    dev::Service,
    http::header::{CONTENT_TYPE, HeaderValue},
    test::{TestRequest, call_service, init_service, read_body},
    web,
};
use futures_util::{FutureExt, future::join_all};
use raft_actor::{
    Client, ClientConfig, Config, Encoding, Node, Position, Queries, Sessions, StateMachine,
    error::ClientError,
};
use raft_actor_client::connect;
use raft_actor_testkit::memory::MemoryLog;
use raft_net_http::{Api, Endpoint, HttpTransport};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::support::{CLUSTER, PATIENCE, Server, TWO};

const JSON: &str = "application/x-ndjson";
const POSTCARD: &str = "application/vnd.raft-actor.batch.v1+postcard";
const MESSAGE_PACK: &str = "application/vnd.raft-actor.batch.v1+msgpack";

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "String")]
struct Word(String);

impl From<String> for Word {
    fn from(word: String) -> Word {
        assert_ne!(word, "panic");
        Word(word)
    }
}

/// Counts letters. A query adds its number to the count.
struct Letters(usize);

impl StateMachine for Letters {
    type Command = Word;
    type Output = usize;

    fn apply(&mut self, _: Position, word: Word) -> usize {
        self.0 += word.0.len();
        self.0
    }
}

impl Queries for Letters {
    type Query = usize;
    type Answer = usize;

    fn answer(&self, number: usize) -> usize {
        self.0 + number
    }
}

async fn start() -> Api<Letters> {
    start_with(Letters(0)).await
}

async fn start_with<S: Queries>(machine: S) -> Api<S> {
    let mut config = Config::default();
    config.command_bytes_max = 100;
    let builder = Node::builder(TWO, Sessions::new(machine)).members([(TWO, "127.0.0.1:1")]).config(config);
    let node =
        builder.storage(MemoryLog::new()).transport(HttpTransport::new(CLUSTER, TWO)).start().await.unwrap();
    Api::new(&node, &Endpoint::new(CLUSTER, TWO, node.inbox()))
}

fn request(route: &str, content_type: &str, body: impl Into<Vec<u8>>) -> TestRequest {
    let request = TestRequest::post().uri(&format!("/raft/v1/{route}")).set_payload(body.into());
    request.insert_header((CONTENT_TYPE, content_type)).peer_addr(([127, 0, 0, 1], 1).into())
}

async fn send(api: &Api<impl Queries>, request: TestRequest) -> (u16, Vec<u8>) {
    let app = init_service(App::new().configure(api.routes())).await;
    let response = call_service(&app, request.to_request()).await;
    (response.status().as_u16(), read_body(response).await.into())
}

/// Returns the lines of the response in the order of the items.
async fn results(api: &Api<impl Queries>, request: TestRequest) -> Vec<Value> {
    let body = String::from_utf8(send(api, request).await.1).unwrap();
    let mut lines: Vec<Value> = body.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    lines.sort_by_key(|line| line["index"].as_u64());
    lines
}

#[actix_web::test]
async fn each_item_has_its_own_sequence_and_a_bad_one_fails_alone() {
    let api = start().await;
    let session = &results(&api, request("session", "application/json", "{}")).await[0]["session"];
    let good = |sequence| format!(r#" {{ "session": {session}, "sequence" :{sequence},"body" : "a" }}"#);
    let large = json!({ "body": "a".repeat(101) }).to_string();
    let bad = [
        ("{", "invalid", "no"),
        ("{}", "invalid", "no"),
        (r#"["a",null,null,null,null,null]"#, "invalid", "no"),
        (r#"{"body":1}"#, "invalid", "no"),
        (r#"{"body":"a","sesion":1}"#, "invalid", "no"),
        (r#"{"body":"a","session":1}"#, "invalid", "no"),
        (r#"{"body":"a","session":99,"sequence":1}"#, "session_expired", "maybe"),
        (r#"{"body":"panic"}"#, "unknown", "maybe"),
        (&large, "too_large", "no"),
    ];
    let body = format!("{}\r\n\n{}\n{}", good(1), bad.map(|it| it.0).join("\n"), good(2));
    for _attempt in 0..2 {
        let lines = results(&api, request("write", JSON, &*body)).await;
        assert_eq!(lines[0], json!({ "index": 0, "result": 1 }));
        assert_eq!(lines[10], json!({ "index": 10, "result": 2 }));
        for (line, (_, kind, done)) in lines[1..].iter().zip(bad) {
            assert!(line["error"]["error"] == kind && line["error"]["done"] == done, "{line}");
        }
    }
    let queries = ["near", "local"].map(|kind| json!({ "body": 5, "consistency": kind }).to_string());
    let lines = results(&api, request("query", JSON, queries.join("\n"))).await;
    assert!(lines[0]["error"]["error"] == "invalid" && lines[1]["result"] == 7, "{lines:?}");
}

#[actix_web::test]
async fn version_1_of_the_binary_format_keeps_its_bytes() {
    for (format, encoding) in [(POSTCARD, Encoding::Postcard), (MESSAGE_PACK, Encoding::MessagePack)] {
        let api = start().await;
        let session = &results(&api, request("session", "application/json", "{}")).await[0]["session"];
        let frame = |head: &[u8], content: &[u8]| [head, &[content.len() as u8], content].concat();
        let number = |number: usize| encoding.encode(&number).unwrap();
        let head = [0, 1, session.as_u64().unwrap() as u8, 1, 9, 1, 8, 0];
        for _attempt in 0..2 {
            let write = request("write", format, frame(&head, &encoding.encode(&word(1)).unwrap()));
            assert_eq!(send(&api, write).await, (200, frame(&[0, 0, 0], &number(1))));
        }
        let queries = [frame(&[0; 5], b""), frame(b"\0\0\0\0\x01\x05local", &number(6))];
        let (_, body) = send(&api, request("query", format, queries.concat())).await;
        assert!(body.starts_with(&[0, 1, 0]) && body.ends_with(&frame(&[1, 0, 0], &number(7))), "{body:?}");
    }
}

#[actix_web::test]
async fn a_batch_that_fails_as_a_whole_applies_nothing() {
    let api = start().await;
    let writes = |count| request("write", JSON, "{\"body\":\"a\"}\n".repeat(count));
    let queries = |count| request("query", JSON, "{\"body\":0}\n".repeat(count));
    let frame: &[u8] = b"\0\0\0\0\0\x02\x01a";
    for (request, expected, words) in [
        (writes(257), 413, "more than 256 items"),
        (queries(65), 413, "more than 64 items"),
        (writes(30_000), 413, "body_bytes_max"),
        (request("write", POSTCARD, frame.repeat(257)), 413, "more than 256 items"),
        (request("write", POSTCARD, [frame, &frame[..7]].concat()), 400, "incomplete"),
        (request("write", POSTCARD, [frame, &[9]].concat()), 400, "frame 1"),
        (writes(2).insert_header(("raft-session", "1")), 400, "in each item"),
        (writes(2).insert_header(("raft-cluster-id", "78")), 421, "cluster 78"),
        (writes(2).insert_header(("origin", "http://other.example")), 403, "forbidden"),
        (writes(2).insert_header(("host", "other.example")), 403, "forbidden"),
    ] {
        let (status, body) = send(&api, request).await;
        let body = String::from_utf8(body).unwrap();
        assert!(status == expected && body.contains(words) && body.contains(r#""done":"no""#), "{body}");
    }
    assert_eq!(send(&api, writes(0)).await, (200, Vec::new()));
    assert_eq!(results(&api, writes(256)).await[255]["result"], 256);
    assert_eq!(results(&api, queries(64)).await[63]["result"], 256);
}

/// What happens to batches on their way.
#[derive(Clone, Copy, Default)]
enum Mode {
    #[default]
    Pass,
    /// The node does not know the content type.
    OldNode,
    /// A proxy passes the request on, and then responds with status 403.
    Forbid,
    /// The same with status 502, for one batch.
    FailOnce,
    /// The same with status 502, for batches and single requests.
    FailAll,
    /// The response loses its last byte.
    Truncate,
    /// The connection closes without a response.
    Close,
    /// The responses to writes and queries look like those of an application's own handlers.
    OwnRoutes,
    /// Delays every response.
    Busy,
}

#[derive(Default)]
struct Traffic {
    mode: Mode,
    singles: usize,
    batches: usize,
}

async fn serve(mode: Mode, body_bytes_max: usize) -> (Server, Arc<Mutex<Traffic>>) {
    let (api, traffic) = (start().await, Arc::new(Mutex::new(Traffic { mode, ..Traffic::default() })));
    let shared = traffic.clone();
    let server = Server::start_at(([127, 0, 0, 1], 0).into(), move |config| {
        let scope = web::scope("").app_data(web::PayloadConfig::new(body_bytes_max)).configure(api.routes());
        config.service(scope.wrap_fn(move |mut request, service| {
            let (mut traffic, is_batch) = (shared.lock().unwrap(), request.content_type() == POSTCARD);
            traffic.batches += usize::from(is_batch);
            traffic.singles += usize::from(!is_batch);
            let is_own = matches!(traffic.mode, Mode::OwnRoutes) && !request.path().ends_with("session");
            let mode = if is_batch || is_own || matches!(traffic.mode, Mode::FailAll | Mode::Busy) {
                traffic.mode
            } else {
                Mode::Pass
            };
            if matches!(mode, Mode::FailOnce) {
                traffic.mode = Mode::Pass;
            }
            if matches!(mode, Mode::OldNode) {
                request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/unknown"));
            }
            service.call(request).then(
                async move |response: actix_web::Result<actix_web::dev::ServiceResponse>| {
                    let mut replacement = match mode {
                        Mode::Pass | Mode::OldNode => return response,
                        Mode::Busy => {
                            sleep(Duration::from_millis(250)).await;
                            return response;
                        }
                        Mode::OwnRoutes => {
                            let mut response = response?;
                            response.headers_mut().remove("raft-batches");
                            return Ok(response);
                        }
                        Mode::Forbid => HttpResponse::Forbidden(),
                        Mode::FailOnce | Mode::FailAll => HttpResponse::BadGateway(),
                        Mode::Truncate => HttpResponse::Ok(),
                        Mode::Close => std::panic::resume_unwind(Box::new(())),
                    };
                    if matches!(mode, Mode::Truncate) {
                        replacement.insert_header(("raft-batches", 1));
                    }
                    let response = response?;
                    let (request, body) = (response.request().clone(), read_body(response).await);
                    let replacement =
                        replacement.content_type(POSTCARD).body(body.slice(..body.len().saturating_sub(1)));
                    Ok(actix_web::dev::ServiceResponse::new(request, replacement))
                },
            )
        }));
    });
    (server, traffic)
}

fn patient() -> ClientConfig {
    let mut config = ClientConfig::default().with_deadline(PATIENCE);
    config.attempt_timeout = PATIENCE;
    config
}

fn word(letters: usize) -> Word {
    Word("a".repeat(letters))
}

/// Makes concurrent writes and queries, and checks each result.
async fn burst(client: &Client<Letters>, count: usize) {
    client.write(word(0)).await.unwrap();
    let before = client.query(0).await.unwrap();
    let mut outputs = join_all((0..count).map(|_| client.write(word(1)).map(Result::unwrap))).await;
    outputs.sort_unstable();
    assert_eq!(outputs, Vec::from_iter(before + 1..=before + count));
    let answers = join_all((0..count).map(|number| client.query(number).map(Result::unwrap))).await;
    assert_eq!(answers, Vec::from_iter(before + count..before + 2 * count));
}

#[tokio::test]
async fn concurrent_calls_share_requests_and_a_lone_call_does_not() {
    let (server, traffic) = serve(Mode::Pass, 1 << 20).await;
    let client = connect([server.address()], patient()).await.unwrap();
    burst(&client, 1).await;
    assert_eq!(traffic.lock().unwrap().batches, 0);
    burst(&client, 1024).await;
    let Traffic { singles, batches, .. } = *traffic.lock().unwrap();
    assert!(singles + batches < 50, "{singles} + {batches}");
    // These writes exceed the window of the session.
    burst(&client, 1100).await;
    let results = join_all([1, 101, 1].map(|letters| client.write(word(letters)))).await;
    assert!(matches!(results[..], [Ok(_), Err(ClientError::Refused(_)), Ok(_)]), "{results:?}");
}

#[tokio::test]
async fn a_client_falls_back_to_single_requests_until_the_node_is_upgraded() {
    let (server, traffic) = serve(Mode::OldNode, 1 << 20).await;
    let client = connect([server.address()], patient()).await.unwrap();
    burst(&client, 20).await;
    assert!(traffic.lock().unwrap().singles > 40);
    let batches_again = async {
        while traffic.lock().unwrap().singles > 10 {
            *traffic.lock().unwrap() = Traffic::default();
            sleep(Duration::from_millis(200)).await;
            burst(&client, 20).await;
        }
    };
    timeout(PATIENCE, batches_again).await.unwrap();
}

#[tokio::test]
async fn each_write_is_applied_once_if_batches_are_refused_truncated_or_too_large() {
    for (mode, body_bytes_max) in
        [(Mode::Forbid, 1 << 20), (Mode::Truncate, 1 << 20), (Mode::Close, 1 << 20), (Mode::Pass, 100)]
    {
        let (server, traffic) = serve(mode, body_bytes_max).await;
        burst(&connect([server.address()], patient()).await.unwrap(), 20).await;
        assert!(traffic.lock().unwrap().batches >= 2);
    }
}

#[tokio::test]
async fn an_idle_runtime_blocks_no_other_and_a_cancelled_write_stays_unsent() {
    let (server, _) = serve(Mode::Pass, 1 << 20).await;
    let client: Client<Letters> = connect([server.address()], patient()).await.unwrap();
    client.write(word(0)).await.unwrap();
    let idle = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut lone = Box::pin(client.write(word(0)));
    assert!((&mut lone).now_or_never().is_none());
    let entered = idle.enter();
    assert!(client.write(word(50)).now_or_never().is_none());
    drop(entered);
    assert!(client.write(word(50)).now_or_never().is_none());
    assert_eq!(client.write(word(1)).await, Ok(1));
    idle.shutdown_background();
}

#[tokio::test]
async fn a_gateway_error_does_not_turn_batching_off() {
    let (server, traffic) = serve(Mode::FailOnce, 1 << 20).await;
    burst(&connect([server.address()], patient()).await.unwrap(), 200).await;
    assert!(traffic.lock().unwrap().singles < 100);
}

#[tokio::test]
async fn retries_share_requests_while_a_gateway_fails() {
    let (server, traffic) = serve(Mode::Pass, 1 << 20).await;
    let client = connect([server.address()], patient()).await.unwrap();
    burst(&client, 1).await;
    traffic.lock().unwrap().mode = Mode::FailAll;
    let recover = async {
        while traffic.lock().unwrap().batches < 10 {
            sleep(Duration::from_millis(1)).await;
        }
        traffic.lock().unwrap().mode = Mode::Pass;
    };
    tokio::join!(join_all((0..200).map(|_| client.write(word(1)).map(Result::unwrap))), recover);
    assert_eq!(client.query(0).await, Ok(201));
}

#[tokio::test]
async fn the_own_routes_of_an_application_get_no_batches() {
    let (server, traffic) = serve(Mode::OwnRoutes, 1 << 20).await;
    burst(&connect([server.address()], patient()).await.unwrap(), 20).await;
    assert_eq!(traffic.lock().unwrap().batches, 0);
}

#[tokio::test]
async fn only_the_node_that_announces_batches_gets_them() {
    let (first, first_traffic) = serve(Mode::Pass, 1 << 20).await;
    let (second, traffic) = serve(Mode::OwnRoutes, 1 << 20).await;
    let client = connect([first.address(), second.address()], patient()).await.unwrap();
    burst(&client, 20).await;
    first_traffic.lock().unwrap().mode = Mode::FailOnce;
    assert!(join_all((0..20).map(|number| client.query(number))).await.iter().all(Result::is_ok));
    let Traffic { singles, batches, .. } = *traffic.lock().unwrap();
    assert!(singles > 0 && batches == 0, "{singles} + {batches}");
}

#[tokio::test]
async fn the_first_calls_of_a_client_share_requests_even_if_the_node_is_busy() {
    let (server, traffic) = serve(Mode::Busy, 1 << 20).await;
    // On an overloaded machine, the first response can take longer than all other calls wait for it.
    let first_calls = async {
        while traffic.lock().unwrap().batches == 0 {
            let client: Client<Letters> = connect([server.address()], patient()).await.unwrap();
            join_all((0..200).map(|_| client.write(word(1)).map(Result::unwrap))).await;
        }
    };
    timeout(PATIENCE, first_calls).await.unwrap();
}

/// A query returns that many bytes.
struct Filler;

impl StateMachine for Filler {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {}
}

impl Queries for Filler {
    type Query = usize;
    type Answer = String;

    fn answer(&self, bytes: usize) -> String {
        "a".repeat(bytes)
    }
}

#[actix_web::test]
async fn a_batch_has_a_limit_for_large_results_and_the_client_fetches_the_rest_alone() {
    let api = start_with(Filler).await;
    let lines =
        results(&api, request("query", JSON, "{\"body\":1048576}\n".repeat(6) + "{\"body\":1}")).await;
    assert_eq!(lines.iter().filter(|line| line["error"]["error"] == "too_large").count(), 2);
    assert_eq!(lines[6]["result"], "a");
    let server = Server::start_at(([127, 0, 0, 1], 0).into(), api.routes());
    let client: Client<Filler> = connect([server.address()], patient()).await.unwrap();
    client.query(0).await.unwrap();
    for answer in join_all((0..8).map(|_| client.query(1 << 20))).await {
        assert_eq!(answer.unwrap().len(), 1 << 20);
    }
}

/// Each output fills a chunk of the response.
#[derive(PartialEq, Deserialize)]
struct Pages;

static ENCODED_PAGES: AtomicUsize = AtomicUsize::new(0);

impl Serialize for Pages {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        ENCODED_PAGES.fetch_add(serializer.is_human_readable().into(), SeqCst);
        serializer.serialize_str(&"a".repeat(64 << 10))
    }
}

impl StateMachine for Pages {
    type Command = ();
    type Output = Pages;

    fn apply(&mut self, _: Position, (): ()) -> Pages {
        Pages
    }
}

impl Queries for Pages {
    type Query = ();
    type Answer = ();

    fn answer(&self, (): ()) {}
}

#[actix_web::test]
async fn the_items_of_a_batch_end_although_nobody_reads_the_response() {
    let app = init_service(App::new().configure(start_with(Pages).await.routes())).await;
    let writes = request("write", JSON, "{\"body\":null}\n".repeat(8));
    let response = call_service(&app, writes.to_request()).await;
    let all_ended = async {
        while ENCODED_PAGES.load(SeqCst) < 8 {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PATIENCE, all_ended).await.unwrap();
    assert_eq!(str::from_utf8(&read_body(response).await).unwrap().matches("result").count(), 8);
}

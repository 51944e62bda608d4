//! Server-sent events in actix-web and axum, as a plain HTTP client sees them.

use std::{
    env,
    io::{BufRead, BufReader, Lines},
    process::Command,
};

use raft_harness::http::agent;
use raft_service::{
    EventStream, LastEventId, Service,
    axum::{Router, extract::State, routing},
    testing::Cluster,
    web,
};
use serde_json::value::{RawValue, to_raw_value};

use crate::{
    board::{Board, CAPACITY, calm, elect},
    support::{TIMEOUT, connect, exchange},
};

/// Node 1 serves with axum, and the others with actix-web.
const BOTH_FRAMEWORKS: [u64; 2] = [1, 2];

/// Hides private texts. Sends a text that is JSON as it is.
async fn feed(raft: Service<Board>, after: LastEventId) -> EventStream {
    EventStream::new(raft.follow::<String>(after.number()).await, |event| {
        let text = event.value;
        let json = RawValue::from_string(text.clone()).or_else(|_| to_raw_value(&text));
        json.ok().filter(|_| !text.starts_with("private"))
    })
}

async fn wrong_type(raft: Service<Board>, after: LastEventId) -> EventStream {
    EventStream::new(raft.follow::<u64>(after.number()).await, |event| Some(event.value))
}

async fn start() -> Cluster<Service<Board>> {
    let cluster = Cluster::start(async |settings| {
        let raft = Service::builder(Board::default()).settings(calm(settings)).start().await?;
        if raft.node().id().0 == 1 {
            let route = routing::get(async |State(raft), after| feed(raft, after).await);
            tokio::spawn(
                raft.clone().serve_axum(Router::new().route("/feed", route).with_state(raft.clone())),
            );
        } else {
            tokio::spawn(raft.clone().serve(|app| {
                app.route("/feed", web::get().to(feed)).route("/feed/wrong", web::get().to(wrong_type));
            }));
        }
        Ok(raft)
    });
    elect(&cluster).await;
    cluster
}

async fn post(cluster: &Cluster<Service<Board>>, text: &str) -> u64 {
    cluster.node(1).write(text.to_owned()).await.unwrap()
}

fn event(number: u64, text: &str) -> String {
    format!("id: {number}\ndata: \"{text}\"")
}

struct Messages(Lines<Box<dyn BufRead>>);

fn position(number: u64) -> String {
    format!("event: position\nid: {number}\ndata: {number}")
}

/// The history in an id differs in each cluster.
fn without_history(line: String) -> String {
    match line.starts_with("id: ") {
        true => line.split_once('-').expect("an id names its history").0.to_owned(),
        false => line,
    }
}

impl Messages {
    /// Checks that the stream begins after the number `begins`.
    #[track_caller]
    fn open(address: &str, query: &str, last_event_id: Option<u64>, begins: u64) -> Messages {
        let mut request = agent(TIMEOUT).get(format!("http://{address}/feed{query}"));
        if let Some(number) = last_event_id {
            request = request.header("Last-Event-ID", number.to_string());
        }
        let response = request.call().unwrap();
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        assert_eq!(response.headers()["cache-control"], "no-store, no-transform");
        let body: Box<dyn BufRead> = Box::new(BufReader::new(response.into_body().into_reader()));
        let mut messages = Messages(body.lines());
        assert_eq!(messages.block(), format!("retry: 1000\n{}", position(begins)));
        messages
    }

    /// Returns the lines before the next empty one, or nothing at the end of the stream.
    fn block(&mut self) -> String {
        let lines = self.0.by_ref().map(Result::unwrap).take_while(|line| !line.is_empty());
        Vec::from_iter(lines.map(without_history)).join("\n")
    }

    /// Skips positions.
    fn next(&mut self) -> String {
        let block = self.block();
        if block.starts_with("event: position\n") { self.next() } else { block }
    }
}

#[tokio::test]
async fn a_client_resumes_after_its_number_and_gets_only_the_selected_events() {
    let cluster = start().await;
    let (a, b) = (post(&cluster, "a").await, post(&cluster, "b").await);
    post(&cluster, "private 1").await;
    let c = post(&cluster, "c").await;
    let mut streams = Vec::new();
    for address in BOTH_FRAMEWORKS.map(|id| cluster.address(id)) {
        let mut by_parameter = Messages::open(&address, &format!("?x=1&after={a}"), None, a);
        assert_eq!([by_parameter.next(), by_parameter.next()], [event(b, "b"), event(c, "c")]);
        // A browser reconnects with its first URL, so the header must win.
        let mut by_header = Messages::open(&address, &format!("?after={a}"), Some(b), b);
        assert_eq!(by_header.next(), event(c, "c"));
        streams.extend([by_parameter, by_header, Messages::open(&address, "", None, c)]);
    }
    post(&cluster, "private 2").await;
    let text = post(&cluster, "x\n\nevent: failure\r\nid: 1\r").await;
    let raw = post(&cluster, "[1,\n\n2,\r3]").await;
    for mut stream in streams {
        assert_eq!(stream.next(), event(text, r"x\n\nevent: failure\r\nid: 1\r"));
        assert_eq!(stream.next(), format!("id: {raw}\ndata: [1,  2, 3]"));
    }
}

#[tokio::test]
async fn a_client_learns_of_a_malformed_number_of_missed_events_and_of_a_stop() {
    let cluster = start().await;
    let dropped = post(&cluster, "dropped").await;
    let mut last = 0;
    for count in 0..=CAPACITY {
        last = post(&cluster, &format!("text {count}")).await;
    }
    let mut streams = Vec::new();
    for id in BOTH_FRAMEWORKS {
        let address = cluster.address(id);
        for (request, headers) in [
            ("GET /feed?after=x", &[][..]),
            ("GET /feed?after=-1", &[]),
            ("GET /feed?after=18446744073709551616", &[]),
            ("GET /feed?after=1", &["last-event-id: 1.5"]),
        ] {
            let response = exchange(connect(&address), request, headers, "");
            assert_eq!((response.status, response.json()["error"].as_str()), (400, Some("invalid")));
            assert!(response.body.contains("Last-Event-ID"), "{response:?}");
        }
        for unknown in [dropped, u64::MAX / 2] {
            let mut stream = Messages::open(&address, "", Some(unknown), unknown);
            assert_eq!(stream.next(), format!("event: behind\nid: {last}\ndata: {last}"));
            streams.push((id, stream));
        }
    }
    let later = post(&cluster, "later").await;
    for (_, stream) in &mut streams {
        assert_eq!(stream.next(), event(later, "later"));
    }
    for (id, mut stream) in streams.into_iter().rev() {
        cluster.node(id).node().shutdown().await;
        let failure = stream.next();
        assert!(failure.starts_with("event: failure\ndata: \"") && failure.contains("stop"), "{failure:?}");
        assert_eq!(stream.next(), "", "the stream of node {id} ends");
    }
}

#[tokio::test]
async fn an_empty_number_counts_as_absent() {
    let cluster = start().await;
    let (a, b) = (post(&cluster, "a").await, post(&cluster, "b").await);
    for address in BOTH_FRAMEWORKS.map(|id| cluster.address(id)) {
        Messages::open(&address, "?after=", None, b);
        for (query, begins) in [(String::new(), b), (format!("?after={a}"), a)] {
            let request = agent(TIMEOUT).get(format!("http://{address}/feed{query}"));
            let body = request.header("Last-Event-ID", "").call().unwrap().into_body().into_reader();
            let line = BufReader::new(body).lines().nth(2).unwrap().unwrap();
            assert_eq!(without_history(line), format!("id: {begins}"));
        }
    }
}

#[tokio::test]
async fn the_id_passes_skipped_events_without_waiting_for_a_keep_alive() {
    let cluster = start().await;
    let first = post(&cluster, "a").await;
    let mut stream = Messages::open(&cluster.address(2), "", None, first);
    // With a keep-alive of 5 s in each round, the request would time out.
    for round in 0..TIMEOUT.as_secs() / 5 + 2 {
        let expected = position(post(&cluster, &format!("private {round}")).await);
        let mut block = String::new();
        while block != expected {
            block = stream.block();
            assert!(block.starts_with("event: position\n"), "{block:?}");
        }
    }
}

#[tokio::test]
async fn a_client_does_not_see_the_cause_of_a_wrong_type() {
    let cluster = start().await;
    let a = post(&cluster, "a").await;
    post(&cluster, "b").await;
    for _ in 0..3 {
        let mut stream = Messages::open(&cluster.address(2), "/wrong", Some(a), a);
        let expected = "event: failure\ndata: \"the server cannot send the events; its log has the cause\"";
        assert_eq!([stream.next(), stream.next()], [expected, ""]);
    }
}

/// The subscriber and the limit belong to the process, so this runs the test above in one of its own.
#[test]
fn a_wrong_type_is_logged_once_and_the_test_harness_captures_the_log() {
    let mut test = Command::new(env::current_exe().unwrap());
    test.args(["a_client_does_not_see_the_cause_of_a_wrong_type", "--show-output"]);
    let output = test.env_remove("RUST_LOG").env_remove("RUST_TEST_NOCAPTURE").output().unwrap();
    let [captured, bypassed] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    assert!(output.status.success() && bypassed.is_empty(), "{captured}{bypassed}");
    assert_eq!(captured.matches("cannot decode event").count(), 1, "{captured}");
}

//! What the client API does with each command: its spelling, its limits, and the application's check.

use std::{collections::BTreeMap, io::Write};

use futures_util::future::join_all;
use raft_service::{
    ClientConfig, Error, ErrorKind, Position, Queries, Service, Sharded, ShardedService, StateMachine,
    StrictJson,
    actix_web::{
        HttpMessage, HttpRequest,
        body::MessageBody,
        dev::{Payload, ServiceRequest, ServiceResponse},
        error::ErrorForbidden,
        middleware::{Next, from_fn},
    },
    raft_actor::Encoding,
    raft_net_http::{Api, Endpoint},
    web,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::{TIMEOUT, connect, head, settings};

const JSON: &str = "application/json";
const LINES: &str = "application/x-ndjson";
const POSTCARD: &str = "application/postcard";
const POSTCARD_BATCH: &str = "application/vnd.raft-actor.batch.v1+postcard";
const PACK: &str = "application/vnd.raft-actor.msgpack";
const PACK_BATCH: &str = "application/vnd.raft-actor.batch.v1+msgpack";
const PACK_MARK: &[u8] = b"\xc1msgpk\xc1\x01";

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Command {
    Add,
    Reset,
    All(Vec<Command>),
    Units(Vec<()>),
    Pages(Vec<Option<[[u64; 32]; 32]>>),
    Maps(Vec<BTreeMap<u8, [u128; 32]>>),
    Document(Value),
    Chain(Link),
    Points(Vec<Point>),
    Tagged(Tagged),
    Renamed {
        #[serde(alias = "old")]
        name: u8,
        pages: Vec<Option<[[u64; 32]; 32]>>,
    },
    Boxes(Vec<Option<Box<Page>>>),
    Contacts(Vec<Contact>),
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Page {
    rows: Option<[[u64; 32]; 32]>,
}

macro_rules! contact {
    ($($field:ident)*) => {
        #[derive(Clone, PartialEq, Serialize, Deserialize)]
        struct Contact {
            $($field: Option<String>,)*
        }
    };
}

contact! {
    name first_name last_name nickname title company department email second_email phone mobile fax street
    city region postal_code country website birthday language time_zone manager assistant source owner status
    notes created_at updated_at external_id
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Rows { rows: Vec<BTreeMap<u8, u8>> },
    Track { points: Vec<Point> },
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Link(Option<Box<Link>>);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Point {
    x: u8,
}

/// Counts the commands since the last `Reset`.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Count(u64);

impl StateMachine for Count {
    type Command = Command;
    type Output = u64;

    fn apply(&mut self, _: Position, command: Command) -> u64 {
        self.0 = if matches!(command, Command::Reset) { 0 } else { self.0 + 1 };
        self.0
    }
}

impl Queries for Count {
    type Query = Command;
    type Answer = u64;

    fn answer(&self, _: Command) -> u64 {
        self.0
    }
}

impl Sharded for Count {
    fn command_key(_: &Command) -> Option<impl AsRef<[u8]>> {
        Some("")
    }

    fn query_key(_: &Command) -> Option<impl AsRef<[u8]>> {
        Some("")
    }
}

fn forbid_reset(request: &HttpRequest, command: &Command) -> Result<(), Error> {
    match command {
        Command::Reset if !request.headers().contains_key("x-admin") => {
            Err(Error::new(ErrorKind::Forbidden, "only an admin may reset"))
        }
        _ => Ok(()),
    }
}

struct Server(String, #[allow(dead_code, reason = "it is deleted with the server")] TempDir);

impl Server {
    async fn start(is_sharded: bool, flags: &[(&str, &str)]) -> Server {
        if !is_sharded {
            return Server::plain(flags, |raft| raft.with_command_check(forbid_reset).with_queries()).await;
        }
        let directory = tempfile::tempdir().unwrap();
        let settings = settings(directory.path(), flags);
        let address = settings.address.clone();
        let raft = ShardedService::<Count>::builder().shards(1).settings(settings).start().await.unwrap();
        tokio::spawn(raft.with_command_check(forbid_reset).serve(|_| {}));
        Server(address, directory)
    }

    async fn plain(flags: &[(&str, &str)], change: impl FnOnce(Service<Count>) -> Service<Count>) -> Server {
        let directory = tempfile::tempdir().unwrap();
        let settings = settings(directory.path(), flags);
        let address = settings.address.clone();
        let raft = Service::builder(Count::default()).settings(settings).start().await.unwrap();
        let routes = |app: &mut web::ServiceConfig| {
            app.route("/public", web::post().to(async |_: StrictJson<Command>| "accepted"));
        };
        tokio::spawn(change(raft).with_public_routes("/public").serve(routes));
        Server(address, directory)
    }

    /// Returns the whole response as text.
    fn send(&self, path: &str, headers: &[&str], kind: &str, body: &[u8]) -> String {
        let own = [format!("content-type: {kind}"), format!("content-length: {}", body.len())];
        let head = head(&format!("POST {path}"), &[headers, &[&own[0], &own[1]]].concat());
        let (mut stream, mut response) = (connect(&self.0), Vec::new());
        stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
        std::io::Read::read_to_end(&mut stream, &mut response).unwrap();
        String::from_utf8_lossy(&response).into_owned()
    }

    fn write(&self, kind: &str, body: impl AsRef<[u8]>) -> String {
        self.send("/raft/v1/write", &[], kind, body.as_ref())
    }

    fn count(&self) -> u64 {
        let response = self.send("/raft/v1/query", &[], JSON, br#""Add""#);
        response.lines().last().unwrap().parse().expect(&response)
    }
}

/// Returns a command in this encoding as a single request, and as a batch.
fn alone_and_in_a_batch(kind: &'static str, command: &[u8]) -> [(&'static str, Vec<u8>); 2] {
    let length = Encoding::Postcard.encode(&command.len()).unwrap();
    let frame = [&[0; 5], &length[..], command].concat();
    let batch = match kind {
        JSON => (LINES, [br#"{"body":"#, command, b"}"].concat()),
        POSTCARD => (POSTCARD_BATCH, frame),
        _ => (PACK_BATCH, frame),
    };
    [(kind, command.to_vec()), batch]
}

fn in_every_form(command: &Command) -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    let postcard = Encoding::Postcard.encode_request(command).unwrap();
    let pack = Encoding::MessagePack.encode_request(command).unwrap();
    let json = serde_json::to_vec(command).unwrap();
    [(JSON, &json[..]), (POSTCARD, &postcard), (PACK, &pack), (PACK, &postcard)]
        .map(|(kind, command)| alone_and_in_a_batch(kind, command))
        .into_iter()
        .flatten()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_check_sees_every_form_of_a_command() {
    for is_sharded in [false, true] {
        let server = Server::start(is_sharded, &[]).await;
        for (allowed, (kind, forbidden)) in in_every_form(&Command::Add).zip(in_every_form(&Command::Reset)) {
            server.write(allowed.0, allowed.1);
            let response = server.write(kind, forbidden);
            let error = r#"{"error":"forbidden","message":"only an admin may reset","done":"no"}"#;
            assert!(response.contains(error), "{kind}: {response}");
        }
        assert_eq!(server.count(), 8);
        server.send("/raft/v1/write", &["x-admin: 1"], JSON, br#""Reset""#);
        assert_eq!(server.count(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_fails_only_its_own_call_of_a_client_with_or_without_batches() {
    for batches in ["true", "false"] {
        let server = Server::start(false, &[("client_batches", batches)]).await;
        let config = ClientConfig::default().with_deadline(TIMEOUT);
        let client = raft_service::connect::<Count>([&server.0], config).await.unwrap();
        let commands = [Command::Add, Command::Reset].into_iter().cycle().take(100);
        for pair in join_all(commands.map(|command| client.write(command))).await.chunks(2) {
            let error = pair[1].as_ref().unwrap_err().to_string();
            assert!(pair[0].is_ok() && error.contains("only an admin may reset"), "{pair:?}");
        }
        assert_eq!(client.write(Command::Add).await, Ok(51));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_setting_turns_batches_off() {
    for is_sharded in [false, true] {
        let server = Server::start(is_sharded, &[("client_batches", "false")]).await;
        for (number, (kind, body)) in in_every_form(&Command::Add).enumerate() {
            for path in ["/raft/v1/write", "/raft/v1/query"] {
                let response = server.send(path, &[], kind, &body);
                let is_refused = response.starts_with("HTTP/1.1 415") && response.contains("client_batches");
                assert!(is_refused == (number % 2 == 1) && !response.contains("raft-batches"), "{response}");
            }
        }
        assert_eq!(server.count(), 4);
    }
}

/// Like a program that knows only the spellings of earlier releases, it passes on what it can't read.
async fn old_middleware(
    mut request: ServiceRequest,
    next: Next<impl MessageBody>,
) -> Result<ServiceResponse<impl MessageBody>, actix_web::Error> {
    let body = request.extract::<web::Bytes>().await?;
    if request.content_type() == JSON && matches!(serde_json::from_slice(&body), Ok(Command::Units(_))) {
        return Err(ErrorForbidden("the middleware refuses"));
    }
    request.set_payload(Payload::from(body));
    next.call(request).await
}

#[tokio::test(flavor = "multi_thread")]
async fn other_spellings_work_and_pass_by_no_check() {
    let server = Server::plain(&[], |raft| {
        let (node, settings) = (raft.node(), raft.settings());
        let api = Api::new(node, &Endpoint::new(settings.cluster_id, settings.node_id, node.inbox()));
        raft.with_command_check(forbid_reset).with_client_api(move |app| {
            let is_api = actix_web::guard::fn_guard(|it| it.head().uri.path() != "/public");
            app.service(web::scope("").guard(is_api).configure(api.routes()).wrap(from_fn(old_middleware)));
        })
    })
    .await;
    for (kind, mark) in
        [("Application/JSON", ""), (JSON, "\u{feff}"), ("APPLICATION/json; charset=UTF-8", "\u{feff}")]
    {
        assert!(server.write(kind, format!(r#"{mark}"Add""#)).starts_with("HTTP/1.1 200"));
        assert!(server.write(kind, format!(r#"{mark}"Reset""#)).contains("only an admin"));
        assert!(server.write(kind, format!(r#"{mark}{{"Units":[]}}"#)).contains("the middleware refuses"));
    }
    for kind in [LINES, "application/x-NDJSON", "application/jsonl"] {
        server.write(kind, "\u{feff}{\"body\":\"Add\"}\r\n{\"body\":\"Add\"}");
    }
    server.write("Application/Postcard", [0]);
    assert_eq!(server.count(), 10);
    assert!(server.send("/public", &[], JSON, "\u{feff}\"Add\"".as_bytes()).ends_with("accepted"));
    assert!(server.write("text/plain", "").contains(LINES));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_http_1_0_gets_a_streamed_response_without_chunks() {
    let server = Server::start(false, &[]).await;
    // The error of the first item is ready before the result of the second.
    let body = "{}\n{\"body\":\"Add\"}";
    let headers =
        format!("connection: keep-alive\r\ncontent-type: {LINES}\r\ncontent-length: {}", body.len());
    let mut stream = connect(&server.0);
    write!(stream, "POST /raft/v1/write HTTP/1.0\r\nhost: localhost\r\n{headers}\r\n\r\n{body}").unwrap();
    let response = crate::support::receive(stream);
    assert!(!response.head.contains("chunked") && !response.head.contains("length"), "{response:?}");
    assert_eq!(
        Vec::from_iter(response.body.lines().map(|line| &line[..10])),
        [r#"{"index":0"#, r#"{"index":1"#]
    );
}

fn list(variant: &str, item: &str, count: usize) -> Vec<u8> {
    format!(r#"{{"{variant}":[{}]}}"#, vec![item; count].join(",")).into()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_would_exhaust_the_stack_or_the_memory_is_refused() {
    let (depth, memory) = ("levels deep", "bytes of memory");
    let nested = [b"\x02\x01".repeat(100_000), vec![0]].concat();
    let pack = |parts: &[&[u8]]| [&parts.concat(), PACK_MARK].concat();
    let cases = [
        (POSTCARD, nested.clone(), depth),
        (PACK, nested, depth),
        (PACK, pack(&[&b"\x81\xa3All\x91".repeat(100_000), b"\xa3Add"]), depth),
        (JSON, br#"{"Chain":1}"#.to_vec(), depth),
        (PACK, pack(&[b"\x81\xa5Chain\x01"]), depth),
        (POSTCARD, [&[7][..], &[1; 100_000], &[0]].concat(), depth),
        (POSTCARD, [&[3][..], &[0xff; 9], &[1]].concat(), memory),
        // Two million elements in four bytes.
        (POSTCARD, vec![3, 0x80, 0x80, 0x7f], memory),
        (POSTCARD, [&[4, 0xff, 0x7f][..], &[0; 0x3fff]].concat(), memory),
        (PACK, pack(&[b"\x81\xa5Pages\xdc\x40\x00", &[0xc0; 0x4000]]), memory),
        (JSON, list("Pages", "null", 20_000), memory),
        (JSON, list("Boxes", "{}", 20_000), memory),
        (
            JSON,
            format!(r#"{{"Tagged":{{"type":"Rows","rows":[{}{{}}]}}}}"#, "{},".repeat(400_000)).into(),
            memory,
        ),
        (JSON, list("Maps", &format!(r#"{{"0":{:?}}}"#, [0; 32]).replace(' ', ""), 28_000), memory),
        (JSON, list("Document", r#"{"":0}"#, 200_000), memory),
        (PACK, pack(&[b"\x81\xa8Document\xdd\x00\x04\x00\x00", &b"\x81\xa0\x00".repeat(1 << 18)]), memory),
    ];
    for is_sharded in [false, true] {
        let server = Server::start(is_sharded, &[]).await;
        for (number, (kind, command, cause)) in cases.iter().enumerate() {
            let mut paths = vec!["/raft/v1/query"];
            paths.push(if is_sharded { "/raft/v1/shards/find" } else { "/public" });
            paths.retain(|path| *path != "/public" || *kind == JSON);
            let others = paths.iter().map(|path| server.send(path, &[], kind, command));
            let writes = alone_and_in_a_batch(kind, command).map(|(kind, body)| server.write(kind, body));
            for response in others.chain(writes) {
                assert!(
                    response.contains(cause) && response.contains(r#""done":"no""#),
                    "{number}: {response}"
                );
            }
        }
        assert_eq!(server.count(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_items_of_a_batch_share_the_memory_but_a_refused_one_spares_the_others() {
    let server = Server::start(false, &[]).await;
    let line = |command: Vec<u8>| [br#"{"body":"#, &command[..], b"}\n"].concat();
    let response = server.write(LINES, line(list("Pages", "null", 6000)).repeat(3));
    assert_eq!((response.matches("too_large").count(), server.count()), (1, 2), "{response}");
    server.write(LINES, [line(list("Pages", "null", 20_000)), line(list("Pages", "null", 100))].concat());
    assert_eq!(server.count(), 3);
    // The search for unknown fields decodes this command twice.
    let renamed = format!(r#"{{"Renamed":{{"old":1,"pages":[{}null]}}}}"#, "null,".repeat(6000));
    server.write(LINES, line(renamed.into()).repeat(3));
    assert_eq!(server.count(), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_and_deep_requests_of_ordinary_shapes_are_within_the_limits() {
    let server = Server::start(false, &[]).await;
    let record = r#"{"id": 1234, "name": "Ada Lovelace", "at": [1.5, 2.5], "tags": {"a": "b"}}"#;
    server.write(JSON, list("Document", record, 27_000));
    server.write(JSON, list("Points", r#"{"x": 1}"#, 220_000));
    let deep = (0..127).fold(Command::Add, |inner, _| Command::All(vec![inner]));
    for (kind, encoding) in [(POSTCARD, Encoding::Postcard), (PACK, Encoding::MessagePack)] {
        server.write(kind, encoding.encode_request(&deep).unwrap());
    }
    server.write(JSON, r#"{"Document":{"a":{"x":1},"a":{"y":2}}}"#);
    assert_eq!(server.count(), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn bulk_uploads_that_fill_the_default_body_are_within_the_limits() {
    let server = Server::start(false, &[("request_timeout_ms", "60000")]).await;
    let rows = |row: &str| vec![row; 2_090_000 / (row.len() + 1)].join(",");
    for command in [
        format!(r#"{{"Tagged":{{"type":"Track","points":[{}]}}}}"#, rows(r#"{"x": 100} "#)),
        format!(r#"{{"Document":[{}]}}"#, rows(r#"{"x":1,"y":2}"#)),
    ] {
        let response = server.write(JSON, command);
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
    // With all their fields, these rows exceed `command_bytes_max`, so a handler would split them.
    let contacts = format!(r#"{{"Contacts":[{}]}}"#, rows(r#"{"name":"Ada Lovelace"}"#));
    let response = server.send("/public", &[], JSON, contacts.as_bytes());
    assert!(response.ends_with("accepted"), "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_memory_of_a_request_follows_body_bytes_max() {
    // A page needs 8 KiB.
    let cases =
        [("100kB", 8000, true), ("1MiB", 9000, false), ("3MiB", 17_000, true), ("3MiB", 25_000, false)];
    for ((limit, pages, fits), is_sharded) in cases.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let server =
            Server::start(is_sharded, &[("body_bytes_max", limit), ("request_timeout_ms", "60000")]).await;
        let command = list("Pages", "null", pages);
        let other =
            server.send(if is_sharded { "/raft/v1/shards/find" } else { "/public" }, &[], JSON, &command);
        let [alone, batch] =
            alone_and_in_a_batch(JSON, &command).map(|(kind, body)| server.write(kind, body));
        for response in [other, alone, batch] {
            let is_refused = response.contains("memory; split it, or raise `body_bytes_max`");
            assert_eq!(is_refused, !fits, "{limit}, {pages}: {response}");
        }
        assert_eq!(server.count(), if fits { 2 } else { 0 });
    }
}

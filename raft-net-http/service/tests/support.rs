//! A state machine, its routes for both frameworks, and a plain HTTP client.

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::TcpStream,
    path::Path,
    process::ExitCode,
    sync::mpsc,
    thread,
    time::Duration,
};

pub(crate) use raft_harness::http::read_until;
use raft_service::{
    Error, Position, Queries, Service, Session, Settings, StateMachine, StrictJson,
    axum::{self, Router, extract::State, routing},
    raft_net_http::settings::{DEFINITIONS, Sources},
    web,
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Counters(pub(crate) BTreeMap<String, u64>);

/// postcard can't decode an internally tagged enum.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
pub(crate) enum Command {
    Add { key: String, amount: u64 },
}

pub(crate) fn add(key: &str, amount: u64) -> Command {
    Command::Add { key: key.to_owned(), amount }
}

impl StateMachine for Counters {
    type Command = Command;
    type Output = u64;

    fn apply(&mut self, _: Position, Command::Add { key, amount }: Command) -> u64 {
        let counter = self.0.entry(key).or_default();
        *counter += amount;
        *counter
    }
}

impl Queries for Counters {
    type Query = String;
    type Answer = Option<u64>;

    fn answer(&self, key: String) -> Option<u64> {
        self.0.get(&key).copied()
    }
}

/// Returns the settings of a single node on a free port, unless `flags` say otherwise.
pub(crate) fn settings(data: &Path, flags: &[(&str, &str)]) -> Settings {
    try_settings(data, flags).unwrap()
}

pub(crate) fn try_settings(data: &Path, flags: &[(&str, &str)]) -> Result<Settings, String> {
    let _ = tracing_subscriber::fmt().with_test_writer().try_init();
    let given = flags.iter().find(|(name, _)| *name == "address");
    let address = given.map_or_else(|| crate::ports::reserve().to_string(), |(_, it)| (*it).to_owned());
    let (members, data) = (format!("1={address}"), data.display().to_string());
    let defaults = [("node_id", "1"), ("address", &address), ("members", &members), ("data", &data)];
    let patient = [("request_timeout_ms", "60000")];
    let creates_cluster = flags.iter().all(|(name, _)| *name != "join");
    // Without credentials for operators, a node needs `insecure` or `trust_loopback`.
    let has_credentials = flags.iter().any(|(name, it)| ["certs", "tokens"].contains(name) && !it.is_empty());
    let insecure = (!has_credentials).then_some(("insecure", "true"));
    let flags = defaults.iter().chain(&patient).chain(&insecure).chain(flags);
    let flags = flags.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let mut values = Sources { flags, ..Sources::default() }.read(DEFINITIONS).unwrap();
    let mut settings = Settings::read(&mut values);
    settings.join &= !creates_cluster;
    values.finish().map(|()| settings).map_err(|error| error.to_string())
}

/// Lets requests outlast a busy machine.
pub(crate) fn patient(mut settings: Settings) -> Settings {
    let _ = tracing_subscriber::fmt().with_test_writer().try_init();
    settings.raft.request_timeout = TIMEOUT;
    settings
}

/// Keeps a busy machine from causing elections, which fail the pending writes without a session.
pub(crate) fn slow_elections(mut settings: Settings) -> Settings {
    settings.raft.election_timeout_min = Duration::from_millis(1500);
    settings.raft.election_timeout_max = Duration::from_millis(2500);
    settings
}

/// A single node, which shuts down before its directory is deleted.
pub(crate) struct Single {
    pub(crate) raft: Service<Counters>,
    pub(crate) address: String,
    _directory: TempDir,
}

impl Single {
    pub(crate) async fn start(flags: &[(&str, &str)]) -> Single {
        let directory = tempfile::tempdir().unwrap();
        let settings = settings(directory.path(), flags);
        let address = settings.address.clone();
        let raft = Service::builder(Counters::default()).settings(settings).start().await.unwrap();
        Single { raft: raft.with_client_routes(), address, _directory: directory }
    }

    pub(crate) async fn serving(framework: Framework, flags: &[(&str, &str)]) -> Single {
        let node = Single::start(flags).await;
        tokio::spawn(framework.serve(node.raft.clone()));
        node
    }

    pub(crate) fn send(&self, request: &str, headers: &[&str], body: &str) -> Response {
        exchange(connect(&self.address), request, headers, body)
    }
}

impl Drop for Single {
    fn drop(&mut self) {
        let (node, (done, stopped)) = (self.raft.node().clone(), mpsc::channel());
        thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            done.send(runtime.block_on(node.shutdown()))
        });
        let _ = stopped.recv_timeout(TIMEOUT);
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Framework {
    Actix,
    Axum,
}

pub(crate) const FRAMEWORKS: [Framework; 2] = [Framework::Actix, Framework::Axum];

impl Framework {
    /// Serves `POST /add`, `POST /json`, `POST /strict`, and a fallback. The key `late` is added after the
    /// node has stopped.
    pub(crate) async fn serve(self, raft: Service<Counters>) -> ExitCode {
        async fn count(raft: Service<Counters>, session: Session, key: String) -> Result<String, Error> {
            if key == "late" {
                raft.node().stopped().await;
            }
            Ok(raft.write_in(session, add(&key, 1)).await?.to_string())
        }
        async fn strict(StrictJson(command): StrictJson<<Counters as StateMachine>::Command>) -> String {
            serde_json::to_string(&command).unwrap()
        }
        match self {
            Framework::Actix => {
                let routes = |app: &mut web::ServiceConfig| {
                    app.route("/add", web::post().to(count))
                        .route("/json", web::post().to(async |text: web::Json<String>| text.into_inner()))
                        .route("/strict", web::post().to(strict))
                        .route("/{all:.*}", web::to(async || "fallback"));
                };
                raft.serve(routes).await
            }
            Framework::Axum => {
                let count = async |State(raft), session, key| count(raft, session, key).await;
                let router = Router::new()
                    .route("/add", routing::post(count))
                    .route("/json", routing::post(async |axum::Json(text): axum::Json<String>| text))
                    .route("/strict", routing::post(strict))
                    .fallback(async || "fallback");
                raft.clone().serve_axum(router.with_state(raft)).await
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Response {
    pub(crate) fn parts(&self) -> (u16, &str) {
        (self.status, &self.body)
    }

    pub(crate) fn json(&self) -> serde_json::Value {
        assert!(self.head.contains("content-type: application/json"), "{self:?}");
        serde_json::from_str(&self.body).unwrap()
    }
}

/// Repeats `attempt` until it returns a value.
#[track_caller]
pub(crate) fn eventually<T>(attempt: impl FnMut() -> Option<T>) -> T {
    raft_harness::wait_for(TIMEOUT, "the condition", attempt)
}

/// Connects as soon as the server listens.
pub(crate) fn connect(address: &str) -> TcpStream {
    let stream = eventually(|| TcpStream::connect(address).ok());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
}

/// Returns the head of a request such as `GET /path`.
pub(crate) fn head(request: &str, headers: &[&str]) -> String {
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    format!("{request} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{headers}\r\n")
}

pub(crate) fn exchange(
    mut stream: impl Read + Write,
    request: &str,
    headers: &[&str],
    body: &str,
) -> Response {
    let length = format!("content-length: {}", body.len());
    stream.write_all((head(request, &[headers, &[&length]].concat()) + body).as_bytes()).unwrap();
    receive(stream)
}

pub(crate) fn receive(mut stream: impl Read) -> Response {
    let mut bytes = Vec::new();
    // The server may close the connection without reading the whole request, or without a TLS alert.
    let ended = stream.read_to_end(&mut bytes);
    let text = String::from_utf8(bytes).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{ended:?}: {text:?}"));
    Response { status: head[9..12].parse().unwrap(), head: head.to_owned(), body: body.to_owned() }
}

/// Deletes the snapshots of a clean stop, so that the next start replays the log.
pub(crate) fn undo_last_snapshots(folder: &Path) {
    let mut paths = Vec::from_iter(std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()));
    paths.iter().filter(|path| path.is_dir()).for_each(|path| undo_last_snapshots(path));
    paths.retain(|path| path.extension().is_some_and(|it| it == "snap"));
    paths.sort();
    if let [_, last] = &paths[..] {
        std::fs::remove_file(last).unwrap();
    }
}

//! The fuzz targets as plain functions. The fuzzer calls them, and a test calls them with the corpus.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
    time::Duration,
};

use actix_web::{App, http::Uri, rt::System, test, web};
use example_app::{
    api::{Api, Keys, key_routes, open_routes, routes},
    store::{AlarmKind, Command, Put, Range, Store},
};
use raft_actor::{
    config::Config,
    node::{Consistency, Node},
    runtime::{ActixRuntime, SharedRuntime},
    sessions::{SessionCommand, Sessions},
    state_machine::{BatchStateMachine, Position, Records},
    types::{ClusterId, ClusterTime, LogId, LogIndex, NodeId, Term},
};
use raft_actor_testkit::{memory::MemoryLog, network::Network};

/// The largest request body that the API accepts in this test, in bytes.
const BODY_BYTES_MAX: usize = 4096;

/// A node that is a cluster of its own, in memory. All requests go to this node.
static NODE: LazyLock<Node<Sessions<Store>>> = LazyLock::new(|| {
    let runtime: SharedRuntime = Arc::new(ActixRuntime::new(1).expect("a thread can start"));
    let id = NodeId(1);
    let mut config = Config::default();
    config.heartbeat_interval = Duration::from_millis(10);
    config.election_timeout_min = Duration::from_millis(30);
    config.election_timeout_max = Duration::from_millis(60);
    config.request_timeout = Duration::from_millis(500);
    let node = Node::builder(id, Sessions::new(Store::default()))
        .members([(id, "127.0.0.1:7001")])
        .storage(MemoryLog::new())
        .transport(Network::new(runtime.clone(), 1).transport(id))
        .runtime(runtime)
        .config(config)
        .start();
    System::new().block_on(node).expect("the node can start")
});

/// Returns the revision and the alarm of the store. The revision is `None` if a lease may change it.
async fn state() -> (Option<i64>, Option<AlarmKind>) {
    let state = |store: &Sessions<Store>| {
        let (summary, leases) = (store.machine().summary(), store.machine().leases());
        (leases.is_empty().then_some(summary.revision), summary.alarm)
    };
    NODE.read_with(Consistency::Local, state).await.expect("the node runs")
}

/// Sends a request to the API. The input has the path with its query, header lines, an empty line, and the
/// body. The response must not be an internal server error, and a rejected request must not change the store.
pub(crate) fn api(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (head, body) = text.split_once("\n\n").unwrap_or((&text, ""));
    let mut lines = head.lines();
    let path = lines.next().unwrap_or_default();
    // The HTTP server rejects invalid paths before they reach the API.
    if !path.starts_with('/') || path.parse::<Uri>().is_err() {
        return;
    }
    let mut request = if body.is_empty() {
        test::TestRequest::get()
    } else {
        test::TestRequest::post().set_payload(body.to_owned())
    };
    for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
        if let (Ok(name), Ok(value)) = (
            actix_web::http::header::HeaderName::from_bytes(name.as_bytes()),
            actix_web::http::header::HeaderValue::from_str(value),
        ) {
            request = request.insert_header((name, value));
        }
    }
    let request = request.uri(path).to_request();
    let node = NODE.clone();
    System::new().block_on(async {
        let summary = |store: &Sessions<Store>| store.machine().summary();
        let api = web::Data::new(Api::new(node, ClusterId(7), BTreeMap::new(), summary));
        let keys = web::Data::new(Keys::new(api.clone(), u64::MAX, 0));
        let app = App::new().app_data(web::PayloadConfig::new(BODY_BYTES_MAX));
        let app = test::init_service(
            app.configure(key_routes(keys)).configure(open_routes(api.clone())).configure(routes(api)),
        )
        .await;
        let (before, alarm) = state().await;
        let response = test::call_service(&app, request).await;
        let status = response.status();
        // The body of an event stream never ends.
        drop(response);
        assert!(status.as_u16() != 500 || alarm == Some(AlarmKind::Corrupt), "{text}");
        if status.is_client_error() && before.is_some() {
            assert_eq!(state().await.0, before, "a rejected request does not change the store: {text}");
        }
    });
}

/// Decodes commands as the log stores them, and applies them. Encoding a command must not change it, and a
/// rejected command must not change the store.
pub(crate) fn command(bytes: &[u8]) {
    let mut store = Store::default();
    let mut rest = bytes;
    // Apply several commands in a row, so that later commands see the changes of earlier ones.
    while let Ok((command, left)) = postcard::take_from_bytes::<Command>(rest) {
        let encoded = postcard::to_vec(&command).expect("every command can be encoded");
        assert_eq!(postcard::from_bytes::<Command>(&encoded).as_ref(), Ok(&command));
        let before = store.summary();
        if store.apply(ClusterTime(3), command).result.is_err() {
            assert_eq!(store.summary(), before);
        }
        if left.len() == rest.len() {
            return;
        }
        rest = left;
    }
    if let Ok(range) = postcard::from_bytes::<Range>(bytes) {
        // Any answer is fine, but no panic.
        let _ = store.read(range);
    }
}

/// Restores a snapshot of the store with its sessions. If the snapshot is rejected, the store must not
/// change. If it is restored, the store must continue to work.
pub(crate) fn store(bytes: &[u8]) {
    let mut store = Sessions::new(Store::default());
    let put = || {
        let put = Put { key: "k".into(), value: "v".into(), prev_kv: true, ..Put::default() };
        SessionCommand::WithoutSession(Command::Put(put))
    };
    store.apply(Position::new(LogId::new(Term(1), LogIndex(1))), put());
    let before = store.machine().summary();
    match store.restore(&Records::new(), &mut &*bytes) {
        Err(_) => {
            assert_eq!(store.machine().summary(), before, "a rejected snapshot does not change the store")
        }
        Ok(()) => {
            let mut snapshot = Vec::new();
            let view = store.snapshot().expect("the snapshot can be taken");
            view.expect("the store has snapshots")(&mut snapshot).expect("memory accepts writes");
            let mut again = Sessions::new(Store::default());
            again
                .restore(&Records::new(), &mut &snapshot[..])
                .expect("the store can restore its own snapshots");
            assert_eq!(again.machine().summary(), store.machine().summary());
            for index in 900..903 {
                store.apply(Position::new(LogId::new(Term(9), LogIndex(index))), put());
            }
        }
    }
}

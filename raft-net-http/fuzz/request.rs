//! The fuzz target for the decoders of the client API.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use actix_web::{App, rt::System, test};
use raft_actor::{
    ClusterId, Node, NodeId, Position, SerdeMachine, Sessions, StateMachine, runtime::ActixRuntime,
};
use raft_actor_testkit::memory::MemoryLog;
use raft_net_http::{Api, Endpoint, HttpTransport};
use serde::{Deserialize, Serialize};
use serde_json::Value;

const CONTENT_TYPES: [&str; 6] = [
    "application/json",
    "application/x-ndjson",
    "application/postcard",
    "application/vnd.raft-actor.batch.v1+postcard",
    "application/vnd.raft-actor.msgpack",
    "application/vnd.raft-actor.batch.v1+msgpack",
];

/// Has the shapes that recurse, grow, or hide fields.
#[derive(PartialEq, Serialize, Deserialize)]
enum Command {
    Text(String),
    All(Vec<Command>),
    Not(Option<Box<Command>>),
    Units(Vec<()>),
    Pages(BTreeMap<u8, Option<[[u64; 32]; 4]>>),
    Tagged(Tagged),
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Named {
        #[serde(default, alias = "old")]
        name: Option<Option<u64>>,
    },
    Open {
        #[serde(flatten)]
        rest: BTreeMap<String, Value>,
    },
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Sink;

impl StateMachine for Sink {
    type Command = Command;
    type Output = ();

    fn apply(&mut self, _: Position, _: Command) {}
}

static API: LazyLock<Api<SerdeMachine<Sink>>> = LazyLock::new(|| {
    let (cluster, id) = (ClusterId(1), NodeId(1));
    let node = Node::builder(id, Sessions::new(SerdeMachine::new(Sink)))
        .members([(id, "127.0.0.1:1")])
        .storage(MemoryLog::new())
        .transport(HttpTransport::new(cluster, id))
        .runtime(Arc::new(ActixRuntime::new(1).expect("a thread can start")));
    let node = System::new().block_on(node.start()).expect("the node can start");
    Api::without_queries(&node, &Endpoint::new(cluster, id, node.inbox()))
});

/// Sends a write. The first byte selects the content type. The node must apply or refuse each command.
pub(crate) fn request(bytes: &[u8]) {
    let Some((kind, body)) = bytes.split_first() else { return };
    let request = test::TestRequest::post()
        .uri("/raft/v1/write")
        .peer_addr(([127, 0, 0, 1], 1).into())
        .insert_header(("content-type", CONTENT_TYPES[usize::from(*kind) % CONTENT_TYPES.len()]))
        .set_payload(body.to_vec());
    let routes = API.routes();
    System::new().block_on(async {
        let app = test::init_service(App::new().configure(routes)).await;
        let response = test::call_service(&app, request.to_request()).await;
        let status = response.status();
        let text = String::from_utf8_lossy(&test::read_body(response).await).into_owned();
        assert!(!status.is_server_error() && !text.contains("has panicked"), "{status}: {text}");
    });
}

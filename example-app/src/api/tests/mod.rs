//! Tests the HTTP API with real nodes that keep their logs in memory.

mod errors;
mod keys;
mod members;
mod sessions;
mod space;
mod status;
mod watch;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use actix_web::{App, HttpResponse, body::to_bytes, test, web};
use raft_actor::{
    config::Config,
    node::Node,
    runtime::{ActixRuntime, SharedRuntime},
    sessions::Sessions,
    types::{ClusterId, NodeId},
};
use raft_actor_testkit::{
    memory::{MemoryLog, MemorySnapshots},
    network::Network,
};
use serde_json::Value;

use super::{Api, Keys, key_routes, routes};
use crate::store::Store;

const BODY_BYTES_MAX: usize = 1 << 20;

/// Returns settings with short timeouts, so that a new node soon becomes the leader.
pub(super) fn quick() -> Config {
    let mut config = Config::default();
    config.heartbeat_interval = Duration::from_millis(10);
    config.election_timeout_min = Duration::from_millis(30);
    config.election_timeout_max = Duration::from_millis(60);
    config
}

/// Starts a node that is a cluster of its own.
pub(super) async fn start() -> web::Data<Keys> {
    start_with_quota(u64::MAX).await
}

async fn start_with_quota(bytes_max: u64) -> web::Data<Keys> {
    let runtime: SharedRuntime = Arc::new(ActixRuntime::new(1).expect("a thread can start"));
    let id = NodeId(1);
    let node = Node::builder(id, Sessions::new(Store::default()))
        .members([(id, "127.0.0.1:7001")])
        .storage(MemoryLog::new())
        .snapshots(MemorySnapshots::default())
        .transport(Network::new(runtime.clone(), 1).transport(id))
        .runtime(runtime)
        .config(quick())
        .start();
    keys_of(&node.await.expect("the node can start"), bytes_max)
}

pub(super) fn keys_of(node: &Node<Sessions<Store>>, bytes_max: u64) -> web::Data<Keys> {
    let addresses = BTreeMap::from([(NodeId(1), "127.0.0.1:1234".to_owned())]);
    let api = Api::new(node.clone(), ClusterId(77), addresses, |store| store.machine().summary());
    web::Data::new(Keys::new(web::Data::new(api), bytes_max, 0))
}

/// Sends a GET request. Returns the status and the JSON or the text of the answer.
async fn get(keys: &web::Data<Keys>, path: &str) -> (u16, Value) {
    send(keys, test::TestRequest::get().uri(path)).await
}

/// Sends a POST request.
async fn post(keys: &web::Data<Keys>, path: &str, body: impl ToString) -> (u16, Value) {
    send(keys, test::TestRequest::post().uri(path).set_payload(body.to_string())).await
}

async fn call(keys: &web::Data<Keys>, request: test::TestRequest) -> HttpResponse {
    let app = App::new().app_data(web::PayloadConfig::new(BODY_BYTES_MAX));
    let app = app.configure(super::key_metrics(keys.clone())).configure(super::open_routes(keys.api.clone()));
    let app = app.configure(key_routes(keys.clone())).configure(routes(keys.api.clone()));
    test::call_service(&test::init_service(app).await, request.to_request()).await.into()
}

async fn send(keys: &web::Data<Keys>, request: test::TestRequest) -> (u16, Value) {
    let response = call(keys, request).await;
    let status = response.status().as_u16();
    let body = to_bytes(response.into_body()).await.expect("the body is complete");
    let text = String::from_utf8_lossy(&body).into_owned();
    (status, serde_json::from_str(&text).unwrap_or(Value::String(text)))
}

//! The routes about the state of a node.

use std::sync::Arc;

use raft_actor::{
    node::Node,
    runtime::{ActixRuntime, SharedRuntime},
    sessions::Sessions,
    storage::LogStorage,
    types::{LogId, LogIndex, NodeId, Term},
};
use raft_actor_testkit::{
    memory::{MemoryLog, MemorySnapshots},
    network::Network,
};
use serde_json::json;

use super::{get, keys_of, post, start};
use crate::store::{Store, limits::VERSION_BYTES};

#[actix_web::test]
async fn a_node_describes_its_state() {
    let keys = start().await;
    post(&keys, "/v3/kv/put", json!({ "key": "YQ==", "value": "MQ==" })).await;
    let (_, status) = post(&keys, "/v3/maintenance/status", "{}").await;
    assert_eq!((&status["version"], &status["leader"]), (&json!("3.5.0"), &json!("1")));
    assert_eq!(status["dbSize"], (VERSION_BYTES + 2).to_string());
    // The leader also appends entries of its own. The last one may not be applied yet.
    let number = |field: &str| status[field].as_str().and_then(|number| number.parse::<u64>().ok());
    let (last, applied) = (number("raftIndex"), number("raftAppliedIndex"));
    assert!(applied >= Some(2) && applied <= last, "{status}");
    assert_eq!(get(&keys, "/health").await, (200, json!({ "health": "true", "reason": "" })));
    assert_eq!(get(&keys, "/version").await.1["etcdserver"], "3.5.0");
}

#[actix_web::test]
async fn a_stopped_node_is_not_healthy() {
    let keys = start().await;
    keys.node().shutdown().await;
    let (status, health) = get(&keys, "/health").await;
    assert_eq!((status, &health["health"]), (503, &json!("false")));
    assert_eq!(post(&keys, "/v3/kv/put", r#"{"key": "YQ=="}"#).await.0, 503);
}

#[actix_web::test]
async fn the_options_of_the_health_check_can_be_repeated_and_encoded() {
    let keys = start().await;
    post(
        &keys,
        "/v3/maintenance/alarm",
        json!({ "action": "ACTIVATE", "memberID": "1", "alarm": "NOSPACE" }),
    )
    .await;
    for (query, status) in [
        ("exclude=CORRUPT", 503),
        ("exclude=CORRUPT&exclude=NOSPACE", 200),
        ("other&%ff=%&&serializable=perhaps&exclude=NOSPACE", 200),
        ("exclude=%4EOSPACE", 200),
    ] {
        assert_eq!(get(&keys, &format!("/health?{query}")).await.0, status, "{query}");
    }
}

#[actix_web::test]
async fn a_node_that_has_lost_applied_entries_says_so() {
    let runtime: SharedRuntime = Arc::new(ActixRuntime::new(1).expect("a thread can start"));
    let (id, mut log) = (NodeId(1), MemoryLog::new());
    log.record_applied(LogId { term: Term(5), index: LogIndex(9) }).await;
    // Node 2 never starts, so there is no leader.
    let node = Node::builder(id, Sessions::new(Store::default()))
        .members([(id, "127.0.0.1:7001"), (NodeId(2), "127.0.0.1:7002")])
        .storage(log)
        .snapshots(MemorySnapshots::default())
        .transport(Network::new(runtime.clone(), 1).transport(id))
        .runtime(runtime)
        .start();
    let keys = keys_of(&node.await.expect("the node can start"), u64::MAX);
    let reason = "its log has lost that entry";
    let (code, status) = post(&keys, "/v3/maintenance/status", "{}").await;
    assert!(code == 200 && status["errors"].to_string().contains(reason), "{status}");
    let (code, health) = get(&keys, "/health?serializable=true").await;
    assert!(code == 503 && health["reason"].to_string().contains(reason), "{health}");
}

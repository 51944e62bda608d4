//! The routes about the state of a node.

use serde_json::json;

use super::{get, post, start};
use crate::store::limits::VERSION_BYTES;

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

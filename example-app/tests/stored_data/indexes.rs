//! A killed store of release 0.2.0 with indexes, whose log is ahead of its database.

use std::sync::atomic::Ordering;

use raft_service::store;
use serde_json::json;

use super::{
    club::{self, APPLIED, Club, FLUSHED, requests, save, summary, write},
    fixture, unpack,
};

#[actix_web::test]
async fn a_store_replays_its_commands_into_its_indexes_and_keeps_its_keys() {
    let root = unpack(&fixture("eighth-indexes"));
    let (data, only_logged) = (root.path().join("data"), requests().len() - FLUSHED);
    // `replay` compares the results with the receipts.
    store::builder::<Club>().run_offline(&["replay", data.to_str().unwrap()], &mut Vec::new()).unwrap();
    assert!(APPLIED.swap(0, Ordering::Relaxed) >= only_logged);

    let raft = club::start(&data).await;
    for (key, command, output) in requests() {
        assert_eq!(write(&raft, key, &command).await, output, "{key}");
    }
    let expected = json!({"by_email": [1, 3, 4, 5], "by_team": [5, 4, 3, 1], "attempts": 9});
    assert_eq!(summary(&raft).await, expected);
    assert_eq!(APPLIED.load(Ordering::Relaxed), only_logged);

    assert_eq!(write(&raft, "free", &save(6, "dan@example.org", "red")).await, json!({"Ok": 10}));
    assert_eq!(write(&raft, "taken", &save(7, "bo@example.org", "red")).await, json!({"Err": "taken"}));
    raft.node().shutdown().await;
}

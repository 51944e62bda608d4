//! The quota of the store.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use super::{post, start_with_quota};
use crate::{api::compact_automatically, store::limits::VERSION_BYTES};

fn put(key: u8, value: &str) -> Value {
    json!({ "key": STANDARD.encode([b'k', key]), "value": value })
}

#[actix_web::test]
async fn a_full_store_raises_an_alarm_that_rejects_puts() {
    let keys = start_with_quota(20 * VERSION_BYTES).await;
    let mut stored = 0;
    let (status, answer) = loop {
        let (status, answer) = post(&keys, "/v3/kv/put", put(stored, "dg==")).await;
        if status != 200 {
            break (status, answer);
        }
        stored += 1;
    };
    assert!((15..=20).contains(&stored), "{stored} keys");
    let text = "etcdserver: mvcc: database space exceeded";
    assert_eq!((status, &answer["code"], &answer["message"]), (429, &json!(8), &json!(text)));
    let (_, alarms) = post(&keys, "/v3/maintenance/alarm", "{}").await;
    assert_eq!(alarms["alarms"], json!([{ "memberID": "1", "alarm": "NOSPACE" }]));
    let txn = |operation: Value| json!({ "failure": [{ "request_txn": { "success": [operation] } }] });
    assert_eq!(post(&keys, "/v3/kv/txn", txn(json!({ "request_put": put(0, "") }))).await.0, 429);
    let all = json!({ "key": "AA==", "range_end": "AA==" });
    assert_eq!(post(&keys, "/v3/kv/range", &all).await.0, 200);
    let most = json!({ "key": "AA==", "range_end": STANDARD.encode([b'k', stored - 1]) });
    for range in [most, all] {
        assert_eq!(post(&keys, "/v3/kv/deleterange", range).await.0, 200);
    }
    assert_eq!(post(&keys, "/v3/kv/put", put(0, "")).await.0, 429, "the old versions still need space");
    assert_eq!(post(&keys, "/v3/kv/compaction", json!({ "revision": stored + 3 })).await.0, 200);
    assert_eq!(post(&keys, "/v3/kv/put", put(0, "")).await.0, 429, "the alarm is still active");
    let deactivate = json!({ "action": "DEACTIVATE", "memberID": "1", "alarm": "NOSPACE" });
    assert_eq!(post(&keys, "/v3/maintenance/alarm", deactivate).await.0, 200);
    assert_eq!(post(&keys, "/v3/kv/put", put(0, "")).await.0, 200);
}

#[actix_web::test]
async fn old_versions_are_deleted_before_the_store_is_full() {
    let keys = start_with_quota(100 * VERSION_BYTES).await;
    for _ in 0..80 {
        assert_eq!(post(&keys, "/v3/kv/put", put(0, "")).await.0, 200);
    }
    compact_automatically(&keys);
    let compacted = keys.node().wait_for(|store| (store.machine().summary().compacted > 0).then_some(()));
    compacted.await.expect("the node runs");
    let first = json!({ "key": "azA=", "revision": "2" });
    let (_, answer) = post(&keys, "/v3/kv/range", first).await;
    assert_eq!(answer["message"], "etcdserver: mvcc: required revision has been compacted");
}

#[actix_web::test]
async fn old_versions_raise_no_alarm_if_clients_write_faster_than_the_leader_compacts() {
    let keys = start_with_quota(20 * VERSION_BYTES).await;
    for _ in 0..60 {
        assert_eq!(post(&keys, "/v3/kv/put", put(0, "")).await.0, 200);
    }
}

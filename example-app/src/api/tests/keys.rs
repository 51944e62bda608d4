//! Requests for keys. `tests/etcd.rs` compares more answers with those of etcd.

use actix_web::test::TestRequest;
use serde_json::json;

use super::{post, send, start};

#[actix_web::test]
async fn compacted_revisions_are_rejected_like_in_etcd() {
    let keys = start().await;
    for value in ["MQ==", "Mg==", "MQ=="] {
        post(&keys, "/v3/kv/put", json!({ "key": "YQ==", "value": value })).await;
    }
    let (status, answer) =
        post(&keys, "/v3/kv/compaction", json!({ "revision": "3", "physical": true })).await;
    assert_eq!((status, &answer["header"]["revision"]), (200, &json!("4")));
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    let early = json!({ "key": "YQ==", "revision": "2" });
    let read = json!({ "request_range": early });
    let put = json!({ "request_put": { "key": "YQ==" } });
    for (path, body, text) in [
        ("/v3/kv/range", early, compacted),
        ("/v3/kv/txn", json!({ "success": [read] }), compacted),
        ("/v3/kv/txn", json!({ "success": [put, read] }), compacted),
        ("/v3/kv/compaction", json!({ "revision": "3" }), compacted),
        ("/v3/kv/compaction", json!({}), compacted),
        ("/v3/kv/compaction", json!({ "revision": -1 }), compacted),
        (
            "/v3/kv/compaction",
            json!({ "revision": "5" }),
            "etcdserver: mvcc: required revision is a future revision",
        ),
    ] {
        let (status, answer) = post(&keys, path, &body).await;
        assert_eq!((status, &answer["code"], &answer["message"]), (400, &json!(11), &json!(text)), "{body}");
    }
}

#[actix_web::test]
async fn old_prefixes_and_names_in_camel_case_work() {
    let keys = start().await;
    post(&keys, "/v3beta/kv/put", json!({ "key": "YQ==", "value": "MQ==" })).await;
    let again = json!({ "key": "YQ==", "value": "Mg==", "prevKv": true });
    let (_, answer) = post(&keys, "/v3alpha/kv/put", again).await;
    assert_eq!(answer["prev_kv"]["value"], "MQ==");
    let camel = json!({ "key": "YQ==", "rangeEnd": "AA==", "countOnly": true, "sortOrder": 2 });
    let snake = json!({ "key": "YQ==", "range_end": "AA==", "count_only": true, "sort_order": "DESCEND" });
    let answers = (post(&keys, "/v3/kv/range", camel).await, post(&keys, "/v3/kv/range", snake).await);
    assert_eq!(answers.0, answers.1);
}

#[actix_web::test]
async fn reads_have_the_consistency_of_the_header() {
    let keys = start().await;
    post(&keys, "/v3/kv/put", json!({ "key": "YQ==" })).await;
    for (value, expected) in [
        ("linearizable", 200),
        ("lease", 200),
        (" local ", 200),
        ("within=250", 200),
        ("", 400),
        ("strong", 400),
        ("within=", 400),
        ("within=-1", 400),
        ("LEASE", 200),
        ("within=1.5s", 200),
    ] {
        let request = TestRequest::post().uri("/v3/kv/range").insert_header(("Raft-Consistency", value));
        let (status, answer) = send(&keys, request.set_payload(r#"{"key": "YQ=="}"#)).await;
        assert_eq!(status, expected, "{value}: {answer}");
    }
}

#[actix_web::test]
async fn base64_can_contain_line_breaks() {
    assert_eq!(post(&start().await, "/v3/kv/put", json!({ "key": "YWJj\r\nZA==\n" })).await.0, 200);
}

#[actix_web::test]
async fn base64_can_be_url_safe_or_unpadded_and_an_integer_can_look_like_a_float() {
    let keys = start().await;
    assert_eq!(post(&keys, "/v3/kv/put", json!({ "key": "-_8", "value": "Zm8" })).await.0, 200);
    let (_, answer) = post(&keys, "/v3/kv/range", json!({ "key": "+/8=", "limit": 1.0 })).await;
    assert_eq!(answer["kvs"][0]["value"], "Zm8=", "{answer}");
    for wrong in [json!({ "key": "-/8=" }), json!({ "key": "YQ==", "limit": 1e17 })] {
        assert_eq!(post(&keys, "/v3/kv/range", wrong).await.0, 400);
    }
}

#[actix_web::test]
async fn an_operation_can_have_unknown_and_empty_fields() {
    let operation = json!({ "comment": 1, "request_range": null, "request_put": { "key": "YQ==" } });
    let (_, answer) = post(&start().await, "/v3/kv/txn", json!({ "success": [operation] })).await;
    assert_eq!(answer["header"]["revision"], "2", "{answer}");
}

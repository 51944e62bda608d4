//! Writes in a session are applied once, even if the client repeats them.

use actix_web::{test::TestRequest, web};
use raft_actor::sessions::SessionCommand;
use serde_json::{Value, json};

use super::{post, send, start};
use crate::{
    api::Keys,
    store::{Command, Put, limits::COMMAND_ANSWER_BYTES_MAX},
};

const PUT: &str = r#"{"key": "YQ==", "value": "Yg=="}"#;

async fn open(keys: &web::Data<Keys>) -> String {
    let (_, opened) = post(keys, "/raft/session", "").await;
    // Another task updates the term in the headers. Until it has seen the election, two responses can differ.
    while keys.api.header(0).raft_term < keys.api.node.status().await.term.0 {
        actix_web::rt::task::yield_now().await;
    }
    opened["session"].as_str().expect("a number as a string").to_owned()
}

async fn write(keys: &web::Data<Keys>, path: &str, session: &str, sequence: u64, body: &str) -> (u16, Value) {
    let request = TestRequest::post().uri(path).set_payload(body.to_owned());
    let request = request.insert_header(("Raft-Session", session)).insert_header(("Raft-Sequence", sequence));
    send(keys, request).await
}

async fn version(keys: &web::Data<Keys>) -> Value {
    post(keys, "/v3/kv/range", json!({ "key": "YQ==" })).await.1["kvs"][0]["version"].clone()
}

#[actix_web::test]
async fn a_repeated_write_gets_the_first_answer_and_is_applied_once() {
    let keys = start().await;
    let session = open(&keys).await;
    let first = write(&keys, "/v3/kv/put", &session, 1, PUT).await;
    write(&keys, "/v3/kv/put", &session, 2, PUT).await;
    assert_eq!(write(&keys, "/v3/kv/put", &session, 1, PUT).await, first);
    assert_eq!(version(&keys).await, "2");
    for (path, sequence, body) in [
        ("/v3/kv/deleterange", 3, r#"{"key": "YQ==", "prev_kv": true}"#),
        ("/v3/kv/txn", 4, r#"{"success": [{"request_put": {"key": "YQ=="}}]}"#),
        ("/v3/kv/compaction", 5, r#"{"revision": 3}"#),
    ] {
        let first = write(&keys, path, &session, sequence, body).await;
        assert_eq!(first.0, 200, "{path}: {first:?}");
        assert_eq!(write(&keys, path, &session, sequence, body).await, first, "{path}");
    }
    assert_eq!(version(&keys).await, "1");
}

#[actix_web::test]
async fn unknown_sessions_and_old_sequence_numbers_are_rejected() {
    let keys = start().await;
    let session = open(&keys).await;
    let (status, answer) = write(&keys, "/v3/kv/put", "999", 1, PUT).await;
    assert_eq!((status, &answer["message"]), (404, &json!("etcdserver: session not found")));
    assert_eq!(write(&keys, "/v3/kv/put", &session, 5000, PUT).await.0, 200);
    let (status, answer) = write(&keys, "/v3/kv/put", &session, 3976, PUT).await;
    let expected = "etcdserver: sequence is too old, its answer is forgotten";
    assert_eq!((status, &answer["code"], &answer["message"]), (400, &json!(11), &json!(expected)));
    assert_eq!(version(&keys).await, "1");
}

#[actix_web::test]
async fn a_write_whose_answer_is_too_large_for_a_session_changes_nothing() {
    let keys = start().await;
    let session = open(&keys).await;
    for key in ["a", "b", "c", "d"] {
        let value = vec![b'v'; COMMAND_ANSWER_BYTES_MAX as usize / 4].into();
        let put = Command::Put(Put { key: key.into(), value, ..Put::default() });
        keys.node().write(SessionCommand::WithoutSession(put)).await.expect("the node leads");
    }
    let delete = |end: &str| json!({ "key": "YQ==", "range_end": end, "prev_kv": true }).to_string();
    let (status, answer) = write(&keys, "/v3/kv/deleterange", &session, 1, &delete("AA==")).await;
    assert_eq!((status, &answer["code"]), (400, &json!(3)), "{answer}");
    let first = write(&keys, "/v3/kv/deleterange", &session, 2, &delete("ZA==")).await;
    assert_eq!((first.0, &first.1["deleted"]), (200, &json!("3")));
    assert!(write(&keys, "/v3/kv/deleterange", &session, 2, &delete("ZA==")).await == first);
}

#[actix_web::test]
async fn a_session_continues_after_its_answers_have_filled_it() {
    let keys = start().await;
    let session = open(&keys).await;
    let value = "dnZ2".repeat(COMMAND_ANSWER_BYTES_MAX as usize / 3 / 8);
    let put = json!({ "key": "YQ==", "value": value, "prev_kv": true }).to_string();
    for sequence in 1..=12 {
        assert_eq!(write(&keys, "/v3/kv/put", &session, sequence, &put).await.0, 200, "{sequence}");
    }
    assert_eq!(version(&keys).await, "12");
}

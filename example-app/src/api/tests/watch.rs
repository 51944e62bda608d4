//! Streams over HTTP. `tests/etcd.rs` compares their answers with those of etcd.

use std::{future::poll_fn, pin::Pin, time::Duration};

use actix_web::{
    body::{BoxBody, MessageBody, to_bytes},
    rt,
    test::TestRequest,
    web,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use super::{call, post, start};
use crate::api::Keys;

/// The answer to a watch.
struct Messages(Pin<Box<BoxBody>>);

impl Messages {
    async fn open(keys: &web::Data<Keys>, request: impl ToString) -> Messages {
        let request = TestRequest::post().uri("/v3/watch").set_payload(request.to_string());
        let mut messages = Messages(Box::pin(call(keys, request).await.into_body()));
        let created = messages.next().await.expect("there is an answer");
        assert_eq!(created["result"]["created"], true, "{created}");
        messages
    }

    async fn result(&mut self) -> Value {
        self.next().await.expect("there is another message")["result"].take()
    }

    /// Waits for the next message. Returns `None` after the last one.
    async fn next(&mut self) -> Option<Value> {
        let line = poll_fn(|task| self.0.as_mut().poll_next(task)).await?.expect("the body is complete");
        assert!(line.ends_with(b"\n"), "a message is one line, and one chunk");
        Some(serde_json::from_slice(&line).expect("a message is JSON"))
    }
}

/// Watches the keys from `a` to `b`.
fn watch(options: Value) -> Value {
    let mut create = json!({ "key": "YQ==", "range_end": "Yg==" });
    let options = options.as_object().expect("these are the options").clone();
    create.as_object_mut().expect("this is an object").extend(options);
    json!({ "create_request": create })
}

async fn put(keys: &web::Data<Keys>, bytes: usize) {
    let body = json!({ "key": "YWE=", "value": STANDARD.encode(vec![0; bytes]) });
    assert_eq!(post(keys, "/v3/kv/put", body).await.0, 200);
}

#[actix_web::test]
async fn a_client_that_reads_late_receives_every_change_in_order() {
    let keys = start().await;
    let mut messages = Messages::open(&keys, watch(json!({}))).await;
    for _ in 0..30 {
        put(&keys, 100_000).await;
    }
    let mut next = 2;
    while next < 32 {
        let message = messages.next().await.expect("the watch continues");
        let events = message["result"]["events"].as_array().expect("there are events");
        assert!(events.len() < 15, "a message has a limited size");
        for event in events {
            assert_eq!(event["kv"]["mod_revision"], next.to_string());
            next += 1;
        }
    }
}

#[actix_web::test]
async fn a_watch_that_misses_compacted_changes_is_canceled() {
    let keys = start().await;
    let mut messages = Messages::open(&keys, watch(json!({ "watch_id": 5 }))).await;
    for _ in 0..10 {
        put(&keys, 100).await;
    }
    // A new watch waits for the notifier. If that lags, it still has the first changes in its cache.
    Messages::open(&keys, watch(json!({}))).await;
    assert_eq!(post(&keys, "/v3/kv/compaction", json!({ "revision": 9 })).await.0, 200);
    let message = messages.next().await.expect("there is an answer");
    let result = &message["result"];
    assert_eq!((&result["canceled"], &result["watch_id"]), (&json!(true), &json!("5")), "{message}");
    assert_eq!(result["compact_revision"], "9");
    assert_eq!(messages.next().await, None, "there is no other watch");
}

#[actix_web::test]
async fn a_large_revision_is_split_only_if_the_client_allows_it() {
    let keys = start().await;
    let deletions = |fragment: bool| watch(json!({ "filters": ["NOPUT"], "fragment": fragment }));
    let mut whole = Messages::open(&keys, deletions(false)).await;
    let mut split = Messages::open(&keys, deletions(true)).await;
    // The keys are so long that the deletion of all of them has more than 1 MiB.
    let key = |number: u8| STANDARD.encode([&[b'a', number], &[0; 30_000][..]].concat());
    for first in [0, 20] {
        let puts = (first..first + 20).map(|number| json!({ "request_put": { "key": key(number) } }));
        let txn = json!({ "success": puts.collect::<Vec<_>>() });
        assert_eq!(post(&keys, "/v3/kv/txn", txn).await.0, 200);
    }
    let all = json!({ "key": "YQ==", "range_end": "Yg==" });
    assert_eq!(post(&keys, "/v3/kv/deleterange", all).await.1["deleted"], "40");
    let events = |message: &Value| message["result"]["events"].as_array().map(Vec::len);
    let message = whole.next().await.expect("the watch continues");
    assert_eq!((events(&message), &message["result"]["fragment"]), (Some(40), &Value::Null));
    let first = split.next().await.expect("the watch continues");
    let second = split.next().await.expect("the watch continues");
    let fragments = (&first["result"]["fragment"], &second["result"]["fragment"]);
    assert_eq!(fragments, (&json!(true), &Value::Null));
    assert_eq!(events(&first).zip(events(&second)).map(|(first, second)| first + second), Some(40));
}

#[actix_web::test]
async fn watches_end_with_an_error_when_the_node_stops() {
    let keys = start().await;
    let mut messages = Messages::open(&keys, watch(json!({}))).await;
    keys.node().shutdown().await;
    let message = messages.next().await.expect("there is a last message");
    assert_eq!(message["error"]["grpc_code"], 14, "{message}");
    assert_eq!(messages.next().await, None);
}

#[actix_web::test]
async fn each_answer_to_a_keepalive_is_one_chunk() {
    let request = TestRequest::post().uri("/v3/lease/keepalive").set_payload(r#"{"ID":1}{"ID":2}"#);
    let mut messages = Messages(Box::pin(call(&start().await, request).await.into_body()));
    for id in ["1", "2"] {
        assert_eq!(messages.result().await["ID"], id);
    }
}

#[actix_web::test]
async fn previous_values_count_towards_the_size_of_a_message() {
    let keys = start().await;
    let key = |number: u8| STANDARD.encode([b'a', number]);
    let value = STANDARD.encode(vec![0; 400_000]);
    for (path, value) in [("/v3/kv/put", value.as_str()), ("/v3/kv/deleterange", "")] {
        for number in 0..5 {
            assert_eq!(post(&keys, path, json!({ "key": key(number), "value": value })).await.0, 200);
        }
    }
    let mut messages = Messages::open(&keys, watch(json!({ "start_revision": 7, "prev_kv": true }))).await;
    assert_eq!(messages.result().await["events"].as_array().map(Vec::len), Some(3));
}

#[actix_web::test]
async fn a_websocket_reads_no_requests_while_many_answers_wait() {
    let text = r#"{"progress_request":{}}"#.repeat(1_500);
    // A text frame with a mask of zeros, and a frame that closes the connection.
    let length = (text.len() as u16).to_be_bytes();
    let frames = [&[0x81, 0xfe], &length[..], &[0; 4], text.as_bytes(), &[0x88, 0x80, 0, 0, 0, 0]].concat();
    let request = TestRequest::get()
        .uri("/v3/watch")
        .insert_header(("connection", "upgrade"))
        .insert_header(("upgrade", "websocket"))
        .insert_header(("sec-websocket-version", "13"))
        .insert_header(("sec-websocket-key", STANDARD.encode([0; 16])))
        .set_payload(frames);
    let body = to_bytes(call(&start().await, request).await.into_body()).await.expect("the body is complete");
    assert!(String::from_utf8_lossy(&body).matches(r#"{"result":"#).count() >= 500);
}

#[actix_web::test]
async fn a_new_watch_never_gets_the_id_of_a_canceled_one() {
    let (create, cancel) = (watch(json!({})), json!({ "cancel_request": { "watch_id": 0 } }));
    let mut messages = Messages::open(&start().await, format!("{create}{cancel}{create}")).await;
    assert_eq!(messages.result().await["canceled"], true);
    assert_eq!(messages.result().await["watch_id"], "1");
}

#[actix_web::test]
async fn progress_has_the_current_revision_even_without_a_watch() {
    let keys = start().await;
    put(&keys, 1).await;
    let (_, answer) = post(&keys, "/v3/watch", json!({ "progress_request": {} })).await;
    assert_eq!(answer["result"]["header"]["revision"], "2");
}

#[actix_web::test]
async fn a_quiet_watch_reports_progress_next_to_a_busy_one() {
    let keys = start().await;
    let quiet = watch(json!({ "watch_id": 7, "filters": ["NOPUT"], "progress_notify": true }));
    let mut messages = Messages::open(&keys, format!("{quiet}{}", watch(json!({})))).await;
    assert_eq!(messages.result().await["created"], true);
    for _ in 0..300 {
        let write = async {
            rt::time::sleep(Duration::from_millis(10)).await;
            put(&keys, 1).await;
        };
        if tokio::join!(messages.result(), write).0["watch_id"] == "7" {
            return;
        }
    }
    panic!("the quiet watch has received nothing");
}

#[actix_web::test]
async fn a_watch_from_a_negative_revision_is_canceled() {
    let request = json!({ "create_request": { "key": "YQ==", "start_revision": -1 } });
    let request = TestRequest::post().uri("/v3/watch").set_payload(request.to_string());
    let keys = start().await;
    let mut messages = Messages(Box::pin(call(&keys, request).await.into_body()));
    assert_eq!(messages.result().await["canceled"], true);
}

//! Rejected requests: malformed ones, and those for which the node has an error.

use actix_web::{ResponseError, test::TestRequest};
use raft_actor::{
    error::{ReadError, WriteError},
    membership::{ChangeError, MembershipError, TransferError},
    types::NodeId,
};
use serde_json::json;

use super::{BODY_BYTES_MAX, get, post, send, start};
use crate::api::error::ApiError;

#[actix_web::test]
async fn malformed_requests_are_rejected_and_change_nothing() {
    let keys = start().await;
    let long_value = format!(r#"{{"key": "YQ==", "value": "{}"}}"#, "A".repeat(BODY_BYTES_MAX));
    let nested = format!(r#"{{"success":{}"#, r#"[{"request_txn":{"success":"#.repeat(500));
    for (path, body, expected) in [
        ("/v3/kv/put", "\u{0}", (400, 3)),
        ("/v3/kv/put", r#"{"key": "YQ==", "lease": "many"}"#, (400, 3)),
        ("/v3/kv/put", r#"{"key": "YQ==", "lease": 9223372036854775808}"#, (400, 3)),
        ("/v3/kv/put", r#"{"key": "YQ==", "prev_kv": "yes"}"#, (400, 3)),
        ("/v3/kv/txn", r#"{"success": [{}]}"#, (400, 3)),
        ("/v3/kv/txn", &nested, (400, 3)),
        ("/v3/kv/put", &long_value, (400, 3)),
        ("/v3/kv/nothing", "{}", (404, 5)),
        ("/v4/kv/put", "{}", (404, 5)),
        ("/version", "{}", (405, 12)),
    ] {
        let (status, answer) = post(&keys, path, body).await;
        let start: String = body.chars().take(80).collect();
        assert_eq!(
            (status, answer["code"].as_u64()),
            (expected.0, Some(expected.1)),
            "{path} {start}: {answer}"
        );
        assert_eq!(answer["error"], answer["message"], "old clients read `error`, and new ones `message`");
    }
    assert_eq!(get(&keys, "/v3/kv/put").await.0, 405);
    let (_, answer) = post(&keys, "/v3/kv/range", r#"{"key": "YQ==", "sort_order": "UP"}"#).await;
    assert!(answer["message"].as_str().is_some_and(|text| text.contains("DESCEND")), "{answer}");
    assert_eq!(post(&keys, "/v3/maintenance/status", "{}").await.1["header"]["revision"], "1");
}

#[actix_web::test]
async fn session_headers_without_a_meaning_are_rejected() {
    let keys = start().await;
    let cases: [&[(&str, &str)]; 9] = [
        &[("Raft-Session", "1")],
        &[("Raft-Sequence", "1")],
        &[("Raft-Lowest-Awaited", "1")],
        &[("Raft-Session", "1"), ("Raft-Sequence", "0")],
        &[("Raft-Session", "1"), ("Raft-Sequence", "-1")],
        &[("Raft-Session", "1"), ("Raft-Sequence", "18446744073709551616")],
        &[("Raft-Session", "1"), ("Raft-Sequence", "")],
        &[("Raft-Session", "mine"), ("Raft-Sequence", "1")],
        &[("Raft-Session", "1"), ("Raft-Sequence", "1"), ("Raft-Lowest-Awaited", "2")],
    ];
    for headers in cases {
        let request = TestRequest::post().uri("/v3/kv/put").set_payload(r#"{"key": "YQ=="}"#);
        let request = headers.iter().fold(request, |request, header| request.insert_header(*header));
        let (status, answer) = send(&keys, request).await;
        assert_eq!((status, &answer["code"]), (400, &json!(3)), "{headers:?}: {answer}");
    }
}

#[test]
fn each_error_of_a_node_has_the_status_and_text_of_etcd() {
    let node = NodeId(3);
    let no_leader = "etcdserver: no leader";
    let busy = "etcdserver: too many requests";
    let timed_out = "etcdserver: request timed out";
    let stopped = "etcdserver: server stopped";
    let in_sync = "etcdserver: can only promote a learner member which is in sync with leader";
    let started = "etcdserver: re-configuration failed due to not enough started members";
    let cases: Vec<(ApiError, u16, &str)> = vec![
        (WriteError::NotLeader { leader: None }.into(), 503, no_leader),
        (WriteError::Overloaded.into(), 429, busy),
        (WriteError::Unknown.into(), 503, timed_out),
        (WriteError::TooLarge { bytes: 2, bytes_max: 1 }.into(), 400, "etcdserver: request is too large"),
        (WriteError::Rejected { reason: "cannot decode".into() }.into(), 400, "cannot decode"),
        (WriteError::Stopped.into(), 503, stopped),
        (ReadError::NotLeader { leader: None }.into(), 503, no_leader),
        (ReadError::Overloaded.into(), 429, busy),
        (ReadError::TimedOut.into(), 503, timed_out),
        (ReadError::Stopped.into(), 503, stopped),
        (ChangeError::NotLeader { leader: None }.into(), 503, no_leader),
        (ChangeError::Lagging { node, lag: 9, lag_max: 5 }.into(), 400, in_sync),
        (ChangeError::Unresponsive { node }.into(), 400, in_sync),
        (ChangeError::NoQuorum { silent: vec![node] }.into(), 400, started),
        (ChangeError::Invalid(MembershipError::NoVoters).into(), 400, started),
        (ChangeError::Invalid(MembershipError::NotAMember(node)).into(), 404, "etcdserver: member not found"),
        (
            ChangeError::Invalid(MembershipError::AlreadyAMember(node)).into(),
            400,
            "etcdserver: member ID already exist",
        ),
        (ChangeError::Unknown.into(), 503, timed_out),
        (TransferError::Stopped.into(), 503, stopped),
    ];
    for (error, status, text) in cases {
        assert_eq!((error.status_code().as_u16(), error.to_string().as_str()), (status, text));
    }
}

#[test]
fn an_error_says_whether_the_request_may_have_taken_effect() {
    use raft_actor::{NodeId, error::SessionError::*, membership::TransferError};

    use crate::api::error::ApiError;

    let errors = [SessionExpired, Forgotten, AnswerGone, TooFarAhead, TooManySessions];
    assert_eq!(errors.map(|error| ApiError::from(error).is_unknown), [true, true, true, false, false]);
    let errors = [TransferError::TimedOut(NodeId(2)), TransferError::Stopped, TransferError::NoCandidate];
    assert_eq!(errors.map(|error| ApiError::from(error).is_unknown), [true, true, false]);
}

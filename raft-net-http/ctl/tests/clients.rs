//! The blocking client and the async client draw the same conclusion from a response.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, Read, Write},
    net::TcpListener,
    sync::Mutex,
    thread,
};

use raft_actor::{ClientConfig, error::ClientError as AsyncError};
use raft_actor_client::{
    ApiError, ClientError, HttpClient, Operator, connect,
    error::{Done, ErrorKind},
    internal::{SESSION_PATH, WRITE_PATH},
    requests::{FROM_HEADER, POSTCARD},
};
use serde_json::{Value, json};

use crate::{
    mock,
    support::{PATIENCE, Queue},
};

/// Starts a server that opens sessions, and sends `first` for the first write. If the client retries, its
/// session has expired, so its error shows whether it thinks that the first attempt may have been applied.
fn serve(first: (u16, Value)) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let expired = (410, json!(ApiError::new(ErrorKind::SessionExpired, "expired")));
    let refused = (400, json!(ApiError::new(ErrorKind::Invalid, "refused")));
    let mut responses = [first, expired].into_iter().chain(std::iter::repeat(refused));
    thread::spawn(move || {
        for (session, stream) in (1..).zip(listener.incoming()) {
            let mut stream = BufReader::new(stream.unwrap());
            let lines = stream.by_ref().lines().map(Result::unwrap);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            stream.read_exact(&mut vec![0; length.unwrap()]).unwrap();
            let (status, body) = match head[0].contains(SESSION_PATH) {
                // An `OpenedSession` in postcard.
                true => (200, vec![session, 0, 1]),
                false => responses.next().map(|(status, body)| (status, body.to_string().into())).unwrap(),
            };
            let head =
                format!("HTTP/1.1 {status} x\r\ncontent-type: {POSTCARD}\r\nconnection: close\r\n\r\n");
            stream.get_mut().write_all(&[head.into(), body].concat()).unwrap();
        }
    });
    address
}

fn blocking(response: (u16, Value)) -> Done {
    match HttpClient::new([serve(response)], PATIENCE).write::<Value>(WRITE_PATH, &2).unwrap_err() {
        ClientError::Refused { .. } | ClientError::Unavailable { .. } => Done::No,
        ClientError::Unknown { .. } => Done::Maybe,
        ClientError::Applied { .. } => Done::Yes,
        other => panic!("{other}"),
    }
}

async fn asynchronous(response: (u16, Value)) -> Done {
    let mut config = ClientConfig::default().with_deadline(PATIENCE);
    config.attempt_timeout = PATIENCE;
    match connect::<Queue>([serve(response)], config).await.unwrap().write(2).await.unwrap_err() {
        AsyncError::Refused(_) | AsyncError::SessionExpired => Done::No,
        AsyncError::Unknown | AsyncError::Forgotten => Done::Maybe,
        AsyncError::AnswerGone => Done::Yes,
        other => panic!("{other}"),
    }
}

async fn both(status: u16, body: &Value) -> [Done; 2] {
    [blocking((status, body.clone())), asynchronous((status, body.clone())).await]
}

#[actix_web::test]
async fn the_field_done_decides_for_every_kind_of_error() {
    for done in [Done::No, Done::Maybe, Done::Yes] {
        for &kind in ErrorKind::KINDS {
            let expected = match kind {
                // Only the async client knows that the write had no earlier attempt.
                ErrorKind::SessionExpired => [Done::Maybe, Done::No],
                ErrorKind::Forgotten => [Done::Maybe; 2],
                _ => [done; 2],
            };
            let body = json!(ApiError { done, ..ApiError::new(kind, "x") });
            assert_eq!(both(kind.http_status(), &body).await, expected, "{body}");
        }
        let body = json!({ "error": "newer", "reason": "newer", "message": "x", "done": done });
        assert_eq!(both(409, &body).await, [done; 2], "{body}");
    }
}

#[actix_web::test]
async fn a_query_that_a_proxy_throttles_is_retried() {
    let config = ClientConfig::default().with_deadline(PATIENCE);
    let client = connect::<Queue>([serve((429, json!({ "message": "slow down" })))], config).await.unwrap();
    // This is the second response of the server.
    assert_eq!(client.query(1).await.unwrap_err().to_string(), "expired");
}

#[actix_web::test]
async fn the_response_of_a_proxy_proves_nothing_about_a_write() {
    for status in [404, 408, 429, 500, 502, 503, 504] {
        for body in [json!({ "message": "the upstream has failed" }), json!("text")] {
            assert_eq!(both(status, &body).await, [Done::Maybe; 2], "{status} {body}");
        }
    }
}

/// Starts a server that responds to the first request for each path with status 408 and the body `error`.
fn time_out_once(error: &str, header: &str, success: fn(&str) -> &'static str) -> String {
    let (error, head, seen) = (error.to_owned(), format!("200 OK\r\n{header}"), Mutex::new(BTreeSet::new()));
    mock::serve(move |request, stream| match seen.lock().unwrap().insert(request.to_owned()) {
        true => mock::send(stream, "408 Request Timeout", &error),
        false => mock::send(stream, &head, success(request)),
    })
}

#[actix_web::test]
async fn both_clients_retry_after_status_408() {
    // The timeout for the head of a request gives the first body, and that for its body the second.
    for error in [String::new(), json!(ApiError::new(ErrorKind::Invalid, "too slow")).to_string()] {
        let node = time_out_once(&error, &format!("content-type: {POSTCARD}"), |request| {
            match request.split(' ').nth(1) {
                Some(SESSION_PATH) => "\x01\x00\x01",
                Some(WRITE_PATH) => "\x01\x02",
                _ => "",
            }
        });
        let client = connect::<Queue>([node], ClientConfig::default().with_deadline(PATIENCE)).await.unwrap();
        assert_eq!(client.write(1).await.unwrap(), Some(2));
        client.query(1).await.unwrap();

        let node = time_out_once(
            &error,
            &format!("{FROM_HEADER}: 1"),
            |_| r#"{"session":1,"is_resumed":false,"cluster_id":1,"leader":1}"#,
        );
        let operator = Operator::new([node], PATIENCE);
        operator.write(&json!(1)).unwrap();
        operator.query(&json!(1)).unwrap();
        operator.move_leader(None).unwrap();
    }
}

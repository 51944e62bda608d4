//! Tests for when the client tries the next node, and when it must not.

use std::{
    io::{Read, Write},
    mem,
    net::{TcpListener, TcpStream},
    thread,
    time::Duration,
};

use serde_json::json;

use super::{ClientError, HttpClient};

/// Starts a server that reads the beginning of one request, responds with `answer`, and closes the
/// connection.
fn answering(answer: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("the listener has an address").to_string();
    thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a client connects");
        let mut request = [0; 4096];
        let _ = stream.read(&mut request).expect("the client sends a request");
        stream.write_all(answer.as_bytes()).expect("the client reads the answer");
    });
    address
}

/// Returns an address on which no server listens.
fn unused_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("the listener has an address");
    // An open connection keeps the system from assigning the port to another test.
    mem::forget(TcpStream::connect(address).expect("the port is open"));
    mem::forget(listener.accept().expect("a client connects"));
    address.to_string()
}

fn write(nodes: Vec<String>) -> Result<serde_json::Value, ClientError> {
    HttpClient::new(nodes, Duration::from_secs(5)).write("/x", &json!({}))
}

const DONE: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";
const NO_LEADER: &str = "HTTP/1.1 503 x\r\ncontent-length: 23\r\n\r\n{\"message\":\"no leader\"}";
const WRONG: &str = "HTTP/1.1 400 x\r\ncontent-length: 19\r\n\r\n{\"message\":\"wrong\"}";

const PROXY: &str = "HTTP/1.1 503 x\r\ncontent-length: 4\r\n\r\nbusy";
const MAYBE: &str = "HTTP/1.1 504 x\r\ncontent-length: 51\r\n\r\n\
                     {\"error\":\"unknown\",\"message\":\"late\",\"done\":\"maybe\"}";

#[test]
fn the_client_tries_the_next_node_if_one_is_down_or_has_no_leader() {
    write(vec![unused_address(), answering(NO_LEADER), answering(DONE)]).expect("the third node answers");
}

#[test]
fn the_client_does_not_repeat_a_rejected_request() {
    let error = write(vec![answering(WRONG), answering(DONE)]).expect_err("the node rejects the request");
    assert!(matches!(&error, ClientError::Refused { message, .. } if message == "wrong"), "{error}");
}

#[test]
fn the_client_repeats_a_read_but_not_a_write_with_unknown_outcome() {
    let error = write(vec![answering(""), answering(DONE)]).expect_err("the outcome is unknown");
    assert!(matches!(error, ClientError::Unknown { .. }), "{error}");
    let client = HttpClient::new([answering(""), answering(DONE)], Duration::from_secs(5));
    client.read::<serde_json::Value>("/x", &json!({})).expect("the second node answers");
}

#[test]
fn the_error_names_each_node_that_does_not_respond() {
    let (one, other) = (unused_address(), unused_address());
    let error = write(vec![one.clone(), format!("http://{other}/")]).expect_err("no node responds");
    assert!(error.to_string().contains(&one) && error.to_string().contains(&other), "{error}");
}

#[test]
fn an_answer_that_does_not_come_from_a_node_proves_nothing() {
    let error = write(vec![answering(PROXY), answering(DONE)]).expect_err("the outcome is unknown");
    assert!(matches!(&error, ClientError::Unknown { message, .. } if message == "HTTP 503"), "{error}");
    let error = write(vec![answering(MAYBE), answering(DONE)]).expect_err("the outcome is unknown");
    assert!(matches!(&error, ClientError::Unknown { .. }), "{error}");
}

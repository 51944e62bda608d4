//! Tests the API on real processes.

mod changeover;
mod readme;
mod rollback;

use std::{io::Write, net::TcpStream, process::Command, time::Duration};

use raft_harness::{
    Processes,
    http::{read_until, try_send},
    wait_for, wait_until,
};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(90);

fn booking() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_booking"));
    command.arg("--webhook=stderr");
    command
}

fn spawn(nodes: &mut Processes, node: usize, mut command: Command) {
    command.args(["--api-users=ada=ada-token,bob=bob-token", "--insecure"]);
    let flags = nodes.node_flags(node, nodes.nodes().count());
    command.args(flags.into_iter().filter(|flag| flag != "--join=false"));
    nodes.spawn(node, command).unwrap();
}

fn start(count: usize) -> Processes {
    start_with(count, booking)
}

fn start_with(count: usize, program: impl Fn() -> Command) -> Processes {
    let mut nodes = Processes::new(count);
    nodes.nodes().for_each(|node| spawn(&mut nodes, node, program()));
    for address in nodes.addresses() {
        wait_until(TIMEOUT, "an open port", || TcpStream::connect(&address).is_ok());
    }
    wait_until(TIMEOUT, "a cluster", || call(&nodes.address(1), "POST /raft/v1/init", "", "{}").0 == 200);
    nodes
}

/// Returns the status and the body, unless the node is down.
fn call_once(address: &str, request: &str, headers: &str, body: &str) -> Option<(u16, Value)> {
    let headers = format!("host: localhost\r\ncontent-type: application/json\r\n{headers}");
    let response = try_send(address, request, &headers, body).ok()?;
    let (status, body) = (response.get(9..12)?.parse().unwrap(), response.split_once("\r\n\r\n")?.1);
    Some((status, serde_json::from_str(body).unwrap_or(json!(body))))
}

fn is_final((status, _): &(u16, Value)) -> bool {
    !matches!(status, 429 | 503 | 504)
}

/// Like a client, it retries while the cluster is unavailable.
fn call(address: &str, request: &str, headers: &str, body: &str) -> (u16, Value) {
    wait_for(TIMEOUT, request, || call_once(address, request, headers, body).filter(is_final))
}

fn headers(user: &str, key: &str) -> String {
    format!("authorization: Bearer {user}-token\r\nidempotency-key: {key}\r\n")
}

fn read(address: &str, user: &str, path: &str) -> (u16, Value) {
    call(address, &format!("GET {path}"), &format!("authorization: Bearer {user}-token\r\n"), "")
}

fn wanted(room: &str, from: u64, to: u64) -> String {
    json!({"room": room, "from": from, "to": to, "hold_seconds": 3600}).to_string()
}

fn book(address: &str, user: &str, key: &str, from: u64) -> (u16, Value) {
    call(address, "POST /bookings", &headers(user, key), &wanted("a", from, from + 10))
}

#[test]
fn a_booking_and_its_key_survive_the_loss_of_the_leader() {
    let mut nodes = start(3);
    let first = json!({"id": 1, "customer": "ada", "room": "a", "from": 0, "to": 10, "paid": false});
    for address in nodes.addresses() {
        assert_eq!(book(&address, "ada", "first", 0), (201, first.clone()));
    }

    let cluster = || call(&nodes.address(1), "GET /raft/v1/cluster", "", "").1;
    let leader = wait_for(TIMEOUT, "a leader", || cluster()["leader"].as_u64()) as usize;
    nodes.kill(leader);
    let survivor = &nodes.address(leader % 3 + 1);
    assert_eq!(book(survivor, "ada", "first", 0), (201, first.clone()));
    assert_eq!(book(survivor, "ada", "first", 50).0, 422);
    assert_eq!(book(survivor, "bob", "first", 5).0, 409);
    assert_eq!(book(survivor, "ada", "second", 10).0, 201);

    let (status, paid) = call(survivor, "POST /bookings/2/payment", &headers("ada", "third"), "");
    assert_eq!((status, &paid["paid"]), (200, &json!(true)));
    wait_until(TIMEOUT, "the confirmation", || nodes.logs().contains(r#"{"type":"confirmed","id":2,"#));
    let page = read(survivor, "ada", "/me/bookings?limit=1").1;
    assert_eq!(page["items"], json!([first]));
    let next = format!("/me/bookings?limit=1&after={}", page["next"].as_str().unwrap());
    assert_eq!(read(survivor, "ada", &next).1, json!({"items": [paid], "next": null}));
    assert_eq!(read(survivor, "bob", "/me/bookings").1, json!({"items": [], "next": null}));
    assert_eq!(read(survivor, "bob", &next).0, 400);
}

#[test]
fn everyone_can_follow_a_room_from_its_availability() {
    let nodes = start(1);
    let address = &nodes.address(1);
    assert_eq!(book(address, "ada", "1", 0).0, 201);
    let (_, seen) = call(address, "GET /rooms/a/availability?from=5&to=99", "", "");
    assert_eq!(seen["busy"], json!([{"from": 0, "to": 10}]));
    assert_eq!(call(address, "POST /bookings", &headers("ada", "2"), &wanted("b", 0, 1)).0, 201);
    assert_eq!(call(address, "DELETE /bookings/1", &headers("bob", "3"), "").0, 404);
    assert_eq!(call(address, "DELETE /bookings/1", &headers("ada", "3"), "").0, 204);

    let (mut stream, after) = (TcpStream::connect(address).unwrap(), seen["position"].as_str().unwrap());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(stream, "GET /rooms/a/events?after={after} HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    let events = read_until(&mut stream, r#"{"room":"a","from":0,"to":10,"busy":false}"#);
    assert!(!events.contains(r#""busy":true"#), "{events}");
}

#[test]
fn a_request_needs_a_login_a_key_and_valid_input() {
    let nodes = start(1);
    let (address, valid) = (&nodes.address(1), wanted("a", 0, 1));
    for request in ["POST /bookings", "POST /bookings/1/payment", "DELETE /bookings/1", "GET /me/bookings"] {
        assert_eq!(call(address, request, &headers("eve", "1"), "").0, 401, "{request}");
    }
    assert_eq!(call(address, "POST /bookings", "authorization: Bearer ada-token\r\n", &valid).0, 400);
    for body in [
        wanted("", 0, 1),
        wanted("a/b", 0, 1),
        wanted(&"a".repeat(33), 0, 1),
        wanted("a", 1, 1),
        valid.replace("3600", "0"),
        valid.replace("3600", "3601"),
        valid.replace('{', r#"{"customer":"bob","#),
    ] {
        assert_eq!(call(address, "POST /bookings", &headers("ada", "1"), &body).0, 400, "{body}");
    }
    for path in ["/me/bookings?limit=0", "/me/bookings?limit=101", "/rooms/a/availability?from=1&to=1"] {
        assert_eq!(read(address, "ada", path).0, 400, "{path}");
    }
    assert_eq!(read(address, "ada", "/me/bookings?after=1").0, 400);
    assert_eq!(read(address, "ada", "/me/bookings"), (200, json!({"items": [], "next": null})));
}

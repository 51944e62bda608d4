//! Requests that must not reach the application, sent to a real server.

use std::{
    io::{Read, Write},
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

use actix_web::web;
use bytes::Bytes;
use raft_actor_testkit::suite::transport::Collector;
use raft_net_http::{Endpoint, RequestGuard};

use crate::support::{CLUSTER, HANDSHAKE, LINK_PATH, PATIENCE, Server, TWO};

/// The server's own addresses, which it accepts as host names.
const ADDRESSES: [&str; 2] = ["db1.example.org:7001", "10.0.0.1:7001"];

const HOST: &str = "host: localhost\r\n";
const POST: &str = "POST /length HTTP/1.1\r\nhost: localhost\r\n";

/// Starts a server with a guard. `POST /length` returns the length of the body, which is limited to 2 MiB.
fn start(guard: RequestGuard) -> Server {
    let peers = Endpoint::new(CLUSTER, TWO, Collector::new()).routes();
    Server::start_at("127.0.0.1:0".parse().unwrap(), move |config| {
        let length = async |body: Bytes| body.len().to_string();
        let length = web::resource("/length").route(web::post().to(length));
        let limit = web::PayloadConfig::new(2 << 20);
        config.service(web::scope("").wrap(guard).app_data(limit).configure(peers).service(length));
    })
}

/// Opens a connection and sends `request` on it.
fn send(server: &Server, request: impl AsRef<[u8]>) -> TcpStream {
    let mut stream = TcpStream::connect(server.address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.set_write_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(request.as_ref()).unwrap();
    stream
}

fn post(server: &Server, headers: &str, body: &str) -> String {
    raft_harness::http::send(server.address, "POST /length", headers, body)
}

/// Returns everything that arrives until the server closes the connection.
fn answer(mut stream: TcpStream) -> String {
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}

fn guard() -> RequestGuard {
    RequestGuard::new(ADDRESSES, "client_addresses")
}

#[test]
fn requests_to_unknown_hosts_and_from_other_sites_are_rejected() {
    let server = start(guard());
    let allowed = [
        "host: 127.0.0.1:7001\r\n",
        "host: [::1]:7001\r\n",
        "host: [::1]\r\n",
        "host: LocalHost:7001\r\n",
        "host: db1.example.org\r\n",
        "host: DB1.example.org:80\r\n",
        "host: localhost:7001\r\norigin: http://localhost:7001\r\n",
        "host: db1.example.org\r\norigin: https://db1.example.org\r\n",
        "host: 127.0.0.1:7001\r\norigin: http://10.0.0.1:7001\r\n",
    ];
    for headers in allowed {
        let answer = post(&server, headers, "abc");
        assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("\r\n3"), "{headers}: {answer}");
    }
    let refused = [
        ("host: evil.example:7001\r\n", "\"evil.example:7001\""),
        ("host: localhost.evil.example\r\n", "\"localhost.evil.example\""),
        ("host: 127.0.0.1.evil.example\r\n", "\"127.0.0.1.evil.example\""),
        ("host: evil.example\r\norigin: http://evil.example\r\n", "\"evil.example\""),
        ("host: localhost:7001\r\norigin: https://evil.example\r\n", "\"https://evil.example\""),
        ("host: localhost:7001\r\norigin: http://localhost:8080\r\n", "\"http://localhost:8080\""),
        ("host: localhost:7001\r\norigin: null\r\n", "\"null\""),
        ("host: db1.example.org\r\norigin: http://db1.example.org:8080\r\n", "http://db1.example.org:8080"),
    ];
    for (headers, reason) in refused {
        let answer = post(&server, headers, "abc");
        assert!(answer.starts_with("HTTP/1.1 403"), "{headers}: {answer}");
        assert!(answer.contains(reason) && answer.contains("setting client_addresses"), "{answer}");
    }
}

#[test]
fn nodes_can_use_any_host_name_but_web_pages_cannot_open_links() {
    let server = start(guard());
    let upgrade = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
                   sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";
    let link = |headers: &str| {
        let mut stream =
            send(&server, format!("GET {LINK_PATH} HTTP/1.1\r\n{headers}{upgrade}{HANDSHAKE}\r\n"));
        let mut answer = [0; 1024];
        let read = stream.read(&mut answer).unwrap();
        String::from_utf8_lossy(&answer[..read]).into_owned()
    };
    let opened = link("host: known-to-peers-only:7001\r\n");
    assert!(opened.starts_with("HTTP/1.1 101"), "{opened}");
    let rejected = link("host: localhost:7001\r\norigin: http://localhost:7001\r\n");
    assert!(
        rejected.starts_with("HTTP/1.1 403") && rejected.contains("only nodes can open links"),
        "{rejected}"
    );
}

#[test]
fn an_incomplete_body_times_out() {
    let server = start(guard().with_body_timeout(Duration::from_millis(300)));
    // The second request on the last connection has the same timeout as the first one.
    let requests = [
        format!("{POST}content-length: 10\r\n\r\n{{"),
        format!("{POST}transfer-encoding: chunked\r\n\r\n1\r\n{{\r\n"),
        format!("{POST}content-length: 1\r\n\r\n{{{POST}content-length: 9\r\n\r\n{{"),
    ];
    let answers = requests.map(|request| send(&server, request)).map(answer);
    for answer in &answers {
        assert!(answer.contains("HTTP/1.1 408"), "{answer}");
        assert!(answer.contains("the request body was not complete after 300ms"), "{answer}");
    }
    assert!(answers[2].starts_with("HTTP/1.1 200"), "{}", answers[2]);
}

#[test]
fn by_default_only_a_body_without_progress_times_out() {
    let server = start(guard());
    let head = format!("{POST}connection: close\r\ncontent-length: {}\r\n\r\n", 12 * 100_000);
    let (mut steady, mut dripping) = (send(&server, &head), send(&server, &head));
    for second in 0..12 {
        thread::sleep(Duration::from_secs(1));
        steady.write_all(&[b' '; 100_000]).unwrap();
        if second < 5 {
            dripping.write_all(b" ").unwrap();
        }
    }
    assert!(answer(steady).ends_with("\r\n1200000"));
    assert!(answer(dripping).starts_with("HTTP/1.1 408"));
}

#[test]
fn unfinished_bodies_share_a_limited_amount_of_memory() {
    let server = start(guard().with_body_budget(1 << 20).with_body_timeout(2 * PATIENCE));
    let head = format!("{POST}connection: close\r\ncontent-length: 700001\r\n\r\n");
    let mut unfinished: Vec<TcpStream> =
        (0..3).map(|_| send(&server, head.clone() + &" ".repeat(700_000))).collect();
    // There is only enough memory for one of them. The server rejects the others, in any order.
    let until = Instant::now() + PATIENCE;
    while unfinished.len() > 1 {
        assert!(Instant::now() < until, "the guard rejects some of {} bodies of this size", unfinished.len());
        unfinished.retain(|stream| {
            stream.set_nonblocking(true).unwrap();
            let is_waiting = stream.peek(&mut [0]).is_err();
            stream.set_nonblocking(false).unwrap();
            if !is_waiting {
                let answer = answer(stream.try_clone().unwrap());
                assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
                assert!(answer.contains("too many large requests are being received"), "{answer}");
            }
            is_waiting
        });
        thread::sleep(Duration::from_millis(10));
    }
    assert!(post(&server, HOST, "small").ends_with("\r\n5"), "small requests are accepted");
    let mut last = unfinished.remove(0);
    last.write_all(b" ").unwrap();
    assert!(answer(last).ends_with("\r\n700001"));
    assert!(
        post(&server, HOST, &" ".repeat(700_000)).ends_with("\r\n700000"),
        "there is memory for large requests again"
    );
}

/// Sends a request whose body never ends, and checks that the server responds and closes the connection.
fn send_endless_body(server: &Server, path: &str, host: &str, expected: &str) {
    let chunk = [b"10000\r\n".to_vec(), vec![b' '; 0x10000], b"\r\n".to_vec()].concat();
    let method = if path == LINK_PATH { "GET" } else { "POST" };
    let head = format!("{method} {path} HTTP/1.1\r\nhost: {host}\r\ntransfer-encoding: chunked\r\n\r\n");
    let mut stream = send(server, head);
    let mut reader = stream.try_clone().unwrap();
    let response = thread::spawn(move || {
        let mut response = [0; 1024];
        let read = reader.read(&mut response).unwrap();
        String::from_utf8_lossy(&response[..read]).into_owned()
    });
    // On an overloaded machine, actix-web checks its timers rarely while it discards a flood of data.
    let until = Instant::now() + 3 * PATIENCE;
    while stream.write_all(&chunk).is_ok() {
        assert!(Instant::now() < until, "{path}: the server stops reading the body");
    }
    let response = response.join().unwrap();
    assert!(response.starts_with(expected), "{path}: {response}");
}

#[test]
fn the_connection_is_closed_if_the_response_comes_before_the_end_of_the_body() {
    let server = start(guard());
    let requests = [
        ("/length", "localhost", "HTTP/1.1 413"),
        ("/length", "evil.example", "HTTP/1.1 403"),
        ("/nowhere", "localhost", "HTTP/1.1 404"),
        (LINK_PATH, "localhost", "HTTP/1.1 400"),
    ];
    thread::scope(|scope| {
        for (path, host, expected) in requests {
            let server = &server;
            scope.spawn(move || send_endless_body(server, path, host, expected));
        }
    });
}

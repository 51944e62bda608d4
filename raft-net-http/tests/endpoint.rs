//! Which links an endpoint accepts, and when it closes them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use futures_util::{SinkExt, StreamExt};
use raft_actor::{
    message::Envelope,
    transport::{Transport, TransportError},
    types::{ClusterId, NodeId},
};
use raft_actor_testkit::suite::transport::Collector;
use raft_harness::http;
use raft_net_http::{Endpoint, FrameLimits, HttpTransport};
use tokio::time::{sleep, timeout};
use tokio_tungstenite::{
    WebSocketStream, client_async,
    tungstenite::{ClientRequestBuilder, Message},
};

use crate::support::{
    CLUSTER, HANDSHAKE, LINK_PATH, ONE, PATIENCE, Server, TWO, error_of, large, numbered, received, transport,
};

/// Returns why the server rejects a link to `peer`.
async fn rejection(transport: &HttpTransport, peer: NodeId, server: &Server) -> String {
    match transport.connect(peer, &server.address()).await.map(|_| ()) {
        Err(TransportError::Refused { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_node_with_a_wrong_cluster_or_node_id_is_rejected() {
    let server = Server::node_2(Collector::new());
    let reason = rejection(&transport(ClusterId(78), ONE), TWO, &server).await;
    assert!(reason.contains("cluster 78") && reason.contains("cluster 77"), "{reason}");
    let reason = rejection(&transport(CLUSTER, ONE), NodeId(3), &server).await;
    assert_eq!(reason, "this is node 2, not node 3; check the address of node 3");
    let reason = rejection(&transport(CLUSTER, TWO), TWO, &server).await;
    assert!(reason.contains("give each node its own id"), "{reason}");
}

#[tokio::test]
async fn a_peer_filter_rejects_nodes_before_and_after_they_have_connected() {
    let is_member = Arc::new(AtomicBool::new(true));
    let inbox = Collector::new();
    let filter = is_member.clone();
    let endpoint = Endpoint::new(CLUSTER, TWO, inbox.clone())
        .with_peer_filter(move |node| node == ONE && filter.load(Ordering::Relaxed));
    let server = Server::start(&endpoint);
    let reason = rejection(&transport(CLUSTER, NodeId(9)), TWO, &server).await;
    assert_eq!(reason, "node 9 is not a member of the cluster");

    let mut link = transport(CLUSTER, ONE).connect(TWO, &server.address()).await.unwrap();
    link.send(&mut vec![numbered(0)]).await.unwrap();
    received(&inbox, 1).await;
    is_member.store(false, Ordering::Relaxed);
    let error = error_of(&mut link).await;
    assert!(error.contains("node 1 is not a member of the cluster"), "{error}");
    assert!(inbox.is_empty(), "the endpoint does not deliver messages from a removed node");
}

/// Sends a request without an upgrade, and returns the whole response.
fn response(server: &Server, headers: &str) -> String {
    http::send(server.address, &format!("GET {LINK_PATH}"), &format!("{headers}host: x\r\n"), "")
}

#[test]
fn a_request_with_invalid_headers_is_rejected_with_a_reason() {
    let server = Server::node_2(Collector::new());
    let cases = [
        (
            HANDSHAKE.replace("version: 1", "version: 2"),
            "409",
            "the sender uses protocol version 2, this node 1",
        ),
        (String::new(), "400", "header raft-protocol-version must be a decimal number"),
        (HANDSHAKE.replace("node: 1", "node: one"), "400", "header raft-from-node must be a decimal number"),
        (HANDSHAKE.replace("node: 1", "node: 0"), "400", "a node id must be at least 1"),
        (HANDSHAKE.replace("raft-release", "other"), "409", "node 1 runs a release before 0.2.0"),
        (HANDSHAKE.to_owned(), "400", ""),
    ];
    for (headers, status, reason) in cases {
        let response = response(&server, &headers);
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
        assert!(response.contains(reason), "{response}");
    }
}

/// Opens a link without the transport, to send data that no transport sends.
async fn raw_link(server: &Server) -> WebSocketStream<tokio::net::TcpStream> {
    let stream = tokio::net::TcpStream::connect(server.address).await.unwrap();
    let uri = format!("ws://{}{LINK_PATH}", server.address).parse().unwrap();
    let headers = HANDSHAKE.lines().filter_map(|line| line.split_once(": "));
    let request = headers
        .fold(ClientRequestBuilder::new(uri), |request, (name, value)| request.with_header(name, value));
    client_async(request, stream).await.unwrap().0
}

/// Waits until the server closes the link, and returns the reason.
async fn reason_for_closing(mut socket: WebSocketStream<tokio::net::TcpStream>) -> String {
    let closing = async {
        while let Some(Ok(message)) = socket.next().await {
            if let Message::Close(Some(frame)) = message {
                return frame.reason.to_string();
            }
        }
        String::new()
    };
    timeout(PATIENCE, closing).await.expect("the endpoint closes the link")
}

#[tokio::test]
async fn invalid_data_closes_the_link_and_is_not_delivered() {
    let inbox = Collector::new();
    let server = Server::node_2(inbox.clone());
    let mut socket = raw_link(&server).await;
    socket.send(Message::binary(&b"this is not a frame"[..])).await.unwrap();
    let reason = reason_for_closing(socket).await;
    assert!(reason.starts_with("not a frame"), "{reason}");

    let mut socket = raw_link(&server).await;
    socket.send(Message::text("hello")).await.unwrap();
    assert!(reason_for_closing(socket).await.contains("binary messages only"));

    let mut socket = raw_link(&server).await;
    socket.get_mut().try_write(&[0xff; 100]).unwrap();
    reason_for_closing(socket).await;
    assert!(inbox.is_empty());
}

#[tokio::test]
async fn a_message_with_the_id_of_another_node_closes_the_link() {
    let inbox = Collector::new();
    let server = Server::node_2(inbox.clone());
    for (from, to) in [(NodeId(3), TWO), (ONE, NodeId(3))] {
        let mut link = transport(CLUSTER, ONE).connect(TWO, &server.address()).await.unwrap();
        let wrong = Envelope { from, to, ..numbered(1) };
        link.send(&mut vec![numbered(0), wrong]).await.unwrap();
        let error = error_of(&mut link).await;
        assert!(error.contains(&format!("received a message from node {from} to node {to}")), "{error}");
    }
    assert!(inbox.is_empty());
}

#[tokio::test]
async fn a_frame_above_the_limit_closes_the_link_and_is_not_delivered() {
    let inbox = Collector::new();
    let limits = FrameLimits::default().with_frame_bytes_max(100_000);
    let server = Server::start(&Endpoint::new(CLUSTER, TWO, inbox.clone()).with_limits(limits));
    let mut link = transport(CLUSTER, ONE).connect(TWO, &server.address()).await.unwrap();
    // The error can come with this call or with a later one.
    let _ = link.send(&mut vec![large(1)]).await;
    error_of(&mut link).await;
    assert!(inbox.is_empty());
}

#[tokio::test]
async fn a_new_link_replaces_the_previous_one_of_the_same_process() {
    let inbox = Collector::new();
    let server = Server::node_2(inbox.clone());
    let sender = transport(CLUSTER, ONE);
    let mut first = sender.connect(TWO, &server.address()).await.unwrap();
    let mut second = sender.connect(TWO, &server.address()).await.unwrap();
    let error = error_of(&mut first).await;
    assert!(error.contains("node 1 has opened another link"), "{error}");
    inbox.take(0).await;
    second.send(&mut vec![numbered(2)]).await.unwrap();
    assert_eq!(received(&inbox, 1).await, [numbered(2)]);
}

#[tokio::test]
async fn if_two_processes_use_the_same_node_id_the_newer_one_is_rejected() {
    let inbox = Collector::new();
    let server = Server::node_2(inbox.clone());
    let (older, newer) = (transport(CLUSTER, ONE), transport(CLUSTER, ONE));
    let mut link = older.connect(TWO, &server.address()).await.unwrap();
    let expected = format!("two processes use node id 1: process {} at 127.0.0.1", std::process::id());
    let reason = rejection(&newer, TWO, &server).await;
    assert!(reason.starts_with(&expected), "{reason}");
    link.send(&mut vec![numbered(1)]).await.unwrap();
    assert_eq!(received(&inbox, 1).await, [numbered(1)]);

    drop(link);
    let deadline = Instant::now() + PATIENCE;
    let _link = loop {
        match newer.connect(TWO, &server.address()).await {
            Ok(link) => break link,
            Err(error) => {
                assert!(Instant::now() < deadline, "the older process keeps its link: {error}")
            }
        }
        sleep(Duration::from_millis(10)).await;
    };
    older.connect(TWO, &server.address()).await.map(drop).expect("the older process can open its link again");
}

fn from_disk(incarnation: u64) -> Vec<Envelope> {
    let mut envelope = numbered(1);
    envelope.identity.incarnation = incarnation;
    vec![envelope]
}

#[tokio::test]
async fn processes_with_different_disks_keep_their_links_but_a_newer_copy_does_not() {
    let inbox = Collector::new();
    let server = Server::node_2(inbox.clone());
    let [older, member, newer, copy] = [(); 4].map(|()| transport(CLUSTER, ONE));
    let mut links = Vec::new();
    for (process, disk) in [(&member, 7), (&older, 8), (&newer, 9)] {
        links.push((process.connect(TWO, &server.address()).await.unwrap(), disk));
        for (link, disk) in links.iter_mut().rev() {
            link.send(&mut from_disk(*disk)).await.unwrap();
            assert_eq!(received(&inbox, 1).await, from_disk(*disk));
        }
    }
    let mut link = copy.connect(TWO, &server.address()).await.unwrap();
    link.send(&mut from_disk(7)).await.unwrap();
    timeout(PATIENCE, std::future::poll_fn(|task| link.poll_closed(task))).await.unwrap();
    assert!(rejection(&copy, TWO, &server).await.starts_with("two processes use node id 1"));
    assert!(inbox.is_empty());
}

#[tokio::test]
async fn a_closed_endpoint_closes_its_links_and_rejects_new_ones() {
    let endpoint = Endpoint::new(CLUSTER, TWO, Collector::new());
    let server = Server::start(&endpoint);
    let sender = transport(CLUSTER, ONE);
    let mut link = sender.connect(TWO, &server.address()).await.unwrap();
    endpoint.close();
    let error = error_of(&mut link).await;
    assert!(error.contains("this node is shutting down"), "{error}");
    assert_eq!(rejection(&sender, TWO, &server).await, "this node is shutting down");
}

#[tokio::test]
async fn the_connection_of_a_closed_link_ends_even_if_the_peer_does_not_respond() {
    let server = Server::node_2(Collector::new());
    let mut socket = raw_link(&server).await;
    socket.send(Message::text("hello")).await.unwrap();
    let stream = socket.get_mut();
    let reading = async {
        loop {
            stream.readable().await.unwrap();
            match stream.try_read(&mut [0; 1024]) {
                Ok(0) => return,
                Ok(_) => {}
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                Err(_) => return,
            }
        }
    };
    timeout(PATIENCE, reading).await.expect("the endpoint closes the connection");
}

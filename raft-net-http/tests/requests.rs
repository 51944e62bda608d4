//! Requests that one node sends to another.

use std::time::Duration;

use raft_actor::transport::TransportError;
use raft_actor_testkit::suite::transport::Collector;
use raft_net_http::Endpoint;
use tokio::{sync::mpsc, time::timeout};

use crate::support::{CLUSTER, ONE, PATIENCE, Server, TWO};

fn endpoint(node: raft_actor::NodeId) -> Endpoint {
    Endpoint::new(CLUSTER, node, Collector::new())
}

#[tokio::test]
async fn a_node_receives_all_answers_to_its_request() {
    let endpoint_2 = endpoint(TWO);
    endpoint_2.respond_with(|request, _| {
        let (sender, answers) = mpsc::channel(2);
        for word in request.split(' ') {
            sender.try_send(word.to_owned()).expect("there is room for two words");
        }
        answers
    });
    let server = Server::start(&endpoint_2);
    let mut answers = endpoint(ONE).request(TWO, &server.address(), "how {are}").await.unwrap();
    let mut received = Vec::new();
    while let Some(answer) = timeout(PATIENCE, answers.next()).await.expect("the connection ends") {
        received.push(answer);
    }
    assert_eq!(received, ["how", "{are}"]);
}

#[tokio::test]
async fn a_responder_notices_that_the_other_node_no_longer_listens() {
    let (closed, mut is_closed) = mpsc::channel(1);
    let endpoint_2 = endpoint(TWO);
    endpoint_2.respond_with(move |_, _| {
        let ((sender, answers), closed) = (mpsc::channel::<String>(1), closed.clone());
        actix_web::rt::spawn(async move {
            sender.closed().await;
            let _ = closed.send(()).await;
        });
        answers
    });
    let server = Server::start(&endpoint_2);
    let mut answers = endpoint(ONE).request(TWO, &server.address(), "events").await.unwrap();
    assert!(timeout(Duration::from_millis(50), answers.next()).await.is_err(), "there is no answer yet");
    drop(answers);
    timeout(PATIENCE, is_closed.recv()).await.expect("the responder notices it").unwrap();
}

#[tokio::test]
async fn requests_are_rejected_like_links() {
    let server = Server::start(&endpoint(TWO));
    let reason = async |from: Endpoint, to| match from.request(to, &server.address(), "status").await {
        Err(TransportError::Refused { reason, .. }) => reason,
        other => panic!("{:?}", other.map(|_| ())),
    };
    let other_cluster = Endpoint::new(raft_actor::ClusterId(78), ONE, Collector::new());
    assert!(reason(other_cluster, TWO).await.contains("belongs to cluster 78"));
    assert!(reason(endpoint(ONE), raft_actor::NodeId(3)).await.contains("this is node 2"));
    let nothing = reason(endpoint(ONE), TWO).await;
    assert_eq!(nothing, "the program of this node does not answer requests of other nodes");
}

//! Programs that stop their node first, and then their server.

use std::{net::TcpListener, time::Duration};

use actix_web::{App, HttpServer, dev::ServerHandle, rt};
use raft_actor::{
    node::{Node, ShutdownOutcome},
    types::NodeId,
};
use raft_actor_testkit::memory::MemoryLog;
use raft_net_http::{Endpoint, HttpTransport, run};
use tokio::time::timeout;

use crate::{
    groups::Sum,
    support::{CLUSTER, PATIENCE},
};

/// Starts a node and its server, both with default settings.
async fn start(
    id: NodeId,
    members: Vec<(NodeId, String)>,
    listener: TcpListener,
) -> (Node<Sum>, ServerHandle) {
    let node = Node::builder(id, Sum(0))
        .members(members)
        .storage(MemoryLog::new())
        .transport(HttpTransport::new(CLUSTER, id))
        .start()
        .await
        .unwrap();
    let endpoint = Endpoint::new(CLUSTER, id, node.inbox());
    let server = HttpServer::new(move || App::new().configure(endpoint.routes())).workers(1);
    let server = server.listen(listener).unwrap().run();
    let handle = server.handle();
    rt::spawn(server);
    (node, handle)
}

#[actix_web::test]
async fn a_server_stops_soon_after_its_node() {
    let listeners = [1, 2, 3].map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
    let address = |listener: &TcpListener| listener.local_addr().unwrap().to_string();
    let members: Vec<_> = (1..).map(NodeId).zip(listeners.iter().map(address)).collect();
    let mut nodes = Vec::new();
    for (listener, (id, _)) in listeners.into_iter().zip(members.clone()) {
        nodes.push(start(id, members.clone(), listener).await);
    }
    for (node, _) in &nodes {
        // On a busy machine, the leader can change during a write. Then its result is unknown.
        let written = async { while node.write(1).await.is_err() {} };
        timeout(PATIENCE, written).await.expect("the cluster accepts a write in time");
    }
    for (node, server) in nodes {
        assert_eq!(node.shutdown().await, ShutdownOutcome::Clean);
        // By default, a server waits up to 30 s for its connections to close, and checks them once a second.
        let stopped = timeout(Duration::from_secs(15), server.stop(true)).await;
        stopped.expect("the server does not wait for the links of the other nodes");
    }
}

#[tokio::test]
async fn run_connects_nodes_on_a_plain_tokio_runtime() {
    let members = [1, 2].map(|id| (NodeId(id), crate::ports::reserve().to_string()));
    let mut nodes = Vec::new();
    for (id, address) in members.clone() {
        let builder = Node::builder(id, Sum(0)).members(members.clone()).storage(MemoryLog::new());
        let node = builder.transport(HttpTransport::new(CLUSTER, id)).start().await.unwrap();
        let endpoint = Endpoint::new(CLUSTER, id, node.inbox());
        nodes.push(node.clone());
        tokio::spawn(async move {
            run(&node, &endpoint, raft_net_http::Listen::on(address).trust_loopback(), |_| {}).await
        });
    }
    for node in &nodes {
        let written = async { while node.write(1).await.is_err() {} };
        timeout(PATIENCE, written).await.expect("the cluster accepts a write in time");
    }
}

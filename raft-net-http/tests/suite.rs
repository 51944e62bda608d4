//! Runs the test suite for transports over real connections.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Condvar, Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::FutureExt;
use raft_actor::{
    message::Envelope,
    runtime::{SharedRuntime, TokioRuntime},
    transport::{Inbox, Transport},
    types::{GroupId, NodeId},
};
use raft_actor_testkit::suite::transport::{self, TransportFixture};
use raft_net_http::{Endpoint, HttpTransport};

use crate::support::{CLUSTER, OTHER_CLUSTER, Server, tls};

/// An inbox that can block its server's thread, so that the server reads no more data.
struct Freezing {
    inbox: Arc<dyn Inbox>,
    is_frozen: Mutex<bool>,
    thawed: Condvar,
}

impl Freezing {
    fn set(&self, is_frozen: bool) {
        *self.is_frozen.lock().unwrap_or_else(PoisonError::into_inner) = is_frozen;
        self.thawed.notify_all();
    }
}

#[async_trait]
impl Inbox for Freezing {
    async fn closed(&self) {
        self.inbox.closed().await;
    }

    fn disk(&self) -> Option<(GroupId, u64)> {
        self.inbox.disk()
    }

    fn deliver(&self, batch: Vec<Envelope>) {
        self.inbox.deliver(batch);
        let is_frozen = self.is_frozen.lock().unwrap_or_else(PoisonError::into_inner);
        drop(self.thawed.wait_while(is_frozen, |is_frozen| *is_frozen));
    }
}

struct Http {
    servers: BTreeMap<NodeId, (Server, Arc<Freezing>)>,
    addresses: BTreeMap<NodeId, SocketAddr>,
    has_tls: bool,
}

#[async_trait]
impl TransportFixture for Http {
    fn runtime(&self) -> SharedRuntime {
        Arc::new(TokioRuntime::current())
    }

    fn transport(&self, node: NodeId) -> Box<dyn Transport> {
        let mut transport = HttpTransport::new(CLUSTER, node).with_connect_timeout(self.connect_deadline());
        if self.has_tls {
            transport = transport.with_tls(tls(CLUSTER, node));
        }
        Box::new(transport.with_send_timeout(Duration::from_secs(1)))
    }

    /// A node that listens again uses the same address, like a restarted process.
    async fn listen(&mut self, node: NodeId, inbox: Arc<dyn Inbox>) -> String {
        self.stop(node).await;
        let inbox = Arc::new(Freezing { inbox, is_frozen: Mutex::default(), thawed: Condvar::new() });
        let endpoint = Endpoint::new(CLUSTER, node, inbox.clone());
        let address = self.addresses.get(&node).copied().unwrap_or_else(crate::ports::reserve);
        // Responds as `raft-actor-admin` does: the second response is the evidence.
        let source = inbox.inbox.clone();
        endpoint.respond_with(move |_, _| {
            let (sender, responses) = tokio::sync::mpsc::channel(2);
            let evidence = serde_json::json!({ "Ok": source.evidence().now_or_never() });
            [String::new(), evidence.to_string()].into_iter().for_each(|it| sender.try_send(it).unwrap());
            responses
        });
        let server = match self.has_tls {
            true => Server::start_with_tls(address, &endpoint, tls(CLUSTER, node)),
            false => Server::start_at(address, endpoint.routes()),
        };
        self.addresses.insert(node, server.address);
        let address = server.address();
        self.servers.insert(node, (server, inbox));
        address
    }

    async fn stop(&mut self, node: NodeId) {
        if let Some((_server, inbox)) = self.servers.remove(&node) {
            // The server cannot stop while its thread is blocked.
            inbox.set(false);
        }
    }

    async fn freeze(&mut self, node: NodeId) {
        if let Some((_, inbox)) = self.servers.get(&node) {
            inbox.set(true);
        }
    }

    fn nowhere(&self) -> String {
        crate::ports::reserve().to_string()
    }

    fn connect_deadline(&self) -> Duration {
        Duration::from_secs(15)
    }
}

async fn check(has_tls: bool) {
    let mut http = Http { servers: BTreeMap::new(), addresses: BTreeMap::new(), has_tls };
    let mut stranger = HttpTransport::new(OTHER_CLUSTER, NodeId(1));
    if has_tls {
        stranger = stranger.with_tls(tls(OTHER_CLUSTER, NodeId(1)));
    }
    transport::check_strict(&mut http, &stranger, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_transport_follows_the_contract_on_tokio() {
    check(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_transport_follows_the_contract_with_tls() {
    check(true).await;
}

#[test]
fn the_transport_follows_the_contract_on_actix() {
    actix_web::rt::System::new().block_on(check(false));
}

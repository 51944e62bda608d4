//! Runs the test suite for transports over real connections.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Condvar, Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use raft_actor::{
    message::Envelope,
    runtime::{SharedRuntime, TokioRuntime},
    transport::{Inbox, Transport},
    types::NodeId,
};
use raft_actor_testkit::suite::transport::{self, TransportFixture};
use raft_net_http::{Endpoint, HttpTransport};

use crate::support::{CLUSTER, Server, tls};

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

impl Inbox for Freezing {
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

fn http(has_tls: bool) -> Http {
    Http { servers: BTreeMap::new(), addresses: BTreeMap::new(), has_tls }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_transport_follows_the_contract_on_tokio() {
    transport::all(&mut http(false)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_transport_follows_the_contract_with_tls() {
    transport::all(&mut http(true)).await;
}

#[test]
fn the_transport_follows_the_contract_on_actix() {
    actix_web::rt::System::new().block_on(async { transport::all(&mut http(false)).await });
}

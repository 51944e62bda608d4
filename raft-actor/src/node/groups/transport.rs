//! The transport of a group, which uses the shared connections.

use std::{
    collections::BTreeMap,
    sync::Arc,
    task::{Context, Poll},
};

use async_trait::async_trait;
use parking_lot::Mutex;

use super::{
    addresses::Addresses,
    connection::{Channel, Connection, Sender},
};
use crate::{
    environment::{
        runtime::SharedRuntime,
        transport::{PeerLink, Transport, TransportError},
    },
    model::{
        message::{Envelope, Message},
        status::Evidence,
        types::{GroupId, NodeId, Unsupported},
    },
};

/// The connections that all groups share.
pub(super) struct SharedTransport {
    from: NodeId,
    pub(super) addresses: Arc<Addresses>,
    runtime: SharedRuntime,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
}

/// The two connections to a peer.
#[derive(Clone)]
struct Peer {
    main: Arc<Connection>,
    elections: Arc<Connection>,
}

impl SharedTransport {
    pub(super) fn new(from: NodeId, addresses: Addresses, runtime: SharedRuntime) -> SharedTransport {
        let addresses = Arc::new(addresses);
        SharedTransport { from, addresses, runtime, peers: Mutex::default() }
    }

    /// Returns the connections to a peer.
    fn peer(&self, to: NodeId) -> Peer {
        let start = |channel| Connection::start(channel, (self.from, to), &self.addresses, &self.runtime);
        let new = || Peer { main: start(Channel::Main), elections: start(Channel::Elections) };
        self.peers.lock().entry(to).or_insert_with(new).clone()
    }
}

impl Drop for SharedTransport {
    /// The connections end when no group needs them any more.
    fn drop(&mut self) {
        for peer in self.peers.lock().values() {
            peer.main.stop();
            peer.elections.stop();
        }
    }
}

/// The transport of one group.
pub(super) struct GroupTransport(pub(super) Arc<SharedTransport>);

#[async_trait]
impl Transport for GroupTransport {
    async fn connect(&self, to: NodeId, address: &str) -> Result<Box<dyn PeerLink>, TransportError> {
        let Peer { main, elections } = self.0.peer(to);
        let main = Sender::open(main, address).await?;
        Ok(Box::new(GroupLink { address: main.address(), disk: main.disk(), main, elections }))
    }

    /// A group calls this only to reach one particular address, which the shared connections would ignore.
    async fn connect_for_elections(
        &self,
        to: NodeId,
        address: &str,
    ) -> Result<Box<dyn PeerLink>, TransportError> {
        self.0.addresses.open(Channel::Elections, to, address).await
    }

    async fn evidence(&self, peer: NodeId, address: &str) -> Result<Evidence, TransportError> {
        self.0.addresses.transport.evidence(peer, address).await
    }
}

/// The part of a group in the connections to a peer.
struct GroupLink {
    main: Sender,
    elections: Arc<Connection>,
    address: String,
    disk: Option<(GroupId, u64)>,
}

#[async_trait]
impl PeerLink for GroupLink {
    /// Returns when the messages are in the queue of the connection. After an error, some of them may already
    /// be missing in `batch`. The replicator drops the rest.
    async fn send(&mut self, batch: &mut Vec<Envelope>) -> Result<(), TransportError> {
        self.elections.send_now(&self.address, batch.extract_if(.., |it| is_for_elections(&it.message)));
        self.main.send(std::mem::take(batch)).await
    }

    fn poll_closed(&mut self, task: &mut Context<'_>) -> Poll<TransportError> {
        self.main.poll_closed(task)
    }

    fn address(&self) -> Option<&str> {
        Some(&self.address)
    }

    fn disk(&self) -> Result<Option<(GroupId, u64)>, Unsupported> {
        Ok(self.disk)
    }
}

/// Returns whether a message belongs to an election. A voter may need the address of a candidate for its
/// reply.
fn is_for_elections(message: &Message) -> bool {
    matches!(
        message,
        Message::RequestVote(_)
            | Message::RequestVoteReply(_)
            | Message::TimeoutNow(_)
            | Message::AnnounceAddress(_)
    )
}

//! The traits for sending messages to other nodes.
//!
//! Each connection carries messages in one direction. Node A sends all its messages to B on one connection,
//! requests and replies alike, and B sends its messages to A on another. A transport does not need to know
//! anything about Raft.

use std::{
    error::Error,
    iter,
    task::{Context, Poll},
};

use async_trait::async_trait;

use crate::model::{
    error::wording::says_not_a_member,
    message::Envelope,
    status::Evidence,
    types::{GroupId, NodeId, Unsupported},
};

/// Opens connections to other nodes.
///
/// # Contract
///
/// * `connect` returns a new connection or an error. It does not retry, and it has a timeout of its own.
/// * Messages on one connection arrive in order and at most once. If the connection breaks, only the last
///   messages can get lost. A transport never resends a message, because Raft tolerates lost messages.
/// * Every field of an [`Envelope`] arrives unchanged. A connection carries messages and batches of any size.
/// * `send` may wait while the connection is congested, but never for a reply of the other node. If the
///   future of a `send` is dropped, the connection breaks.
/// * If the peer stops reading, even in the middle of a message, `send` fails after a timeout. The timeout
///   applies to the time without progress, so a large batch may take longer.
/// * If `send` fails, `batch` is unchanged. The peer may have received all of it, a part, or nothing. So the
///   caller must not repeat requests that may be carried out only once.
/// * The transport passes received messages to the [`Inbox`] of the receiving node, in order. It passes all
///   messages that have arrived as one batch.
/// * Each method of this trait fails if the other side belongs to another cluster, or is not the requested
///   node.
/// * A transport may refuse a node that the receiver does not [accept](crate::node::Node::accepts_peer). The
///   reason in [`TransportError::Refused`] then contains `node 4 is not a member of the cluster`, with the id
///   of the sender. This keeps an empty sender from forming a second cluster.
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Opens a connection to `peer`. `address` comes from the member list.
    async fn connect(&self, peer: NodeId, address: &str) -> Result<Box<dyn PeerLink>, TransportError>;

    /// Opens a second connection to `peer`. A process with several Raft groups sends its messages about
    /// elections on it, so that they never wait for large messages. Neither connection may close the other.
    /// With `self_repair`, a node also calls this to test whether the logged address of a peer still works.
    ///
    /// The default implementation calls [`Transport::connect`].
    async fn connect_for_elections(
        &self,
        peer: NodeId,
        address: &str,
    ) -> Result<Box<dyn PeerLink>, TransportError> {
        self.connect(peer, address).await
    }

    /// Requests the current status of all groups of `peer`, as its [`Inbox::evidence`] returns it. With
    /// `self_repair`, a node calls this before it drops data or restores a backup. It may not run yet.
    ///
    /// # Errors
    ///
    /// After [`TransportError::Unsupported`], such a repair waits for an operator. A `Service` asks over HTTP
    /// instead.
    async fn evidence(&self, peer: NodeId, address: &str) -> Result<Evidence, TransportError>;

    /// Returns whether the member list has HTTP addresses. This is public only for `raft-net-http`.
    #[doc(hidden)]
    fn is_http(&self) -> bool {
        false
    }
}

impl TransportError {
    /// Returns whether this error or one of its causes is `Unsupported`. This is public only for
    /// `raft-net-http`.
    #[doc(hidden)]
    pub fn is_unsupported(&self) -> bool {
        iter::successors(Some(self as &(dyn Error + 'static)), |&error| error.source())
            .any(|error| matches!(error.downcast_ref(), Some(TransportError::Unsupported)))
    }

    /// Returns whether the peer belongs to a cluster without `node`.
    pub(crate) fn is_not_a_member(&self, node: NodeId) -> bool {
        matches!(self, TransportError::Refused { reason, .. } if says_not_a_member(reason, node))
    }
}

/// An open connection to one peer.
#[async_trait]
pub trait PeerLink: Send {
    /// Sends the messages in `batch` in order, and empties it. After an error, the connection can't be used
    /// any more. `batch` is then unchanged, although the peer may have received any part of it.
    async fn send(&mut self, batch: &mut Vec<Envelope>) -> Result<(), TransportError>;

    /// Returns `Ready` when the peer has closed the connection, for example because its process was killed.
    /// Until then, this method registers the task to be woken.
    ///
    /// A link that can't tell always returns `Ready` with [`TransportError::Unsupported`], and stays open.
    /// The node then notices the failure of the peer when the next `send` fails, or after an election
    /// timeout.
    fn poll_closed(&mut self, task: &mut Context<'_>) -> Poll<TransportError>;

    /// Returns the address of the peer, if the transport has reached it elsewhere than requested.
    fn address(&self) -> Option<&str> {
        None
    }

    /// Returns the [`Inbox::disk`] of the process that has accepted this connection.
    ///
    /// # Errors
    ///
    /// [`Unsupported`] if the transport does not carry it. The node then tells two processes with one id
    /// apart only by the addresses that they announce.
    fn disk(&self) -> Result<Option<(GroupId, u64)>, Unsupported>;
}

impl dyn PeerLink + '_ {
    /// Like [`PeerLink::poll_closed`], but stays pending if the link can't tell.
    pub(crate) fn poll_known_closed(&mut self, task: &mut Context<'_>) -> Poll<TransportError> {
        match self.poll_closed(task) {
            Poll::Ready(TransportError::Unsupported) => Poll::Pending,
            poll => poll,
        }
    }

    /// Like [`PeerLink::disk`], but `None` if the link can't tell.
    pub(crate) fn known_disk(&self) -> Option<(GroupId, u64)> {
        self.disk().unwrap_or(None)
    }
}

/// Receives the messages that have arrived for a node. [`Node::inbox`](crate::node::Node::inbox) returns the
/// inbox of a node.
#[async_trait]
pub trait Inbox: Send + Sync + 'static {
    /// Accepts a batch of messages. This method never waits. If the node is overloaded, it drops messages,
    /// and Raft sends them again.
    fn deliver(&self, batch: Vec<Envelope>);

    /// Returns when the node has stopped. The transport then closes its connections. The default
    /// implementation never returns.
    async fn closed(&self) {
        std::future::pending().await
    }

    /// Returns the response to [`Transport::evidence`]. The default implementation reports no group.
    async fn evidence(&self) -> Evidence {
        Evidence::default()
    }

    /// Identifies the data directory of the process by its lowest group, and the incarnation of that group's
    /// log. A transport passes this to each peer that connects, for [`PeerLink::disk`].
    fn disk(&self) -> Option<(GroupId, u64)> {
        None
    }
}

/// Why a connection failed. The node keeps running and connects again, with increasing delays.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum TransportError {
    /// The peer does not respond, or the connection broke.
    #[error("node {peer} at {address} is unreachable: {source}")]
    Unreachable { peer: NodeId, address: String, source: Box<dyn Error + Send + Sync> },
    /// The peer's process is not running: its machine has answered that nothing listens at the address. If
    /// the peer is the leader, its followers start an election without waiting for the election timeout.
    #[error("node {peer} is not running: nothing listens at {address}")]
    NotListening { peer: NodeId, address: String },
    /// The peer responded, but rejected the connection.
    #[error("node {peer} at {address} rejects the connection: {reason}")]
    Refused {
        peer: NodeId,
        address: String,
        /// The reason that the peer gave.
        reason: String,
    },
    /// The transport leaves out [`Transport::evidence`] or [`PeerLink::poll_closed`].
    #[error("the program's transport does not support this request")]
    Unsupported,
}

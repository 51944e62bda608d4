//! The handshake of a link: the headers that identify both nodes, and the reasons to reject a link.
//!
//! Nodes of different clusters can have the same ids, so the cluster id is checked before the first message.
//! The id of the receiver is checked because its address may now belong to another node.

use std::{
    fmt,
    net::IpAddr,
    process,
    time::{SystemTime, UNIX_EPOCH},
};

use actix_web::http::{
    StatusCode,
    header::{HeaderMap, HeaderValue, ORIGIN},
};
use raft_actor::types::{ClusterId, NodeId};

use crate::wire::VERSION;

/// The path for `GET` requests that open links. The server upgrades them to WebSockets.
pub(crate) const LINK_PATH: &str = "/raft/v1/link";

/// The path for `GET` requests with which a node asks another one. See [`requests`](super::requests).
pub(crate) const REQUEST_PATH: &str = "/raft/v1/request";

/// The text of a request to [`REQUEST_PATH`].
pub(crate) const REQUEST_HEADER: &str = "raft-request";

/// Marks a request to [`REQUEST_PATH`] with which a node announces where it serves HTTP.
pub(crate) const GREETING_HEADER: &str = "raft-http-address";

/// Marks a request to [`REQUEST_PATH`] that stays open.
pub(crate) const STREAM_HEADER: &str = "raft-stream";

/// Marks a request to [`REQUEST_PATH`] with which a node asks to join. It contains the address of that node.
pub(crate) const JOIN_HEADER: &str = "raft-join";

/// The same for a witness.
pub(crate) const JOIN_WITNESS_HEADER: &str = "raft-join-witness";

/// In a response, the disk of the node that accepts the link: a group, a hyphen, and an incarnation.
pub(crate) const DISK_HEADER: &str = "raft-disk";

/// The cluster of the sender, as a decimal number.
pub(crate) const CLUSTER_HEADER: &str = "raft-cluster-id";

/// The id of the sender. In a response, the id of the node that accepts the link.
pub(crate) const FROM_HEADER: &str = "raft-from-node";

/// The id of the node that the sender wants to reach.
pub(crate) const TO_HEADER: &str = "raft-to-node";

/// The protocol version of the sender. See [`VERSION`].
pub(crate) const VERSION_HEADER: &str = "raft-protocol-version";

/// The purpose of the link. See [`Channel`].
pub(crate) const CHANNEL_HEADER: &str = "raft-channel";

/// The process of the sender. See [`Process`]. Optional.
pub(crate) const PROCESS_HEADER: &str = "raft-process";

/// Whether the sender is a sharded node: `true` or `false`. Optional.
pub(crate) const SHARDED_HEADER: &str = "raft-sharded";

/// In requests and responses, the release of the node. Releases before 0.2.0 don't send it.
pub(crate) const RELEASE_HEADER: &str = "raft-release";

/// The refusal of a node without a responder.
pub(crate) const NO_REQUESTS: &str = "the program of this node does not answer requests of other nodes";

/// Why a link is rejected. The sender receives the error message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HandshakeError {
    /// A header is missing, is not a number, or contains the node id 0.
    #[error("the request header {header} must be a decimal number, and a node id must be at least 1")]
    Header { header: &'static str },
    /// The purpose of the link is unknown.
    #[error("the request header {CHANNEL_HEADER} must be `main` or `elections`")]
    Channel,
    /// The sender uses another version of the protocol.
    #[error("the sender uses protocol version {theirs}, this node {VERSION}; upgrade the older node")]
    Version { theirs: u64 },
    /// The sender belongs to another cluster.
    #[error(
        "the sender belongs to cluster {theirs}, this node to cluster {ours}; check cluster ids and addresses"
    )]
    Cluster { theirs: ClusterId, ours: ClusterId },
    /// The sender wants to reach another node.
    #[error("this is node {ours}, not node {meant}; check the address of node {meant}")]
    WrongNode { meant: NodeId, ours: NodeId },
    /// The sender has the same id as this node.
    #[error("the sender and this node both use node id {node}; give each node its own id")]
    SameId { node: NodeId },
    /// The sender is not a member of the cluster.
    #[error("{}", raft_actor::internal::not_a_member(*.node))]
    NotAMember { node: NodeId },
    /// Another running process uses the node id of the sender.
    #[error(
        "two processes use node id {node}: {process} at {} is connected, so another one is rejected; stop \
         one of them, or give it another id",
        .address.map_or_else(|| "an unknown address".to_owned(), |address| address.to_string())
    )]
    IdInUse { node: NodeId, process: Process, address: Option<IpAddr> },
    /// The sender has no certificate.
    #[error("the sender has no certificate; start node {node} with its certificate")]
    NoCertificate { node: NodeId },
    /// The certificate of the sender belongs to another node.
    #[error(
        "the sender claims to be node {node}, but its certificate does not belong to node {node} of cluster \
         {cluster}; start each node with its own certificate"
    )]
    WrongCertificate { node: NodeId, cluster: ClusterId },
    /// The request comes from a web page.
    #[error("the request has an Origin header, so it comes from a web page; only nodes can open links")]
    WebPage,
    /// The node is shutting down.
    #[error("this node is shutting down")]
    ShuttingDown,
    /// The sender runs a release that can't share a cluster with this one.
    #[error("{}", raft_actor::internal::older_release(&[*.node]))]
    OlderRelease { node: NodeId },
    /// Only one of the two nodes is sharded, so their group 0 has different state machines.
    #[error(
        "node {sharded} is sharded, but node {other} is not, so they cannot share a cluster; run the same \
         kind of program on all nodes"
    )]
    Sharding { sharded: NodeId, other: NodeId },
}

impl HandshakeError {
    /// The HTTP status of the response.
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            HandshakeError::Header { .. } | HandshakeError::Channel => StatusCode::BAD_REQUEST,
            HandshakeError::Version { .. }
            | HandshakeError::OlderRelease { .. }
            | HandshakeError::Sharding { .. }
            | HandshakeError::Cluster { .. }
            | HandshakeError::SameId { .. }
            | HandshakeError::IdInUse { .. } => StatusCode::CONFLICT,
            HandshakeError::WrongNode { .. } => StatusCode::MISDIRECTED_REQUEST,
            HandshakeError::NoCertificate { .. } => StatusCode::UNAUTHORIZED,
            HandshakeError::NotAMember { .. }
            | HandshakeError::WrongCertificate { .. }
            | HandshakeError::WebPage => StatusCode::FORBIDDEN,
            HandshakeError::ShuttingDown => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// The purpose of a link. A process has at most one link of each kind to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Channel {
    /// Carries all messages that have no link of their own.
    Main,
    /// Carries the messages about elections of a process with several Raft groups.
    Elections,
}

impl Channel {
    /// Reads the header. Without it, the link carries all messages.
    pub(crate) fn read(headers: &HeaderMap) -> Result<Channel, HandshakeError> {
        match headers.get(CHANNEL_HEADER).map(HeaderValue::as_bytes) {
            None | Some(b"main") => Ok(Channel::Main),
            Some(b"elections") => Ok(Channel::Elections),
            Some(_) => Err(HandshakeError::Channel),
        }
    }

    pub(crate) fn header(self) -> &'static str {
        match self {
            Channel::Main => "main",
            Channel::Elections => "elections",
        }
    }
}

/// Identifies a running process, so that a node notices if two processes use the same node id. The header
/// contains the process id, a hyphen, and the start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Process {
    /// The process id.
    pub(crate) id: u32,
    /// When the transport was created, in nanoseconds since 1970.
    pub(crate) started: u64,
}

impl Process {
    /// Returns this process, with a new start time.
    pub(crate) fn current() -> Process {
        let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Process { id: process::id(), started: u64::try_from(started.as_nanos()).unwrap_or_default() }
    }

    /// Reads the header. Returns `None` if it is missing.
    pub(crate) fn read(headers: &HeaderMap) -> Option<Process> {
        let (id, started) = headers.get(PROCESS_HEADER)?.to_str().ok()?.split_once('-')?;
        Some(Process { id: id.parse().ok()?, started: started.parse().ok()? })
    }

    pub(crate) fn header(self) -> String {
        format!("{}-{}", self.id, self.started)
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {}", self.id)
    }
}

/// The sender and the receiver, according to the headers of the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Handshake {
    /// The cluster of the sender.
    pub(crate) cluster: ClusterId,
    /// The id of the sender.
    pub(crate) from: NodeId,
    /// The id of the node that the sender wants to reach.
    pub(crate) to: NodeId,
}

impl Handshake {
    /// Reads the headers of a request. Checks the version first, because other versions may use other
    /// headers.
    pub(crate) fn read(headers: &HeaderMap) -> Result<Handshake, HandshakeError> {
        let number = |header: &'static str| {
            let value = headers.get(header).and_then(|value| value.to_str().ok());
            value.and_then(|text| text.parse::<u64>().ok()).ok_or(HandshakeError::Header { header })
        };
        if headers.contains_key(ORIGIN) {
            return Err(HandshakeError::WebPage);
        }
        let theirs = number(VERSION_HEADER)?;
        if theirs != u64::from(VERSION) {
            return Err(HandshakeError::Version { theirs });
        }
        Ok(Handshake {
            cluster: ClusterId(number(CLUSTER_HEADER)?),
            from: NodeId(number(FROM_HEADER)?),
            to: NodeId(number(TO_HEADER)?),
        })
    }

    /// Rejects a sender that does not name its release, because that release can't read the log of this one.
    pub(crate) fn check_release(&self, headers: &HeaderMap) -> Result<(), HandshakeError> {
        headers.contains_key(RELEASE_HEADER).ok_or(HandshakeError::OlderRelease { node: self.from })
    }

    /// Rejects the sender if exactly one of the two nodes is sharded. Either may leave that open.
    pub(crate) fn check_sharding(
        &self,
        headers: &HeaderMap,
        is_sharded: Option<bool>,
    ) -> Result<(), HandshakeError> {
        match (headers.get(SHARDED_HEADER).map(HeaderValue::as_bytes), is_sharded) {
            (Some(b"true"), Some(false)) => {
                Err(HandshakeError::Sharding { sharded: self.from, other: self.to })
            }
            (Some(b"false"), Some(true)) => {
                Err(HandshakeError::Sharding { sharded: self.to, other: self.from })
            }
            _ => Ok(()),
        }
    }

    /// Checks whether node `ours` of `cluster` may accept this sender.
    pub(crate) fn check(&self, cluster: ClusterId, ours: NodeId) -> Result<(), HandshakeError> {
        if self.cluster != cluster {
            return Err(HandshakeError::Cluster { theirs: self.cluster, ours: cluster });
        }
        if self.to != ours {
            return Err(HandshakeError::WrongNode { meant: self.to, ours });
        }
        if self.from == ours {
            return Err(HandshakeError::SameId { node: ours });
        }
        if self.from == NodeId(0) {
            return Err(HandshakeError::Header { header: FROM_HEADER });
        }
        Ok(())
    }
}

//! Requests between nodes. Links carry messages in one direction only, so they have no replies. A request
//! uses a connection of its own, with the same handshake as a link. The other node sends any number of
//! answers, and then closes the connection.
//!
//! Raft itself needs no requests. With them, one node collects the status of the whole cluster, and a
//! starting node finds the leaders.

use std::{sync::LazyLock, time::Duration};

use futures_util::StreamExt;
use raft_actor::{
    transport::TransportError,
    types::{ClusterId, NodeId},
};
use tokio::{
    sync::{Semaphore, SemaphorePermit, mpsc},
    time::timeout,
};
use tokio_tungstenite::{WebSocketStream, tungstenite::Message};

use crate::{
    Endpoint, HttpTransport,
    common::{
        file_budget::FileBudget,
        stream::{Connection, unreachable},
    },
    peer::handshake::{REQUEST_HEADER, REQUEST_PATH, STREAM_HEADER},
};

/// The maximum size of one answer, in bytes.
const ANSWER_BYTES_MAX: usize = 4 << 20;

/// Limits the open requests of this process, because each takes a file descriptor.
static OPEN: LazyLock<Semaphore> = LazyLock::new(half_of_the_budget);

/// The same for streams, which would otherwise crowd out the health checks.
static STREAMS: LazyLock<Semaphore> = LazyLock::new(half_of_the_budget);

/// How long a request waits at its limit. A health check must get this cause before it blames the other node.
const QUEUE_TIMEOUT: Duration = Duration::from_millis(500);

const UNKNOWN_ADDRESS: &str = "its HTTP server has not responded yet; if it runs behind another transport, \
                               list both nodes in `members` and `client_addresses`, or give them one port in \
                               `peer_address`";

fn half_of_the_budget() -> Semaphore {
    Semaphore::new(FileBudget::of_this_process().peer_requests() / 2)
}

/// These methods are public only for our other crates.
#[doc(hidden)]
impl Endpoint {
    /// Returns the cluster that this endpoint belongs to.
    pub fn cluster_id(&self) -> ClusterId {
        self.cluster
    }

    /// Answers requests that other nodes send with [`Endpoint::request`]. `respond` runs on a thread of the
    /// HTTP server. It gets the request and the sender's release, and returns a channel for the answers. Only
    /// the first call has an effect.
    pub fn respond_with(
        &self,
        respond: impl Fn(String, &str) -> mpsc::Receiver<String> + Send + Sync + 'static,
    ) {
        // An error means that the endpoint already has a responder.
        let _ = self.responder.set(Box::new(respond));
    }

    /// Sends a request to the endpoint of node `peer`. The request is a line of ASCII text, such as JSON.
    ///
    /// # Errors
    ///
    /// The other node can't be reached, or it rejects the request. The error says why.
    #[doc(alias = "rpc")]
    pub async fn request(
        &self,
        peer: NodeId,
        address: &str,
        request: &str,
    ) -> Result<Answers, TransportError> {
        self.request_with(peer, address, (REQUEST_HEADER, request)).await
    }

    pub(super) async fn request_with(
        &self,
        peer: NodeId,
        address: &str,
        header: (&'static str, &str),
    ) -> Result<Answers, TransportError> {
        self.send_request(peer, address, &[header], &OPEN).await
    }

    /// Does the same as [`Endpoint::request`] for answers that keep coming. Both nodes limit such streams
    /// separately, so that they can't crowd out other requests.
    ///
    /// # Errors
    ///
    /// The same as [`Endpoint::request`].
    pub async fn request_stream(
        &self,
        peer: NodeId,
        address: &str,
        request: &str,
    ) -> Result<Answers, TransportError> {
        self.send_request(peer, address, &[(REQUEST_HEADER, request), (STREAM_HEADER, "true")], &STREAMS)
            .await
    }

    async fn send_request(
        &self,
        peer: NodeId,
        address: &str,
        headers: &[(&'static str, &str)],
        limit: &'static Semaphore,
    ) -> Result<Answers, TransportError> {
        let Ok(Ok(permit)) = timeout(QUEUE_TIMEOUT, limit.acquire()).await else {
            let reason: &str = "this node has too many open requests to other nodes; retry later";
            return Err(unreachable(peer, address, reason.into()));
        };
        let transport: HttpTransport = self.transport_for_requests();
        let found = self.http_addresses.get(peer, address);
        match transport
            .open(peer, found.as_deref().unwrap_or(address), REQUEST_PATH, headers, ANSWER_BYTES_MAX)
            .await
        {
            Ok((socket, _)) => Ok(Answers { socket, _permit: permit }),
            Err(TransportError::Unreachable { source, .. })
                if self.http_addresses.is_unknown(peer, address) =>
            {
                Err(unreachable(peer, address, format!("{UNKNOWN_ADDRESS} (otherwise: {source})").into()))
            }
            Err(error) => Err(error),
        }
    }

    pub(crate) fn transport_for_requests(&self) -> HttpTransport {
        let mut transport = HttpTransport::new(self.cluster, self.node);
        transport.http_addresses = self.http_addresses.clone();
        if let Some(tls) = self.tls.get() {
            transport = transport.with_tls(tls.clone());
        }
        if let Some(is_sharded) = self.is_sharded {
            transport = transport.with_sharding(is_sharded);
        }
        transport
    }
}

/// The answers to a request, in the order in which the other node has sent them.
#[doc(alias = "Responses")]
pub struct Answers {
    socket: WebSocketStream<Box<dyn Connection>>,
    _permit: SemaphorePermit<'static>,
}

impl Answers {
    /// Returns the next answer, or `None` if the connection has ended.
    pub async fn next(&mut self) -> Option<String> {
        loop {
            match self.socket.next().await? {
                Ok(Message::Text(answer)) => return Some(answer.as_str().to_owned()),
                Ok(Message::Close(_)) | Err(_) => return None,
                Ok(_) => {}
            }
        }
    }
}

//! Accepts links in an actix-web application, and delivers the messages that arrive to the node's inbox.
//!
//! Each link has one task, which reads all messages that have arrived, and delivers them together. The task
//! never waits for the node: [`Inbox::deliver`] drops messages if the node is overloaded. While the task is
//! busy, the connection fills up, so a sender that is too fast has to wait.

mod admit;
mod links;
mod progress;
mod respond;

use std::{
    sync::{Arc, OnceLock},
    time::Instant,
};

use actix_web::{
    HttpRequest, HttpResponse,
    error::PayloadError,
    http::header::{HeaderName, HeaderValue},
    rt, web,
};
use actix_ws::{AggregatedMessage, AggregatedMessageStream, CloseCode, CloseReason, ProtocolError, Session};
use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{AbortHandle, Abortable},
};
use parking_lot::Mutex;
use raft_actor::{
    FRAMEWORK_VERSION,
    internal::{Problems, host::Host},
    message::Envelope,
    transport::Inbox,
    types::{ClusterId, NodeId},
};
use tracing::{debug, error, info, warn};

use self::{
    links::Links,
    progress::Progress,
    respond::{Responder, respond},
};
use crate::{
    auth::{caller::Caller, tls::Tls},
    common::close_after::close_after,
    peer::{
        discovery::Discovery,
        handshake::{
            Channel, DISK_HEADER, FROM_HEADER, Handshake, HandshakeError, LINK_PATH, Process, RELEASE_HEADER,
            REQUEST_PATH,
        },
        http_addresses::HttpAddresses,
    },
    wire::{self, FrameLimits, WireError},
};

/// Why a link has ended. The other node receives this text.
#[derive(Debug, thiserror::Error)]
enum LinkEnd {
    #[error("node {0} has opened another link")]
    Replaced(NodeId),
    #[error("{}", HandshakeError::ShuttingDown)]
    ShuttingDown,
    #[error("the node has closed the link")]
    Closed,
    #[error("the connection has ended")]
    Disconnected,
    #[error(transparent)]
    ConnectionFailed(ProtocolError),
    #[error(transparent)]
    InvalidFrame(WireError),
    /// A message with the wrong sender or receiver.
    #[error("received a message from node {from} to node {to}, which does not belong on this link")]
    WrongNode { from: NodeId, to: NodeId },
    #[error("received a text message, but links accept binary messages only")]
    TextMessage,
    /// The other node is no longer accepted.
    #[error(transparent)]
    Rejected(HandshakeError),
}

impl LinkEnd {
    fn of_error(error: ProtocolError) -> LinkEnd {
        // To actix-web, a link is the body of a request, which is incomplete when the connection ends.
        if let ProtocolError::Io(error) = &error
            && let Some(PayloadError::Incomplete(None)) = error.get_ref().and_then(|it| it.downcast_ref())
        {
            return LinkEnd::Disconnected;
        }
        LinkEnd::ConnectionFailed(error)
    }

    fn code(&self) -> CloseCode {
        match self {
            LinkEnd::Closed => CloseCode::Normal,
            LinkEnd::ShuttingDown => CloseCode::Away,
            LinkEnd::Replaced(_) | LinkEnd::WrongNode { .. } | LinkEnd::Rejected(_) => CloseCode::Policy,
            LinkEnd::InvalidFrame(_) | LinkEnd::TextMessage => CloseCode::Invalid,
            LinkEnd::ConnectionFailed(ProtocolError::Overflow) => CloseCode::Size,
            LinkEnd::Disconnected | LinkEnd::ConnectionFailed(_) => CloseCode::Protocol,
        }
    }
}

/// Messages are delivered as soon as they have this size, even if more have arrived.
const DELIVER_BYTES_MAX: usize = 1 << 20;

/// RFC 6455 §5.5: a control frame has at most 125 bytes, and the code takes two.
const CLOSE_REASON_BYTES_MAX: usize = 123;

type PeerFilter = Arc<dyn Fn(NodeId) -> bool + Send + Sync>;

/// Accepts links from other nodes. Clones share their links, so each worker of the server can use its own
/// clone.
#[derive(Clone)]
pub struct Endpoint {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    inbox: Arc<dyn Inbox>,
    pub(crate) limits: FrameLimits,
    peer_filter: Option<PeerFilter>,
    pub(super) is_sharded: Option<bool>,
    /// Set if strangers may [ask to join](super::join) these nodes.
    pub(crate) joinable: Option<Arc<Host>>,
    links: Arc<Mutex<Links>>,
    pub(crate) discovery: Arc<Discovery>,
    pub(super) http_addresses: HttpAddresses,
    /// Answers requests of other nodes.
    pub(crate) responder: Arc<OnceLock<Responder>>,
    pub(crate) tls: Arc<OnceLock<Tls>>,
    pub(crate) data: Arc<OnceLock<std::path::PathBuf>>,
    pub(crate) init: Arc<OnceLock<crate::backups::init::InitSettings>>,
    pub(crate) clients: Arc<OnceLock<Arc<dyn crate::common::client_count::ClientCount>>>,
    pub(crate) backups: Arc<OnceLock<Result<raft_actor::internal::backups::Backups, String>>>,
    pub(crate) problems: Problems,
    /// Counts the writes of tasks that serve no request. This is public only for `raft-service`.
    #[doc(hidden)]
    pub writes_without_request: Arc<std::sync::atomic::AtomicU64>,
    pub(crate) next_start: Arc<OnceLock<Vec<Arc<dyn crate::common::next_start::NextStart>>>>,
}

impl Endpoint {
    /// Creates the endpoint of `node` in `cluster`. Received messages go to `inbox`.
    pub fn new(cluster: ClusterId, node: NodeId, inbox: Arc<dyn Inbox>) -> Endpoint {
        let limits = FrameLimits::default();
        let (links, responder, tls) = (Arc::default(), Arc::default(), Arc::default());
        Endpoint {
            cluster,
            node,
            inbox,
            limits,
            peer_filter: None,
            is_sharded: None,
            joinable: None,
            links,
            discovery: Arc::default(),
            http_addresses: HttpAddresses::default(),
            responder,
            tls,
            data: Arc::default(),
            init: Arc::default(),
            problems: Problems::default(),
            writes_without_request: Arc::default(),
            next_start: Arc::default(),
            clients: Arc::default(),
            backups: Arc::default(),
        }
    }

    /// Sets the limits for frames. Use the same limits on all nodes.
    pub fn with_limits(mut self, limits: FrameLimits) -> Endpoint {
        self.limits = limits;
        self
    }

    /// Rejects links from every node for which `accepts` returns false. By default, all nodes are accepted.
    /// This default is necessary to add nodes: a new node learns the members from a leader that it does not
    /// know yet.
    pub fn with_peer_filter(mut self, accepts: impl Fn(NodeId) -> bool + Send + Sync + 'static) -> Endpoint {
        self.peer_filter = Some(Arc::new(accepts));
        self
    }

    /// Declares whether this node is sharded, and rejects nodes that declare the opposite with
    /// [`HttpTransport::with_sharding`](crate::HttpTransport::with_sharding). Otherwise, the shard map and an
    /// application with one group could share a log.
    pub fn with_sharding(mut self, is_sharded: bool) -> Endpoint {
        self.is_sharded = Some(is_sharded);
        self
    }

    /// Shares the addresses that this endpoint finds. This is public only for `raft-service`.
    #[doc(hidden)]
    pub fn with_http_addresses(self, http_addresses: HttpAddresses) -> Endpoint {
        Endpoint { http_addresses, ..self }
    }

    /// Accepts only nodes that prove their identity with a certificate, and uses TLS for requests to them.
    /// [`run()`](crate::run()) calls this. Only the first call has an effect.
    pub fn use_tls(&self, tls: Tls) {
        // An error means that the endpoint already uses TLS.
        let _ = self.tls.set(tls);
    }

    /// Returns whether the connections between nodes use TLS.
    pub fn has_tls(&self) -> bool {
        self.tls.get().is_some()
    }

    /// Returns the routes for an actix-web application: `App::new().configure(endpoint.routes())`.
    ///
    /// Enable `tcp_nodelay(true)` on the server, so that replies to pings are not delayed.
    pub fn routes(&self) -> impl FnOnce(&mut web::ServiceConfig) + Clone + use<> {
        let endpoint = self.clone();
        move |config| {
            let endpoint = web::Data::new(endpoint);
            let link = web::resource(LINK_PATH).app_data(endpoint.clone());
            let request = web::resource(REQUEST_PATH).app_data(endpoint);
            config.service(link.route(web::get().to(accept)));
            config.service(request.route(web::get().to(respond)));
        }
    }

    /// Closes all links, and rejects new ones. This happens automatically when the node stops, so that the
    /// server can stop too.
    pub fn close(&self) {
        self.links.lock().close();
    }

    /// Returns whether a peer has ever sent Raft's messages over HTTP.
    pub(crate) fn has_had_link(&self) -> bool {
        self.links.lock().opened > 0
    }

    fn accepts_peer(&self, from: NodeId) -> Result<(), HandshakeError> {
        match &self.peer_filter {
            Some(accepts) if !accepts(from) => Err(HandshakeError::NotAMember { node: from }),
            _ => Ok(()),
        }
    }

    /// Returns the node that sends the request, if it may open a link or, with `joins`, ask to join.
    fn check(&self, request: &HttpRequest, joins: bool) -> Result<NodeId, HandshakeError> {
        let handshake = Handshake::read(request.headers());
        let from = handshake.as_ref().map(|handshake| handshake.from).ok();
        let checked = handshake.and_then(|handshake| {
            self.check_certificate(&handshake, request)?;
            handshake.check(self.cluster, self.node)?;
            handshake.check_release(request.headers())?;
            handshake.check_sharding(request.headers(), self.is_sharded)?;
            if joins { Ok(()) } else { self.accepts_peer(handshake.from) }.map(|()| handshake.from)
        });
        checked.inspect_err(|error| self.log_rejection(from, error, request))
    }

    /// Checks that the sender is the node that it claims to be.
    fn check_certificate(&self, handshake: &Handshake, request: &HttpRequest) -> Result<(), HandshakeError> {
        let node = handshake.from;
        match request.conn_data::<Caller>() {
            Some(caller) if caller.is_node(node) => Ok(()),
            Some(caller) if caller.has_certificate() => {
                Err(HandshakeError::WrongCertificate { node, cluster: self.cluster })
            }
            None if self.tls.get().is_none() => Ok(()),
            _ => Err(HandshakeError::NoCertificate { node }),
        }
    }

    fn identify(&self, response: &mut HttpResponse) {
        let headers = response.headers_mut();
        headers.insert(HeaderName::from_static(FROM_HEADER), HeaderValue::from(self.node.0));
        headers.insert(HeaderName::from_static(RELEASE_HEADER), HeaderValue::from_static(FRAMEWORK_VERSION));
    }

    /// Registers a new link, which replaces the previous one from the same process.
    fn open(
        &self,
        key: (NodeId, Channel),
        task: AbortHandle,
        request: &HttpRequest,
    ) -> Result<u64, HandshakeError> {
        let process = Process::read(request.headers());
        let opened =
            self.links.lock().open(key, process, request.peer_addr().map(|address| address.ip()), task);
        if let Ok(1) = opened {
            let endpoint = self.clone();
            rt::spawn(async move {
                endpoint.inbox.closed().await;
                endpoint.close();
            });
        }
        opened.inspect_err(|error| self.log_rejection(Some(key.0), error, request))
    }

    fn log_rejection(&self, from: Option<NodeId>, error: &HandshakeError, request: &HttpRequest) {
        let (node, address) = (self.node, request.peer_addr());
        if !self.links.lock().is_new_rejection(from, error) {
            debug!(%node, ?from, ?address, "rejected a link again: {error}");
        } else if matches!(error, HandshakeError::IdInUse { .. }) {
            let process = Process::read(request.headers()).map(|process| process.id);
            error!(%node, ?from, ?address, ?process, "rejected a link: {error}");
        } else {
            warn!(%node, ?from, ?address, "rejected a link: {error}");
        }
    }

    /// Receives messages and delivers them until the link ends.
    async fn receive(
        &self,
        (from, number): (NodeId, u64),
        session: &mut Session,
        mut stream: AggregatedMessageStream,
    ) -> LinkEnd {
        loop {
            let Received { batch, pings, end } = self.receive_batch(from, &mut stream).await;
            // If the sender was removed from the cluster, it receives the reason.
            if let Err(error) = self.accepts_peer(from) {
                return LinkEnd::Rejected(error);
            }
            if !batch.is_empty() {
                if let Err(error) = self.links.lock().note_messages(from, number, &batch) {
                    return LinkEnd::Rejected(error);
                }
                self.inbox.deliver(batch);
            }
            if let Some(end) = end {
                return end;
            }
            // One pong answers all pings. It is sent only after the messages before these pings were
            // delivered.
            if pings > 0 && session.pong(b"").await.is_err() {
                return LinkEnd::Closed;
            }
        }
    }

    /// Waits for a message, and returns it together with all others that have already arrived.
    async fn receive_batch(&self, from: NodeId, stream: &mut AggregatedMessageStream) -> Received {
        let mut received = Received::default();
        let mut bytes = 0;
        let mut next = stream.recv().await;
        loop {
            match next {
                Some(Ok(AggregatedMessage::Binary(frame))) => {
                    bytes += frame.len();
                    received.end = self.decode(from, &frame, &mut received.batch).err();
                }
                Some(Ok(AggregatedMessage::Ping(_))) => received.pings += 1,
                Some(Ok(AggregatedMessage::Pong(_))) => {}
                Some(Ok(AggregatedMessage::Text(_))) => received.end = Some(LinkEnd::TextMessage),
                Some(Ok(AggregatedMessage::Close(_))) | None => received.end = Some(LinkEnd::Closed),
                Some(Err(error)) => received.end = Some(LinkEnd::of_error(error)),
            }
            if received.end.is_some() || bytes >= DELIVER_BYTES_MAX {
                return received;
            }
            match stream.recv().now_or_never() {
                Some(arrived) => next = arrived,
                None => return received,
            }
        }
    }

    /// Decodes a frame from node `from` into `batch`. If the frame is invalid, `batch` does not change.
    fn decode(&self, from: NodeId, frame: &Bytes, batch: &mut Vec<Envelope>) -> Result<(), LinkEnd> {
        let before = batch.len();
        wire::decode(frame, &self.limits, batch).map_err(LinkEnd::InvalidFrame)?;
        let wrong = batch[before..].iter().find(|envelope| envelope.from != from || envelope.to != self.node);
        if let Some(&Envelope { from, to, .. }) = wrong {
            batch.truncate(before);
            return Err(LinkEnd::WrongNode { from, to });
        }
        Ok(())
    }
}

/// The messages that have arrived on a link.
#[derive(Default)]
struct Received {
    batch: Vec<Envelope>,
    pings: u32,
    end: Option<LinkEnd>,
}

/// `GET` [`LINK_PATH`]: accepts a link from [`crate::HttpTransport`].
async fn accept(request: HttpRequest, body: web::Payload, endpoint: web::Data<Endpoint>) -> HttpResponse {
    let channel = Channel::read(request.headers());
    let (from, channel) = match endpoint.check(&request, false).and_then(|from| Ok((from, channel?))) {
        Ok(checked) => checked,
        Err(error) => {
            return rejection(&error).map_body(|_, answer| close_after(answer, body.into_inner()));
        }
    };
    let (progress, body) = match Progress::watch(&request, body).await {
        Ok(watched) => watched,
        Err(error) => return error.error_response(),
    };
    let (mut response, mut session, stream) = match actix_ws::handle(&request, body) {
        Ok(upgraded) => upgraded,
        Err(error) => return error.as_response_error().error_response(),
    };
    let bytes_max = endpoint.limits.frame_bytes_max;
    let stream = stream.max_frame_size(bytes_max).aggregate_continuations().max_continuation_size(bytes_max);
    endpoint.identify(&mut response);
    let disk = endpoint.inbox.disk().map(|(group, incarnation)| format!("{}-{incarnation}", group.0));
    if let Some(Ok(disk)) = disk.map(HeaderValue::try_from) {
        response.headers_mut().insert(HeaderName::from_static(DISK_HEADER), disk);
    }
    let (task, registration) = AbortHandle::new_pair();
    let number = match endpoint.open((from, channel), task, &request) {
        Ok(number) => number,
        Err(error) => return rejection(&error),
    };
    if endpoint.links.lock().log_limit.allows(Instant::now()) {
        info!(node = %endpoint.node, peer = %from, ?channel, "accepted a link");
    }
    rt::spawn(async move {
        let reports = rt::spawn(progress.report(session.clone()));
        let receive = endpoint.receive((from, number), &mut session, stream);
        let end = Abortable::new(receive, registration).await;
        reports.abort();
        endpoint.links.lock().remove(from, number);
        close(&endpoint, from, session, end.ok()).await;
    });
    response
}

fn rejection(error: &HandshakeError) -> HttpResponse {
    HttpResponse::build(error.status()).content_type("text/plain; charset=utf-8").body(error.to_string())
}

/// Logs why a link has ended, and sends the reason to the other node if possible. `end` is `None` if this
/// node has closed the link.
async fn close(endpoint: &Endpoint, from: NodeId, session: Session, end: Option<LinkEnd>) {
    let (end, may_log) = {
        let mut links = endpoint.links.lock();
        let own = if links.is_closed { LinkEnd::ShuttingDown } else { LinkEnd::Replaced(from) };
        (end.unwrap_or(own), links.log_limit.allows(Instant::now()))
    };
    let node = endpoint.node;
    match end {
        _ if !may_log => {}
        LinkEnd::Closed | LinkEnd::Replaced(_) | LinkEnd::ShuttingDown => {
            info!(%node, peer = %from, "closed a link: {end}");
        }
        _ => warn!(%node, peer = %from, "closed a link: {end}"),
    }
    let mut description = end.to_string();
    description.truncate(description.floor_char_boundary(CLOSE_REASON_BYTES_MAX));
    // An error means that the connection is already closed.
    let _ = session.close(Some(CloseReason { code: end.code(), description: Some(description) })).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_connection_is_told_apart_from_other_errors() {
        let text = |error| LinkEnd::of_error(ProtocolError::Io(error)).to_string();
        let ended = text(std::io::Error::other(PayloadError::Incomplete(None)));
        assert!(ended.starts_with("the connection has ended"), "{ended}");
        assert!(text(std::io::Error::other("too large")).ends_with("too large"));
    }
}

//! Opens links to other nodes, and sends messages on them.
//!
//! A link must itself detect that the other node has stopped responding, because replies arrive on another
//! link. A dead process closes its connections, but a dead machine or a hanging process does not. The
//! operating system would accept heartbeats into its buffers for many minutes. So a link counts as broken in
//! the following cases, and the current or the next `send` returns an error:
//!
//! * The other node has closed it.
//! * The connection has accepted no data for as long as the send timeout.
//! * The other node has not answered a ping within the send timeout. Pings are sent along with messages.
//!
//! On a slow network, a ping can wait behind megabytes, and a full buffer accepts nothing for seconds. So the
//! other node also sends pongs while data arrives, and each of them restarts both timeouts.

mod evidence;
mod release;

use std::{
    future::poll_fn,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt, SinkExt, StreamExt};
use raft_actor::{
    FRAMEWORK_VERSION,
    internal::older_release,
    message::Envelope,
    status::Evidence,
    transport::{PeerLink, Transport, TransportError},
    types::{ClusterId, GroupId, NodeId, Unsupported},
};
use tokio::{
    net::TcpStream,
    time::{Instant, timeout},
};
use tokio_tungstenite::{
    WebSocketStream, client_async_with_config,
    tungstenite::{
        self, ClientRequestBuilder, Message,
        error::ProtocolError,
        handshake::client::Response,
        http::{HeaderMap, Uri},
        protocol::WebSocketConfig,
    },
};

use crate::{
    auth::tls::Tls,
    common::{
        reactor::with_reactor,
        resolver,
        stream::{Connection, CountingStream, Source, unreachable},
    },
    peer::{
        handshake::{
            CHANNEL_HEADER, CLUSTER_HEADER, Channel, DISK_HEADER, FROM_HEADER, LINK_PATH, PROCESS_HEADER,
            Process, RELEASE_HEADER, SHARDED_HEADER, TO_HEADER, VERSION_HEADER,
        },
        http_addresses::HttpAddresses,
    },
    wire::{self, EncodeError, FrameLimits, VERSION},
};

/// Minimum time between two pings. A ping is only sent after a batch of messages.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait before a link is opened again with new certificates, if that has failed.
const REOPEN_EVERY: Duration = Duration::from_secs(10);

/// The maximum size of what the other node sends on a link: pongs and, when it closes the link, the reason.
const CONTROL_BYTES_MAX: usize = 64 << 10;

/// The maximum length of a rejection in log messages. The text may come from any server, so it could be long.
const REASON_CHARS_MAX: usize = 400;

/// Opens links from one node to the others. This type works in every runtime. Outside of tokio and actix, one
/// more thread per process drives the sockets.
///
/// Addresses have the form `host:port`. Each link is one connection, with Nagle's algorithm off.
///
/// Each attempt to connect looks up the host, and tries all its addresses. If the lookup is slow or fails,
/// the attempt uses the previous result.
#[derive(Clone, Debug)]
pub struct HttpTransport {
    cluster: ClusterId,
    node: NodeId,
    process: Process,
    limits: FrameLimits,
    connect_timeout: Duration,
    send_timeout: Duration,
    tls: Option<Tls>,
    is_sharded: Option<bool>,
    /// Only for requests, because a link shows that the member list has HTTP addresses.
    pub(super) http_addresses: HttpAddresses,
}

impl HttpTransport {
    /// Creates the transport of `node` in `cluster`.
    pub fn new(cluster: ClusterId, node: NodeId) -> HttpTransport {
        HttpTransport {
            cluster,
            node,
            process: Process::current(),
            limits: FrameLimits::default(),
            connect_timeout: Duration::from_secs(2),
            send_timeout: Duration::from_secs(5),
            tls: None,
            is_sharded: None,
            http_addresses: HttpAddresses::default(),
        }
    }

    /// Encrypts all links, and connects only to nodes that prove their identity. Use this on all nodes.
    pub fn with_tls(mut self, tls: Tls) -> HttpTransport {
        self.tls = Some(tls);
        self
    }

    /// Tells the other nodes whether this one is sharded. See
    /// [`Endpoint::with_sharding`](crate::Endpoint::with_sharding).
    pub fn with_sharding(mut self, is_sharded: bool) -> HttpTransport {
        self.is_sharded = Some(is_sharded);
        self
    }

    /// Sets the limits for frames. Use the same limits on all nodes.
    pub fn with_limits(mut self, limits: FrameLimits) -> HttpTransport {
        self.limits = limits;
        self
    }

    /// Sets the timeout for opening a link. It applies to each address of the host, and includes the
    /// handshake, but not the DNS lookup. Default: 2 s.
    pub fn with_connect_timeout(mut self, timeout: Duration) -> HttpTransport {
        self.connect_timeout = timeout;
        self
    }

    /// Sets the send timeout. A link counts as broken if the other node accepts no data, or does not answer a
    /// ping, for this long, and does not report that data still arrives. Default: 5 s.
    pub fn with_send_timeout(mut self, timeout: Duration) -> HttpTransport {
        self.send_timeout = timeout;
        self
    }

    /// Opens a WebSocket to another node. `headers` say what it is for.
    pub(crate) async fn open(
        &self,
        peer: NodeId,
        address: &str,
        path: &'static str,
        headers: &[(&'static str, &str)],
        message_bytes_max: usize,
    ) -> Result<Socket, TransportError> {
        let opened = with_reactor(Box::pin(self.open_any(peer, address, path, headers, message_bytes_max)));
        opened.await.map_err(|error| unreachable(peer, address, error.into()))?
    }

    /// Tries each IP address of the host.
    async fn open_any(
        &self,
        peer: NodeId,
        address: &str,
        path: &'static str,
        headers: &[(&'static str, &str)],
        message_bytes_max: usize,
    ) -> Result<Socket, TransportError> {
        let unreachable = |source: Source| unreachable(peer, address, source);
        let uri: Uri = format!("ws://{address}{path}").parse().map_err(|error| {
            unreachable(format!("the address must have the form host:port ({error})").into())
        })?;
        let candidates: Vec<SocketAddr> =
            resolver::resolve(address).await.map_err(|error| unreachable(error.into()))?;
        // The error with the highest rank explains the most. `NotListening` claims that the peer has exited,
        // so it must not hide an address at which the peer may run.
        let mut failure: (u8, TransportError) = (0, unreachable("the host has no address".into()));
        for candidate in candidates {
            let attempt = async {
                let stream: TcpStream =
                    TcpStream::connect(candidate).await.map_err(|error| match error.kind() {
                        io::ErrorKind::ConnectionRefused => {
                            (1, TransportError::NotListening { peer, address: address.to_owned() })
                        }
                        _ => (0, unreachable(error.into())),
                    })?;
                let opened = self.open_socket(peer, address, stream, &uri, headers, message_bytes_max);
                opened.await.map_err(|error| (3, error))
            };
            let late =
                |_| Err((2, unreachable(format!("no connection within {:?}", self.connect_timeout).into())));
            match timeout(self.connect_timeout, attempt).await.unwrap_or_else(late) {
                Ok(socket) => {
                    resolver::prefer(address, candidate);
                    return Ok(socket);
                }
                Err(other) if other.0 >= failure.0 => failure = other,
                Err(_) => {}
            }
        }
        Err(failure.1)
    }

    /// Opens a WebSocket, and checks that the right node has responded.
    async fn open_socket(
        &self,
        peer: NodeId,
        address: &str,
        stream: TcpStream,
        uri: &Uri,
        headers: &[(&'static str, &str)],
        message_bytes_max: usize,
    ) -> Result<Socket, TransportError> {
        let unreachable = |source: Source| unreachable(peer, address, source);
        stream.set_nodelay(true).map_err(|error| unreachable(error.into()))?;
        let handshake = ClientRequestBuilder::new(uri.clone())
            .with_header(CLUSTER_HEADER, self.cluster.to_string())
            .with_header(FROM_HEADER, self.node.to_string())
            .with_header(TO_HEADER, peer.to_string())
            .with_header(PROCESS_HEADER, self.process.header())
            .with_header(RELEASE_HEADER, FRAMEWORK_VERSION)
            .with_header(VERSION_HEADER, VERSION.to_string());
        let sharded: Option<(&str, &str)> =
            self.is_sharded.map(|is_sharded| (SHARDED_HEADER, if is_sharded { "true" } else { "false" }));
        let handshake: ClientRequestBuilder = headers
            .iter()
            .chain(&sharded)
            .fold(handshake, |handshake, (name, value)| handshake.with_header(*name, *value));
        let config = WebSocketConfig::default()
            .read_buffer_size(4 << 10)
            .max_message_size(Some(message_bytes_max))
            .max_frame_size(Some(message_bytes_max));
        let (stream, written) = CountingStream::new(stream);
        let stream: Box<dyn Connection> = match &self.tls {
            Some(tls) => tls.connect(peer, address, stream).await?,
            None => Box::new(stream),
        };
        let (socket, response) = match client_async_with_config(handshake, stream, Some(config)).await {
            Ok(opened) => opened,
            Err(tungstenite::Error::Http(response)) => {
                let reason = reason(uri.path(), &response);
                return Err(TransportError::Refused { peer, address: address.to_owned(), reason });
            }
            Err(tungstenite::Error::Protocol(ProtocolError::HttparseError(_))) if self.tls.is_none() => {
                let words = "the answer is not HTTP; if the server there uses TLS, start this node with \
                             certificates, too";
                return Err(unreachable(words.into()));
            }
            Err(error) => return Err(unreachable(error.into())),
        };
        if !is_from(response.headers(), peer) {
            let reason =
                format!("the server there accepts WebSockets, but is not node {peer}; check the address");
            return Err(TransportError::Refused { peer, address: address.to_owned(), reason });
        }
        let names_release: bool = response.headers().contains_key(RELEASE_HEADER);
        Ok((socket, Opened { written, disk: disk(response.headers()), names_release }))
    }
}

#[async_trait]
impl Transport for HttpTransport {
    async fn connect(&self, peer: NodeId, address: &str) -> Result<Box<dyn PeerLink>, TransportError> {
        Ok(Box::new(HttpLink::open(self, peer, address, Channel::Main).await?))
    }

    async fn connect_for_elections(
        &self,
        peer: NodeId,
        address: &str,
    ) -> Result<Box<dyn PeerLink>, TransportError> {
        Ok(Box::new(HttpLink::open(self, peer, address, Channel::Elections).await?))
    }

    async fn evidence(&self, peer: NodeId, address: &str) -> Result<Evidence, TransportError> {
        let found = self.http_addresses.get(peer, address);
        self.request_evidence(peer, found.as_deref().unwrap_or(address)).await
    }

    fn is_http(&self) -> bool {
        true
    }
}

type Socket = (WebSocketStream<Box<dyn Connection>>, Opened);

pub(crate) struct Opened {
    /// The number of bytes that the connection has accepted.
    written: Arc<AtomicU64>,
    disk: Option<(GroupId, u64)>,
    names_release: bool,
}

fn disk(headers: &HeaderMap) -> Option<(GroupId, u64)> {
    let (group, incarnation) = headers.get(DISK_HEADER)?.to_str().ok()?.split_once('-')?;
    Some((GroupId(group.parse().ok()?), incarnation.parse().ok()?))
}

/// Returns whether a response comes from `peer`.
fn is_from(headers: &HeaderMap, peer: NodeId) -> bool {
    let id = headers.get(FROM_HEADER).and_then(|value| value.to_str().ok());
    id.and_then(|text| text.parse().ok()) == Some(peer.0)
}

/// Returns the reason for a rejection, or the HTTP status if the response does not come from a node.
fn reason(path: &str, response: &Response) -> String {
    let is_text =
        response.headers().get("content-type").is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
    let body = response.body().as_deref().filter(|body| is_text && !body.is_empty());
    match body {
        Some(body) => {
            let text = String::from_utf8_lossy(body);
            text.chars().filter(|char| !char.is_control()).take(REASON_CHARS_MAX).collect()
        }
        None => format!("the server there responded to {path} with {}", response.status()),
    }
}

/// Why a link is broken. This error is the `source` of [`TransportError::Unreachable`].
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error(transparent)]
    Socket(#[from] tungstenite::Error),
    #[error(transparent)]
    Encode(#[from] EncodeError),
    #[error("the other node has closed the connection{}{}", if .0.is_empty() { "" } else { ": " }, .0)]
    Closed(String),
    #[error("the other node has accepted no data for {0:?}")]
    Stalled(Duration),
    #[error("the other node has not responded to a ping for {0:?}")]
    Silent(Duration),
    #[error("an earlier send has failed or was cancelled")]
    Broken,
    #[error("the process at this address reports another data directory than before")]
    OtherDisk,
}

/// A link from one node to another.
struct HttpLink {
    transport: HttpTransport,
    peer: NodeId,
    address: String,
    channel: Channel,
    disk: Option<(GroupId, u64)>,
    /// The version of the certificates with which this link was opened.
    tls_version: Option<u64>,
    /// When to open this link again, if the certificates have been replaced.
    reopen_after: Instant,
    pings: Pings,
    socket: WebSocketStream<Box<dyn Connection>>,
    written: Arc<AtomicU64>,
    buffer: BytesMut,
    broken: bool,
}

/// The state of the last ping.
struct Pings {
    sent: Instant,
    answered: bool,
    /// When the ping was sent, or the last pong of any kind has arrived.
    silent_since: Instant,
}

#[async_trait]
impl PeerLink for HttpLink {
    async fn send(&mut self, batch: &mut Vec<Envelope>) -> Result<(), TransportError> {
        // `broken` is reset only at the end. So if the caller cancels this call, the link stays broken.
        let was_broken = std::mem::replace(&mut self.broken, true);
        let outcome = match was_broken {
            true => Err(LinkError::Broken),
            // `open` has started the reactor.
            false => with_reactor(self.send_all(batch)).await.unwrap_or(Err(LinkError::Broken)),
        };
        match outcome {
            Ok(()) => {
                self.broken = false;
                batch.clear();
                Ok(())
            }
            Err(source) => Err(unreachable(self.peer, &self.address, source.into())),
        }
    }

    fn poll_closed(&mut self, task: &mut Context<'_>) -> Poll<TransportError> {
        let source = ready!(self.poll_answers(task));
        self.broken = true;
        Poll::Ready(unreachable(self.peer, &self.address, source.into()))
    }

    fn disk(&self) -> Result<Option<(GroupId, u64)>, Unsupported> {
        Ok(self.disk)
    }
}

impl HttpLink {
    async fn open(
        transport: &HttpTransport,
        peer: NodeId,
        address: &str,
        channel: Channel,
    ) -> Result<HttpLink, TransportError> {
        let tls_version = transport.tls.as_ref().map(Tls::version);
        let (socket, Opened { written, disk, names_release }) = transport
            .open(peer, address, LINK_PATH, &[(CHANNEL_HEADER, channel.header())], CONTROL_BYTES_MAX)
            .await?;
        if !names_release {
            let reason: String = older_release(&[peer]);
            return Err(TransportError::Refused { peer, address: address.to_owned(), reason });
        }
        Ok(HttpLink {
            transport: transport.clone(),
            peer,
            address: address.to_owned(),
            channel,
            disk,
            tls_version,
            reopen_after: Instant::now(),
            pings: Pings { sent: Instant::now(), answered: true, silent_since: Instant::now() },
            socket,
            written,
            buffer: BytesMut::new(),
            broken: false,
        })
    }

    /// Opens this link again if the certificates of this node have been replaced. Only one link at a time
    /// does this, so that a delay affects only one other node.
    async fn use_new_certificates(&mut self) -> Result<(), LinkError> {
        let Some(tls) = self.transport.tls.clone() else { return Ok(()) };
        let is_due = self.tls_version != Some(tls.version()) && self.reopen_after <= Instant::now();
        if !is_due || !self.pings.answered {
            return Ok(());
        }
        let Some(_turn) = tls.take_turn() else { return Ok(()) };
        // The other node closes the old connection as soon as the new one is open. The answer to a ping shows
        // that it has received all messages.
        self.ping().await?;
        let send_timeout = self.transport.send_timeout;
        let answered = poll_fn(|task| match self.poll_answers(task) {
            Poll::Ready(error) => Poll::Ready(Err(error)),
            Poll::Pending if self.pings.answered => Poll::Ready(Ok(())),
            Poll::Pending => Poll::Pending,
        });
        timeout(send_timeout, answered).await.unwrap_or(Err(LinkError::Silent(send_timeout)))?;
        match HttpLink::open(&self.transport, self.peer, &self.address, self.channel).await {
            Ok(link) if link.disk != self.disk => return Err(LinkError::OtherDisk),
            Ok(link) => *self = HttpLink { broken: self.broken, ..link },
            Err(error) => {
                tracing::warn!(
                    peer = %self.peer, "cannot open a link with the new certificates: {error}"
                );
                self.reopen_after = Instant::now() + REOPEN_EVERY;
            }
        }
        Ok(())
    }

    /// Sends a ping, and waits until the system has accepted it.
    async fn ping(&mut self) -> Result<(), LinkError> {
        self.pings = Pings { sent: Instant::now(), answered: false, silent_since: Instant::now() };
        self.feed(Message::Ping(Bytes::new())).await?;
        self.flush().await
    }

    async fn feed(&mut self, message: Message) -> Result<(), LinkError> {
        self.with_progress(|link, task| link.socket.poll_ready_unpin(task)).await?;
        Ok(self.socket.start_send_unpin(message)?)
    }

    async fn flush(&mut self) -> Result<(), LinkError> {
        self.with_progress(|link, task| link.socket.poll_flush_unpin(task)).await
    }

    /// Polls `work`, which sends data. Fails if the connection accepts no data, and no pong arrives, for a
    /// whole send timeout. So a large batch on a slow connection has enough time, but a connection that hangs
    /// does not block the caller forever.
    async fn with_progress(
        &mut self,
        work: fn(&mut HttpLink, &mut Context<'_>) -> Poll<Result<(), tungstenite::Error>>,
    ) -> Result<(), LinkError> {
        let send_timeout = self.transport.send_timeout;
        let progress = |link: &HttpLink| (link.written.load(Ordering::Relaxed), link.pings.silent_since);
        loop {
            let before = progress(self);
            if let Ok(outcome) = timeout(send_timeout, poll_fn(|task| work(self, task))).await {
                return Ok(outcome?);
            }
            self.receive_answers()?;
            if progress(self) == before {
                return Err(LinkError::Stalled(send_timeout));
            }
        }
    }

    async fn send_all(&mut self, batch: &[Envelope]) -> Result<(), LinkError> {
        self.check_answers()?;
        self.use_new_certificates().await?;
        let mut sent = 0;
        while sent < batch.len() {
            sent += wire::encode(&batch[sent..], &self.transport.limits, &mut self.buffer)?;
            // After the frame was sent, the next frame reuses its memory.
            let frame = self.buffer.split().freeze();
            self.feed(Message::Binary(frame)).await?;
        }
        if self.pings.answered && self.pings.sent.elapsed() >= PING_INTERVAL {
            return self.ping().await;
        }
        self.flush().await
    }

    /// Receives pongs until the link ends, and returns why it has ended.
    fn poll_answers(&mut self, task: &mut Context<'_>) -> Poll<LinkError> {
        loop {
            match ready!(self.socket.poll_next_unpin(task)) {
                Some(Ok(Message::Pong(text))) => {
                    // A pong with a text only reports progress.
                    self.pings.answered |= text.is_empty();
                    self.pings.silent_since = Instant::now();
                }
                Some(Ok(Message::Close(frame))) => {
                    let reason = frame.map(|frame| frame.reason.to_string());
                    return Poll::Ready(LinkError::Closed(reason.unwrap_or_default()));
                }
                // Nothing else is expected here. Raft messages from the other node arrive on its own link.
                Some(Ok(_)) => {}
                Some(Err(error)) => return Poll::Ready(error.into()),
                None => return Poll::Ready(LinkError::Closed(String::new())),
            }
        }
    }

    /// Receives pongs like `poll_answers`, but never waits.
    fn receive_answers(&mut self) -> Result<(), LinkError> {
        poll_fn(|task| self.poll_answers(task)).now_or_never().map_or(Ok(()), Err)
    }

    /// Also returns an error if a pong is overdue.
    fn check_answers(&mut self) -> Result<(), LinkError> {
        self.receive_answers()?;
        if !self.pings.answered && self.pings.silent_since.elapsed() >= self.transport.send_timeout {
            return Err(LinkError::Silent(self.transport.send_timeout));
        }
        Ok(())
    }
}

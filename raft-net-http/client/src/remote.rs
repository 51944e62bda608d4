//! Connects a [`Client`] to nodes in other processes.
//!
//! The client itself repeats requests and finds a node that answers. A connection sends each request once,
//! and decides what its answer proves. Only an answer of a node proves that a write was not applied. A proxy
//! can answer with any status after it has passed the request on.
//!
//! Concurrent calls to a node share requests, also across shards.

mod avoidance;
mod batch;
mod batcher;
mod connection;
mod leader;
mod login;
mod support;

use std::{
    error::Error,
    fmt::Display,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::Incoming,
    header::{CONTENT_TYPE, HeaderValue},
    http::request::Builder,
};
#[cfg(feature = "tls")]
use hyper_rustls::HttpsConnector;
use hyper_util::{
    client::legacy::{self, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};
use raft_actor::{
    BatchStateMachine, Client, ClientConfig, Encoding, Producer, ShardClient, Sharded, TokioRuntime,
    client::Connection,
    error::{ClientError, ReadError, SessionError, WriteError},
    runtime::SharedRuntime,
    sessions::SessionOutput,
    state_machine::StateMachineError,
    types::{ClusterId, GroupId, ShardId},
};
use raft_actor_protocol::internal::batch::{QUERIES_MAX, WRITES_MAX};
#[cfg(feature = "tls")]
use raft_actor_protocol::{
    certificates::CredentialError,
    internal::{ClientCertificates, at},
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{sleep, timeout};

use self::{
    avoidance::{Avoidance, Cause},
    batch::Delivery,
    batcher::Batcher,
    connection::RemoteConnection,
    leader::LeaderSearch,
    login::{Login, TokenSource},
};
use crate::{
    Outcome,
    endpoints::{endpoints, url},
    error::{ApiError, Done, ErrorKind},
    headers::{Headers, bearer},
    internal::{QUERY_PATH, SESSION_PATH, SHARD_COUNT_PATH, WRITE_PATH},
    requests::{
        CLUSTER_HEADER, FORWARDS_TO_HEADER, FROM_HEADER, LEADER_HEADER, MESSAGE_PACK, OpenSession,
        OpenedSession, POSTCARD,
    },
};

/// The timeout for opening a connection. It is shorter than that of an attempt, so that the client knows that
/// the node has not received the request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Opens a session on the cluster whose nodes have these addresses (`host:port`, with or without `http://`).
/// One node that runs is enough. The nodes must mount `raft_net_http::Api`.
///
/// The client sends its writes to the leader if that has one of the addresses. Its queries go to the first
/// node that responds.
///
/// `options` is a [`ClientConfig`], or [`ConnectOptions`] with certificates or a token.
///
/// Call this in a tokio runtime. An actix application has one, too.
///
/// # Errors
///
/// [`ClientError::Refused`] if a node rejects the client. Otherwise the same as [`Client::open_with`].
pub async fn connect<S: BatchStateMachine>(
    addresses: impl IntoIterator<Item = impl AsRef<str>>,
    options: impl Into<ConnectOptions>,
) -> Result<Client<S>, ClientError>
where
    S::Command: Clone,
{
    let (runtime, nodes, mut config) = options.into().nodes(addresses);
    login::check(&nodes, &mut config).await.map_err(|error| match error {
        ReadError::Rejected { reason } => ClientError::Refused(WriteError::Rejected { reason }),
        ReadError::Unreachable { reason } => {
            ClientError::DeadlineExceeded { last: WriteError::Unreachable { reason } }
        }
        error => {
            ClientError::DeadlineExceeded { last: WriteError::Unreachable { reason: error.to_string() } }
        }
    })?;
    let connections = connections(nodes);
    Client::open_with(runtime, connections, config).await
}

/// Does the same as [`connect`] for a client that continues its session after a restart. See
/// [`Client::open_named`].
///
/// # Errors
///
/// The same as [`connect`]. [`ClientError::Refused`] with [a login](ConnectOptions::with_login).
pub async fn connect_named<S: BatchStateMachine>(
    addresses: impl IntoIterator<Item = impl AsRef<str>>,
    name: impl Into<String>,
    options: impl Into<ConnectOptions>,
) -> Result<Producer<S>, ClientError>
where
    S::Command: Clone,
{
    let options = options.into();
    if options.login.is_some() {
        let reason = "a caller with a login gets no named session; use `connect`".to_owned();
        return Err(ClientError::Refused(WriteError::Rejected { reason }));
    }
    let (runtime, nodes, config) = options.nodes(addresses);
    Client::open_named_with(runtime, connections(nodes), name, config).await
}

/// Does the same as [`connect`] for a sharded application, whose nodes mount `raft_net_http::ShardApi`.
///
/// One address is enough, because nodes forward requests. With the addresses of all nodes, the client sends
/// each request directly to the leader of its shard.
///
/// # Errors
///
/// The last error, if no node has answered before the deadline. [`ReadError::Rejected`] is returned
/// immediately.
pub async fn connect_sharded<S: Sharded>(
    addresses: impl IntoIterator<Item = impl AsRef<str>>,
    options: impl Into<ConnectOptions>,
) -> Result<ShardClient<S>, ReadError> {
    let (runtime, nodes, mut config) = options.into().nodes(addresses);
    login::check(&nodes, &mut config).await?;
    let search = LeaderSearch::new(nodes);
    let nodes = &search.nodes;
    // Shards start with different nodes, which spreads the forwarding.
    let connect = |shard: ShardId| {
        let in_turn = (0..nodes.len()).cycle().skip(shard.0 as usize % nodes.len()).take(nodes.len());
        in_turn.map(|node| Arc::new(RemoteConnection::new(&search, node, Some(shard))) as _).collect()
    };
    let shards = first_response(nodes, &config, |node| {
        node.read(SHARD_COUNT_PATH, node.headers(), Body::new(Encoding::Postcard, &()))
    });
    let shards = shards.await?;
    Ok(ShardClient::new(runtime, shards, connect, config))
}

/// Sends a read to one node after the other, until one responds or the deadline passes.
async fn first_response<'a, T, F: Future<Output = Result<T, ReadError>>>(
    nodes: &'a [RemoteNode],
    config: &ClientConfig,
    read: impl Fn(&'a RemoteNode) -> F,
) -> Result<T, ReadError> {
    let mut last = ReadError::Unreachable { reason: "the list of addresses is empty".to_owned() };
    let start = Instant::now();
    for node in nodes.iter().cycle() {
        last = match timeout(config.attempt_timeout, read(node)).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => error,
            Err(_) => {
                node.avoidance.begin(Cause::Silent);
                ReadError::TimedOut
            }
        };
        if matches!(last, ReadError::Rejected { .. }) || start.elapsed() >= config.deadline {
            break;
        }
        sleep(start.elapsed().min(config.backoff_max).max(config.backoff_min)).await;
    }
    Err(last)
}

fn connections<S: BatchStateMachine>(nodes: Vec<RemoteNode>) -> Vec<Arc<dyn Connection<S>>> {
    let search = LeaderSearch::new(nodes);
    (0..search.nodes.len()).map(|node| Arc::new(RemoteConnection::new(&search, node, None)) as _).collect()
}

/// How [`connect`] reaches the nodes, and proves to them who the client is.
///
/// ```no_run
/// # use std::error::Error;
/// # use raft_actor::{BatchStateMachine, Client, ClientConfig};
/// use raft_actor_client::{ConnectOptions, connect};
///
/// # async fn run<Bank: BatchStateMachine<Command: Clone>>() -> Result<(), Box<dyn Error>> {
/// let options = ConnectOptions::default().with_token(&std::fs::read_to_string("token")?);
/// let client: Client<Bank> = connect(["10.0.0.1:7001", "10.0.0.2:7001"], options).await?;
/// # Ok(())
/// # }
/// ```
///
/// To change the timeouts, too, begin with `ConnectOptions::from(config)`.
#[derive(Clone, Debug, Default)]
pub struct ConnectOptions {
    config: ClientConfig,
    #[cfg(feature = "tls")]
    tls: Option<rustls::ClientConfig>,
    headers: Headers,
    login: Option<TokenSource>,
}

impl From<ClientConfig> for ConnectOptions {
    fn from(config: ClientConfig) -> ConnectOptions {
        ConnectOptions { config, ..ConnectOptions::default() }
    }
}

impl ConnectOptions {
    /// Encrypts all connections, and identifies the client with the certificate in this folder, for example
    /// `certs/client`. If the folder contains only `ca.pem`, the client needs a token.
    ///
    /// # Errors
    ///
    /// A file can't be read.
    #[cfg(feature = "tls")]
    pub fn with_certificates(
        mut self,
        folder: impl AsRef<std::path::Path>,
    ) -> Result<ConnectOptions, CredentialError> {
        let folder = folder.as_ref();
        self.tls = Some(ClientCertificates::read(folder)?.config().map_err(at(folder))?);
        Ok(self)
    }

    /// Identifies the client with a [token](crate::tokens). Without certificates, everyone in the network can
    /// read it.
    pub fn with_token(mut self, token: &str) -> ConnectOptions {
        self.headers.token = Some(bearer(token));
        self
    }

    /// Identifies the client to the login of a service, instead of [`ConnectOptions::with_token`]. The client
    /// calls `token` before each request, also for a retry, and sends the result as a bearer token. So cache
    /// the token there, and refresh it before it expires. All tokens must belong to the same caller.
    ///
    /// Each write gets an idempotency key instead of a session, and keeps it in every retry. A call retries
    /// for at most half the lifetime of a key. If it ends with an unknown outcome, its command can still be
    /// applied after later ones.
    ///
    /// If the requests of the service differ from its commands, connect to an
    /// [`Interface`](crate::Interface).
    pub fn with_login<F, E>(mut self, token: impl Fn() -> F + Send + Sync + 'static) -> ConnectOptions
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: Display,
    {
        self.login = Some(TokenSource::new(Arc::new(move || {
            let token = token();
            Box::pin(async { token.await.map_err(|error| error.to_string()) })
        })));
        self
    }

    /// Sends all requests to this Raft group. A program with several groups needs this.
    pub fn with_group(mut self, group: GroupId) -> ConnectOptions {
        self.headers.group = Some(group);
        self
    }

    fn nodes(
        self,
        addresses: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> (SharedRuntime, Vec<RemoteNode>, ClientConfig) {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        // Without a timer, only the next request would close the idle connections.
        builder.pool_timer(TokioTimer::new());
        #[cfg(feature = "tls")]
        let http = match self.tls {
            Some(tls) => {
                connector.enforce_http(false);
                Http::Encrypted(builder.build(HttpsConnector::from((connector, tls))))
            }
            None => Http::Plain(builder.build(connector)),
        };
        #[cfg(not(feature = "tls"))]
        let http = Http::Plain(builder.build(connector));
        let shared = Arc::new(Shared {
            http,
            headers: self.headers,
            login: self.login.map(Login::new),
            cluster: OnceLock::new(),
            forwarded_to: AtomicU64::new(0),
        });
        let connect = |address: String| {
            let (node, avoidance, leader) = (Arc::default(), Arc::default(), AtomicU64::new(0));
            let batchers = [Batcher::new(WRITE_PATH, WRITES_MAX), Batcher::new(QUERY_PATH, QUERIES_MAX)];
            RemoteNode { address, node, avoidance, shard: None, leader, batchers, shared: shared.clone() }
        };
        let connections = endpoints(addresses).into_iter().map(connect).collect();
        (Arc::new(TokioRuntime::current()), connections, self.config)
    }
}

/// Sends requests, and keeps connections open.
enum Http {
    Plain(legacy::Client<HttpConnector, Full<Bytes>>),
    #[cfg(feature = "tls")]
    Encrypted(legacy::Client<HttpsConnector<HttpConnector>, Full<Bytes>>),
}

impl Http {
    async fn send(&self, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, legacy::Error> {
        match self {
            Http::Plain(http) => http.request(request).await,
            #[cfg(feature = "tls")]
            Http::Encrypted(http) => http.request(request).await,
        }
    }
}

/// The data that all connections of a client share.
struct Shared {
    http: Http,
    headers: Headers,
    login: Option<Login>,
    /// The first cluster that has named itself. All later requests must reach it.
    cluster: OnceLock<ClusterId>,
    /// The leader that a follower has named, or 0 once the [`LeaderSearch`] knows of it.
    forwarded_to: AtomicU64,
}

/// A node in another process.
struct RemoteNode {
    address: String,
    /// The id of the node, or 0 until it has answered.
    node: Arc<AtomicU64>,
    avoidance: Arc<Avoidance>,
    shard: Option<ShardId>,
    /// The leader of the shard in the last answer, or 0.
    leader: AtomicU64,
    batchers: [Arc<Batcher>; 2],
    shared: Arc<Shared>,
}

/// The body of a request. The response has the same encoding.
struct Body {
    encoding: Encoding,
    bytes: Result<Bytes, StateMachineError>,
}

impl Body {
    fn new<T: Serialize + DeserializeOwned>(encoding: Encoding, value: &T) -> Body {
        Body { encoding, bytes: encoding.encode_request(value) }
    }
}

fn decode<T: Serialize + DeserializeOwned>(encoding: Encoding, response: &[u8]) -> Result<T, Failure> {
    let value: Result<T, StateMachineError> = match encoding {
        // Postcard has no names. Extra bytes are the only sign of another version of the types.
        Encoding::Postcard => encoding.decode_request(response),
        _ => encoding.decode(response),
    };
    value.map_err(|_| Failure::NoNode(StatusCode::OK))
}

fn content_type(encoding: Encoding) -> &'static str {
    if encoding == Encoding::MessagePack { MESSAGE_PACK } else { POSTCARD }
}

/// Why a request has failed.
#[derive(Clone)]
enum Failure {
    /// The node has not received the request.
    NotSent(String),
    /// The node has answered with an error, or would do so.
    Answer(ApiError),
    /// The answer does not come from a node, or at least not from this version of the API.
    NoNode(StatusCode),
    /// The answer is not HTTP.
    NoHttp,
    /// The connection broke before the answer arrived.
    Broken,
}

impl RemoteNode {
    fn for_shard(&self, shard: Option<ShardId>) -> RemoteNode {
        let (address, node, shared) = (self.address.clone(), self.node.clone(), self.shared.clone());
        RemoteNode {
            address,
            node,
            avoidance: self.avoidance.clone(),
            shard,
            leader: AtomicU64::new(0),
            batchers: self.batchers.clone(),
            shared,
        }
    }

    /// Returns the headers that every request to this node has.
    fn headers(&self) -> Headers {
        Headers {
            cluster: self.shared.cluster.get().copied(),
            shard: self.shard,
            ..self.shared.headers.clone()
        }
    }

    /// Sends a request once.
    async fn send<T: Serialize + DeserializeOwned>(
        &self,
        path: &str,
        headers: Headers,
        body: Body,
    ) -> Result<T, Failure> {
        decode(body.encoding, &self.call(path, headers, body).await?)
    }

    fn batcher(&self, path: &str) -> Option<&Arc<Batcher>> {
        self.batchers.iter().find(|batcher| batcher.path == path)
    }

    /// Sends an encoded request, in a batch if other calls are in flight.
    async fn call(
        &self,
        path: &str,
        headers: Headers,
        Body { encoding, bytes }: Body,
    ) -> Result<Bytes, Failure> {
        let body = bytes.map_err(|error| {
            // Another attempt would fail, too.
            let message = format!("cannot encode the request: {error}");
            Failure::Answer(ApiError::new(ErrorKind::Invalid, message))
        })?;
        // The items of a batch have no keys.
        let batcher = self.batcher(path).filter(|_| headers.key.is_none());
        let _in_flight = batcher.map(|batcher| batcher.count_call());
        let queued = match batcher {
            Some(batcher) => batcher.enqueue(self, encoding, headers.of_item(), body),
            None => Err(body),
        };
        let body = match queued {
            Ok(delivery) => match delivery.await.map_err(|_| Failure::Broken)? {
                (Delivery::Success { body, leader }, _) => {
                    self.leader.store(leader.unwrap_or(0), Ordering::Relaxed);
                    return Ok(body);
                }
                (Delivery::Failure(failure), _) => {
                    self.leader.store(0, Ordering::Relaxed);
                    return Err(failure);
                }
                (Delivery::SendAlone, body) => body,
            },
            Err(body) => body,
        };
        // The box keeps the futures of batched calls small.
        Box::pin(async {
            let response = self.post(path, headers, content_type(encoding), body).await?;
            let (status, is_success) = (response.status(), is_success(&response, content_type(encoding)));
            let body = response.into_body().collect().await.map_err(|_| Failure::Broken)?.to_bytes();
            if is_success { Ok(body) } else { Err(failure_in(path, status, &body)) }
        })
        .await
    }

    async fn post(
        &self,
        path: &str,
        headers: Headers,
        content_type: &str,
        body: Bytes,
    ) -> Result<Response<Incoming>, Failure> {
        self.request(
            Request::builder().method(Method::POST).header(CONTENT_TYPE, content_type),
            path,
            headers,
            body,
        )
        .await
    }

    async fn request(
        &self,
        request: Builder,
        path: &str,
        mut headers: Headers,
        body: Bytes,
    ) -> Result<Response<Incoming>, Failure> {
        if let Some(login) = &self.shared.login {
            headers.token = Some(login.token().await?);
        }
        let not_sent = |reason: String| Failure::NotSent(format!("{}: {reason}", self.address));
        let http = &self.shared.http;
        let url = url(&self.address, !matches!(http, Http::Plain(_)), path).map_err(not_sent)?;
        let request = request.uri(url).body(Full::from(body));
        let mut request = request.map_err(|error| not_sent(error.to_string()))?;
        headers.add_to(request.headers_mut());
        let answer = http.send(request).await;
        if let Some(batcher) = self.batcher(path) {
            batcher.support.observe(answer.as_ref().ok());
        }
        let answer = answer.map_err(|error| self.failure(&error))?;
        // The ids of another cluster mean other nodes.
        if answer.status() != StatusCode::MISDIRECTED_REQUEST {
            self.avoidance.note_response();
            self.remember_node(answer.headers());
        }
        Ok(answer)
    }

    /// Sends a request that changes nothing.
    async fn read<T: Serialize + DeserializeOwned>(
        &self,
        path: &str,
        headers: Headers,
        body: Body,
    ) -> Result<T, ReadError> {
        self.send(path, headers, body).await.map_err(|failure| self.read_error(failure))
    }

    fn read_error(&self, failure: Failure) -> ReadError {
        match failure {
            Failure::NotSent(reason) => ReadError::Unreachable { reason },
            Failure::NoNode(status) if !status.is_server_error() => {
                ReadError::Rejected { reason: self.unreadable(status) }
            }
            Failure::NoHttp => ReadError::Rejected { reason: self.no_http() },
            Failure::NoNode(_) | Failure::Broken => ReadError::TimedOut,
            Failure::Answer(ApiError { error, message, leader, .. }) => match error {
                ErrorKind::Unavailable => ReadError::NotLeader { leader },
                ErrorKind::Overloaded => ReadError::Overloaded,
                ErrorKind::Unknown => ReadError::TimedOut,
                _ => ReadError::Rejected { reason: message },
            },
        }
    }

    /// Decides what an error proves.
    fn failure(&self, error: &legacy::Error) -> Failure {
        #[cfg(feature = "tls")]
        if let Some(reason) = crate::tls_errors::rejection(error) {
            // The node has closed the connection before it has read the request.
            let message = format!("{} rejects the certificate of this client: {reason}", self.address);
            return Failure::Answer(ApiError::new(ErrorKind::Unauthenticated, message));
        }
        let cause = error.source().and_then(|cause| cause.downcast_ref::<hyper::Error>());
        match cause {
            _ if error.is_connect() => {
                self.avoidance.begin(Cause::Silent);
                Failure::NotSent(format!("{}: {}", self.address, cause_of(error)))
            }
            Some(cause) if cause.is_parse() => Failure::NoHttp,
            _ => Failure::Broken,
        }
    }

    /// Remembers which node has this address, so that the client finds the leader.
    fn remember_node(&self, headers: &HeaderMap) {
        let id = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok()?.parse().ok());
        self.leader.store(id(LEADER_HEADER).unwrap_or(0), Ordering::Relaxed);
        if let Some(leader) = id(FORWARDS_TO_HEADER) {
            self.shared.forwarded_to.store(leader, Ordering::Relaxed);
        }
        if let Some(cluster) = id(CLUSTER_HEADER) {
            self.shared.cluster.get_or_init(|| ClusterId(cluster));
        }
        if let Some(node) = id(FROM_HEADER) {
            self.node.store(node, Ordering::Relaxed);
        }
    }

    /// Opens a session.
    async fn open<O>(&self, request: OpenSession) -> Result<SessionOutput<O>, WriteError> {
        if let Some(login) = &self.shared.login {
            return Ok(SessionOutput::Opened(login.open_session()));
        }
        let body: Body = Body::new(Encoding::Postcard, &request);
        match self.send::<OpenedSession>(SESSION_PATH, self.headers(), body).await {
            Ok(OpenedSession { session, is_resumed, cluster_id }) => {
                // In our cluster, the id of this session could be that of another client.
                let ours = *self.shared.cluster.get_or_init(|| cluster_id);
                if ours != cluster_id {
                    let reason = format!(
                        "the client uses cluster {ours}, but {} belongs to cluster {cluster_id}",
                        self.address
                    );
                    return Err(WriteError::Rejected { reason });
                }
                Ok(if is_resumed { SessionOutput::Resumed(session) } else { SessionOutput::Opened(session) })
            }
            // An unused session does no harm, so the client can stop here, and report the problem.
            Err(Failure::NoNode(status)) if !status.is_server_error() => {
                Err(WriteError::Rejected { reason: self.unreadable(status) })
            }
            Err(Failure::NoHttp) => Err(WriteError::Rejected { reason: self.no_http() }),
            Err(failure) => write_failure(failure),
        }
    }

    fn no_http(&self) -> String {
        format!(
            "the answer of {} is not HTTP; if the nodes have certificates, use `ConnectOptions`",
            self.address
        )
    }

    fn unreadable(&self, status: StatusCode) -> String {
        format!(
            "cannot read the answer of {} (HTTP {}); check the address, mount `raft_net_http::Api` in the \
             program of the nodes (`ShardApi` for `connect_sharded`), and build the client and the nodes \
             from the same version",
            self.address,
            status.as_u16()
        )
    }
}

/// Converts a failure to the result of a write.
fn write_failure<O>(failure: Failure) -> Result<SessionOutput<O>, WriteError> {
    let ApiError { error, message, done, leader, .. } = match failure {
        Failure::NotSent(reason) => return Err(WriteError::Unreachable { reason }),
        Failure::NoNode(_) | Failure::NoHttp | Failure::Broken => return Err(WriteError::Unknown),
        Failure::Answer(error) => error,
    };
    let refused = match error {
        _ if done == Done::Yes => SessionError::AnswerGone,
        ErrorKind::SessionExpired => SessionError::SessionExpired,
        ErrorKind::Forgotten => SessionError::Forgotten,
        _ if done == Done::Maybe => return Err(WriteError::Unknown),
        ErrorKind::Unavailable => return Err(WriteError::NotLeader { leader }),
        ErrorKind::Overloaded => return Err(WriteError::Overloaded),
        _ => return Err(WriteError::Rejected { reason: message }),
    };
    Ok(SessionOutput::Refused(refused))
}

fn is_success(response: &Response<Incoming>, content_type: &str) -> bool {
    response.status() == StatusCode::OK
        && response.headers().get(CONTENT_TYPE).is_some_and(|name| name == content_type)
}

/// Decides what a response other than a success proves.
fn failure_in(path: &str, status: StatusCode, body: &[u8]) -> Failure {
    let Outcome { error, is_explicit, .. } = Outcome::of(path, status.as_u16(), body);
    // A proxy that limits the rate of requests does not know the field `done`.
    if is_explicit || error.error == ErrorKind::Overloaded {
        Failure::Answer(error)
    } else if status == StatusCode::REQUEST_TIMEOUT {
        Failure::Broken
    } else {
        Failure::NoNode(status)
    }
}

/// Returns the innermost cause of an error, for example "Connection refused".
fn cause_of(error: &(dyn Error + 'static)) -> String {
    #[cfg(feature = "tls")]
    if crate::tls_errors::is_plain_text(error) {
        return crate::tls_errors::NO_TLS.to_owned();
    }
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

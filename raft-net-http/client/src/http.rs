//! A blocking HTTP client that sends each request to one node, and tries the next one if that node can't
//! answer.

mod response;
mod watchdog;

use std::{collections::VecDeque, io, time::Duration};

use raft_actor::types::GroupId;
use raft_actor_protocol::{
    Reason,
    error::{ApiError, Done, ErrorKind},
};
use serde::{Serialize, de::DeserializeOwned};
use ureq::{
    Agent, Body, RequestBuilder, SendBody,
    config::ConfigBuilder,
    http::{
        Response,
        header::{CONTENT_LENGTH, CONTENT_TYPE},
    },
    typestate::{AgentScope, WithBody, WithoutBody},
};

pub(crate) use self::watchdog::Stream;
use self::{
    response::{Failure, describe},
    watchdog::Watchdog,
};
#[cfg(feature = "tls")]
use crate::certificates::CredentialError;
use crate::{
    endpoints::{endpoints, url},
    headers::{Headers, bearer},
};

/// The timeout for opening a connection to a node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node may take before it begins with a long answer.
const LONG_ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// A node that needs longer for a probe goes to the end of the list.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A client for the nodes of one cluster. It works with every HTTP API whose errors are JSON objects with a
/// field `message`. A redirect, or a body other than the expected JSON, counts as a missing response.
/// Outside `/raft/v1/`, a body that is neither JSON nor HTML reads as `null`.
#[derive(Clone, Debug)]
pub struct HttpClient {
    agent: Agent,
    has_certificates: bool,
    /// Whether a [`Watchdog`] supervises each request, and not only streams.
    is_supervised: bool,
    /// Whether to probe a node before a request. A frozen one would leave the outcome of a change unknown.
    pub(crate) probes_first: bool,
    /// A longer timeout for POST requests, which a [`Watchdog`] then supervises.
    pub(crate) post_timeout: Option<Duration>,
    pub(crate) headers: Headers,
    nodes: Vec<String>,
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum ClientError {
    /// A node rejected the request, so nothing was changed.
    /// What to do: Follow the advice in the message.
    #[error("{node} refused: {message}")]
    Refused { node: String, message: String },
    /// The nodes that responded can't carry out the request now. Nothing was changed.
    /// What to do: Repeat the request after a moment.
    #[error("{node} cannot do this now: {message}")]
    Unavailable { node: String, message: String },
    /// The request may have been carried out.
    /// What to do: Look at the cluster before you repeat the request.
    #[error("the outcome is unknown: {node}: {message}; the request may have been carried out")]
    Unknown { node: String, message: String },
    /// No node has received the request, or has responded to a request that changes nothing.
    /// What to do: Start a node, or use the addresses of other nodes.
    #[error("no node responds: {}", .tried.join("; "))]
    NoResponse { tried: Vec<String> },
    /// The write was applied, but the node can't return its output.
    /// What to do: Do not repeat the write. If you need its result, read the state.
    #[error("the request was carried out, so do not repeat it: {node}: {message}")]
    Applied { node: String, message: String },
    /// The cluster has a node before release 0.2.0, and the node that responds does not judge that.
    /// What to do: Use the tools of that release until the cluster is upgraded.
    #[error("{message}; until then, use the raftctl of that release")]
    OlderRelease { message: String },
}

impl ClientError {
    /// Returns the machine-readable reason for which a node did not carry out the request, if there is one.
    pub fn reason(&self) -> Option<Reason> {
        match self {
            ClientError::Refused { message, .. } | ClientError::Unavailable { message, .. } => {
                Reason::of(message)
            }
            _ => None,
        }
    }
}

impl HttpClient {
    /// Creates a client for the nodes at these addresses (`host:port`, with or without `http://`). Each
    /// request to a node times out after `timeout`.
    pub fn new(nodes: impl IntoIterator<Item = impl AsRef<str>>, timeout: Duration) -> HttpClient {
        let nodes = endpoints(nodes);
        let agent = HttpClient::config(timeout).build().into();
        HttpClient {
            agent,
            has_certificates: false,
            is_supervised: false,
            probes_first: false,
            post_timeout: None,
            headers: Headers::default(),
            nodes,
        }
    }

    /// Encrypts all connections, and identifies the caller with the certificate in this folder. See
    /// [`certificates`](crate::certificates). If the folder contains only `ca.pem`, the caller needs a token.
    ///
    /// # Errors
    ///
    /// A file can't be read.
    #[cfg(feature = "tls")]
    pub fn with_certificates(mut self, folder: &std::path::Path) -> Result<HttpClient, CredentialError> {
        let timeout = self.agent.config().timeouts().global.unwrap_or(CONNECT_TIMEOUT);
        let config = HttpClient::config(timeout).tls_config(tls::config(folder)?);
        self.agent = config.build().into();
        self.has_certificates = true;
        Ok(self)
    }

    /// Identifies the caller with a [token](crate::tokens). Without certificates, everyone in the network can
    /// read it.
    pub fn with_token(mut self, token: &str) -> HttpClient {
        self.headers.token = Some(bearer(token));
        self
    }

    /// Sends all requests to one Raft group of a program that has several.
    pub fn with_group(mut self, group: GroupId) -> HttpClient {
        self.headers.group = Some(group);
        self
    }

    /// Returns a client for each node, in the same order.
    pub(crate) fn each_node(&self) -> impl Iterator<Item = HttpClient> {
        self.nodes.iter().map(|node| HttpClient { nodes: vec![node.clone()], ..self.clone() })
    }

    /// Returns a client for requests with a long timeout. It gives up earlier if the node freezes.
    pub(crate) fn supervised(&self) -> HttpClient {
        HttpClient { is_supervised: true, ..self.clone() }
    }

    fn add_headers<B>(&self, mut request: RequestBuilder<B>) -> RequestBuilder<B> {
        // A request without a map has an invalid URL, and fails when it is sent.
        if let Some(map) = request.headers_mut() {
            self.headers.clone().add_to(map);
        }
        request
    }

    fn config(timeout: Duration) -> ConfigBuilder<AgentScope> {
        Agent::config_builder()
            .timeout_global(Some(timeout))
            .timeout_connect(Some(CONNECT_TIMEOUT.min(timeout)))
            .http_status_as_error(false)
            .max_redirects(0)
            // Ignore the proxy settings in the environment, and connect to the nodes directly.
            .proxy(None)
            // Open a new connection for each request. If the connection is refused, the node has definitely
            // not received the request.
            .max_idle_connections(0)
    }

    fn url(&self, node: &str, path: &str) -> Result<String, Failure> {
        url(node, self.has_certificates, path).map_err(Failure::NotSent)
    }

    fn to_get(&self, agent: &Agent, node: &str, path: &str) -> Result<RequestBuilder<WithoutBody>, Failure> {
        Ok(self.add_headers(agent.get(self.url(node, path)?)))
    }

    fn post(
        &self,
        agent: &Agent,
        node: &str,
        path: &str,
        body: &impl Serialize,
    ) -> Result<Response<Body>, Failure> {
        let body: Vec<u8> = serde_json::to_vec(body).map_err(|error| {
            Failure::Error(ApiError::new(ErrorKind::Invalid, format!("cannot encode the request: {error}")))
        })?;
        self.post_bytes(agent, node, path, "application/json; charset=utf-8", &body)
    }

    fn post_bytes(
        &self,
        agent: &Agent,
        node: &str,
        path: &str,
        content_type: &str,
        body: &[u8],
    ) -> Result<Response<Body>, Failure> {
        let request: RequestBuilder<WithBody> = self
            .add_headers(agent.post(self.url(node, path)?))
            .header(CONTENT_TYPE, content_type)
            .header(CONTENT_LENGTH, body.len())
            .config()
            .timeout_global(self.post_timeout.max(agent.config().timeouts().global))
            .build();
        // ureq reports a failed name lookup or TLS handshake like a broken connection. But it reads the body
        // as soon as it has sent the headers, so an unread body proves that the node has no request.
        let mut unread: &[u8] = body;
        let sent: Result<Response<Body>, ureq::Error> = request.send(SendBody::from_reader(&mut unread));
        sent.map_err(|error| match unread.len() == body.len() {
            true => Failure::NotSent(describe(&error)),
            false => Failure::NoResponse(describe(&error)),
        })
    }

    fn watchdog(&self, node: &str, silence_max: Duration) -> Result<Watchdog, Failure> {
        Watchdog::start(&self.agent, self.url(node, "/livez")?, silence_max)
            .map_err(|error| Failure::NotSent(format!("cannot start a thread: {error}")))
    }

    /// Returns the addresses of the nodes, in the order in which the client tries them.
    pub fn nodes(&self) -> &[String] {
        &self.nodes
    }

    /// Gets a resource from one node after the other, until one responds.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`] except [`ClientError::Unknown`].
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.call(path, true, |agent, node| {
            self.to_get(agent, node, path)?.call().map_err(|error| Failure::NoResponse(describe(&error)))
        })
    }

    /// Like [`HttpClient::get`], but returns the body as a stream without a timeout. While the stream is
    /// silent, the client probes the node. If the probes keep failing, the read fails.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`] except [`ClientError::Unknown`].
    pub fn get_stream(&self, path: &str) -> Result<impl io::BufRead + use<>, ClientError> {
        Ok(io::BufReader::new(self.open(path, None, Duration::MAX)?.1))
    }

    /// Posts a request that changes nothing to one node after the other, until one responds.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`] except [`ClientError::Unknown`].
    pub fn read<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, ClientError> {
        self.call(path, true, |agent, node| self.post(agent, node, path, body))
    }

    /// Posts a request that changes something. Tries the next node only if the previous one has definitely
    /// not carried out the request.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn write<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, ClientError> {
        self.call(path, false, |agent, node| self.post(agent, node, path, body))
    }

    /// Like [`HttpClient::write`], for a body that is not JSON.
    pub(crate) fn write_bytes(&self, path: &str, body: &[u8]) -> Result<(), ClientError> {
        self.call(path, false, |agent, node| {
            self.post_bytes(agent, node, path, "application/octet-stream", body)
        })
    }

    /// Opens an answer that is too large for the memory, or that does not end on its own, such as a stream of
    /// events. Returns the node, too.
    pub(crate) fn open(
        &self,
        path: &str,
        content_type: Option<&str>,
        silence_max: Duration,
    ) -> Result<(String, Stream), ClientError> {
        // A backup can wait for its node's turn. A stream that may be silent forever must still begin soon.
        let response_timeout = match silence_max {
            Duration::MAX => LONG_ANSWER_TIMEOUT,
            limit => limit.max(LONG_ANSWER_TIMEOUT),
        };
        self.first_success(true, |node| {
            let watchdog: Watchdog = self.watchdog(node, silence_max)?;
            let request: RequestBuilder<WithoutBody> = self
                .to_get(watchdog.agent(), node, path)?
                .config()
                .timeout_global(None)
                .timeout_resolve(Some(LONG_ANSWER_TIMEOUT))
                .timeout_recv_response(Some(response_timeout))
                .build();
            let send = || request.call().map_err(|error| Failure::NoResponse(describe(&error)));
            let body: Body = watchdog.wait(|| response::success(path, send()?))?.into_body();
            match (body.mime_type(), content_type) {
                (Some(found), Some(expected)) if found != expected => {
                    Err(response::unexpected(&format!("its content type is {found}, not {expected}")))
                }
                _ => Ok((node.to_owned(), Stream { body: body.into_reader(), watchdog })),
            }
        })
    }

    fn call<T: DeserializeOwned>(
        &self,
        path: &str,
        is_harmless: bool,
        send: impl Fn(&Agent, &str) -> Result<Response<Body>, Failure>,
    ) -> Result<T, ClientError> {
        self.first_success(is_harmless, |node| {
            let attempt = |agent: &Agent| response::json(path, response::success(path, send(agent, node)?)?);
            if !self.is_supervised && self.post_timeout.is_none() {
                return attempt(&self.agent);
            }
            let watchdog: Watchdog = self.watchdog(node, Duration::MAX)?;
            watchdog.wait(|| attempt(watchdog.agent()))
        })
    }

    fn is_silent(&self, node: &str) -> bool {
        let limit: Duration =
            self.agent.config().timeouts().global.unwrap_or(PROBE_TIMEOUT).min(PROBE_TIMEOUT);
        let probe = |url| self.agent.get(url).config().timeout_global(Some(limit)).build().call();
        matches!(self.url(node, "/livez").map(probe), Ok(Err(ureq::Error::Timeout(_))))
    }

    /// Tries one node after the other while that is safe.
    fn first_success<T>(
        &self,
        is_harmless: bool,
        attempt: impl Fn(&str) -> Result<T, Failure>,
    ) -> Result<T, ClientError> {
        let (mut tried, mut unavailable) = (Vec::new(), None);
        let last = self.nodes.len().saturating_sub(1);
        let mut queue = VecDeque::from_iter(self.nodes.iter().cloned().enumerate());
        while let Some((position, node)) = queue.pop_front() {
            if self.probes_first && position < last && self.is_silent(&node) {
                queue.push_back((last, node));
                continue;
            }
            let ApiError { error, message, done, .. } = match attempt(&node) {
                Ok(success) => return Ok(success),
                Err(Failure::Error(error)) => error,
                Err(Failure::NoResponse(cause)) if !is_harmless => ApiError::new(ErrorKind::Unknown, cause),
                Err(Failure::NotSent(cause) | Failure::NoResponse(cause)) => {
                    tried.push(format!("{node}: {cause}"));
                    continue;
                }
            };
            match done {
                Done::Yes if !is_harmless => return Err(ClientError::Applied { node, message }),
                Done::Maybe if !is_harmless => return Err(ClientError::Unknown { node, message }),
                Done::No if !matches!(error, ErrorKind::Unavailable | ErrorKind::Overloaded) => {
                    return Err(ClientError::Refused { node, message });
                }
                _ => unavailable = Some(ClientError::Unavailable { node, message }),
            }
        }
        Err(unavailable.unwrap_or(ClientError::NoResponse { tried }))
    }
}

#[cfg(feature = "tls")]
mod tls;

#[cfg(test)]
mod tests;

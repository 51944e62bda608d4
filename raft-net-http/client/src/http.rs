//! A blocking HTTP client that sends each request to one node, and tries the next one if that node can't
//! answer.

use std::{io, time::Duration};

use raft_actor::types::GroupId;
use raft_actor_protocol::{
    Outcome, Reason,
    error::{ApiError, Done, ErrorKind},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use ureq::{
    Body, RequestBuilder,
    config::ConfigBuilder,
    http::Response,
    typestate::{AgentScope, WithBody, WithoutBody},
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

/// A client for the nodes of one cluster. It works with every HTTP API whose errors are JSON objects with a
/// field `message`.
#[derive(Clone, Debug)]
pub struct HttpClient {
    agent: ureq::Agent,
    has_certificates: bool,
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
    /// No node has received the request.
    /// What to do: Start a node, or use the addresses of other nodes.
    #[error("no node responds: {}", .tried.join("; "))]
    NoResponse { tried: Vec<String> },
    /// The write was applied, but the node can't return its output.
    /// What to do: Do not repeat the write. If you need its result, read the state.
    #[error("the request was carried out, so do not repeat it: {node}: {message}")]
    Applied { node: String, message: String },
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
        HttpClient { agent, has_certificates: false, headers: Headers::default(), nodes }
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

    fn add_headers<B>(&self, mut request: RequestBuilder<B>) -> RequestBuilder<B> {
        // A request without a map has an invalid URL, and fails when it is sent.
        if let Some(map) = request.headers_mut() {
            self.headers.clone().add_to(map);
        }
        request
    }

    fn config(timeout: Duration) -> ConfigBuilder<AgentScope> {
        ureq::Agent::config_builder()
            .timeout_global(Some(timeout))
            .timeout_connect(Some(CONNECT_TIMEOUT.min(timeout)))
            .http_status_as_error(false)
            // Ignore the proxy settings in the environment, and connect to the nodes directly.
            .proxy(None)
            // Open a new connection for each request. If the connection is refused, the node has definitely
            // not received the request.
            .max_idle_connections(0)
    }

    fn to_get(&self, node: &str, path: &str) -> Result<RequestBuilder<WithoutBody>, ureq::Error> {
        let request = self.agent.get(url(node, self.has_certificates, path).map_err(ureq::Error::BadUri)?);
        Ok(self.add_headers(request))
    }

    fn to_post(&self, node: &str, path: &str) -> Result<RequestBuilder<WithBody>, ureq::Error> {
        let request = self.agent.post(url(node, self.has_certificates, path).map_err(ureq::Error::BadUri)?);
        Ok(self.add_headers(request))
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
        self.call(path, true, |node| self.to_get(node, path)?.call())
    }

    /// Like [`HttpClient::get`], but returns the body as a stream without a timeout.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`] except [`ClientError::Unknown`].
    pub fn get_stream(&self, path: &str) -> Result<impl io::BufRead + use<>, ClientError> {
        Ok(io::BufReader::new(self.open(path)?.1.into_reader()))
    }

    /// Posts a request that changes nothing to one node after the other, until one responds.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`] except [`ClientError::Unknown`].
    pub fn read<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, ClientError> {
        self.call(path, true, |node| self.to_post(node, path)?.send_json(body))
    }

    /// Posts a request that changes something. Tries the next node only if the previous one has definitely
    /// not carried out the request.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn write<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, ClientError> {
        self.call(path, false, |node| self.to_post(node, path)?.send_json(body))
    }

    /// Opens an answer that is too large for the memory, or that does not end on its own, such as a stream of
    /// events.
    pub(crate) fn open(&self, path: &str) -> Result<(String, Body), ClientError> {
        let send = |node: &str| {
            let config = self.to_get(node, path)?.config().timeout_global(None);
            config.timeout_recv_response(Some(LONG_ANSWER_TIMEOUT)).build().call()
        };
        self.first_success(path, true, send, Ok)
    }

    fn call<T: DeserializeOwned>(
        &self,
        path: &str,
        is_harmless: bool,
        send: impl Fn(&str) -> Result<Response<Body>, ureq::Error>,
    ) -> Result<T, ClientError> {
        let (node, body) = self.first_success(path, is_harmless, send, read_body)?;
        serde_json::from_value(serde_json::from_slice(&body).unwrap_or(Value::Null)).map_err(|error| {
            ClientError::Unknown { node, message: format!("cannot read the answer: {error}") }
        })
    }

    /// Tries one node after the other while that is safe. Returns the node that succeeds, and its body.
    fn first_success<T>(
        &self,
        path: &str,
        is_harmless: bool,
        send: impl Fn(&str) -> Result<Response<Body>, ureq::Error>,
        read: impl Fn(Body) -> Result<T, ureq::Error>,
    ) -> Result<(String, T), ClientError> {
        let (mut tried, mut unavailable) = (Vec::new(), None);
        let broken = |error| ApiError::new(ErrorKind::Unknown, describe(&error));
        for node in self.nodes.iter().cloned() {
            let ApiError { error, message, done, .. } = match send(&node).map(Response::into_parts) {
                Ok((head, body)) if head.status.is_success() => match read(body) {
                    Ok(body) => return Ok((node, body)),
                    Err(error) => broken(error),
                },
                Ok((head, body)) => read_body(body)
                    .map_or_else(broken, |body| Outcome::of(path, head.status.as_u16(), &body).error),
                Err(error) if is_harmless || never_sent(&error) => {
                    tried.push(format!("{node}: {}", describe(&error)));
                    continue;
                }
                Err(error) => broken(error),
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

fn read_body(mut body: Body) -> Result<Vec<u8>, ureq::Error> {
    body.with_config().limit(u64::MAX).read_to_vec()
}

fn describe(error: &ureq::Error) -> String {
    match error {
        ureq::Error::Protocol(_) => {
            "the answer is not HTTP; if the nodes have certificates, you need one, too".to_owned()
        }
        ureq::Error::BadUri(reason) => reason.clone(),
        error => error.to_string(),
    }
}

/// Returns whether the error means that the node has not received the request.
fn never_sent(error: &ureq::Error) -> bool {
    match error {
        ureq::Error::Io(error) => {
            error.kind() == io::ErrorKind::ConnectionRefused || is_from_another_server(error)
        }
        ureq::Error::HostNotFound
        | ureq::Error::ConnectionFailed
        | ureq::Error::BadUri(_)
        | ureq::Error::Http(_)
        | ureq::Error::Timeout(ureq::Timeout::Resolve | ureq::Timeout::Connect) => true,
        _ => false,
    }
}

/// Returns whether the client has closed a connection because of the certificate of the server.
fn is_from_another_server(error: &io::Error) -> bool {
    #[cfg(feature = "tls")]
    if let Some(error) = error.get_ref().and_then(|error| error.downcast_ref()) {
        return matches!(error, rustls::Error::InvalidCertificate(_));
    }
    let _ = error;
    false
}

#[cfg(feature = "tls")]
mod tls;

#[cfg(test)]
mod tests;

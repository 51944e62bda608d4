//! A blocking HTTP client that sends each request to one node, and tries the next one if that node can't
//! answer.

use std::{io, time::Duration};

use raft_actor::types::{GroupId, ShardId};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use ureq::{
    RequestBuilder,
    config::ConfigBuilder,
    http::{HeaderValue, header::AUTHORIZATION},
    typestate::{AgentScope, WithBody, WithoutBody},
};

#[cfg(feature = "tls")]
use crate::certificates::CredentialError;
use crate::requests::{GROUP_HEADER, SHARD_HEADER};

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
    /// The header that contains the token, if the client has one.
    token: Option<HeaderValue>,
    group: Option<GroupId>,
    shard: Option<ShardId>,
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
}

/// How one node has answered a request.
enum Answer {
    Done(Value),
    Refused(String),
    Unavailable(String),
    Unknown(String),
    NotReceived(String),
}

impl HttpClient {
    /// Creates a client for the nodes at these addresses (`host:port`, with or without `http://`). Each
    /// request to a node times out after `timeout`.
    pub fn new(nodes: impl IntoIterator<Item = impl AsRef<str>>, timeout: Duration) -> HttpClient {
        let nodes = nodes.into_iter().map(|node| host_of(node.as_ref())).collect();
        let agent = HttpClient::config(timeout).build().into();
        HttpClient { agent, has_certificates: false, token: None, group: None, shard: None, nodes }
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
        self.token = Some(bearer(token));
        self
    }

    /// Sends all requests to one Raft group of a program that has several.
    pub fn with_group(mut self, group: GroupId) -> HttpClient {
        self.group = Some(group);
        self
    }

    /// Sends all requests to one shard.
    pub(crate) fn with_shard(self, shard: ShardId) -> HttpClient {
        HttpClient { shard: Some(shard), ..self }
    }

    fn add_headers<B>(&self, request: RequestBuilder<B>) -> RequestBuilder<B> {
        let request = self.token.iter().fold(request, |request, token| request.header(AUTHORIZATION, token));
        let request = self.shard.iter().fold(request, |request, shard| request.header(SHARD_HEADER, shard.0));
        self.group.iter().fold(request, |request, group| request.header(GROUP_HEADER, group.0))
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
        self.call(true, |node| self.to_get(node, path)?.call())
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
        self.call(true, |node| self.to_post(node, path)?.send_json(body))
    }

    /// Posts a request that changes something. Tries the next node only if the previous one has definitely
    /// not carried out the request.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn write<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, ClientError> {
        self.write_with(path, &[], body)
    }

    /// Does the same as [`HttpClient::write`], with these headers.
    pub(crate) fn write_with<T: DeserializeOwned>(
        &self,
        path: &str,
        headers: &[(&str, String)],
        body: &impl Serialize,
    ) -> Result<T, ClientError> {
        self.call(false, |node| {
            let request = self.to_post(node, path)?;
            let add =
                |request: RequestBuilder<_>, (name, value): &(&str, String)| request.header(*name, value);
            headers.iter().fold(request, add).send_json(body)
        })
    }

    /// Opens an answer that is too large for the memory, or that does not end on its own, such as a stream of
    /// events.
    pub(crate) fn open(&self, path: &str) -> Result<(String, ureq::Body), ClientError> {
        let (mut tried, mut unavailable) = (Vec::new(), None);
        for node in &self.nodes {
            let request = self.to_get(node, path).and_then(|request| {
                let config = request.config().timeout_global(None);
                config.timeout_recv_response(Some(LONG_ANSWER_TIMEOUT)).build().call()
            });
            match request {
                Ok(answer) if answer.status() == 200 => return Ok((node.clone(), answer.into_body())),
                Ok(answer) => match read_answer(answer) {
                    Answer::Refused(message) => {
                        return Err(ClientError::Refused { node: node.clone(), message });
                    }
                    Answer::Unavailable(message) | Answer::Unknown(message) => {
                        unavailable = Some(ClientError::Unavailable { node: node.clone(), message });
                    }
                    Answer::Done(_) | Answer::NotReceived(_) => {}
                },
                Err(error) => tried.push(format!("{node}: {}", describe(&error))),
            }
        }
        Err(unavailable.unwrap_or(ClientError::NoResponse { tried }))
    }

    fn call<T: DeserializeOwned>(
        &self,
        is_harmless: bool,
        send: impl Fn(&str) -> Result<ureq::http::Response<ureq::Body>, ureq::Error>,
    ) -> Result<T, ClientError> {
        let (mut tried, mut unavailable) = (Vec::new(), None);
        for address in &self.nodes {
            let node = address.clone();
            let answer = match send(address) {
                Ok(answer) => read_answer(answer),
                Err(error) if is_harmless || never_sent(&error) => Answer::NotReceived(describe(&error)),
                Err(error) => Answer::Unknown(describe(&error)),
            };
            match answer {
                Answer::Done(answer) => {
                    let parsed = serde_json::from_value(answer);
                    let message = |error| format!("cannot read the answer: {error}");
                    return parsed.map_err(|error| ClientError::Unknown { node, message: message(error) });
                }
                Answer::Refused(message) => return Err(ClientError::Refused { node, message }),
                Answer::Unknown(message) if !is_harmless => {
                    return Err(ClientError::Unknown { node, message });
                }
                Answer::Unavailable(message) | Answer::Unknown(message) => {
                    unavailable = Some(ClientError::Unavailable { node, message });
                }
                Answer::NotReceived(error) => tried.push(format!("{address}: {error}")),
            }
        }
        Err(unavailable.unwrap_or(ClientError::NoResponse { tried }))
    }
}

/// Returns an address without `http://`.
pub(crate) fn host_of(address: &str) -> String {
    address.trim().trim_start_matches("http://").trim_end_matches('/').to_owned()
}

/// Returns the URL of a route. If the address begins with `https://`, the client needs certificates, because
/// it must not send anything without encryption.
pub(crate) fn url(address: &str, has_certificates: bool, path: &str) -> Result<String, String> {
    match address.strip_prefix("https://").unwrap_or(address) {
        host if has_certificates => Ok(format!("https://{host}{path}")),
        host if host == address => Ok(format!("http://{host}{path}")),
        _ => Err("an address with https needs the certificates of the cluster".to_owned()),
    }
}

/// Returns the value of the header `authorization` for a token.
pub(crate) fn bearer(token: &str) -> HeaderValue {
    let value = HeaderValue::from_str(&format!("Bearer {}", token.trim()));
    // No token contains such characters, so the nodes reject it anyway.
    let mut value = value.unwrap_or_else(|_| HeaderValue::from_static("Bearer not-a-token"));
    // Debug output must not contain the token.
    value.set_sensitive(true);
    value
}

fn read_answer(mut answer: ureq::http::Response<ureq::Body>) -> Answer {
    let status = answer.status().as_u16();
    let text = match answer.body_mut().with_config().limit(u64::MAX).read_to_string() {
        Ok(text) => text,
        Err(error) => return Answer::Unknown(error.to_string()),
    };
    let body = serde_json::from_str(&text).unwrap_or(Value::Null);
    if (200..300).contains(&status) {
        return Answer::Done(body);
    }
    // Release 9cbe1214 reports these two kinds as not done.
    let may_be_done = matches!(body["done"].as_str(), Some("maybe" | "yes"))
        || matches!(body["error"].as_str(), Some("forgotten" | "session_expired"));
    if may_be_done && let Some(message) = body["message"].as_str() {
        return Answer::Unknown(message.to_owned());
    }
    match (status, body["message"].as_str()) {
        // The node has no leader or is overloaded. Another node may be able to carry out the request.
        (429 | 503, Some(message)) => Answer::Unavailable(message.to_owned()),
        (504, Some(message)) => Answer::Unknown(message.to_owned()),
        (_, Some(message)) => Answer::Refused(message.to_owned()),
        (404, None) => Answer::Refused(format!("its program has no route for this request (HTTP {status})")),
        (400..500, None) => Answer::Refused(format!("{} (HTTP {status})", text.trim())),
        // This answer does not come from a node. A proxy can return it after it has forwarded the request.
        (_, None) => Answer::Unknown(format!("HTTP {status}")),
    }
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

//! A client whose caller has a login. The cluster gives it no session, so its sessions exist only here: the
//! id and the sequence number of a write become its idempotency key.

use std::{
    fmt,
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{Request, StatusCode, header::HeaderValue};
use raft_actor::{ClientConfig, ReadError, runtime::BoxFuture, sessions::SessionId};
use raft_actor_protocol::internal::{LOGIN_PATH, LoginAccepted};

use super::{Failure, RemoteNode, failure_in, first_response, is_success};
use crate::{
    headers::{bearer, new_key},
    requests::JSON,
};

type Fetch = dyn Fn() -> BoxFuture<'static, Result<String, String>> + Send + Sync;

/// The application's function that returns the current token.
// The released `ConnectOptions` is unwind safe.
pub(super) struct TokenSource(AssertUnwindSafe<Arc<Fetch>>);

impl TokenSource {
    pub(super) fn new(fetch: Arc<Fetch>) -> TokenSource {
        TokenSource(AssertUnwindSafe(fetch))
    }
}

impl Clone for TokenSource {
    fn clone(&self) -> TokenSource {
        TokenSource::new(Arc::clone(&self.0))
    }
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSource")
    }
}

pub(super) struct Login {
    source: TokenSource,
    first_key: u128,
    sessions: AtomicU64,
}

impl Login {
    pub(super) fn new(source: TokenSource) -> Login {
        Login { source, first_key: new_key(), sessions: AtomicU64::new(1) }
    }

    pub(super) async fn token(&self) -> Result<HeaderValue, Failure> {
        match (self.source.0.0)().await {
            // A file is empty for a moment while its token is refreshed.
            Ok(token) if token.trim().is_empty() => {
                Err(Failure::NotSent("the token of the login is empty".to_owned()))
            }
            Ok(token) => Ok(bearer(&token)),
            Err(cause) => Err(Failure::NotSent(format!("cannot get the token of the login: {cause}"))),
        }
    }

    pub(super) fn open_session(&self) -> SessionId {
        SessionId(self.sessions.fetch_add(1, Ordering::Relaxed))
    }

    pub(super) fn key(&self, session: SessionId, sequence: u64) -> u128 {
        self.first_key.wrapping_add(u128::from(session.0) << 64 | u128::from(sequence))
    }
}

/// Checks the login, if there is one. Later requests must reach the same cluster, and retry only while it
/// knows their keys.
pub(super) async fn check(nodes: &[RemoteNode], config: &mut ClientConfig) -> Result<(), ReadError> {
    let Some(first) = nodes.first().filter(|node| node.shared.login.is_some()) else { return Ok(()) };
    let accepted = first_response(nodes, config, accepted_by).await?;
    first.shared.cluster.get_or_init(|| accepted.cluster_id);
    config.deadline = config.deadline.min(accepted.retry_period());
    Ok(())
}

async fn accepted_by(node: &RemoteNode) -> Result<LoginAccepted, ReadError> {
    let response = node.request(Request::builder(), LOGIN_PATH, node.headers(), Bytes::new()).await;
    let response = response.map_err(|failure| node.read_error(failure))?;
    let (status, is_success) = (response.status(), is_success(&response, JSON));
    let body = response.into_body().collect().await.map_err(|_| ReadError::TimedOut)?.to_bytes();
    match serde_json::from_slice(&body) {
        Ok(accepted) if is_success => Ok(accepted),
        _ if status == StatusCode::NOT_FOUND => {
            Err(ReadError::Rejected { reason: format!("the program at {} has no login", node.address) })
        }
        _ => Err(match failure_in(LOGIN_PATH, status, &body) {
            // The message says why the login can't decide.
            Failure::Answer(error) if status.is_server_error() => {
                ReadError::Unreachable { reason: error.message }
            }
            failure => node.read_error(failure),
        }),
    }
}

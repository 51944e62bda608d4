//! The session of a request.

use std::{
    future::{Ready, ready},
    sync::atomic::{AtomicU64, Ordering},
};

use actix_web::{FromRequest, HttpRequest, dev::Payload, http::header::HeaderMap};
use raft_actor::internal::ProblemKind;
use raft_actor_client::{ApiError, error::ErrorKind, requests::IDEMPOTENCY_KEY_HEADER};
use raft_net_http::{
    api::{SessionHeaders, ShardHeader},
    internal::content_hash,
};
use serde::Serialize;

use crate::{
    error::Error,
    first_write::{FirstWrites, InFlight},
    malformed_header,
    server_parts::ServerParts,
};

/// A `Session` is `Copy`, so it can't own the record of its write.
static WRITES: FirstWrites = FirstWrites::new();
static REQUESTS: AtomicU64 = AtomicU64::new(0);

/// The session and the sequence number in the headers of a request, for
/// [`Service::write_in`](crate::Service::write_in) and
/// [`ShardedService::write_in`](crate::ShardedService::write_in). It is an extractor for actix-web and axum.
///
/// The headers are optional. If they are malformed, the request fails before the handler runs.
///
/// A session has no owner, so use it only for callers that you trust. The callers of a
/// [`Login`](crate::Login) use an [`IdempotencyKey`](crate::IdempotencyKey) instead.
///
/// ```
/// # type Counter = raft_service::Interface<u64, u64>;
/// use raft_service::{Error, Service, Session};
///
/// async fn increment(raft: Service<Counter>, session: Session) -> Result<String, Error> {
///     Ok(raft.write_in(session, 1).await?.to_string())
/// }
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct Session {
    pub(crate) headers: SessionHeaders,
    pub(crate) shard: ShardHeader,
    /// The number of the request in this process.
    request: u64,
    has_key: bool,
}

impl Session {
    pub(crate) fn read(headers: &HeaderMap) -> Result<Session, ApiError> {
        let invalid = |reason: String| ApiError::new(ErrorKind::Invalid, reason);
        Ok(Session {
            headers: SessionHeaders::read(headers).map_err(invalid)?,
            shard: ShardHeader::read(headers).map_err(invalid)?,
            request: REQUESTS.fetch_add(1, Ordering::Relaxed),
            has_key: headers.keys().any(|name| name == IDEMPOTENCY_KEY_HEADER),
        })
    }

    /// Checks a write before it is submitted.
    pub(crate) fn begin(
        self,
        server: &ServerParts,
        command: &impl Serialize,
    ) -> Result<Option<InFlight<'static>>, Error> {
        self.warn(server);
        if !self.headers.is_in_session() {
            return Ok(malformed_header::check().map(|()| None)?);
        }
        // With its own encoding, a command need not be serializable.
        content_hash(command)
            .ok()
            .map(|hash| WRITES.begin(self.request, hash, true, &server.endpoint))
            .transpose()
    }

    fn warn(self, server: &ServerParts) {
        if self.headers.is_in_session() && !server.public.is_empty() {
            let message = "The program has public routes, and writes in the sessions of its callers. A \
                           session has no owner, so one user can get the outputs of another. Use \
                           `write_once` there.";
            server.endpoint.warn(ProblemKind::SessionsAreShared, message);
        } else if self.has_key && !self.headers.is_in_session() {
            let message = "A request has the header Idempotency-Key, but `write_in` does not use it here, \
                           so a retry is applied again. Call `write_once`.";
            server.endpoint.warn(ProblemKind::KeyIsIgnored, message);
        }
    }
}

impl FromRequest for Session {
    type Error = Error;
    type Future = Ready<Result<Session, Error>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let session = Session::read(request.headers());
        ready(session.inspect_err(|error| malformed_header::note(request, error)).map_err(Error::from))
    }
}

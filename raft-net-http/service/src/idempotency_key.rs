//! The idempotency key of a request.

use std::future::{Ready, ready};

use actix_web::{FromRequest, HttpRequest, dev::Payload};
use raft_actor::sessions::KeyedRequest;
use raft_actor_client::{ApiError, error::ErrorKind};
use raft_net_http::api::{KeyHeader, fingerprint};
use serde::Serialize;

use crate::error::Error;

/// The header `Idempotency-Key` of a request, for [`Service::write_once`](crate::Service::write_once) and
/// [`ShardedService::write_once`](crate::ShardedService::write_once). It is an extractor for actix-web and
/// axum.
///
/// If the header is missing or malformed, the request fails with status 400 before the handler runs. A key
/// has 1 to 255 printable ASCII characters, with or without quotes around them.
#[derive(Clone, Debug)]
pub struct IdempotencyKey {
    header: KeyHeader,
    /// Identifies the method, the path and the query: the part of their fingerprint that all builds share.
    route: u32,
    content: Option<u64>,
}

impl IdempotencyKey {
    pub(crate) fn new(header: Option<KeyHeader>, route: [&str; 3]) -> Result<IdempotencyKey, Error> {
        let missing =
            "the request needs the header Idempotency-Key; send a new UUID, and repeat it in a retry";
        let header = header.ok_or_else(|| ApiError::new(ErrorKind::Invalid, missing))?;
        Ok(IdempotencyKey { header, route: fingerprint(&route)? as u32, content: None })
    }

    /// Returns the key, without quotes.
    pub fn as_str(&self) -> &str {
        self.header.as_str()
    }

    /// Recognizes a retry by `content`, such as the body, and not by the command. Use this if your handler
    /// puts a date, a salt or a random id into the command.
    ///
    /// # Errors
    ///
    /// `content` can't be serialized.
    pub fn for_content(self, content: &impl Serialize) -> Result<IdempotencyKey, Error> {
        Ok(IdempotencyKey { content: Some(fingerprint(content)?), ..self })
    }

    pub(crate) fn request(self, user: &[u8], command: &impl Serialize) -> Result<KeyedRequest, Error> {
        let content = self.content.map_or_else(|| fingerprint(command), Ok)?;
        Ok(self.header.request(Some(user), content ^ u64::from(self.route)))
    }
}

impl FromRequest for IdempotencyKey {
    type Error = Error;
    type Future = Ready<Result<IdempotencyKey, Error>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let route = [request.method().as_str(), request.path(), request.query_string()];
        ready(
            KeyHeader::of(request).map_err(Error::from).and_then(|header| IdempotencyKey::new(header, route)),
        )
    }
}

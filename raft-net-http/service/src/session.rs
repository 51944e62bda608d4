//! The session of a request.

use std::future::{Ready, ready};

use actix_web::{FromRequest, HttpRequest, dev::Payload, http::header::HeaderMap};
use raft_actor_client::error::ErrorKind;
use raft_net_http::api::{SessionHeaders, ShardHeader};

use crate::error::Error;

/// The session and the sequence number in the headers of a request, for
/// [`Service::write_in`](crate::Service::write_in) and
/// [`ShardedService::write_in`](crate::ShardedService::write_in). It is an extractor for actix-web and axum.
///
/// The headers are optional. If they are malformed, the request fails before the handler runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Session(pub(crate) SessionHeaders, pub(crate) ShardHeader);

impl Session {
    pub(crate) fn read(headers: &HeaderMap) -> Result<Session, Error> {
        let invalid = |reason: String| Error::new(ErrorKind::Invalid, reason);
        Ok(Session(
            SessionHeaders::read(headers).map_err(invalid)?,
            ShardHeader::read(headers).map_err(invalid)?,
        ))
    }
}

impl FromRequest for Session {
    type Error = Error;
    type Future = Ready<Result<Session, Error>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(Session::read(request.headers()))
    }
}

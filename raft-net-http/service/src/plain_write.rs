//! Protects each plain `write` of a handler with the idempotency key of its request.
//!
//! The writes of a request are numbered, and each number has a key of its own. A retry must submit the same
//! command under each number. An equal body proves nothing, because a retry can take another branch.

use std::sync::{Arc, atomic::Ordering};

use raft_actor::internal::KeyedRequest;
use raft_actor_client::{
    Reason,
    error::{Done, ErrorKind},
};
use raft_net_http::internal::{KeyHeader, KeyOwner, Refusal, RequestKey, fingerprint};

use crate::{error::Error, session::Session};

const NO_OWNER: &str = "this route is open to everyone, so its idempotency keys have no owner; send no \
                        Idempotency-Key, or let the handler call `write_once` with its user";

/// The key of the request that this task serves.
pub(crate) struct PlainWrite(pub(crate) Arc<RequestKey>);

impl PlainWrite {
    /// Returns `None` without a key, or if the session or the handler protects the write.
    pub(crate) fn of(session: Session) -> Option<PlainWrite> {
        let key: Arc<RequestKey> = RequestKey::current()?;
        let is_protected: bool = session.headers.is_in_session() || key.is_extracted.load(Ordering::Relaxed);
        (!is_protected).then_some(PlainWrite(key))
    }

    pub(crate) fn request(&self, number: u64, content: u64) -> Result<KeyedRequest, Error> {
        let RequestKey { values, method, uri, owner, .. } = &*self.0;
        let user: Option<&[u8]> = match owner {
            KeyOwner::User(id) => Some(id),
            KeyOwner::Trusted => None,
            KeyOwner::Nobody => return Err(Error::new(ErrorKind::Invalid, NO_OWNER)),
        };
        let header = KeyHeader::read(values.iter().flatten().map(|it| it.as_bytes()))?;
        let route = fingerprint(&[method.as_str(), uri.path(), uri.query().unwrap_or_default()])? as u32;
        let fingerprint: u64 = content ^ (u64::from(route) << 32 | u64::from(route));
        Ok(header.ok_or_else(KeyHeader::missing)?.numbered(number).request(user, fingerprint))
    }
}

/// A command that the application has failed on keeps its key, as one with a lost output does.
pub(crate) fn has_used_key(Refusal { error, .. }: &Refusal) -> bool {
    error.done == Done::Yes || error.reason == Some(Reason::ApplicationFailed)
}

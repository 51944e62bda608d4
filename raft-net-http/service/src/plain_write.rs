//! Protects each plain `write` of a handler with the idempotency key of its request.
//!
//! The writes of a request are numbered, and each number has a key of its own. A retry must submit the same
//! command under each number. An equal body proves nothing, because a retry can take another branch.

use raft_actor::internal::KeyedRequest;
use raft_actor_client::{
    Reason,
    error::{Done, ErrorKind},
};
use raft_net_http::internal::{KeyHeader, KeyOwner, Refusal, RequestKey, fingerprint};

use crate::error::Error;

const NO_OWNER: &str = "this route is open to everyone, so its idempotency keys have no owner; send no \
                        Idempotency-Key, or let the handler call `write_once` with its user";

/// `write_once` takes the number that is next when the handler extracts the key, so later writes add this.
const AFTER_EXTRACTION: u64 = 1 << 63;

/// Identifies the plain write with this number. `content` is the fingerprint of its command.
pub(crate) fn keyed_request(key: &RequestKey, number: u64, content: u64) -> Result<KeyedRequest, Error> {
    let RequestKey { values, method, uri, owner, extracted_after, .. } = key;
    let user: Option<&[u8]> = match owner {
        KeyOwner::User(id) => Some(id),
        KeyOwner::Trusted => None,
        KeyOwner::Nobody => return Err(Error::new(ErrorKind::Invalid, NO_OWNER)),
    };
    let header = KeyHeader::read(values.iter().flatten().map(|it| it.as_bytes()))?;
    let route = fingerprint(&[method.as_str(), uri.path(), uri.query().unwrap_or_default()])? as u32;
    let fingerprint: u64 = content ^ (u64::from(route) << 32 | u64::from(route));
    let number: u64 = number + extracted_after.get().map_or(0, |_| AFTER_EXTRACTION);
    Ok(header.ok_or_else(KeyHeader::missing)?.numbered(number).request(user, fingerprint))
}

/// A command that the application has failed on keeps its key, as one with a lost output does.
pub(crate) fn has_used_key(Refusal { error, .. }: &Refusal) -> bool {
    error.done == Done::Yes || error.reason == Some(Reason::ApplicationFailed)
}

//! The header `Idempotency-Key`, as the IETF draft describes it.

use actix_web::HttpRequest;
use raft_actor::{
    BatchStateMachine, Node, Sessions, Sharded, ShardedNode, WriteError,
    internal::{KeyRefusal, KeyedRequest, Rejection, request_fingerprint, request_hash},
};
use raft_actor_protocol::{ApiError, error::ErrorKind, requests::IDEMPOTENCY_KEY_HEADER};
use serde::Serialize;
use sha2::{Digest, Sha256};

use super::{checked, invalid};
use crate::{auth::logged_in::LoggedIn, common::failure::Refusal};

const KEY_CHARS_MAX: usize = 255;

/// A valid key. This type and the functions of its module are public only for `raft-service`.
#[derive(Clone, Debug)]
pub struct KeyHeader(String);

impl KeyHeader {
    /// Reads the values of the header. The draft puts the key in quotes, and most clients don't.
    pub fn read<'a>(mut values: impl Iterator<Item = &'a [u8]>) -> Result<Option<KeyHeader>, ApiError> {
        let Some(value) = values.next().map(<[u8]>::trim_ascii) else { return Ok(None) };
        if values.next().is_some() {
            return Err(invalid("the request has the header Idempotency-Key twice; send one"));
        }
        let key = match without_repetitions(value) {
            [b'"', quoted @ .., b'"'] => unescape(quoted),
            [b'"', ..] => None,
            plain => Some(plain.to_vec()),
        };
        let is_valid = |key: &Vec<u8>| {
            (1..=KEY_CHARS_MAX).contains(&key.len()) && key.iter().all(|byte| (b' '..=b'~').contains(byte))
        };
        match key.filter(is_valid).and_then(|key| String::from_utf8(key).ok()) {
            Some(key) => Ok(Some(KeyHeader(key))),
            None => Err(invalid(format!(
                "the header Idempotency-Key needs 1 to {KEY_CHARS_MAX} printable ASCII characters, such as a \
                 UUID, with or without quotes around them"
            ))),
        }
    }

    /// Reads the header of a request.
    pub fn of(request: &HttpRequest) -> Result<Option<KeyHeader>, ApiError> {
        // `get_all` would parse and allocate the name for each write.
        let values = request.headers().iter().filter(|(name, _)| *name == IDEMPOTENCY_KEY_HEADER);
        KeyHeader::read(values.map(|(_, value)| value.as_bytes()))
    }

    /// Returns the key without quotes.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Stored keys contain these hashes, so they must never change. Trusted callers have no user.
    pub fn request(&self, user: Option<&[u8]>, fingerprint: u64) -> KeyedRequest {
        let scope = user.map(Sha256::digest).unwrap_or_default();
        let key = Sha256::new().chain_update(scope).chain_update(&self.0).finalize();
        KeyedRequest { key: prefix(&key), user: user.map(|_| prefix(&scope)), fingerprint }
    }

    /// Returns the key of the write with this number in one request. No client can send it, unless the number
    /// is 0.
    pub fn numbered(&self, number: u64) -> KeyHeader {
        if number == 0 { self.clone() } else { KeyHeader(format!("{}\0{number}", self.0)) }
    }

    /// Returns the error for a request that needs a key.
    pub fn missing() -> ApiError {
        invalid("the request needs the header Idempotency-Key; send a new UUID, and repeat it in a retry")
    }

    /// Identifies the request of a caller with a login. A retry has the same bytes or the same content.
    pub(super) fn for_caller(&self, caller: &LoggedIn, body: &[u8], content: u64) -> KeyedRequest {
        let bytes = u32::from_be_bytes(prefix(&Sha256::digest(body)));
        self.request(Some(&caller.id), u64::from(bytes) << 32 | u64::from(content as u32))
    }

    /// Identifies a request by its bytes. The lower 48 bits are those of release 0.1.4.
    pub(super) fn for_body(&self, body: &[u8]) -> KeyedRequest {
        let hash = u64::from_be_bytes(prefix(&Sha256::digest(body)));
        self.request(None, hash.rotate_right(16))
    }
}

/// `fetch` joins the values of a header that a retry appends again. The shortest part counts, so a key that
/// has a comma itself gives the same result in each attempt.
fn without_repetitions(value: &[u8]) -> &[u8] {
    // Quotes and their escapes can double a key.
    let mut ends = (1..value.len().min(2 * KEY_CHARS_MAX + 3)).filter(|end| value[*end..].starts_with(b", "));
    let is_period =
        |end: &usize| (value.len() + 2).is_multiple_of(end + 2) && value.starts_with(&value[end + 2..]);
    ends.find(is_period).map_or(value, |end| &value[..end])
}

fn prefix<const N: usize>(hash: &[u8]) -> [u8; N] {
    *hash.first_chunk().expect("SHA-256 has 32 bytes")
}

/// Reads the inside of a string of RFC 9651.
fn unescape(quoted: &[u8]) -> Option<Vec<u8>> {
    let (mut bytes, mut key) = (quoted.iter().copied(), Vec::new());
    while let Some(byte) = bytes.next() {
        key.push(match byte {
            b'\\' => bytes.next().filter(|it| b"\"\\".contains(it))?,
            b'"' => return None,
            byte => byte,
        });
    }
    Some(key)
}

/// Identifies the content of a request in every release.
pub fn fingerprint(request: &impl Serialize) -> Result<u64, ApiError> {
    request_fingerprint(request).map_err(|error| invalid(format!("cannot serialize the request: {error}")))
}

/// Makes a half of a fingerprint differ between the users of one key. Stored keys contain the result.
pub fn for_user(half: u32, user: &[u8]) -> u32 {
    u32::from_be_bytes(prefix(&Sha256::new_with_prefix(half.to_be_bytes()).chain_update(user).finalize()))
}

/// Does the same within one process, and also covers empty fields.
pub fn content_hash(request: &impl Serialize) -> Result<u64, ApiError> {
    request_hash(request).map_err(|error| invalid(format!("cannot serialize the request: {error}")))
}

/// Submits a command unless its key is known, and returns the first output.
pub async fn submit_keyed<S: BatchStateMachine>(
    node: &Node<Sessions<S>>,
    request: KeyedRequest,
    command: S::Command,
) -> Result<S::Output, Refusal> {
    output_of(node.write_keyed(request, checked::<S>(command)?).await)
}

/// Does the same on a sharded node.
pub async fn submit_keyed_to_shard<S: Sharded>(
    node: &ShardedNode<S>,
    request: KeyedRequest,
    command: S::Command,
) -> Result<S::Output, Refusal> {
    output_of(node.write_keyed(request, checked::<S>(command)?).await)
}

fn output_of<O>(result: Result<Result<O, KeyRefusal>, WriteError>) -> Result<O, Refusal> {
    let output = result.map_err(|error| match error.rejection() {
        // An earlier attempt may have been applied while that node was down, so the client must keep trying.
        Rejection::Undecodable | Rejection::Unconfirmed => {
            ApiError { error: ErrorKind::Unavailable, ..error.into() }
        }
        _ => error.into(),
    })?;
    output.map_err(|KeyRefusal { error, wait }| Refusal { wait, ..ApiError::from(error).into() })
}

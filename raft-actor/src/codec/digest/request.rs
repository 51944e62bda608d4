//! The hashes of a request. These functions are public only for `raft-net-http`.

use serde::{Serialize, de::value::Error};

use super::hasher::hash_of_request;

/// Returns a hash of all fields.
///
/// # Errors
///
/// The value can't be serialized.
pub fn request_hash<T: Serialize + ?Sized>(value: &T) -> Result<u64, Error> {
    hash_of_request(value, false)
}

/// Returns the hash that tells a retry from another request with the same idempotency key. It ignores empty
/// fields, because a release can add one. Stored keys contain it, so it must never change.
///
/// # Errors
///
/// The value can't be serialized.
pub fn request_fingerprint<T: Serialize + ?Sized>(value: &T) -> Result<u64, Error> {
    hash_of_request(value, true)
}

//! The fingerprint of a request, which tells a retry from another request with the same idempotency key.
//!
//! A release can add a field with an empty default, and must still recognize a retry. But within one build,
//! an empty field can be all that tells two requests apart. So a fingerprint has three parts:
//!
//! | Bits | Content |
//! |---|---|
//! | 48 to 63 | The build |
//! | 32 to 47 | A hash of all fields, which counts only if the builds are equal |
//! | 0 to 31 | A hash without the empty fields |

use serde::{Serialize, de::value::Error};

use super::{executable::executable_id, hasher::hash_of_request};

/// Returns the fingerprint of a request. This is public only for `raft-service`.
///
/// # Errors
///
/// The value can't be serialized.
pub fn request_fingerprint<T: Serialize + ?Sized>(value: &T) -> Result<u64, Error> {
    let (exact, lasting) = (hash_of_request(value, false)?, hash_of_request(value, true)?);
    Ok((executable_id() << 48) | (exact & 0xffff_0000_0000) | (lasting & 0xffff_ffff))
}

/// Compares two big-endian fingerprints. Every replica applies this rule, so it must never change.
pub(crate) fn is_same_request(one: [u8; 8], other: [u8; 8]) -> bool {
    if one[..2] == other[..2] { one == other } else { one[4..] == other[4..] }
}

//! Decodes stored values whose checksum is correct, but which have no version number of their own.

use serde::{Deserialize, de::DeserializeOwned};

use crate::model::error::postcard_error::PostcardError;

/// Decodes the value at the start of `bytes`, and returns the bytes that follow.
#[inline]
pub(crate) fn take<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, &'a [u8]), PostcardError> {
    Ok(postcard::take_from_bytes(bytes)?)
}

/// Decodes a value that takes all of `bytes`. `from_bytes` would ignore the fields that a later format
/// appends.
pub(crate) fn decode_exact<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes_exact(bytes).ok()
}

/// Like [`decode_exact`], with an error that names the value.
pub(crate) fn decode_stored<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T, String> {
    decode_exact(bytes).ok_or_else(|| unknown_format(what))
}

pub(crate) fn unknown_format(what: &str) -> String {
    format!("cannot decode {what}: it has an unknown format; start the program version that wrote it")
}

//! Decodes stored values whose checksum is correct, but which have no version number of their own.

use serde::de::DeserializeOwned;

/// Decodes a value that takes all of `bytes`. Postcard alone ignores the fields that a later format appends.
pub(crate) fn decode_exact<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Some(value),
        _ => None,
    }
}

/// Like [`decode_exact`], with an error that names the value.
pub(crate) fn decode_stored<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T, String> {
    decode_exact(bytes).ok_or_else(|| unknown_format(what))
}

pub(crate) fn unknown_format(what: &str) -> String {
    format!("cannot decode {what}: it has an unknown format; start the program version that wrote it")
}

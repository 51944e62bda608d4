//! In JSON Schema, `2.0` is an integer. serde refuses it.

use actix_web::web::Bytes;

/// With this application data, the routes accept such integers, as an OpenAPI document promises. This type is
/// public only for `raft-service`.
#[derive(Debug)]
pub struct WholeFloats;

/// Returns the JSON with spaces in place of each fraction that is zero, if it has any.
pub(super) fn as_integers(json: &[u8]) -> Option<Bytes> {
    let (mut changed, mut is_text, mut index) = (json.to_vec(), false, 0);
    while let Some(byte) = json.get(index) {
        match byte {
            b'\\' => index += 1,
            b'"' => is_text = !is_text,
            b'.' if !is_text && json[..index].last().is_some_and(u8::is_ascii_digit) => {
                let end = index + 1 + json[index + 1..].iter().take_while(|it| **it == b'0').count();
                if end > index + 1 && !matches!(json.get(end), Some(b'1'..=b'9' | b'e' | b'E')) {
                    changed[index..end].fill(b' ');
                }
            }
            _ => {}
        }
        index += 1;
    }
    (changed != json).then(|| changed.into())
}

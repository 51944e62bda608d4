//! Rewrites other spellings of a request to the usual one, before any middleware of the application sees it.
//!
//! The handlers must not accept other spellings themselves. Earlier releases refused them, so a program's
//! middleware may pass them on unchecked.

use actix_web::{
    HttpMessage,
    dev::{Payload, ServiceRequest},
    http::header::{CONTENT_TYPE, HeaderValue},
    web::{Bytes, BytesMut},
};
use futures_util::TryStreamExt;
use raft_actor_protocol::{
    internal::batch::{MESSAGE_PACK_BATCH, POSTCARD_BATCH},
    requests::{JSON, MESSAGE_PACK, POSTCARD},
};

use crate::common::media::{BYTE_ORDER_MARK, JSON_LINES};

const PREFIX: &str = "/raft/v1/";

/// Each media type with its usual name. The letter case does not matter.
const MEDIA_TYPES: [(&str, &str); 8] = [
    (JSON, JSON),
    (MESSAGE_PACK, MESSAGE_PACK),
    (MESSAGE_PACK_BATCH, MESSAGE_PACK_BATCH),
    (POSTCARD, POSTCARD),
    (POSTCARD_BATCH, POSTCARD_BATCH),
    (JSON_LINES, JSON_LINES),
    ("application/jsonl", JSON_LINES),
    ("application/octet-stream", "application/octet-stream"),
];

pub(super) fn rewrite(mut request: ServiceRequest) -> ServiceRequest {
    if !request.path().starts_with(PREFIX) {
        return request;
    }
    let given = request.content_type();
    let Some((_, usual)) = MEDIA_TYPES.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(given)) else {
        return request;
    };
    if given != usual {
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(usual));
    }
    if [JSON, JSON_LINES].contains(&usual) {
        let mut expected = BYTE_ORDER_MARK;
        let pieces = request.take_payload().map_ok(move |piece| blank_mark(piece, &mut expected));
        request.set_payload(Payload::Stream { payload: Box::pin(pieces) });
    }
    request
}

/// Replaces a byte order mark with spaces, which keeps the length. `expected` is its outstanding part.
fn blank_mark(piece: Bytes, expected: &mut &[u8]) -> Bytes {
    if expected.is_empty() || piece.is_empty() {
        return piece;
    }
    if *expected == BYTE_ORDER_MARK && piece[0] != expected[0] {
        *expected = &[];
        return piece;
    }
    let mut piece = BytesMut::from(piece);
    for (byte, mark) in piece.iter_mut().zip(*expected) {
        // After a part of the mark, the body must stay invalid.
        *byte = if byte == mark { b' ' } else { 0xff };
    }
    *expected = &expected[piece.len().min(expected.len())..];
    piece.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_mark_at_the_start_becomes_spaces_however_the_body_is_split() {
        let cases: [(&[u8], &[u8]); 4] = [
            (b"\xef\xbb\xbf{}", b"   {}"),
            (b"\xef\xbb{}", b"  \xff}"),
            (b"\"\xef\xbb\xbf\"", b"\"\xef\xbb\xbf\""),
            (b"\xef\xbb\xbf\xef\xbb\xbf1", b"   \xef\xbb\xbf1"),
        ];
        for (body, result) in cases {
            for size in 1..=body.len() {
                let mut expected = BYTE_ORDER_MARK;
                let pieces =
                    body.chunks(size).map(|it| blank_mark(Bytes::copy_from_slice(it), &mut expected));
                assert_eq!(pieces.flatten().collect::<Vec<u8>>(), result);
            }
        }
    }
}

//! Names the form of a body that no route reads. The decoder would only complain about its first byte.

use std::fmt;

use actix_web::{HttpRequest, http::header::CONTENT_ENCODING};

use super::{Failure, invalid};
use crate::common::media::BYTE_ORDER_MARK;

pub(super) fn unreadable(cause: &dyn fmt::Display) -> Failure {
    invalid(format!("cannot read the request: {cause}")).into()
}

/// Fails if the form explains why the body can't be decoded. Call this only after the decoder has failed.
pub(super) fn check(request: &HttpRequest, is_json: bool, body: &[u8]) -> Result<(), Failure> {
    check_body(request.headers().get(CONTENT_ENCODING).map(|it| it.as_bytes()), is_json, body)
}

pub(super) fn check_body(encoding: Option<&[u8]>, is_json: bool, body: &[u8]) -> Result<(), Failure> {
    let text = str::from_utf8(body);
    // With a feature of actix-web, the server has decompressed the body, and kept the header.
    let is_plain = is_json && text.is_ok_and(|text| text.starts_with(|it: char| "{[\" \t\r\n".contains(it)));
    let encoding = encoding.filter(|it| !is_plain && !it.is_empty() && !it.eq_ignore_ascii_case(b"identity"));
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|it| it.is_ascii_graphic() && !b"{[\"".contains(&it))
    };
    let form = match (body, encoding) {
        (_, Some(name)) => {
            &format!("has the Content-Encoding {:.40?}; send it uncompressed", String::from_utf8_lossy(name))
        }
        ([0x1f, 0x8b, ..], _) => "is compressed with gzip; send it uncompressed",
        _ if !is_json => return Ok(()),
        ([], _) => "is empty; send JSON",
        ([0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, ..] | [_, 0, ..], _) => {
            "is in UTF-16 or UTF-32; send UTF-8"
        }
        _ if body.starts_with(BYTE_ORDER_MARK) => "begins with a byte order mark; send UTF-8 without one",
        _ if text.is_err() => "is not valid UTF-8; convert it from its charset, such as ISO-8859-1",
        ([b'-', b'-', ..], _) => "is a multipart form; send JSON",
        ([b'<', ..], _) => "is XML or HTML; send JSON",
        ([b'\'', ..], _) => "is in single quotes, which the shell has kept; send JSON",
        ([b'%', ..], _) => "is URL-encoded; send JSON",
        _ if text.is_ok_and(|text| text.split_once('=').is_some_and(|(name, _)| is_name(name))) => {
            "is a URL-encoded form; send JSON"
        }
        _ => return Ok(()),
    };
    Err(unreadable(&format_args!("its body {form}")))
}

//! Decides whether a response is a success of the node. A proxy can respond with a redirect or a login page.

use raft_actor_protocol::{
    Outcome,
    error::{ApiError, ErrorKind},
    internal::{QUERY_PATH, WRITE_PATH},
    printable,
    requests::FROM_HEADER,
};
use serde::de::DeserializeOwned;
use serde_json::Value;
use ureq::{
    Body,
    http::{Response, header::LOCATION},
};

/// Why an attempt on one node has failed.
pub(super) enum Failure {
    /// The node has not received the request.
    NotSent(String),
    /// The node may have received the request, but its response is missing.
    NoResponse(String),
    /// The response is an error, or is incomplete.
    Error(ApiError),
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Failure {
        Failure::NoResponse(error.to_string())
    }
}

/// Returns the response if its status is a success.
pub(super) fn success(path: &str, mut response: Response<Body>) -> Result<Response<Body>, Failure> {
    let status: u16 = response.status().as_u16();
    match status {
        200..=299 => Ok(response),
        // Nodes never redirect. A proxy can do so before or after it has forwarded the request.
        300..=399 => {
            let target: Option<&str> = response.headers().get(LOCATION).and_then(|it| it.to_str().ok());
            // The query of a login page can contain secrets.
            let target: &str = target.and_then(|it| it.split('?').next()).unwrap_or("another address");
            Err(unexpected(&format!("HTTP {status} redirects to {target}")))
        }
        _ => Err(Failure::Error(Outcome::of(path, status, &read_body(&mut response)?).error)),
    }
}

/// Decodes the body of a success.
pub(super) fn json<T: DeserializeOwned>(path: &str, mut response: Response<Body>) -> Result<T, Failure> {
    let body: Vec<u8> = read_body(&mut response)?;
    // These routes can return any JSON, so only the header identifies a node.
    if [WRITE_PATH, QUERY_PATH].contains(&path) && !response.headers().contains_key(FROM_HEADER) {
        return Err(unexpected(&format!("it lacks the header {FROM_HEADER}")));
    }
    // An application's own route may return nothing, or a text such as `ok`.
    let is_broken_json: bool = response.body().mime_type() == Some("application/json") && !body.is_empty();
    let is_plain = || !path.starts_with("/raft/v1/") && !is_broken_json && !is_html(&response, &body);
    serde_json::from_slice(&body)
        .or_else(|error| if is_plain() { Ok(Value::Null) } else { Err(error) })
        .and_then(serde_json::from_value)
        .map_err(|error| unexpected(&format!("it is not the expected JSON: {error}")))
}

fn is_html(response: &Response<Body>, body: &[u8]) -> bool {
    let body: &[u8] = body.trim_ascii_start();
    let begins_with = |tag: &[u8]| body.get(..tag.len()).is_some_and(|it| it.eq_ignore_ascii_case(tag));
    let mime_type: String = response.body().mime_type().unwrap_or_default().to_ascii_lowercase();
    (mime_type.contains("html") && !body.is_empty())
        || begins_with(b"<!doctype html")
        || begins_with(b"<html")
}

pub(super) fn unexpected(cause: &str) -> Failure {
    Failure::NoResponse(format!(
        "cannot use the response ({}), so check the address and any proxy",
        printable(cause)
    ))
}

fn read_body(response: &mut Response<Body>) -> Result<Vec<u8>, Failure> {
    let body: Result<Vec<u8>, ureq::Error> = response.body_mut().with_config().limit(u64::MAX).read_to_vec();
    body.map_err(|error| Failure::Error(ApiError::new(ErrorKind::Unknown, describe(&error))))
}

pub(super) fn describe(error: &ureq::Error) -> String {
    match error {
        ureq::Error::Protocol(_) => {
            "the answer is not HTTP; if the nodes have certificates, you need one, too".to_owned()
        }
        #[cfg(feature = "tls")]
        ureq::Error::Io(error) if crate::tls_errors::is_plain_text(error) => {
            crate::tls_errors::NO_TLS.to_owned()
        }
        // The error can quote the names in the server's certificate.
        error => printable(&error.to_string()),
    }
}

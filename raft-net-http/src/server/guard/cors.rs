//! Lets the pages of the listed origins use the routes behind a login, and refuses all others.
//!
//! A browser adds its cookies to the requests of any page, so CORS headers alone would allow CSRF.

use actix_web::{
    HttpRequest, HttpResponse,
    http::{
        Method, Uri,
        header::{self, HOST, HeaderMap, HeaderValue, ORIGIN},
    },
};
use raft_actor_protocol::{ApiError, error::ErrorKind};

use super::origin::is_same_origin;

/// Returns an origin as browsers spell it. This function is public only for `raft-service`.
pub fn parse_origin(text: &str) -> Result<String, String> {
    let lower = text.to_ascii_lowercase();
    let origin = lower.strip_suffix('/').unwrap_or(&lower);
    let is_origin = |uri: Uri| {
        let port = uri.port_u16().map(|port| format!(":{port}")).unwrap_or_default();
        let (scheme, host) = uri.scheme_str().zip(uri.host()).unwrap_or_default();
        !host.is_empty() && !host.contains('*') && origin == format!("{scheme}://{host}{port}")
    };
    if !origin.parse().is_ok_and(is_origin) {
        return Err(format!(
            "{text:?} is not an origin; write one such as https://app.example.com, without a path or *"
        ));
    }
    let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
    Ok(origin.strip_suffix(default_port).unwrap_or(origin).to_owned())
}

pub(super) fn listed<'a>(origins: &[String], request: &'a HttpRequest) -> Option<&'a HeaderValue> {
    request.headers().get(ORIGIN).filter(|origin| origins.iter().any(|it| *origin == it))
}

/// Fails for a page whose origin is neither listed nor that of the server.
pub(super) fn check(origins: &[String], request: &HttpRequest) -> Result<(), ApiError> {
    let Some(origin) = request.headers().get(ORIGIN) else { return Ok(()) };
    let origin = String::from_utf8_lossy(origin.as_bytes());
    // A proxy can replace `Host`. But browsers send `Sec-Fetch-Site` only with TLS, or to localhost.
    let is_own = match request.headers().get("sec-fetch-site") {
        Some(site) => site == "same-origin",
        None => {
            let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
            host.is_some_and(|host| is_same_origin(&origin, host))
        }
    };
    if is_own || listed(origins, request).is_some() {
        return Ok(());
    }
    let message =
        format!("the program's login does not list the origin {origin:.200?}; add it to its origins");
    Err(ApiError::new(ErrorKind::Forbidden, message))
}

/// Responds to the preflight of a listed origin. It carries no credentials, so it runs no login.
pub(super) fn preflight(origins: &[String], request: &HttpRequest) -> Option<HttpResponse> {
    listed(origins, request).filter(|_| request.method() == Method::OPTIONS)?;
    let method = request.headers().get(header::ACCESS_CONTROL_REQUEST_METHOD)?;
    let mut response = HttpResponse::NoContent();
    for names in request.headers().get_all(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        response.append_header((header::ACCESS_CONTROL_ALLOW_HEADERS, names));
    }
    response.insert_header((header::ACCESS_CONTROL_ALLOW_METHODS, method));
    Some(response.insert_header((header::ACCESS_CONTROL_MAX_AGE, 7200)).finish())
}

pub(super) fn add_to(headers: &mut HeaderMap, origin: Option<HeaderValue>) {
    // A cache must not give a page the response to a request from elsewhere.
    headers.append(header::VARY, HeaderValue::from_static("origin"));
    let Some(origin) = origin else { return };
    // Together with credentials, `*` is no wildcard.
    let names = Vec::from_iter(headers.keys().map(|name| name.as_str())).join(", ");
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, names.try_into().expect("header names are ASCII"));
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
}

#[cfg(test)]
mod tests {
    use super::parse_origin;

    #[test]
    fn an_origin_gets_the_spelling_of_browsers() {
        for (text, origin) in [
            ("HTTPS://App.example.com:443/", "https://app.example.com"),
            ("http://localhost:80", "http://localhost"),
            ("http://[::1]:443", "http://[::1]:443"),
            ("capacitor://localhost", "capacitor://localhost"),
        ] {
            assert_eq!(parse_origin(text).as_deref(), Ok(origin));
        }
        let wrong =
            ["", "*", "null", "a.org", "a.org:80", "https://", "https://*.a.org", "https://a.org/app"];
        for text in wrong.into_iter().chain([
            "https://u@a.org",
            "https://a.org:x",
            "https://a.org?b",
            "https://ä.org",
        ]) {
            assert!(parse_origin(text).is_err(), "{text}");
        }
    }
}

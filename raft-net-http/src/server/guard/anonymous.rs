//! The routes that a login leaves open to everyone.

use actix_web::{HttpRequest, dev::ResourceDef, http::Method};

/// A route that needs no login. This type is public only for `raft-service`.
#[derive(Clone)]
pub struct Anonymous {
    method: Method,
    pattern: String,
    /// `None` if the pattern has a parameter.
    paths: Option<ResourceDef>,
}

impl Anonymous {
    /// Panics if the method or the pattern is malformed.
    #[track_caller]
    pub fn new(method: &str, pattern: &str) -> Anonymous {
        let parsed = method.parse().ok().filter(|_| method.bytes().all(|byte| byte.is_ascii_uppercase()));
        let Some(method) = parsed.filter(|_| pattern.starts_with('/')) else {
            panic!("{method:?} {pattern:?} is not a route; write one such as \"GET\" \"/rooms/{{id}}\"");
        };
        // Inside a service that the router can't see into, a parameter could match the name of another route.
        let (prefix, rest) = pattern.split_once("{*").map_or((pattern, ""), |(it, _)| (it, "{rest:.*}"));
        let paths = (!prefix.contains('{')).then(|| ResourceDef::new(format!("{prefix}{rest}")));
        Anonymous { method, pattern: pattern.to_owned(), paths }
    }

    pub(super) fn has_method_of(&self, request: &HttpRequest) -> bool {
        self.method == request.method() || (self.method == Method::GET && request.method() == Method::HEAD)
    }

    /// `route` is the pattern that the request reaches, or the prefix of a service. axum's fallback has
    /// `""`. So `/rooms/{id}` does not open `/rooms/mine`, and `/{*file}` opens no service at `/api`.
    pub(super) fn opens(&self, request: &HttpRequest, route: &str) -> bool {
        let is_inside = self.pattern.strip_prefix(route).is_some_and(|rest| rest.starts_with('/'));
        // axum routes the raw path, and a file server would resolve `..`.
        let (raw, decoded) = (request.path(), request.match_info().as_str());
        let has_path = || self.paths.as_ref().is_some_and(|it| it.is_match(raw) && it.is_match(decoded));
        self.has_method_of(request)
            && decoded.split('/').all(|segment| segment != "..")
            && (route == self.pattern || is_inside && has_path())
    }
}

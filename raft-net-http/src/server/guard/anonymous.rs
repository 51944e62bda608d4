//! The routes that a login leaves open to everyone.

use actix_web::{HttpRequest, dev::ResourceDef, http::Method};

use crate::auth::caller::is_reserved;

/// A route that needs no login. This type is public only for `raft-service`.
#[derive(Clone)]
pub struct Anonymous {
    method: Method,
    pattern: String,
    paths: ResourceDef,
}

/// What a request reaches in a router. This type is public only for `raft-service`.
pub enum Reached {
    /// A route with this pattern. In actix-web, this is also the prefix of a service.
    Route(String),
    /// A service below this prefix, which has no slash at its end. axum's own fallback has `""`.
    Service(String),
    /// A service or a fallback whose prefix is unknown.
    Nested,
}

impl Anonymous {
    /// Panics if the method or the pattern is malformed.
    #[track_caller]
    pub fn new(method: &str, pattern: &str) -> Anonymous {
        let parsed = method.parse().ok().filter(|_| method.bytes().all(|byte| byte.is_ascii_uppercase()));
        let Some(method) = parsed.filter(|_| pattern.starts_with('/')) else {
            panic!("{method:?} {pattern:?} is not a route; write one such as \"GET\" \"/rooms/{{id}}\"");
        };
        Anonymous { method, pattern: pattern.to_owned(), paths: ResourceDef::new(for_actix(pattern)) }
    }

    /// Returns the pattern, unless it names a route of the framework.
    pub fn own_pattern(&self) -> Option<&str> {
        (!is_reserved(&self.pattern)).then_some(&self.pattern)
    }

    /// A quick check that spares most requests the search for their route.
    pub(super) fn may_open(&self, request: &HttpRequest) -> bool {
        let start: &str = self.pattern.split('{').next().unwrap_or_default();
        self.has_method_of(request)
            && [request.path(), request.match_info().as_str()].iter().any(|path| path.starts_with(start))
    }

    fn has_method_of(&self, request: &HttpRequest) -> bool {
        self.method == request.method() || (self.method == Method::GET && request.method() == Method::HEAD)
    }

    /// The pattern must match the whole path, and name what the request reaches. So `/rooms/{id}` does not
    /// open the route `/rooms/mine`, and `/{*file}` opens no service at `/api`.
    pub(super) fn opens(&self, request: &HttpRequest, reached: &Reached) -> bool {
        // axum routes the raw path, and a file server would resolve `..`.
        let (raw, decoded) = (request.path(), request.match_info().as_str());
        let [has_raw, has_decoded] = [raw, decoded].map(|path| self.paths.is_match(path));
        // Inside a service, a parameter could match the name of another route.
        let is_plain: bool = !self.pattern.split("{*").next().unwrap_or_default().contains('{');
        let is_named: bool = match reached {
            Reached::Route(route) if *route == self.pattern => has_raw || has_decoded,
            Reached::Route(prefix) | Reached::Service(prefix) => {
                let rest: Option<&str> = self.pattern.strip_prefix(prefix.as_str());
                is_plain && has_raw && has_decoded && rest.is_some_and(|it| it.starts_with('/'))
            }
            Reached::Nested => self.pattern == raw,
        };
        is_named && self.has_method_of(request) && decoded.split('/').all(|segment| segment != "..")
    }
}

/// Converts axum's wildcard, and numbers the parameters, because two scopes can use one name.
fn for_actix(pattern: &str) -> String {
    let (mut converted, mut depth, mut is_name) = (String::new(), 0_usize, false);
    for (position, letter) in pattern.char_indices() {
        is_name &= !":}".contains(letter);
        match letter {
            '*' if is_name => converted.push_str(":.*"),
            _ if is_name => {}
            '{' if depth == 0 => {
                converted += &format!("{{p{position}");
                (depth, is_name) = (1, true);
            }
            _ => {
                depth = (depth + usize::from(letter == '{')).saturating_sub(usize::from(letter == '}'));
                converted.push(letter);
            }
        }
    }
    converted
}

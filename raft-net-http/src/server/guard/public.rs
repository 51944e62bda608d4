//! The paths at which the application checks its own callers.

use std::sync::{Arc, atomic::AtomicUsize};

use actix_web::{HttpRequest, HttpResponse, guard::fn_guard, web};

use super::{body::Limits, login::LoginGate};
use crate::auth::caller::is_reserved;

/// The name of a route that never runs, and shows which paths no earlier route matches.
const MARKER: &str = "raft-public";

/// The requests for which the guard of the server checks no host, origin or role: those below a prefix, or
/// those that a login checks.
///
/// This type is public only for `raft-service`.
#[derive(Clone, Default)]
pub struct PublicPaths {
    /// Without a trailing slash.
    prefixes: Vec<String>,
    has_marker: bool,
    pub(super) login: Option<Arc<LoginGate>>,
    /// The bytes of unfinished bodies. Anonymous callers must not use up the budget of the other routes.
    used: Arc<AtomicUsize>,
    /// The same for the callers that must pass the login before anything reads their body.
    used_with_login: Arc<AtomicUsize>,
}

#[allow(missing_docs, reason = "the type is no part of the stable API")]
impl PublicPaths {
    /// Panics if `prefix` is not a plain path, or is reserved.
    #[track_caller]
    pub fn add(&mut self, prefix: &str) {
        let is_plain = |segment: &str| {
            !["", ".", ".."].contains(&segment)
                && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte))
        };
        let path: &str = prefix.strip_suffix('/').unwrap_or(prefix);
        assert!(
            prefix.starts_with('/') && path.split('/').skip(1).all(is_plain),
            "the public prefix {prefix:?} is not a plain path; write \"/\" or a path such as \"/api/v1\", \
             with ASCII letters, digits and -._~"
        );
        assert!(!is_reserved(path), "the prefix {prefix:?} belongs to the framework, so it can't be public");
        self.prefixes.push(path.to_owned());
    }

    pub fn behind(login: LoginGate) -> PublicPaths {
        PublicPaths { login: Some(Arc::new(login)), ..PublicPaths::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.prefixes.is_empty() && self.login.is_none()
    }

    /// Call this on the application itself. If `follows_others`, routes before the [mark](PublicPaths::mark)
    /// can have paths that are not reserved. They stay protected.
    pub fn install(&self, app: &mut web::ServiceConfig, follows_others: bool) {
        if !self.is_empty() {
            app.app_data(PublicPaths { has_marker: follows_others, ..self.clone() });
        }
    }

    /// Call this between such routes and those of the application. The marker hides the patterns of later
    /// routes from middleware, so add it only if it is needed.
    pub fn mark(&self, app: &mut web::ServiceConfig) {
        if !self.is_empty() {
            let patterns = self.prefixes.iter().flat_map(|it| [it.clone(), format!("{it}/{{rest:.*}}")]);
            app.service(web::resource(Vec::from_iter(patterns)).name(MARKER).guard(fn_guard(|_| false)));
            // An earlier fallback has no pattern, and would receive unchecked requests.
            app.default_service(web::to(HttpResponse::NotFound));
        }
    }

    /// Returns the paths of the server if a request is for one of them. Call this before the router runs.
    pub(crate) fn of(request: &HttpRequest) -> Option<&PublicPaths> {
        request.app_data::<PublicPaths>().filter(|paths| paths.contains(request))
    }

    /// axum routes the raw path, and actix-web the decoded one. A prefix has no escapes, so a raw path that
    /// begins with it is public for both.
    fn contains(&self, request: &HttpRequest) -> bool {
        if let Some(login) = &self.login {
            return login.covers(request);
        }
        let (raw, decoded): (&str, &str) = (request.path(), request.match_info().as_str());
        let is_below = |prefix: &String| {
            raw.strip_prefix(prefix.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        self.prefixes.iter().any(is_below)
            && !is_reserved(decoded)
            // A file server would resolve this segment, and leave the prefix.
            && decoded.split('/').all(|segment| segment != "..")
            && (!self.has_marker || request.resource_map().match_name(decoded) == Some(MARKER))
    }

    /// Returns the same limits with the budget of these paths.
    pub(super) fn limits(&self, others: &Limits, request: &HttpRequest) -> Limits {
        let needs_login: bool = self.login.as_ref().is_some_and(|login| !login.is_anonymous(request));
        Limits { used: if needs_login { &self.used_with_login } else { &self.used }.clone(), ..*others }
    }
}

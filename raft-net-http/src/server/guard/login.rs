//! Decides which requests need the application's login, and runs it.
//!
//! Such a request is public to the guard, which limits only its body and its connection. A route that needs
//! a role stays with the guard for callers that have this role.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use actix_web::{
    HttpMessage, HttpRequest,
    http::{Method, header::HeaderMap},
};
use futures_util::{FutureExt, future::LocalBoxFuture};
use raft_actor_protocol::{
    ApiError, CallerRole,
    error::ErrorKind,
    internal::{
        IS_LEADER_PATH, LOGIN_PATH, OPENAPI_PATH, QUERY_PATH, SESSION_PATH, SHARD_COUNT_PATH, WRITE_PATH,
    },
    requests::SESSION_HEADER,
};
use tokio::time::timeout;

use super::{
    RequestGuard,
    anonymous::{Anonymous, Reached},
    cors,
    open::{OnlyOpen, OpenRoute},
    routes::declared_role,
};
use crate::{
    auth::{
        caller::{is_reserved, role_for},
        logged_in::LoggedIn,
    },
    common::failure::Refusal,
    server::panics::report_panic,
};

/// The routes of the framework that no role opens.
const ONLY_WITH_LOGIN: [&str; 4] = [WRITE_PATH, QUERY_PATH, SESSION_PATH, LOGIN_PATH];

/// The routes of the framework that both clients and operators need.
const ALSO_WITH_LOGIN: [&str; 3] = [IS_LEADER_PATH, SHARD_COUNT_PATH, OPENAPI_PATH];

/// The error for a caller with a login that asks for a session.
pub const NO_SESSIONS: &str = "a caller with a login gets no session; send the header Idempotency-Key, as \
                               `ConnectOptions::with_login` and `raftctl --login-file` do";

/// The application's function.
pub type Identify =
    Arc<dyn Fn(HeaderMap) -> LocalBoxFuture<'static, Result<LoggedIn, Refusal>> + Send + Sync>;

/// Returns what a request reaches in a router other than that of actix-web.
pub type FindPattern = Arc<dyn Fn(&HttpRequest) -> Option<Reached> + Send + Sync>;

/// The login of a server. This type is public only for `raft-service`.
#[derive(Clone)]
#[allow(missing_docs, reason = "the type is no part of the stable API")]
pub struct LoginGate {
    pub identify: Identify,
    pub timeout: Duration,
    pub anonymous: Vec<Anonymous>,
    /// As browsers spell them.
    pub origins: Vec<String>,
    pub find_pattern: Option<FindPattern>,
    /// Decides who has a role.
    pub roles: RequestGuard,
}

/// An extension with the decision of [`LoginGate::covers`], which several layers need.
struct IsCovered(bool);

/// An extension of a request for a route of the framework that the login covers. Middleware of the
/// application can rewrite the path, so a later guard must not judge by that.
struct IsAdmitted;

impl LoginGate {
    /// Returns whether a request has reached a route of the framework through the login.
    pub(super) fn has_admitted(request: &HttpRequest) -> bool {
        request.extensions().contains::<IsAdmitted>()
    }

    pub(super) fn covers(&self, request: &HttpRequest) -> bool {
        if let Some(IsCovered(known)) = request.extensions().get() {
            return *known;
        }
        let lacks = |role: CallerRole| !self.roles.grants(request, role);
        // The router matches the decoded path.
        let is_covered = match request.match_info().as_str() {
            path if ONLY_WITH_LOGIN.contains(&path) => true,
            path if ALSO_WITH_LOGIN.contains(&path) => role_for(request.head()).is_none_or(lacks),
            path if is_reserved(path) => false,
            _ => {
                let role: Option<CallerRole> = declared_role(request, CallerRole::Client);
                let is_covered: bool = role.is_some_and(|it| it == CallerRole::Client || lacks(it));
                if !is_covered {
                    request.extensions_mut().insert(OnlyOpen(role));
                }
                is_covered
            }
        };
        if is_covered && is_reserved(request.match_info().as_str()) {
            request.extensions_mut().insert(IsAdmitted);
        }
        request.extensions_mut().insert(IsCovered(is_covered));
        is_covered
    }

    pub(super) fn is_anonymous(&self, request: &HttpRequest) -> bool {
        if !self.anonymous.iter().any(|it| it.may_open(request)) {
            return false;
        }
        let path: &str = request.match_info().as_str();
        let reached: Option<Reached> = match &self.find_pattern {
            _ if is_reserved(path) => request.resource_map().match_pattern(path).map(Reached::Route),
            Some(find) => find(request),
            None => OpenRoute::of(request).map(|route| Reached::Route(route.pattern)),
        };
        reached.is_some_and(|reached| self.anonymous.iter().any(|it| it.opens(request, &reached)))
    }

    /// Only a refusal keeps its kind. After any other failure, the client may retry.
    pub(super) async fn identify(&self, headers: HeaderMap) -> Result<LoggedIn, Refusal> {
        let running = AssertUnwindSafe(async { (self.identify)(headers).await }).catch_unwind();
        let cause = match timeout(self.timeout, running).await {
            Ok(Ok(Ok(caller))) => return Ok(caller),
            Ok(Ok(Err(refusal))) if refusal.error.error.http_status() < 500 => return Err(refusal.not_done()),
            Ok(Ok(Err(failure))) => failure.error.message,
            Ok(Err(panic)) => report_panic(&Method::GET, LOGIN_PATH, &*panic).0.message,
            Err(_) => format!("it has taken more than {:?}", self.timeout),
        };
        Err(ApiError::new(ErrorKind::Unavailable, format!("the login can't check the caller now: {cause}"))
            .into())
    }

    /// Returns `None` for an anonymous route.
    pub(super) async fn admit(&self, request: &HttpRequest) -> Result<Option<LoggedIn>, Refusal> {
        cors::check(&self.origins, request)?;
        let caller = match self.is_anonymous(request) {
            true => None,
            false => Some(self.identify(request.headers().clone()).await?),
        };
        if request.headers().keys().any(|name| name == SESSION_HEADER) {
            return Err(ApiError::new(ErrorKind::Forbidden, NO_SESSIONS).into());
        }
        Ok(caller)
    }
}

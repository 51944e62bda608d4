//! Runs the application's login before each route for clients.
//!
//! Such a request is public to the guard, which limits only its body and its connection. A route that needs
//! a role stays with the guard for callers that have this role.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use actix_web::{
    Error, HttpMessage, HttpRequest, ResponseError,
    body::{EitherBody, MessageBody},
    dev::{ResourceDef, ServiceRequest, ServiceResponse},
    http::{
        Method, StatusCode,
        header::{HeaderMap, HeaderValue, WWW_AUTHENTICATE},
    },
    middleware::Next,
};
use futures_util::{FutureExt, future::LocalBoxFuture};
use raft_actor_protocol::{
    ApiError, CallerRole,
    error::{Done, ErrorKind},
    internal::{LOGIN_PATH, OPENAPI_PATH},
    requests::{IS_LEADER_PATH, QUERY_PATH, SESSION_HEADER, SESSION_PATH, SHARD_COUNT_PATH, WRITE_PATH},
};
use tokio::time::{sleep, timeout};

use super::{RequestGuard, cors, public::PublicPaths, revocation, routes::declared_role};
use crate::{
    auth::{
        caller::{is_reserved, role_for},
        logged_in::LoggedIn,
    },
    common::{
        close_after::close_after,
        failure::{Failure, Refusal},
    },
    server::panics::report_panic,
};

/// How often a request in progress passes the login again.
const RECHECK_EVERY: Duration = Duration::from_secs(60);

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

/// Returns what a request reaches in a router other than that of actix-web. See `Anonymous::opens`.
pub type FindPattern = Arc<dyn Fn(&HttpRequest) -> Option<String> + Send + Sync>;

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

    fn has_method_of(&self, request: &HttpRequest) -> bool {
        self.method == request.method() || (self.method == Method::GET && request.method() == Method::HEAD)
    }

    /// `route` is the pattern that the request reaches, or the prefix of a service, or `None` for the fallback.
    /// So `/rooms/{id}` does not open `/rooms/mine`, and `/{*file}` opens no service at `/api`.
    fn opens(&self, request: &HttpRequest, route: Option<&str>) -> bool {
        let is_inside = |prefix| self.pattern.strip_prefix(prefix).is_some_and(|rest| rest.starts_with('/'));
        // axum routes the raw path, and a file server would resolve `..`.
        let (raw, decoded) = (request.path(), request.match_info().as_str());
        let has_path = || self.paths.as_ref().is_some_and(|it| it.is_match(raw) && it.is_match(decoded));
        self.has_method_of(request)
            && decoded.split('/').all(|segment| segment != "..")
            && (route == Some(&self.pattern) || route.is_none_or(is_inside) && has_path())
    }
}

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

impl LoginGate {
    /// Returns the login that a request must pass. Call this before the router runs.
    pub(super) fn of(request: &HttpRequest) -> Option<&Arc<LoginGate>> {
        PublicPaths::of(request)?.login.as_ref()
    }

    /// Returns whether a request has reached a route of the framework through the login.
    pub(super) fn has_admitted(request: &HttpRequest) -> bool {
        matches!(request.extensions().get(), Some(IsCovered(true)))
            && is_reserved(request.match_info().as_str())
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
            _ => declared_role(request, CallerRole::Client)
                .is_some_and(|it| it == CallerRole::Client || lacks(it)),
        };
        request.extensions_mut().insert(IsCovered(is_covered));
        is_covered
    }

    pub(super) fn is_anonymous(&self, request: &HttpRequest) -> bool {
        if !self.anonymous.iter().any(|it| it.has_method_of(request)) {
            return false;
        }
        let of_actix = request.resource_map().match_pattern(request.match_info().as_str());
        let route = of_actix.or_else(|| self.find_pattern.as_ref()?(request));
        self.anonymous.iter().any(|it| it.opens(request, route.as_deref()))
    }

    /// Before its router runs, actix-web names the first route that matches the path, even one for another
    /// method. So a later route can have served the request.
    fn confirm_anonymous<B>(&self, response: ServiceResponse<B>) -> ServiceResponse<EitherBody<B>> {
        let request = response.request();
        let is_unlisted = |route: &String| !self.anonymous.iter().any(|it| it.opens(request, Some(route)));
        let Some(pattern) = request.match_pattern().filter(is_unlisted) else {
            return response.map_into_left_body();
        };
        let message =
            format!("an anonymous pattern hides the route {pattern}; the program must add it earlier");
        let error = ApiError { done: Done::Maybe, ..ApiError::new(ErrorKind::Unsupported, message) };
        response.into_response(Failure(error).error_response()).map_into_right_body()
    }

    /// Only a refusal keeps its kind. After any other failure, the client may retry.
    async fn identify(&self, headers: HeaderMap) -> Result<LoggedIn, Refusal> {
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
    async fn admit(&self, request: &HttpRequest) -> Result<Option<LoggedIn>, Refusal> {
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

/// The middleware.
pub(crate) async fn require_login<B: MessageBody + 'static>(
    mut request: ServiceRequest,
    next: Next<B>,
) -> Result<ServiceResponse<EitherBody<B>>, Error> {
    let Some(gate) = LoginGate::of(request.request()).cloned() else {
        return Ok(next.call(request).await?.map_into_left_body());
    };
    let decision = match cors::preflight(&gate.origins, request.request()) {
        Some(response) => Err(response),
        None => gate.admit(request.request()).await.map_err(Refusal::into_response),
    };
    let caller = match decision {
        Ok(Some(caller)) => caller,
        Ok(None) => return Ok(gate.confirm_anonymous(next.call(request).await?)),
        Err(mut response) => {
            if response.status() == StatusCode::UNAUTHORIZED {
                response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            }
            let body = request.take_payload();
            let response = response.map_body(|_, text| EitherBody::right(close_after(text, body)));
            return Ok(request.into_response(response));
        }
    };
    let (id, headers) = (caller.id.clone(), request.headers().clone());
    request.extensions_mut().insert(caller);
    let expired = async move {
        sleep(RECHECK_EVERY).await;
        while gate.identify(headers.clone()).await.is_ok_and(|caller| caller.id == id) {
            sleep(RECHECK_EVERY).await;
        }
    };
    let expired = expired.boxed_local().shared();
    revocation::guard_body(&mut request, expired.clone().boxed_local());
    let response = async { Ok(next.call(request).await?.map_into_left_body()) };
    revocation::guard_response(response, (), expired.boxed_local()).await
}

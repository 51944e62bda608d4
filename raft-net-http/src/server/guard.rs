//! [`RequestGuard`] is middleware that rejects harmful requests before they reach the application.
//!
//! * **Requests from web pages of other sites.** A browser on the operator's machine can reach a node on
//!   localhost, and so can every page that is open in it. The `Origin` header shows which site a page belongs
//!   to. With DNS rebinding, an attacker can make `Origin` match the `Host` header, but then `Host` contains
//!   the name of the attacker's site.
//! * **Endless request bodies.** A body must arrive within 10 s, and all unfinished bodies together may take
//!   at most 64 MiB. Both limits grow with [`Listen::with_body_bytes_max`](crate::run::Listen). If the
//!   application responds before it has read the whole body, the connection is closed.
//!   These limits end when the application accepts a WebSocket, or begins a successful streamed response.
//!
//! With TLS or [`Tokens`], it also checks the role of the caller. Health checks need none. Other `GET`
//! requests to `/metrics` and to paths below `/raft/` need the role viewer, and all other requests the role
//! client. A route can differ: see [`for_everyone`], [`for_viewers`] and [`RequestGuard::operator_route`].
//! If a token is revoked, the guard ends its open requests and streams.
//!
//! ```no_run
//! # use actix_web::{App, HttpServer};
//! use raft_net_http::RequestGuard;
//!
//! let guard = RequestGuard::new(["db1.example.org:7001"], "client_addresses");
//! let server = HttpServer::new(move || App::new().wrap(guard.clone()));
//! ```

pub(crate) mod anonymous;
pub(crate) mod body;
pub(crate) mod cors;
pub(crate) mod login;
pub(crate) mod login_layers;
pub(crate) mod open;
pub(crate) mod origin;
pub(crate) mod public;
mod request_key;
mod revocation;
mod routes;

use std::{
    future::{Ready, ready},
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use actix_web::{
    Error, HttpMessage, HttpRequest, HttpResponse, Resource, ResponseError,
    body::{EitherBody, MessageBody},
    dev::{HttpServiceFactory, Service, ServiceRequest, ServiceResponse, Transform, forward_ready},
    error::InternalError,
    http::{
        StatusCode,
        header::{HeaderValue, WWW_AUTHENTICATE},
    },
    rt::time::sleep,
};
use raft_actor_protocol::{ApiError, CallerRole, error::ErrorKind};

pub use self::routes::{for_everyone, for_viewers};
pub(crate) use self::{body::BodyBytesMax, public::PublicPaths};
use self::{
    body::{Body, Limits},
    login::LoginGate,
    open::OnlyOpen,
    origin::Addresses,
};
use crate::{
    auth::{
        caller::{Caller, authorize, role_for},
        tokens::{Grant, Token, Tokens},
    },
    common::{close_after::close_after, failure::Failure},
    peer::handshake::{LINK_PATH, REQUEST_PATH},
};

/// The delay of the answer to a request with an unknown token, which makes it hard to guess one.
const UNKNOWN_TOKEN_DELAY: Duration = Duration::from_secs(1);

/// Rejects harmful requests; see the [module](self). Clones share their limits, so create one, and clone it
/// for each worker.
#[derive(Clone)]
#[doc(alias("CSRF", "cross-origin"))]
pub struct RequestGuard {
    addresses: Arc<Addresses>,
    limits: Limits,
    is_for_operators: bool,
    is_for_server: bool,
    tokens: Option<Tokens>,
}

/// The kind of a refusal, and its text.
type Rejected = (ErrorKind, String);

/// The tokens of the server, in a public request. A guard of a single route still checks them.
struct ServerTokens(Tokens);

impl RequestGuard {
    /// Accepts requests to IP addresses, to `localhost`, and to the host names in `addresses`, which have the
    /// form `host:port`. A web page may send requests only if it was loaded from the same address, or from
    /// one of the `addresses`.
    ///
    /// `setting` is the name of the application's setting that contains `addresses`. Error messages mention
    /// this name.
    pub fn new(addresses: impl IntoIterator<Item = impl AsRef<str>>, setting: &'static str) -> RequestGuard {
        RequestGuard::with_addresses(Addresses::new(addresses, setting))
    }

    /// Accepts only requests from this machine, to `localhost` or a loopback address. Requests that contain
    /// the header of a proxy are rejected. If a proxy on this machine adds no such header, it must not
    /// forward requests for these routes.
    pub fn local() -> RequestGuard {
        RequestGuard::with_addresses(Addresses::local())
    }

    fn with_addresses(addresses: Addresses) -> RequestGuard {
        RequestGuard {
            addresses: Arc::new(addresses),
            limits: Limits::default(),
            is_for_operators: false,
            is_for_server: false,
            tokens: None,
        }
    }

    /// Returns a guard for routes that control the cluster. With TLS or tokens, it accepts only operators.
    ///
    /// For a single resource, prefer [`RequestGuard::operator_route`].
    pub fn for_operators(mut self) -> RequestGuard {
        self.is_for_operators = true;
        self
    }

    /// Wraps a resource in [`RequestGuard::for_operators`], and declares this to the guard of the server,
    /// which would otherwise tell a viewer that it needs the role client. This replaces the name of the
    /// resource. In a `Service`, add it in `with_open_routes`.
    pub fn operator_route(&self, resource: Resource) -> impl HttpServiceFactory + use<> {
        resource.name(routes::OPERATORS).wrap(self.clone().for_operators())
    }

    /// Returns the response with which this guard would reject a request, or `None` if it accepts it. A
    /// handler calls this if the role depends on the request body.
    pub fn refusal(&self, request: &HttpRequest) -> Option<HttpResponse> {
        let (kind, reason) = self.check(request, self.token_of(request).0).err()?;
        Some(rejection(request.path(), kind, reason))
    }

    /// Accepts these tokens from callers without a certificate. Without TLS, each caller then needs a token,
    /// but no longer has to be on this machine.
    ///
    /// This is only necessary for the guard of the whole server. The guards of single routes know the result.
    pub fn with_tokens(mut self, tokens: Tokens) -> RequestGuard {
        self.tokens = Some(tokens);
        self
    }

    /// Returns the guard that runs before the router. Only this one lets requests for [`PublicPaths`] pass.
    pub(super) fn for_server(self) -> RequestGuard {
        RequestGuard { is_for_server: true, ..self }
    }

    pub(super) fn tokens(&self) -> Option<Tokens> {
        self.tokens.clone()
    }

    /// Returns what the token of a request proves, or `None` if this node has no tokens. Only the first guard
    /// of a request gets the grant, and only if the token gives the caller more than its certificate.
    fn token_of(&self, request: &HttpRequest) -> (Option<Token>, Option<Grant>) {
        let known: Option<Token> = request.extensions().get::<Token>().copied();
        if known.is_some() {
            return (known, None);
        }
        let of_server = || request.extensions().get::<ServerTokens>().map(|tokens| tokens.0.clone());
        let Some(tokens) = self.tokens().or_else(of_server) else { return (None, None) };
        let (token, grant) = tokens.check(request.head());
        request.extensions_mut().insert(token);
        let certified: Option<CallerRole> = request.conn_data::<Caller>().and_then(Caller::role);
        (Some(token), grant.filter(|grant| Some(grant.role) > certified))
    }

    /// Returns whether this guard would admit a request to a route that needs this role.
    fn grants(&self, request: &HttpRequest, needed: CallerRole) -> bool {
        let (caller, head) = (request.conn_data::<Caller>(), request.head());
        let token = self.tokens.as_ref().map(|tokens| tokens.find(head).0);
        let must_identify = caller.is_some() || token.is_some();
        self.addresses.check(head, must_identify).is_ok()
            && (!must_identify || authorize(needed, caller, token).is_ok())
    }

    /// Returns an error if a request must not reach the application. If only its likely route admits it,
    /// returns the refusal for any other route.
    fn check(&self, request: &HttpRequest, token: Option<Token>) -> Result<Option<Rejected>, Rejected> {
        let caller = request.conn_data::<Caller>();
        let must_identify = caller.is_some() || token.is_some();
        let checked = self.addresses.check(request.head(), must_identify);
        checked.map_err(|refusal| (ErrorKind::Forbidden, refusal))?;
        if !must_identify {
            return Ok(None);
        }
        if self.is_for_operators {
            return authorize(CallerRole::Operator, caller, token).map(|()| None);
        }
        let Some(needed) = role_for(request.head()) else { return Ok(None) };
        let Err(refusal) = authorize(needed, caller, token) else { return Ok(None) };
        // Only a rejected request pays for the search of its route. A route for operators has its own guard.
        let declared: Option<CallerRole> = routes::declared_role(request, needed);
        declared.map_or(Ok(()), |needed| authorize(needed, caller, token))?;
        request.extensions_mut().insert(OnlyOpen(declared));
        Ok(Some(refusal))
    }

    /// Sets the timeout for receiving a request body. Default: 10 s, or 1 s per MiB of the server's maximum
    /// body size if that is longer. Only the default begins again after every 64 KiB.
    pub fn with_body_timeout(mut self, timeout: Duration) -> RequestGuard {
        self.limits.timeout = Some(timeout);
        self
    }

    /// Sets how much memory all unfinished request bodies may take together, in bytes. Default: 64 MiB, or
    /// twice the server's maximum body size if that is more. The first 16 KiB of each body don't count, so
    /// that small requests always get through.
    pub fn with_body_budget(mut self, bytes: usize) -> RequestGuard {
        self.limits = Limits { bytes_max: Some(bytes), used: Arc::default(), ..self.limits };
        self
    }
}

impl<S, B> Transform<S, ServiceRequest> for RequestGuard
where
    S: Service<ServiceRequest, Response = ServiceResponse<B>, Error = Error> + 'static,
    B: MessageBody + 'static,
{
    type Response = ServiceResponse<EitherBody<B>>;
    type Error = Error;
    type Transform = Guarded<S>;
    type InitError = ();
    type Future = Ready<Result<Guarded<S>, ()>>;

    fn new_transform(&self, service: S) -> Self::Future {
        ready(Ok(Guarded { guard: self.clone(), service }))
    }
}

/// An application behind a [`RequestGuard`].
pub struct Guarded<S> {
    guard: RequestGuard,
    service: S,
}

type Responding<B> = Pin<Box<dyn Future<Output = Result<ServiceResponse<EitherBody<B>>, Error>>>>;

impl<S> Guarded<S> {
    /// Passes on a request for [`PublicPaths`], and limits only its body.
    fn call_public<B>(&self, mut request: ServiceRequest, limits: &Limits) -> Responding<B>
    where
        S: Service<ServiceRequest, Response = ServiceResponse<B>, Error = Error> + 'static,
        B: MessageBody + 'static,
    {
        if let Some(tokens) = self.guard.tokens() {
            request.extensions_mut().insert(ServerTokens(tokens));
        }
        let body = Body::guard(&mut request, limits);
        let answer = self.service.call(request);
        Box::pin(async {
            match (answer.await, body) {
                (answer, None) => Ok(answer?.map_into_left_body()),
                (Ok(answer), Some(body)) => Ok(Body::finish(body, answer)),
                // Middleware often rejects a caller with an error, before anything has read the body.
                (Err(error), Some(body)) => {
                    let answer = error.error_response().map_body(|_, answer| close_after(answer, body));
                    Err(InternalError::from_response(error, answer).into())
                }
            }
        })
    }
}

impl<S, B> Service<ServiceRequest> for Guarded<S>
where
    S: Service<ServiceRequest, Response = ServiceResponse<B>, Error = Error> + 'static,
    B: MessageBody + 'static,
{
    type Response = ServiceResponse<EitherBody<B>>;
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Error>>>>;

    forward_ready!(service);

    fn call(&self, mut request: ServiceRequest) -> Self::Future {
        // The endpoint itself rejects requests from web pages. Other nodes may use any host name for this
        // node.
        if [LINK_PATH, REQUEST_PATH].contains(&request.path()) {
            // Only the endpoint authenticates these requests, so a wildcard route must not receive them.
            if !routes::has_own_route(request.request()) {
                let answer = HttpResponse::NotFound().body(close_after((), request.take_payload()));
                return Box::pin(ready(Ok(request.into_response(answer).map_into_right_body())));
            }
            let answer = self.service.call(request);
            return Box::pin(async { Ok(answer.await?.map_into_left_body()) });
        }
        if self.guard.is_for_server
            && let Some(paths) = PublicPaths::of(request.request())
        {
            let limits: Limits = paths.limits(&self.guard.limits, request.request());
            return self.call_public(request, &limits);
        }
        if LoginGate::has_admitted(request.request()) {
            let answer = self.service.call(request);
            return Box::pin(async { Ok(answer.await?.map_into_left_body()) });
        }
        let (token, grant) = self.guard.token_of(request.request());
        let checked = self.guard.check(request.request(), token);
        if let Err((kind, refusal)) = checked {
            let body = request.take_payload();
            let answer = rejection(request.path(), kind, refusal);
            let answer = answer.map_body(|_, answer| EitherBody::right(close_after(answer, body)));
            return Box::pin(async move {
                if token == Some(Token::Unknown) {
                    sleep(UNKNOWN_TOKEN_DELAY).await;
                }
                Ok(request.into_response(answer))
            });
        }
        if let Some(grant) = &grant {
            revocation::guard_body(&mut request, Box::pin(grant.clone().revoked()));
        }
        let body = Body::guard(&mut request, &self.guard.limits);
        let revocable = grant.map(|grant| (grant, body.clone()));
        let answer = self.service.call(request);
        let answer = async {
            let answer = answer.await?;
            if let Ok(Some((kind, refusal))) = checked
                && !routes::has_reached_lower_role(answer.request())
            {
                let refusal = rejection(answer.request().path(), kind, refusal);
                let refusal = refusal.map_body(|_, text| EitherBody::right(close_after(text, body)));
                return Ok(answer.into_response(refusal));
            }
            Ok(match body {
                Some(body) => Body::finish(body, answer),
                None => answer.map_into_left_body(),
            })
        };
        match revocable {
            Some((grant, body)) => {
                Box::pin(revocation::guard_response(answer, body, Box::pin(grant.revoked())))
            }
            None => Box::pin(answer),
        }
    }
}

/// Returns the answer to a rejected request.
pub(super) fn rejection(path: &str, kind: ErrorKind, reason: String) -> HttpResponse {
    let mut answer = match path.starts_with("/raft/v1/") {
        // The clients of these routes must know that nothing was done.
        true => Failure(ApiError::new(kind, reason.trim_end())).error_response(),
        false => {
            let status = StatusCode::from_u16(kind.http_status()).unwrap_or(StatusCode::FORBIDDEN);
            HttpResponse::build(status).content_type("text/plain; charset=utf-8").body(reason)
        }
    };
    if answer.status() == StatusCode::UNAUTHORIZED {
        answer.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    answer
}

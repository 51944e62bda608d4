//! The application's login, and the caller that it returns.

use std::{
    any::{TypeId, type_name},
    fmt,
    future::{Ready, ready},
    ops::Deref,
    sync::Arc,
};

use actix_web::{FromRequest, HttpRequest, dev::Payload, http::header::HeaderMap};
use raft_actor_client::error::ErrorKind;
use raft_net_http::{
    Settings,
    internal::{Anonymous, FindPattern, Identify, LoggedIn, LoginGate, parse_origin},
};

use crate::error::Error;

/// What a [`Login`] knows about a caller. A `String` is its own id.
///
/// ```
/// #[derive(Clone)]
/// struct User {
///     id: String,
///     is_admin: bool,
/// }
///
/// impl raft_service::Identity for User {
///     fn id(&self) -> impl AsRef<[u8]> {
///         &self.id
///     }
/// }
/// ```
pub trait Identity: Clone + Send + Sync + 'static {
    /// Returns the id, which owns the caller's idempotency keys. It must be the same for all tokens of the
    /// caller, or a retry with a refreshed token is applied twice. Never give it to another caller.
    fn id(&self) -> impl AsRef<[u8]>;
}

impl Identity for String {
    fn id(&self) -> impl AsRef<[u8]> {
        self
    }
}

/// Identifies the callers of a service. See [`Service::with_login`](crate::Service::with_login).
///
/// ```
/// use raft_service::{Error, ErrorKind, Login};
///
/// let login = Login::new(async |headers| match headers.bearer()? {
///     "ada-token" => Ok("ada".to_owned()),
///     _ => Err(Error::new(ErrorKind::Unauthenticated, "the token is unknown")),
/// });
/// let login = login.with_anonymous("GET", "/rooms/{id}").with_origins(["https://app.example.com"]);
/// ```
#[derive(Clone)]
#[doc(alias("authentication", "CORS"))]
pub struct Login {
    identify: Identify,
    pub(crate) caller: (TypeId, &'static str),
    anonymous: Vec<Anonymous>,
    origins: Vec<String>,
}

impl Login {
    /// Creates a login from a function that returns the caller of a request.
    ///
    /// To refuse a caller, return an error such as [`ErrorKind::Unauthenticated`] or
    /// [`ErrorKind::Forbidden`]. If the function can't decide, return [`ErrorKind::Unavailable`]. The client
    /// then gets status 503, as it does after a panic, or after `request_timeout`.
    ///
    /// The function runs on a thread of the server, so it must not block. For a stream, it runs again each
    /// minute with the same headers. Any error or another id then ends the stream.
    pub fn new<C: Identity>(
        identify: impl AsyncFn(&RequestHeaders) -> Result<C, Error> + Send + Sync + 'static,
    ) -> Login {
        let identify = Arc::new(identify);
        let identify: Identify = Arc::new(move |headers| {
            let identify = identify.clone();
            Box::pin(async move {
                let caller = identify(&RequestHeaders(headers)).await.map_err(|error| error.for_client())?;
                let id = Arc::from(caller.id().as_ref());
                Ok(LoggedIn::new(id, caller))
            })
        });
        let caller = (TypeId::of::<C>(), type_name::<C>());
        Login { identify, caller, anonymous: Vec::new(), origins: Vec::new() }
    }

    /// Opens one route to everyone. The login does not run there, so its handler gets no [`Caller`]. `GET`
    /// includes `HEAD`.
    ///
    /// Spell `pattern` as in the route, with the prefix of its scope or nested router. So `/rooms/{id}` does
    /// not open the route `/rooms/mine`. With actix-web, add the route in
    /// [`with_open_routes`](crate::Service::with_open_routes).
    ///
    /// A file server, another nested service or axum's fallback counts as one handler. A whole path opens
    /// only itself there. A wildcard below its prefix, such as `/assets/{*file}`, opens all that it matches.
    /// No wildcard opens the fallback of a nested axum router, so use `nest_service`. No pattern opens a
    /// default service of actix-web, so use a resource with a wildcard.
    ///
    /// # Panics
    ///
    /// The method is not in upper case, or the pattern is malformed.
    #[must_use]
    #[track_caller]
    pub fn with_anonymous(mut self, method: &str, pattern: &str) -> Login {
        self.anonymous.push(Anonymous::new(method, pattern));
        self
    }

    /// Admits the web pages of these origins, also with cookies. The node responds to their preflights, and
    /// adds CORS headers to each response. It refuses all other origins but its own.
    ///
    /// # Panics
    ///
    /// A text is not an origin such as `https://app.example.com`. For a setting,
    /// [`Values::origins`](crate::Values::origins) reports that instead.
    #[must_use]
    #[track_caller]
    pub fn with_origins(mut self, origins: impl IntoIterator<Item = impl AsRef<str>>) -> Login {
        for origin in origins {
            match parse_origin(origin.as_ref()) {
                Ok(origin) => self.origins.push(origin),
                Err(problem) => panic!("{problem}"),
            }
        }
        self
    }

    /// Returns an anonymous pattern that needs a route of the application.
    pub(crate) fn own_pattern(&self) -> Option<&str> {
        self.anonymous.iter().find_map(Anonymous::own_pattern)
    }

    pub(crate) fn gate(&self, settings: &Settings, find_pattern: Option<FindPattern>) -> LoginGate {
        let Login { identify, anonymous, origins, .. } = self.clone();
        let roles =
            settings.tokens.iter().cloned().fold(settings.admin_guard(), |it, all| it.with_tokens(all));
        LoginGate {
            identify,
            timeout: settings.raft.request_timeout,
            anonymous,
            origins,
            find_pattern,
            roles,
        }
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Login({})", self.caller.1)
    }
}

/// The headers of a request. [`Login`] has an example.
pub struct RequestHeaders(HeaderMap);

impl RequestHeaders {
    /// Returns the value of a header. Returns `None` if it is missing, is not UTF-8, or has several lines.
    pub fn get(&self, name: &str) -> Option<&str> {
        let mut values = self.0.get_all(name);
        str::from_utf8(values.next().filter(|_| values.next().is_none())?.as_bytes()).ok()
    }

    /// Returns the token in `Authorization: Bearer TOKEN`.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Unauthenticated`] if the request does not have exactly one such token.
    pub fn bearer(&self) -> Result<&str, Error> {
        match self.get("authorization").and_then(|value| value.split_once(' ')) {
            Some((_, token)) if token.contains(", ") => Err(Error::new(
                ErrorKind::Unauthenticated,
                "the header `Authorization` has several values; send one",
            )),
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") && !token.trim().is_empty() => {
                Ok(token.trim())
            }
            _ => Err(Error::new(ErrorKind::Unauthenticated, "send the header `Authorization: Bearer TOKEN`")),
        }
    }

    /// Returns the value of a cookie. Returns `None` if it is missing, or if two cookies have this name,
    /// because a sibling domain can add one.
    pub fn cookie(&self, name: &str) -> Option<&str> {
        let pairs = self.0.get_all("cookie").flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let mut values =
            pairs.filter_map(|it| it.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="));
        str::from_utf8(values.next().filter(|_| values.next().is_none())?).ok()
    }
}

/// Shows no value, because values can be secrets.
impl fmt::Debug for RequestHeaders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

/// What the [`Login`] has returned for a request. It is an extractor for actix-web and axum.
///
/// A handler needs it only to learn who calls. The login also guards the handlers without it.
///
/// ```
/// use raft_service::Caller;
///
/// async fn greet(Caller(user): Caller<String>) -> String {
///     format!("Hello, {user}")
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Caller<C>(pub C);

impl<C> Deref for Caller<C> {
    type Target = C;

    fn deref(&self) -> &C {
        &self.0
    }
}

impl<C: Identity> FromRequest for Caller<C> {
    type Error = Error;
    type Future = Ready<Result<Caller<C>, Error>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(LoggedIn::of(request).and_then(|it| it.caller()).map(Caller).map_err(Error::from))
    }
}

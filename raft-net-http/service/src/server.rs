//! Serves the routes of the application and of the framework with actix-web.

use std::{
    any::type_name,
    future::{Ready, ready},
    process::ExitCode,
    sync::Arc,
};

use actix_web::{FromRequest, HttpRequest, dev::Payload, error::ErrorInternalServerError, web};
use parking_lot::Mutex;
use raft_actor::{BatchStateMachine, Queries};
use raft_net_http::internal::Embedded;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    error::Error,
    handle::Handle,
    kind::Kind,
    login::{Identity, Login},
    server_parts::{Routes, ServerParts},
};

impl<K: Kind<Machine = M> + 'static, M: BatchStateMachine> Handle<K> {
    /// Runs `login` before every route for clients: those that you pass to `serve` or `serve_axum`, and
    /// `/raft/v1/write` and `/raft/v1/query`. It replaces the role `client` there, so a caller needs no
    /// certificate, and no certificate passes by it. Handlers get its result as [`Caller`](crate::Caller).
    ///
    /// Nodes and operators keep their certificates and roles, also on your
    /// [open routes](Handle::with_open_routes).
    ///
    /// Callers get no sessions. Only [`Handle::with_write_requests`] and [`Handle::with_query_requests`]
    /// open the framework's routes for them.
    ///
    /// The service does not start if it also has [public routes](Handle::with_public_routes) or
    /// [its own client API](Handle::with_client_api), or runs in [your server](Handle::serve_mounted).
    #[must_use = "only the returned handle has the login"]
    pub fn with_login(mut self, login: Login) -> Handle<K> {
        ServerParts::restrict(&mut self.server).callers.login = Some(login);
        self
    }

    /// Adds the actix-web routes that need less than the login or the role `client`: those that
    /// [`Login::with_anonymous`] lists, and those from `for_everyone`, `for_viewers` and `operator_route` in
    /// [`raft_net_http::guard`]. A request without the login or the role never reaches the routes of
    /// [`Handle::serve`]. So add only the open methods of a route here.
    ///
    /// If both kinds match a path, the open pattern wins only if each segment is at least as specific. So a
    /// private `/rooms/mine` wins beside an open `/rooms/{id}`. actix-web hides a private route that follows
    /// a broader private pattern, or is in a scope with a guard or with middleware that rewrites paths.
    ///
    /// All routes see the `app_data` that you add here, but only private ones see that of `serve`. A scope
    /// does not inherit the default service of `serve`. `routes` runs twice in each HTTP worker.
    #[must_use = "only the returned handle serves these routes"]
    pub fn with_open_routes(
        mut self,
        routes: impl Fn(&mut web::ServiceConfig) + Clone + Send + 'static,
    ) -> Handle<K> {
        ServerParts::make_mut(&mut self.server).open = Some(with_handle(self.clone(), routes));
        self
    }

    /// Opens `/raft/v1/write` for the callers of the [login](Handle::with_login). The body is an `R`.
    /// `command_of` checks it, and returns the command, in which it can record the caller. After an error,
    /// nothing reaches the log.
    ///
    /// Each write needs an idempotency key, which the id of its caller owns. So a batch of writes is
    /// refused. `command_of` runs on a thread of the server, so it must not block. A rule that depends on the
    /// state belongs in `apply`.
    ///
    /// With shards, the command must have the same routing key in each retry. For
    /// [`connect_sharded`](crate::connect_sharded), that key must be a part of the request.
    ///
    /// ```
    /// # type Notes = raft_service::Interface<(String, String), u64>;
    /// # async fn serve(raft: raft_service::Service<Notes>, login: raft_service::Login) {
    /// use raft_service::{Error, ErrorKind};
    ///
    /// let command_of = |user: String, text: String| match text.len() {
    ///     ..=1000 => Ok((user, text)),
    ///     _ => Err(Error::new(ErrorKind::Invalid, "a note has at most 1000 bytes")),
    /// };
    /// raft.with_login(login).with_write_requests(command_of).serve(|_| {}).await;
    /// # }
    /// ```
    #[must_use = "only the returned handle serves these requests"]
    pub fn with_write_requests<C: Identity, R: Serialize + DeserializeOwned + 'static>(
        mut self,
        command_of: impl Fn(C, R) -> Result<M::Command, Error> + Send + Sync + 'static,
    ) -> Handle<K> {
        ServerParts::restrict(&mut self.server).callers.convert_writes::<M, C, R>(command_of);
        self
    }

    /// Does the same as [`Handle::with_write_requests`] for `/raft/v1/query`. `query_of` sees each item of
    /// a batch.
    #[must_use = "only the returned handle serves these requests"]
    pub fn with_query_requests<C: Identity, R: Serialize + DeserializeOwned + 'static>(
        mut self,
        query_of: impl Fn(C, R) -> Result<M::Query, Error> + Send + Sync + 'static,
    ) -> Handle<K>
    where
        M: Queries,
    {
        ServerParts::restrict(&mut self.server).callers.convert_queries::<M, C, R>(query_of);
        self.with_queries()
    }

    /// Opens only `/raft/v1/query`, for the [`Queries`] of remote clients and of `raftctl query`. It has no
    /// effect together with [`Handle::with_client_api`].
    #[must_use = "only the returned handle serves queries"]
    pub fn with_queries(mut self) -> Handle<K>
    where
        M: Queries,
    {
        let server: &mut ServerParts = ServerParts::make_mut(&mut self.server);
        self.kind.add_queries(server);
        server.open_queries();
        self
    }

    /// Opens `/raft/v1/write`, `/raft/v1/session` and `/raft/v1/query`. Every caller with the role `client`
    /// can then submit any command, past your handlers. [`Handle::with_command_check`] opens them with a
    /// check.
    #[must_use = "only the returned handle serves these routes"]
    pub fn with_client_routes(mut self) -> Handle<K> {
        ServerParts::make_mut(&mut self.server).closed = &[];
        self
    }

    /// Adds a check that sees each command sent to `/raft/v1/write`, in any encoding, alone or in a batch.
    /// That route does not pass through your handlers. If the check returns an error, the client gets that
    /// error, and the command never reaches the log.
    ///
    /// The check runs on a thread of the server, so it must not block. It does not see the commands that your
    /// own code submits. A rule that depends on the state belongs in `apply`.
    #[must_use = "only the returned handle checks commands"]
    pub fn with_command_check(
        mut self,
        check: impl Fn(&HttpRequest, &M::Command) -> Result<(), Error> + Send + Sync + 'static,
    ) -> Handle<K> {
        ServerParts::restrict(&mut self.server).command_check.add::<M::Command, true>(
            move |request, command| check(request, command).map_err(|error| error.for_client()),
        );
        self
    }

    /// Replaces the client API, `/raft/v1/write`, `/raft/v1/query` and `/raft/v1/session`, with your own
    /// protocol. No client can then submit a command past your handlers.
    /// [`connect`](crate::connect), `raftctl write` and `raftctl query` then no longer work. The routes of
    /// `raftctl shard` remain.
    ///
    /// Unlike those of [`Handle::serve`], these routes can have paths under `/raft/`. There, a `GET` request
    /// needs only the role `viewer`, so use no wildcard that matches such a path.
    #[must_use = "only the returned handle serves these routes"]
    pub fn with_client_api(
        mut self,
        routes: impl Fn(&mut web::ServiceConfig) + Clone + Send + 'static,
    ) -> Handle<K> {
        let api: Routes = self.kind.complete_api(&self.server, with_handle(self.clone(), routes));
        ServerParts::restrict(&mut self.server).own_api = Some(api);
        self
    }

    /// Declares that your routes at `prefix` and below it check their own callers, so that they can be a
    /// public API. `"/"` covers all routes that you pass to `serve` or `serve_axum`. Call this once for each
    /// prefix. Prefer [`Handle::with_login`], which no handler can forget.
    ///
    /// For these paths, the node accepts every `Host` and `Origin`, needs no certificate or token, and leaves
    /// the header `Authorization` to you. So login, CORS and CSRF protection are your job, also in a wildcard
    /// route or a fallback. The limits for bodies and connections still apply.
    ///
    /// The routes of the framework and of [`Handle::with_client_api`] stay protected. A default service in
    /// the latter is dropped.
    ///
    /// Together with [`Handle::with_client_api`], actix-web's `match_pattern()` gives the middleware of a
    /// scope a public prefix instead of the pattern of a public route. Base a login check there on
    /// `match_info().as_str()`.
    ///
    /// # Panics
    ///
    /// `prefix` is reserved for the framework, or is not a plain path such as `/api/v1`.
    #[must_use = "only the returned handle serves public routes"]
    #[track_caller]
    #[doc(alias("CORS", "allowed_hosts", "allowed_origins"))]
    pub fn with_public_routes(mut self, prefix: &str) -> Handle<K> {
        ServerParts::make_mut(&mut self.server).public.add(prefix);
        self
    }

    /// Serves your actix-web routes, the other nodes, the client API, the admin routes, the metrics and the
    /// dashboard. With shards, it also serves the routes of `raftctl shard`. Until you call this, the other
    /// nodes can't reach this one, so it has no quorum.
    ///
    /// Returns the exit code for the process after SIGINT or SIGTERM, or when the node stops.
    /// [`run()`](raft_net_http::run()) describes the shutdown.
    ///
    /// With TLS or tokens, your routes need the role `client`, unless they are behind a
    /// [login](Handle::with_login) or [public](Handle::with_public_routes). They never receive requests
    /// for `/metrics`, `/livez`, `/readyz` or paths under `/raft/`. If a handler panics, its client gets
    /// status 504 with `"done":"maybe"`.
    pub async fn serve(self, routes: impl Fn(&mut web::ServiceConfig) + Clone + Send + 'static) -> ExitCode {
        self.server.clone().serve(with_handle(self, routes), None).await
    }
}

/// Makes `handle` available to the handlers of `routes`.
fn with_handle(
    handle: impl Clone + Send + Sync + 'static,
    routes: impl Fn(&mut web::ServiceConfig) + Clone + Send + 'static,
) -> Routes {
    let routes = Mutex::new(routes);
    Arc::new(move |app| {
        let own = routes.lock().clone();
        own(app.app_data(handle.clone()));
    })
}

impl<K: Kind + 'static> FromRequest for Handle<K> {
    type Error = actix_web::Error;
    type Future = Ready<Result<Handle<K>, actix_web::Error>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        Embedded::hold_node_for(request);
        ready(request.app_data::<Handle<K>>().cloned().ok_or_else(|| {
            let wanted: &str = type_name::<Handle<K>>();
            let message = format!("the handler needs a {wanted}, which this server does not have\n");
            ErrorInternalServerError(message)
        }))
    }
}

//! The HTTP server of a `Service` or a `ShardedService`.
//!
//! Nothing here has a type parameter, and the futures are boxed. So an application does not compile the
//! server again.

use std::{
    any::TypeId,
    collections::BTreeSet,
    future::ready,
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use actix_web::{HttpResponse, web};
use parking_lot::Mutex;
use raft_actor::{
    internal::{FeedHistory, ProblemKind, host::Host},
    runtime::BoxFuture,
};
use raft_actor_admin::Admin;
use raft_actor_client::{
    ApiError,
    error::ErrorKind,
    internal::{QUERY_PATH, SESSION_PATH, WRITE_PATH},
};
use raft_net_http::{
    Endpoint, Settings,
    api::Failure,
    cannot_start,
    internal::{CommandCheck, Embedded, FindPattern, OtherServer, PublicPaths, Uploads, mount_apart},
    run,
    run::Listen,
};

use crate::{callers::Callers, login::Login, parts::HttpHost};

pub(crate) type Routes = Arc<dyn Fn(&mut web::ServiceConfig) + Send + Sync>;

/// The route that describes the client API.
#[derive(Clone)]
pub(crate) struct Description {
    /// The types of the requests to write, and to query.
    pub(crate) requests: Vec<TypeId>,
    pub(crate) mount: Arc<Mount>,
}

type Mount = dyn Fn(&ServerParts, &mut web::ServiceConfig) + Send + Sync;

/// What serves the routes of the application.
#[derive(Clone, Copy)]
enum Framework {
    Actix,
    Axum,
    Mounted,
}

#[derive(Clone)]
pub(crate) struct ServerParts {
    pub(crate) host: Host,
    pub(crate) settings: Settings,
    pub(crate) endpoint: Endpoint,
    /// The routes of the client API.
    pub(crate) api: Routes,
    /// The application's replacement for `api`.
    pub(crate) own_api: Option<Routes>,
    /// The routes of the application that a request can reach without the login or the role `client`.
    pub(crate) open: Option<Routes>,
    pub(crate) description: Option<Description>,
    pub(crate) callers: Callers,
    pub(crate) command_check: CommandCheck,
    /// The paths of `api` that the program has not opened. A check of commands opens all of them.
    pub(crate) closed: &'static [&'static str],
    pub(crate) admin: Admin,
    pub(crate) public: PublicPaths,
    pub(crate) history: FeedHistory,
    uploads: Option<Uploads>,
    embedded: Embedded,
    /// Whether any handle of the node has a check or its own client API.
    is_restricted: Arc<AtomicBool>,
    leader_tasks: Arc<Mutex<BTreeSet<&'static str>>>,
}

impl ServerParts {
    pub(crate) fn new(host: HttpHost, api: Routes, history: FeedHistory) -> ServerParts {
        let HttpHost { host, settings, endpoint, admin } = host;
        let (public, embedded) = (PublicPaths::default(), Embedded::new((&settings).into()));
        let command_check = CommandCheck::default();
        let (own_api, description) = (None, None);
        ServerParts {
            closed: &[WRITE_PATH, SESSION_PATH, QUERY_PATH],
            uploads: Uploads::new(settings.raft.upload_bytes_max),
            history,
            host,
            settings,
            endpoint,
            api,
            own_api,
            open: None,
            description,
            callers: Callers::default(),
            command_check,
            admin,
            public,
            embedded,
            is_restricted: Arc::default(),
            leader_tasks: Arc::default(),
        }
    }

    /// Keeps the code that clones the parts out of the application's crate.
    pub(crate) fn make_mut(parts: &mut Arc<ServerParts>) -> &mut ServerParts {
        Arc::make_mut(parts)
    }

    /// Opens the route for queries, but no other.
    pub(crate) fn open_queries(&mut self) {
        if !self.closed.is_empty() {
            self.closed = &[WRITE_PATH, SESSION_PATH];
        }
    }

    /// Does the same as `make_mut` for a change that keeps some commands of clients out of the log.
    pub(crate) fn restrict(parts: &mut Arc<ServerParts>) -> &mut ServerParts {
        parts.is_restricted.store(true, Ordering::Relaxed);
        Arc::make_mut(parts)
    }

    pub(crate) fn note_leader_task(&self, name: &'static str) {
        if !self.leader_tasks.lock().insert(name) {
            let message = format!(
                "The leader runs the task `{name}` several times at once. Call `while_leading` outside the \
                 function for the routes, which runs in each HTTP worker, or give each task its own name."
            );
            self.endpoint.warn(ProblemKind::TaskIsRepeated, &message);
        }
    }

    /// Serves the routes of the framework, and then those of the application.
    pub(crate) fn serve(
        self: Arc<Self>,
        routes: Routes,
        patterns: Option<FindPattern>,
    ) -> BoxFuture<'static, ExitCode> {
        let framework: Framework = if patterns.is_some() { Framework::Axum } else { Framework::Actix };
        let all_routes = self.clone().with_framework(routes, patterns);
        let listen = Listen::from(&self.settings);
        Box::pin(async move {
            match self.conflict(framework) {
                Some(conflict) => self.refuse(conflict).await,
                None => run(&self.host, &self.endpoint, listen, move |app| all_routes(app)).await,
            }
        })
    }

    /// Serves the routes of the framework on the address of the node, and also runs `other`.
    pub(crate) fn serve_beside(self: Arc<Self>, other: OtherServer) -> BoxFuture<'static, ExitCode> {
        // No route of the application is here, so no prefix is public.
        let parts = Arc::new(ServerParts { public: PublicPaths::default(), ..(*self).clone() });
        let routes: Routes = parts.with_framework(Arc::new(|_| {}), None);
        self.serve_with(Some(routes), other)
    }

    /// Without `routes`, `other` has those of [`ServerParts::embed`].
    pub(crate) fn serve_with(
        self: Arc<Self>,
        routes: Option<Routes>,
        other: OtherServer,
    ) -> BoxFuture<'static, ExitCode> {
        Box::pin(async move {
            match self.conflict(if routes.is_some() { Framework::Actix } else { Framework::Mounted }) {
                Some(conflict) => self.refuse(conflict).await,
                None => self.embedded.clone().run(&self.host, &self.endpoint, routes, other).await,
            }
        })
    }

    /// Returns why the program must not serve. With a login, no route for clients may escape it.
    fn conflict(&self, framework: Framework) -> Option<String> {
        let anonymous: Option<&str> = self.callers.login.as_ref().and_then(Login::own_pattern);
        match (framework, &self.open, anonymous) {
            (Framework::Actix, None, Some(pattern)) => {
                return Some(format!("the login opens {pattern}; add that route in `with_open_routes`"));
            }
            (Framework::Axum | Framework::Mounted, Some(_), _) => {
                return Some("`with_open_routes` needs `serve` or `serve_beside`".to_owned());
            }
            _ => {}
        }
        let escapes = [
            (
                !self.public.is_empty(),
                "`with_public_routes`; list each open route with `Login::with_anonymous`",
            ),
            (self.own_api.is_some(), "`with_client_api`; pass those routes to `serve`"),
            (matches!(framework, Framework::Mounted), "`serve_mounted`; pass your routes to `serve`"),
        ];
        match escapes.into_iter().find(|(is_used, _)| *is_used && self.callers.login.is_some()) {
            Some((_, call)) => Some(format!("a login can't guard the routes of {call}")),
            None => self.callers.mismatch(self.description.as_ref().map_or(&[], |it| &it.requests)),
        }
    }

    async fn refuse(&self, conflict: String) -> ExitCode {
        self.host.shutdown().await;
        cannot_start(conflict)
    }

    /// Adds the routes of the framework to a server of the application.
    pub(crate) fn embed(&self, app: &mut web::ServiceConfig) {
        self.add_data(app);
        self.embedded.mount(app, &self.host, &self.endpoint, |scope| {
            self.mount_framework(scope);
            self.mount_own_api(scope);
        });
    }

    fn with_framework(self: Arc<Self>, routes: Routes, patterns: Option<FindPattern>) -> Routes {
        let gate = self.callers.login.as_ref().map(|login| login.gate(&self.settings, patterns));
        let public = gate.map_or_else(|| self.public.clone(), PublicPaths::behind);
        Arc::new(move |app| {
            self.mount_framework(app);
            public.install(app, self.own_api.is_some());
            mount_apart(app, self.open.as_deref().map(|open| open as _), &|app| {
                self.mount_own_api(app);
                self.own_api.iter().for_each(|_| public.mark(app));
                routes(app);
            });
        })
    }

    /// Adds what the extractors need.
    fn add_data(&self, app: &mut web::ServiceConfig) {
        app.app_data(self.history.clone());
        if let Some(uploads) = &self.uploads {
            app.app_data(uploads.clone());
        }
    }

    fn mount_framework(&self, app: &mut web::ServiceConfig) {
        let distrusts_callers = self.is_restricted.load(Ordering::Relaxed) || !self.public.is_empty();
        let has_login: bool = self.callers.login.is_some();
        let is_unchecked: bool = self.command_check.is_empty() && self.own_api.is_none() && !has_login;
        if distrusts_callers && is_unchecked && self.closed.is_empty() {
            let message = "Callers with the role `client` can send any command to /raft/v1/write, past the \
                           handlers. Call `with_command_check` or `with_client_api` before `serve` or \
                           `routes`.";
            self.endpoint.warn(ProblemKind::CommandsAreUnchecked, message);
        }
        self.add_data(app);
        self.command_check.install(app);
        match &self.own_api {
            Some(_) => app.configure(self.admin.routes()),
            None => {
                for &path in self.closed.iter().filter(|_| is_unchecked) {
                    let endpoint = self.endpoint.clone();
                    app.service(web::resource(path).to(move || ready(refuse_closed(&endpoint, path))));
                }
                if has_login {
                    self.callers.mount(app, &self.settings);
                }
                self.description.iter().for_each(|it| (it.mount)(self, app));
                app.configure(&*self.api).configure(self.admin.routes())
            }
        };
        app.app_data(web::JsonConfig::default().limit(self.settings.body_bytes_max));
    }

    /// Follows the admin routes, which the application must not hide. Those of `ShardApi` replace some.
    fn mount_own_api(&self, app: &mut web::ServiceConfig) {
        self.own_api.iter().for_each(|own_api| own_api(app));
        // The guard requires a lower role for these paths. A route of the application with a wildcard must
        // not receive them.
        app.service(web::scope("/raft").default_service(web::to(HttpResponse::NotFound)));
    }
}

fn refuse_closed(endpoint: &Endpoint, path: &str) -> Result<HttpResponse, Failure> {
    let notice = format!(
        "A client has called {path}, which this program has not opened. If clients need it, call \
         `with_command_check` or `with_client_routes`."
    );
    endpoint.warn(ProblemKind::RouteIsClosed, &notice);
    let message = "this program has not opened the route; use its own routes, or let it call \
                   `with_client_routes`, `with_command_check` or `with_queries`";
    Err(Failure(ApiError::new(ErrorKind::Forbidden, message)))
}

//! Serves the routes of the application and of the framework with actix-web.

use std::{
    any::type_name,
    future::{Ready, ready},
    process::ExitCode,
};

use actix_web::{FromRequest, HttpRequest, HttpResponse, dev::Payload, error::ErrorInternalServerError, web};
use raft_actor::{BatchStateMachine, Sharded};
use raft_actor_admin::Admin;
use raft_net_http::{Endpoint, Settings, run};

use crate::{service::Service, sharded::ShardedService};

/// What a server needs besides the node. `A` has the routes of the client API.
pub(crate) struct ServerParts<A> {
    pub(crate) settings: Settings,
    pub(crate) endpoint: Endpoint,
    pub(crate) api: A,
    pub(crate) admin: Admin,
}

impl<A> ServerParts<A> {
    /// Adds the admin routes, and then those of the application. The client API must be mounted already.
    fn mount(&self, app: &mut web::ServiceConfig, routes: impl FnOnce(&mut web::ServiceConfig)) {
        app.app_data(web::JsonConfig::default().limit(self.settings.body_bytes_max))
            .configure(self.admin.routes())
            // The guard requires a lower role for these paths. A route of the application with a wildcard
            // must not receive them.
            .service(web::scope("/raft").default_service(web::to(HttpResponse::NotFound)))
            .configure(routes);
    }
}

impl<S: 'static, M: BatchStateMachine> Service<S, M> {
    /// Serves your actix-web routes, the other nodes, the client API, the admin routes, the metrics and the
    /// dashboard. Until you call this, the other nodes can't reach this one, so it has no quorum.
    ///
    /// Returns the exit code for the process after SIGINT or SIGTERM, or when the node fails. [`run()`]
    /// describes the shutdown.
    ///
    /// With TLS or tokens, your routes need the role `client`. They never receive requests for `/metrics`,
    /// `/livez`, `/readyz` or paths under `/raft/`.
    pub async fn serve(self, routes: impl Fn(&mut web::ServiceConfig) + Clone + Send + 'static) -> ExitCode {
        let service: Service<S, M> = self.clone();
        let all_routes = move |app: &mut web::ServiceConfig| {
            app.app_data(service.clone()).configure(service.server.api.routes());
            service.server.mount(app, &routes);
        };
        run(self.node(), &self.server.endpoint, self.settings(), all_routes).await
    }
}

impl<S: 'static, M: Sharded> ShardedService<S, M> {
    /// Does the same as [`Service::serve`], and also serves the routes of `raftctl shard`.
    pub async fn serve(self, routes: impl Fn(&mut web::ServiceConfig) + Clone + Send + 'static) -> ExitCode {
        let service: ShardedService<S, M> = self.clone();
        let all_routes = move |app: &mut web::ServiceConfig| {
            app.app_data(service.clone()).configure(service.server.api.routes());
            service.server.mount(app, &routes);
        };
        run(self.groups(), &self.server.endpoint, self.settings(), all_routes).await
    }
}

impl<S: 'static, M: BatchStateMachine> FromRequest for Service<S, M> {
    type Error = actix_web::Error;
    type Future = Ready<Result<Service<S, M>, actix_web::Error>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(handle_of(request))
    }
}

impl<S: 'static, M: Sharded> FromRequest for ShardedService<S, M> {
    type Error = actix_web::Error;
    type Future = Ready<Result<ShardedService<S, M>, actix_web::Error>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(handle_of(request))
    }
}

fn handle_of<H: Clone + 'static>(request: &HttpRequest) -> Result<H, actix_web::Error> {
    request.app_data::<H>().cloned().ok_or_else(|| {
        let wanted: &str = type_name::<H>();
        ErrorInternalServerError(format!("the handler needs a {wanted}, which this server does not have\n"))
    })
}

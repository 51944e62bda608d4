//! Serves the routes of the application and of the framework with actix-web.

use std::{
    any::type_name,
    future::{Ready, ready},
    process::ExitCode,
};

use actix_web::{FromRequest, HttpRequest, dev::Payload, error::ErrorInternalServerError, web};
use raft_actor::{BatchStateMachine, Sharded};
use raft_net_http::run;

use crate::{service::Service, sharded::ShardedService};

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

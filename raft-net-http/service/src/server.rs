//! Serves the routes of the application and of the framework with actix-web.

use std::{
    any::type_name,
    future::{Ready, ready},
    process::ExitCode,
};

use actix_web::{FromRequest, HttpRequest, HttpResponse, dev::Payload, error::ErrorInternalServerError, web};
use raft_actor::BatchStateMachine;
use raft_net_http::run;

use crate::service::Service;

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
            app.app_data(service.clone())
                .app_data(web::JsonConfig::default().limit(service.settings().body_bytes_max))
                .configure(service.server.api.routes())
                .configure(service.server.admin.routes())
                // The guard requires a lower role for these paths. A route of the application with a wildcard
                // must not receive them.
                .service(web::scope("/raft").default_service(web::to(HttpResponse::NotFound)))
                .configure(&routes);
        };
        run(self.node(), &self.server.endpoint, self.settings(), all_routes).await
    }
}

impl<S: 'static, M: BatchStateMachine> FromRequest for Service<S, M> {
    type Error = actix_web::Error;
    type Future = Ready<Result<Service<S, M>, actix_web::Error>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(request.app_data::<Service<S, M>>().cloned().ok_or_else(|| {
            let wanted: &str = type_name::<Self>();
            ErrorInternalServerError(format!(
                "the handler needs a {wanted}, which this server does not have\n"
            ))
        }))
    }
}

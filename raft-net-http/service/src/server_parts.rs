//! What both kinds of service need for their HTTP server.

use actix_web::{HttpResponse, web};
use raft_actor_admin::Admin;
use raft_net_http::{Endpoint, Settings};

/// What a server needs besides the node. `A` has the routes of the client API.
pub(crate) struct ServerParts<A> {
    pub(crate) settings: Settings,
    pub(crate) endpoint: Endpoint,
    pub(crate) api: A,
    pub(crate) admin: Admin,
}

impl<A> ServerParts<A> {
    /// Adds the admin routes, and then those of the application. The client API must be mounted already.
    pub(crate) fn mount(&self, app: &mut web::ServiceConfig, routes: impl FnOnce(&mut web::ServiceConfig)) {
        app.app_data(web::JsonConfig::default().limit(self.settings.body_bytes_max))
            .configure(self.admin.routes())
            // The guard requires a lower role for these paths. A route of the application with a wildcard
            // must not receive them.
            .service(web::scope("/raft").default_service(web::to(HttpResponse::NotFound)))
            .configure(routes);
    }
}

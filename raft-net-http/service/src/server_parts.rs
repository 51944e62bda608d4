//! The HTTP server of a `Service` or a `ShardedService`.
//!
//! Nothing here has a type parameter, and the futures are boxed. So an application does not compile the
//! server again.

use std::{process::ExitCode, sync::Arc};

use actix_web::{HttpResponse, web};
use raft_actor::{
    Groups, NodeId,
    node::{AnyNode, ShutdownOutcome},
    runtime::BoxFuture,
};
use raft_actor_admin::Admin;
use raft_net_http::{Endpoint, Settings, run, run::Served};

pub(crate) type Routes = Arc<dyn Fn(&mut web::ServiceConfig) + Send + Sync>;

#[derive(Clone)]
pub(crate) enum Nodes {
    Single(Arc<dyn AnyNode>),
    Sharded(Groups),
}

impl Served for Nodes {
    fn id(&self) -> NodeId {
        match self {
            Nodes::Single(node) => node.id(),
            Nodes::Sharded(groups) => groups.id(),
        }
    }

    fn accepts_peer(&self, peer: NodeId) -> bool {
        match self {
            Nodes::Single(node) => node.accepts_peer(peer),
            Nodes::Sharded(groups) => groups.accepts_peer(peer),
        }
    }

    async fn stopped(&self) -> Option<String> {
        match self {
            Nodes::Single(node) => node.stopped().await,
            Nodes::Sharded(groups) => groups.stopped().await,
        }
    }

    async fn shutdown(&self) -> ShutdownOutcome {
        match self {
            Nodes::Single(node) => node.shutdown().await,
            Nodes::Sharded(groups) => groups.shutdown().await,
        }
    }
}

#[derive(Clone)]
pub(crate) struct ServerParts {
    pub(crate) nodes: Nodes,
    pub(crate) settings: Settings,
    pub(crate) endpoint: Endpoint,
    /// The routes of the client API.
    pub(crate) api: Routes,
    /// The application's replacement for `api`.
    pub(crate) own_api: Option<Routes>,
    pub(crate) admin: Admin,
}

impl ServerParts {
    /// Keeps the code that clones the parts out of the application's crate.
    pub(crate) fn make_mut(parts: &mut Arc<ServerParts>) -> &mut ServerParts {
        Arc::make_mut(parts)
    }

    /// Serves the routes of the framework, and then those of the application.
    pub(crate) fn serve(self: Arc<Self>, routes: Routes) -> BoxFuture<'static, ExitCode> {
        let parts = self.clone();
        let all_routes = move |app: &mut web::ServiceConfig| parts.mount(app, &*routes);
        Box::pin(async move { run(&self.nodes, &self.endpoint, &self.settings, all_routes).await })
    }

    fn mount(&self, app: &mut web::ServiceConfig, routes: &dyn Fn(&mut web::ServiceConfig)) {
        match &self.own_api {
            // An application's routes must not hide the admin routes. Those of `ShardApi` replace some.
            Some(own_api) => app.configure(self.admin.routes()).configure(&**own_api),
            None => app.configure(&*self.api).configure(self.admin.routes()),
        };
        app.app_data(web::JsonConfig::default().limit(self.settings.body_bytes_max))
            // The guard requires a lower role for these paths. A route of the application with a wildcard
            // must not receive them.
            .service(web::scope("/raft").default_service(web::to(HttpResponse::NotFound)))
            .configure(routes);
    }
}

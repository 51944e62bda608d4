//! Mounts the routes of the client API.
//!
//! actix-web generates much code for each type of handler. All routes here have the same one, so an
//! application does not compile that code again.

use std::sync::Arc;

use actix_web::{HttpRequest, Resource, Route, guard, middleware::DefaultHeaders, web};
use futures_util::future::LocalBoxFuture;
use raft_actor::types::NodeId;
use raft_actor_protocol::requests::FROM_HEADER;

use super::{Answer, Body};
use crate::RequestGuard;

pub(super) type Handler = Arc<dyn Fn(HttpRequest, Body) -> LocalBoxFuture<'static, Answer> + Send + Sync>;

/// Returns a handler that passes `shared` to each call of `handle`.
pub(super) fn handler<T: Clone + Send + Sync + 'static, F: Future<Output = Answer> + 'static>(
    shared: T,
    handle: impl Fn(T, HttpRequest, Body) -> F + Send + Sync + 'static,
) -> Handler {
    Arc::new(move |request, body| Box::pin(handle(shared.clone(), request, body)))
}

/// Adds routes whose responses name the node.
pub(super) struct Routes<'a> {
    pub(super) config: &'a mut web::ServiceConfig,
    pub(super) node: NodeId,
}

impl Routes<'_> {
    pub(super) fn post(&mut self, path: &str, callers: &RequestGuard, handler: Handler) {
        self.add(web::resource(path), web::post(), callers, handler);
    }

    /// Leaves POST requests to a later route with the same path.
    pub(super) fn get(&mut self, path: &str, callers: &RequestGuard, handler: Handler) {
        self.add(web::resource(path).guard(guard::Not(guard::Post())), web::get(), callers, handler);
    }

    fn add(&mut self, resource: Resource, route: Route, callers: &RequestGuard, handler: Handler) {
        let route = route.to(move |request: HttpRequest, body: Body| handler(request, body));
        let headers = DefaultHeaders::new().add((FROM_HEADER, self.node.to_string()));
        self.config.service(resource.route(route).wrap(headers).wrap(callers.clone()));
    }
}

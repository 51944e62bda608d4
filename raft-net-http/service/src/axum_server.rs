//! Serves an axum router as the fallback of the node's actix-web server.
//!
//! That server already has TLS, the guard, the connection limits and the shutdown order, so nothing here
//! checks a request. `bridge` converts requests and responses, and `pipe` moves their bodies between threads.

mod bridge;
mod extractors;
mod pipe;

use std::{process::ExitCode, sync::Arc};

use actix_web::web;
use axum::{
    Extension, Router,
    body::Body,
    extract::{DefaultBodyLimit, MatchedPath, Request},
    http::StatusCode,
    middleware::{Next, from_fn},
    response::Response,
};
use futures_util::FutureExt;
use raft_actor::{BatchStateMachine, Sharded};
use raft_net_http::internal::{BodyBytesMax, FindPattern};
use tokio::runtime::Handle;
use tower_service::Service as _;

use crate::{server_parts::Routes, service::Service, sharded::ShardedService};

/// Bounds the search for the prefix of a nested service.
const SEGMENTS_MAX: usize = 8;

impl<S: 'static, M: BatchStateMachine> Service<S, M> {
    /// Does the same as [`Service::serve`] with an axum router, on the same port and with the same
    /// certificates, roles, limits and shutdown.
    ///
    /// Handlers and response streams run on the tokio runtime that calls this method. They are dropped when
    /// the client disconnects. `ConnectInfo<SocketAddr>` has the address of the client, and the setting
    /// `body_bytes_max` is the `DefaultBodyLimit`.
    ///
    /// The server speaks HTTP/1.1, without upgrades or trailers. So server-sent events work, but WebSockets
    /// and gRPC don't.
    pub async fn serve_axum(self, router: Router) -> ExitCode {
        let patterns = patterns_of(&router);
        self.server.clone().serve(fallback(router, self.settings().body_bytes_max), Some(patterns)).await
    }
}

impl<S: 'static, M: Sharded> ShardedService<S, M> {
    /// Does the same as [`ShardedService::serve`] with an axum router. See [`Service::serve_axum`].
    pub async fn serve_axum(self, router: Router) -> ExitCode {
        let patterns = patterns_of(&router);
        self.server.clone().serve(fallback(router, self.settings().body_bytes_max), Some(patterns)).await
    }
}

/// Returns routes that pass every other request to `router`, on the current tokio runtime.
fn fallback(router: Router, body_bytes_max: usize) -> Routes {
    let limits = (DefaultBodyLimit::max(body_bytes_max), Extension(BodyBytesMax(body_bytes_max)));
    // Without `with_state`, the router would build the service of a handler for each request.
    let router: Router = router.layer(limits).with_state(());
    let runtime = Handle::current();
    let forward = move |request, payload| bridge::forward(router.clone(), runtime.clone(), request, payload);
    Arc::new(move |app| {
        app.default_service(web::to(forward.clone()));
    })
}

/// Finds a pattern with a copy of the router whose outermost layer responds at once. So no handler and no
/// middleware runs.
fn patterns_of(router: &Router) -> FindPattern {
    let respond = async |pattern: Option<MatchedPath>, _: Request, _: Next| (pattern.map(Extension), ());
    let fallback = async || StatusCode::NOT_FOUND;
    let router: Router = router.clone().layer(from_fn(respond)).fallback(fallback).with_state(());
    Arc::new(move |request| {
        let probe = |path: &str| {
            let probe = Request::builder().method(request.method().as_str()).uri(path);
            router.clone().call(probe.body(Body::empty()).ok()?).now_or_never()?.ok()
        };
        let pattern =
            |response: Response| Some(response.extensions().get::<MatchedPath>()?.as_str().to_owned());
        let (path, response) = (request.path(), probe(request.path()));
        if response.as_ref().is_some_and(|it| it.status() == StatusCode::NOT_FOUND) {
            return Some(String::new());
        }
        // Of a nested service, only the prefix has a pattern.
        let prefixes = path.match_indices('/').skip(1).take(SEGMENTS_MAX).map(|(end, _)| &path[..end]);
        let prefix = || prefixes.filter_map(|it| pattern(probe(it)?)).last();
        response.and_then(pattern).or_else(prefix)
    })
}

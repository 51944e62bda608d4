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
    middleware::{Next, from_fn},
};
use futures_util::FutureExt;
use raft_net_http::internal::{BodyBytesMax, FindPattern, Reached};
use tower_service::Service as _;

use crate::{handle::Handle, kind::Kind, server_parts::Routes};

/// Bounds the search for the prefix of a nested service. No wildcard opens a deeper path there.
const SEGMENTS_MAX: usize = 32;

impl<K: Kind> Handle<K> {
    /// Does the same as [`Handle::serve`] with an axum router, on the same port and with the same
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

/// Returns routes that pass every other request to `router`, on the current tokio runtime.
fn fallback(router: Router, body_bytes_max: usize) -> Routes {
    let limits = (DefaultBodyLimit::max(body_bytes_max), Extension(BodyBytesMax(body_bytes_max)));
    // Without `with_state`, the router would build the service of a handler for each request.
    let router: Router = router.layer(limits).with_state(());
    let runtime = tokio::runtime::Handle::current();
    let forward = move |request, payload| bridge::forward(router.clone(), runtime.clone(), request, payload);
    Arc::new(move |app| {
        app.default_service(web::to(forward.clone()));
    })
}

/// What the copy of a router has found.
#[derive(Clone)]
enum Probed {
    /// A nested service has a pattern only at its prefix.
    Route(Option<MatchedPath>),
    NestedFallback,
    Fallback,
}

/// Routes a request in a copy of the router whose outermost layer responds at once. A layer runs after the
/// routing, so this is no guess, and no handler or middleware runs.
fn patterns_of(router: &Router) -> FindPattern {
    let of_route =
        async |pattern: Option<MatchedPath>, _: Request, _: Next| Extension(Probed::Route(pattern));
    let of_fallback = async |_: Request, _: Next| Extension(Probed::NestedFallback);
    let mut router =
        router.clone().layer(from_fn(of_fallback)).fallback(async || Extension(Probed::Fallback));
    if router.has_routes() {
        router = router.route_layer(from_fn(of_route));
    }
    let router: Router = router.with_state(());
    Arc::new(move |request| {
        let probe = |path: &str| -> Option<Probed> {
            let probe = Request::builder().method(request.method().as_str()).uri(path);
            let response = router.clone().call(probe.body(Body::empty()).ok()?).now_or_never()?;
            response.ok()?.extensions_mut().remove()
        };
        let path: &str = request.path();
        Some(match probe(path)? {
            Probed::Route(Some(pattern)) => Reached::Route(pattern.as_str().to_owned()),
            Probed::Route(None) if path.matches('/').count() <= SEGMENTS_MAX => {
                // With its slash, the prefix has a pattern. Any other result is deeper, or no plain prefix.
                let prefix = path.rmatch_indices('/').find_map(|(end, _)| match probe(&path[..=end])? {
                    Probed::Route(pattern) => Some(pattern?.as_str().strip_suffix('/')?.to_owned()),
                    _ => None,
                });
                prefix.map_or(Reached::Nested, Reached::Service)
            }
            Probed::Route(None) | Probed::NestedFallback => Reached::Nested,
            Probed::Fallback => Reached::Service(String::new()),
        })
    })
}

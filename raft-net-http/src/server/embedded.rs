//! Runs a node beside a server of the application, or inside one.

use std::{process::ExitCode, sync::Arc};

use actix_web::{
    HttpMessage, HttpRequest,
    body::EitherBody,
    dev::{Service, ServiceRequest},
    guard::fn_guard,
    web,
};
use futures_util::future::{Either, ready};
use raft_actor_protocol::error::ErrorKind;

use super::{
    drain::Drain,
    guard::{BodyBytesMax, rejection},
    listen::{Listen, Routes, Starting, start_servers},
    other_server::OtherServer,
    panics::catch_panics,
    run::run_started,
};
use crate::{
    Endpoint,
    auth::caller::{Caller, is_reserved},
    common::close_after::close_after,
    nodes::Served,
};

/// What the workers of the application's server share with each other, and with the shutdown.
///
/// This type is public only for `raft-service`.
#[derive(Clone)]
pub struct Embedded {
    listen: Listen,
    drain: Arc<Drain>,
}

#[allow(missing_docs, reason = "the type is no part of the stable API")]
impl Embedded {
    pub fn new(listen: Listen) -> Embedded {
        Embedded { listen, drain: Arc::default() }
    }

    /// Adds the routes for peers and `routes` to the application's server, behind the guard. They receive
    /// only the reserved paths.
    pub fn mount(
        &self,
        app: &mut web::ServiceConfig,
        node: &impl Served,
        endpoint: &Endpoint,
        routes: impl FnOnce(&mut web::ServiceConfig),
    ) {
        let Embedded { listen, drain } = self.clone();
        let mut scope = web::scope("")
            .guard(fn_guard(|request| is_reserved(request.head().uri.path())))
            .app_data(web::PayloadConfig::new(listen.body_bytes_max))
            .app_data(BodyBytesMax(listen.body_bytes_max));
        if listen.peer_address.is_none() {
            scope = scope.configure(listen.endpoint_for(node, endpoint).routes());
        }
        let scope = scope.configure(routes).wrap_fn(catch_panics).wrap(listen.guard.clone());
        let scope = scope.wrap_fn(move |mut request, service| match refusal(&listen, &request) {
            None => Either::Left(service.call(request)),
            Some(reason) => {
                let body = request.take_payload();
                let response = rejection(request.path(), ErrorKind::Forbidden, reason.to_owned());
                let response = response.map_body(|_, text| EitherBody::right(close_after(text, body)));
                Either::Right(ready(Ok(request.into_response(response))))
            }
        });
        app.app_data(drain.clone()).app_data(BodyBytesMax(self.listen.body_bytes_max));
        app.service(scope.wrap_fn(move |request, service| drain.clone().track(request, service)));
    }

    /// Makes the shutdown of a mounted node wait for a request to a route of the application. No middleware
    /// of the framework sees such a request.
    pub fn hold_node_for(request: &HttpRequest) {
        if let Some(drain) = request.app_data::<Arc<Drain>>() {
            drain.wait_for(request);
        }
    }

    /// Does the same as [`run()`](crate::run()), and also runs `other`. Without `routes`, that server has
    /// those of [`Embedded::mount`], and the node listens only on its address for peers, if it has one.
    pub async fn run(
        &self,
        node: &impl Served,
        endpoint: &Endpoint,
        routes: Option<Routes>,
        other: OtherServer,
    ) -> ExitCode {
        let _credentials = self.listen.reload_on_sighup();
        let is_mounted: bool = routes.is_none();
        let mut listen: Listen = self.listen.clone();
        listen.mounted = is_mounted.then(|| self.drain.clone());
        let routes = move |app: &mut web::ServiceConfig| routes.iter().for_each(|routes| routes(app));
        let own: Starting = start_servers(node, endpoint, listen, routes);
        let all: Starting = Box::pin(async move {
            let mut servers = own.await?;
            servers.other = Some(other.spawn(is_mounted));
            Ok(servers)
        });
        run_started(node, all).await
    }
}

/// Returns why the node's own server would never have received this request.
fn refusal(listen: &Listen, request: &ServiceRequest) -> Option<&'static str> {
    if listen.tls.is_some() {
        return request.conn_data::<Caller>().is_none().then_some(
            "rejected: this node has certificates, but its server does not check them; the application \
             must start that server with `Tls::serve`\n",
        );
    }
    // Connections through a Unix socket have no address.
    let is_remote: bool = request.peer_addr().is_some_and(|peer| !peer.ip().to_canonical().is_loopback());
    (is_remote && !listen.is_insecure).then_some(
        "rejected: this node has no certificates, so it accepts only requests from its own machine; give it \
         the setting certs, or insecure\n",
    )
}

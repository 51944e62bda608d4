//! Runs a service beside a server of the application, or inside one.

use std::{fmt::Display, process::ExitCode};

use actix_web::web;
use raft_actor::runtime::BoxFuture;
use raft_net_http::internal::OtherServer;

use crate::{handle::Handle, kind::Kind};

impl<K: Kind + 'static> Handle<K> {
    /// Does the same as [`Handle::serve`] without routes of your own, and also runs your server, which has
    /// another port. The node checks none of its callers. Limit its connections, so that they can't use up
    /// the file descriptors that the log needs.
    ///
    /// `server` gets a future that resolves when the server should stop. Pass it to axum's
    /// `with_graceful_shutdown`, or to actix-web's `shutdown_signal`. At a shutdown, your server gets
    /// `request_timeout` to end while the node still runs, and 2 s after that.
    ///
    /// If your server ends first, the node shuts down. An error of your server gives exit code 70.
    pub async fn serve_beside<F, E>(self, server: impl FnOnce(BoxFuture<'static, ()>) -> F) -> ExitCode
    where
        F: IntoFuture<Output = Result<(), E>, IntoFuture: Send + 'static>,
        E: Display,
    {
        self.server.clone().serve_beside(OtherServer::new(server)).await
    }

    /// Returns the routes of the framework for an actix-web server of your own, and makes the handle an
    /// extractor there: `App::new().configure(raft.routes())`. Run the server with
    /// [`Handle::serve_mounted`].
    ///
    /// These routes check hosts, origins, roles and bodies as in [`Handle::serve`]. Without `certs` or
    /// `insecure`, they reject other machines. With `certs`, they accept only a server from `Tls::serve`.
    /// Your other routes and the limits for connections are your job.
    ///
    /// They receive `/metrics`, `/livez`, `/readyz` and the paths under `/raft/`, so other routes of
    /// [`Handle::with_client_api`] are unreachable. Add them before any wildcard or scope that matches these
    /// paths, and after your other routes: middleware can't look up the pattern of a later route.
    pub fn routes(&self) -> impl FnOnce(&mut web::ServiceConfig) + Clone + Send + use<K> {
        let handle: Handle<K> = self.clone();
        move |app| handle.server.embed(app.app_data(handle.clone()))
    }

    /// Does the same as [`Handle::serve_beside`] for a server that has the [routes](Handle::routes) of the
    /// node, and listens on the setting `address`. The node itself listens only on `peer_address`, if that is
    /// set. Set it, so that clients can't take the connections of peers.
    ///
    /// A leadership transfer needs the server, so it is told to stop after the node has stopped, and then
    /// gets `shutdown_timeout` to end. Before that, each request whose handler has the handle as an
    /// extractor gets `request_timeout` to finish while the node still runs.
    pub async fn serve_mounted<F, E>(self, server: impl FnOnce(BoxFuture<'static, ()>) -> F) -> ExitCode
    where
        F: IntoFuture<Output = Result<(), E>, IntoFuture: Send + 'static>,
        E: Display,
    {
        self.server.clone().serve_with(None, OtherServer::new(server)).await
    }
}

//! A server that the application has built, and that stops with the node.

use std::{fmt::Display, time::Duration};

use futures_util::{FutureExt, future::Shared};
use raft_actor::runtime::BoxFuture;
use tokio::{sync::watch, task::AbortHandle, time::timeout};

use super::exit::report_warning;

/// How long a drained server gets after the node has stopped. It may wait for an endless response.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// A server that does not run yet.
///
/// This type is public only for `raft-service`.
pub struct OtherServer {
    serving: BoxFuture<'static, Result<(), String>>,
    stop: watch::Sender<bool>,
}

impl OtherServer {
    /// `build` gets a future that resolves when the server should stop.
    pub fn new<F, E>(build: impl FnOnce(BoxFuture<'static, ()>) -> F) -> OtherServer
    where
        F: IntoFuture<Output = Result<(), E>, IntoFuture: Send + 'static>,
        E: Display,
    {
        let (stop, mut stopped) = watch::channel(false);
        // An error means that the node is gone, which also stops the server.
        let serving = build(Box::pin(async move { _ = stopped.wait_for(|stop| *stop).await })).into_future();
        OtherServer { serving: Box::pin(serving.map(|end| end.map_err(|error| error.to_string()))), stop }
    }

    pub(super) fn spawn(self, serves_node: bool) -> Running {
        let task = tokio::spawn(self.serving);
        let abort: AbortHandle = task.abort_handle();
        let ended: BoxFuture<'static, _> =
            Box::pin(task.map(|end| end.unwrap_or_else(|panic| Err(panic.to_string()))));
        Running { ended: ended.shared(), stop: self.stop, abort, serves_node }
    }
}

/// Dropping this drops the future of the server.
pub(super) struct Running {
    ended: Shared<BoxFuture<'static, Result<(), String>>>,
    stop: watch::Sender<bool>,
    abort: AbortHandle,
    /// Whether the server has the routes of the node, which a leadership transfer needs.
    serves_node: bool,
}

impl Running {
    pub(super) async fn ended(&self) -> Result<(), String> {
        self.ended.clone().await
    }

    /// Lets the requests in progress finish while the node runs, unless the node needs the server.
    pub(super) async fn drain(&self) {
        if !self.serves_node {
            self.stop.send_replace(true);
            // `stop` reports the error.
            let _ = self.ended().await;
        }
    }

    /// Call this after the node has stopped. A server with the routes of the node gets `shutdown_timeout`,
    /// because it may be sending a backup.
    pub(super) async fn stop(&self, shutdown_timeout: Duration) -> Result<(), String> {
        self.stop.send_replace(true);
        let limit: Duration = if self.serves_node { shutdown_timeout } else { STOP_TIMEOUT };
        timeout(limit, self.ended()).await.unwrap_or_else(|_| {
            report_warning(&format!(
                "the application's server still runs {limit:?} after the node has stopped; not waiting for it"
            ));
            Ok(())
        })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.abort.abort();
    }
}

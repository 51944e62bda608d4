//! The handle to a running service of either kind.
//!
//! `write` has its writes, and `server` its routes. `single` and `sharded` have the methods of one kind.

use std::{fmt, sync::Arc};

use raft_actor::status::Alarm;
use raft_actor_admin::{Admin, prometheus_client::registry::Registry};
use raft_net_http::{Settings, internal::CurrentRequest};

use crate::{kind::Kind, server_parts::ServerParts};

/// A handle to a running node. Programs call it [`Service`](crate::Service) or
/// [`ShardedService`](crate::ShardedService), and the page of each alias lists only its methods.
pub struct Handle<K> {
    pub(crate) kind: K,
    pub(crate) server: Arc<ServerParts>,
    /// The request in whose task this clone was made.
    origin: Option<Arc<CurrentRequest>>,
    pub(crate) uses_key: bool,
}

/// A clone that a handler makes remembers its request, so a spawned task writes with that request's key.
impl<K: Clone> Clone for Handle<K> {
    fn clone(&self) -> Handle<K> {
        Handle { kind: self.kind.clone(), server: self.server.clone(), origin: self.request(), ..*self }
    }
}

impl<K> Handle<K> {
    pub(crate) fn of(kind: K, server: ServerParts) -> Handle<K> {
        Handle { kind, server: Arc::new(server), origin: None, uses_key: true }
    }

    /// Returns the request for which this handle writes.
    pub(crate) fn request(&self) -> Option<Arc<CurrentRequest>> {
        CurrentRequest::get().or_else(|| self.origin.clone())
    }
}

impl<K: Kind> Handle<K> {
    /// Returns a handle whose [`write`](Handle::write) ignores the request's idempotency key, so a retry is
    /// applied again. Use it for a worker or a WebSocket that a handler starts, and for an audit record.
    #[must_use = "only the returned handle ignores the key"]
    pub fn without_key(&self) -> Handle<K> {
        Handle { uses_key: false, ..self.clone() }
    }

    /// Adds a source of alarms for `raftctl`, the metrics and the dashboard. See [`Admin::with_alarms`].
    pub fn with_alarms<F: Future<Output = Vec<Alarm>> + 'static>(
        self,
        check: impl Fn() -> F + Send + Sync + 'static,
    ) -> Handle<K> {
        // All clones of an `Admin` share their alarms.
        self.server.admin.clone().with_alarms(check);
        self
    }

    /// Adds metrics of your application to `GET /metrics`. See [`Admin::with_metrics`].
    pub fn with_metrics<F: Future<Output = Registry> + 'static>(
        self,
        read: impl Fn() -> F + Send + Sync + 'static,
    ) -> Handle<K> {
        self.server.admin.clone().with_metrics(read);
        self
    }

    /// Returns the admin routes, which also find the [client addresses](Admin::client_addresses) of members.
    pub fn admin(&self) -> &Admin {
        &self.server.admin
    }

    /// Returns the settings of the node.
    pub fn settings(&self) -> &Settings {
        &self.server.settings
    }
}

impl<K> fmt::Debug for Handle<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name: &str = if self.server.host.groups().is_some() { "ShardedService" } else { "Service" };
        write!(f, "{name}({})", self.server.host.id())
    }
}

//! The handle to a running service of either kind.
//!
//! `write` has its writes, and `server` its routes. `single` and `sharded` have the methods of one kind.

use std::{fmt, sync::Arc};

use raft_actor::status::Alarm;
use raft_actor_admin::{Admin, prometheus_client::registry::Registry};
use raft_net_http::{Settings, run::Served};

use crate::{
    kind::Kind,
    server_parts::{Nodes, ServerParts},
};

/// A handle to a running node. Programs call it [`Service`](crate::Service) or
/// [`ShardedService`](crate::ShardedService), and the page of each alias lists only its methods.
#[derive(Clone)]
pub struct Handle<K> {
    pub(crate) kind: K,
    pub(crate) server: Arc<ServerParts>,
}

impl<K: Kind> Handle<K> {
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
        let name: &str = match self.server.nodes {
            Nodes::Single(_) => "Service",
            Nodes::Sharded(_) => "ShardedService",
        };
        write!(f, "{name}({})", self.server.nodes.id())
    }
}

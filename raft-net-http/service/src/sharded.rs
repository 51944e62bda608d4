//! The handle to a running sharded service.

use std::{fmt, marker::PhantomData, sync::Arc};

use raft_actor::{
    Consistency, FeedEvent, FeedReader, Groups, SerdeMachine, ShardId, Sharded, ShardedNode,
    StateMachineError,
    shards::{shard_of, shard_of_query},
    status::Alarm,
};
use raft_actor_admin::{Admin, prometheus_client::registry::Registry};
use raft_actor_client::error::Done;
use raft_net_http::{
    Endpoint, Settings, ShardApi,
    api::submit_sharded,
    internal::{HttpAddresses, submit_keyed_to_shard},
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    error::Error,
    event_stream::number_of,
    idempotency_key::IdempotencyKey,
    plain_write::PlainWrite,
    server_parts::{Nodes, Routes, ServerParts},
    session::Session,
};

/// A handle to a running node of a sharded application. Each shard has a state `S`, which implements
/// [`Sharded`]. [`ShardedService::start`] returns the handle.
///
/// Every node accepts requests for every shard. Like a [`Service`](crate::Service), the handle is cheap to
/// clone, and is an extractor for actix-web. With axum, make it the state of the router.
///
/// `M` is the state machine around `S`. Only a [`CustomShardedService`] changes it.
pub struct ShardedService<S, M: Sharded = SerdeMachine<S>> {
    node: ShardedNode<M>,
    groups: Groups,
    pub(crate) server: Arc<ServerParts>,
    state: PhantomData<fn() -> S>,
}

/// A sharded service that runs its state machine as it is, with its own encoding and snapshots. See
/// [`ShardedService::custom`].
pub type CustomShardedService<M> = ShardedService<M, M>;

impl<S: 'static, M: Sharded> ShardedService<S, M> {
    pub(crate) fn new(
        node: ShardedNode<M>,
        groups: Groups,
        settings: Settings,
        found: HttpAddresses,
    ) -> ShardedService<S, M> {
        let endpoint: Endpoint = Endpoint::new(settings.cluster_id, settings.node_id, groups.inbox())
            .with_sharding(true)
            .with_http_addresses(found);
        let api: ShardApi<M> = ShardApi::new(&node, &endpoint).with_guard(settings.admin_guard());
        let admin: Admin = Admin::for_groups(&groups, &endpoint).with_guard(settings.admin_guard());
        let api: Routes = Arc::new(move |app| api.routes()(app));
        let nodes = Nodes::Sharded(groups.clone());
        let server = ServerParts::new(nodes, settings, endpoint, api, admin, node.feed_history());
        ShardedService { node, groups, server: Arc::new(server), state: PhantomData }
    }

    /// Adds a source of alarms for `raftctl`, the metrics and the dashboard. See [`Admin::with_alarms`].
    pub fn with_alarms<F: Future<Output = Vec<Alarm>> + 'static>(
        self,
        check: impl Fn() -> F + Send + Sync + 'static,
    ) -> ShardedService<S, M> {
        // All clones of an `Admin` share their alarms.
        self.server.admin.clone().with_alarms(check);
        self
    }

    /// Adds metrics of your application to `GET /metrics`. See [`Admin::with_metrics`].
    pub fn with_metrics<F: Future<Output = Registry> + 'static>(
        self,
        read: impl Fn() -> F + Send + Sync + 'static,
    ) -> ShardedService<S, M> {
        self.server.admin.clone().with_metrics(read);
        self
    }

    /// Submits a command to its shard, and returns its output once it is committed and applied. It uses
    /// the key of its request as [`Service::write`](crate::Service::write) does.
    ///
    /// # Errors
    ///
    /// See [`ShardedNode::write`]. [`Error::done`] says whether the command may have been applied.
    pub async fn write(&self, command: M::Command) -> Result<M::Output, Error> {
        self.write_in(Session::default(), command).await
    }

    /// Does the same as [`ShardedService::write`] in the session of a request. The command is applied once,
    /// however often the client retries, even if the shard moves. If the request names no session, this is a
    /// plain write.
    ///
    /// A session belongs to one shard, which the request names in the header `raft-shard`. A session
    /// identifies a write by its sequence number, so a second command of one request fails.
    ///
    /// # Errors
    ///
    /// The same as [`ShardedService::write`], or the header is missing or names another shard, or the session
    /// has expired or no longer has the output.
    pub async fn write_in(&self, session: Session, command: M::Command) -> Result<M::Output, Error> {
        if let Some(write) = PlainWrite::of(session) {
            return write
                .submit::<M, _>(command, |key, command| submit_keyed_to_shard(&self.node, key, command))
                .await;
        }
        let write = session.begin(&self.server, &command)?;
        let output = submit_sharded(&self.node, session.headers, session.shard, command).await?;
        write.into_iter().for_each(|write| write.end(Done::Yes));
        Ok(output)
    }

    /// Does the same as [`Service::write_once`](crate::Service::write_once), also if the shard moves. This
    /// usually takes two writes, because the key has a shard of its own. A retry must have the same routing
    /// key, so derive a new id from the request or [its key](IdempotencyKey::as_str).
    ///
    /// # Errors
    ///
    /// The same as [`ShardedService::write`] and [`Service::write_once`](crate::Service::write_once).
    pub async fn write_once(
        &self,
        key: IdempotencyKey,
        user: impl AsRef<[u8]>,
        command: M::Command,
    ) -> Result<M::Output, Error> {
        let submit = |request, command| submit_keyed_to_shard(&self.node, request, command);
        key.write::<M, _>(&self.server.endpoint, user, command, submit).await
    }

    /// Sends a query to its shard, and returns the answer. The read is linearizable.
    ///
    /// # Errors
    ///
    /// See [`ShardedNode::query`]. You can repeat a query after any error.
    pub async fn query(&self, query: M::Query) -> Result<M::Answer, Error> {
        self.query_with(Consistency::Linearizable, query).await
    }

    /// Does the same as [`ShardedService::query`] with another consistency level.
    ///
    /// # Errors
    ///
    /// The same as [`ShardedService::query`].
    pub async fn query_with(&self, consistency: Consistency, query: M::Query) -> Result<M::Answer, Error> {
        let shards: u32 = self.node.shard_count().await?;
        let shard: ShardId = shard_of_query::<M>(&query, shards)?;
        Ok(self.node.query_in(shard, consistency, query).await?)
    }

    /// Sends a query to all shards, 32 at a time, and returns their answers in the order of the shards. Each
    /// read is linearizable, but the answers come from different moments. A query with a routing key goes
    /// only to its own shard.
    ///
    /// # Errors
    ///
    /// The same as [`ShardedService::query`], for the first shard that fails.
    pub async fn query_all(&self, query: M::Query) -> Result<Vec<M::Answer>, Error> {
        Ok(self.node.query_all(query).await?)
    }

    /// Sends a query to its shard, and again after each change of the shard, until `look` returns `Some`.
    ///
    /// # Errors
    ///
    /// See [`ShardedNode::wait_for`].
    pub async fn wait_for<R>(
        &self,
        query: M::Query,
        look: impl FnMut(M::Answer) -> Option<R>,
    ) -> Result<R, Error> {
        Ok(self.node.wait_for(query, look).await?)
    }

    /// Follows the [`Feed`](crate::Feed) of the shard with this routing key, like
    /// [`Service::follow`](crate::Service::follow). The feed also has the events of the shard's other keys.
    /// [`ShardedNode::follow`] takes the id of a shard instead.
    ///
    /// # Errors
    ///
    /// See [`ShardedNode::follow`].
    pub async fn follow<E: Serialize + DeserializeOwned>(
        &self,
        routing_key: &[u8],
        after: Option<u64>,
    ) -> Result<FeedReader<E>, Error> {
        let shard = shard_of(routing_key, self.node.shard_count().await?);
        Ok(self.node.follow(shard, after).await?)
    }

    /// Does the same as [`Service::follow_from`](crate::Service::follow_from) for the shard with this routing
    /// key.
    ///
    /// # Errors
    ///
    /// The same as [`ShardedService::follow`], or the id is malformed.
    pub async fn follow_from<E: Serialize + DeserializeOwned>(
        &self,
        routing_key: &[u8],
        id: &str,
    ) -> Result<FeedReader<E>, Error> {
        self.follow(routing_key, Some(number_of(&self.server.history, id)?)).await
    }

    /// Delivers each event of a named outbox at least once, in order within its shard. Call this on every
    /// node, once for each outbox. See [`ShardedNode::deliver_outbox`].
    ///
    /// # Panics
    ///
    /// The state has no outbox with this name, or it has a delivery already.
    pub fn deliver_outbox<E, F>(
        &self,
        name: &'static str,
        send: impl Fn(FeedEvent<E>) -> F + Send + Sync + 'static,
    ) where
        E: Serialize + DeserializeOwned,
        F: Future<Output = Result<(), StateMachineError>> + Send + 'static,
    {
        self.node.deliver_outbox(name, send);
    }

    /// Delivers several events of a named outbox at a time, at least once and in any order. See
    /// [`ShardedNode::deliver_outbox_concurrently`].
    ///
    /// # Panics
    ///
    /// `concurrency` is 0, or [`ShardedService::deliver_outbox`] would panic.
    pub fn deliver_outbox_concurrently<E, F>(
        &self,
        name: &'static str,
        concurrency: usize,
        send: impl Fn(FeedEvent<E>) -> F + Send + Sync + 'static,
    ) where
        E: Serialize + DeserializeOwned,
        F: Future<Output = Result<(), StateMachineError>> + Send + 'static,
    {
        self.node.deliver_outbox_concurrently(name, concurrency, send);
    }

    /// Delivers each event of each shard's [`Outbox`](crate::Outbox) at least once, in order within the
    /// shard. Call this once on every node. See [`ShardedNode::deliver`].
    pub fn deliver<E, F>(
        &self,
        name: &'static str,
        acknowledgement: impl Fn(u64) -> M::Command + Send + Sync + 'static,
        send: impl Fn(FeedEvent<E>) -> F + Send + Sync + 'static,
    ) where
        E: Serialize + DeserializeOwned,
        F: Future<Output = Result<(), StateMachineError>> + Send + 'static,
    {
        self.node.deliver(name, acknowledgement, send);
    }

    /// Returns the node, to read and change the shard map.
    pub fn node(&self) -> &ShardedNode<M> {
        &self.node
    }

    /// Returns the Raft groups of this process, for their status and to shut them down.
    pub fn groups(&self) -> &Groups {
        &self.groups
    }

    /// Returns the settings of the node.
    pub fn settings(&self) -> &Settings {
        &self.server.settings
    }
}

impl<S, M: Sharded> Clone for ShardedService<S, M> {
    fn clone(&self) -> ShardedService<S, M> {
        let ShardedService { node, groups, server, state } = self;
        ShardedService { node: node.clone(), groups: groups.clone(), server: server.clone(), state: *state }
    }
}

impl<S, M: Sharded> fmt::Debug for ShardedService<S, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ShardedService({})", self.node.id())
    }
}

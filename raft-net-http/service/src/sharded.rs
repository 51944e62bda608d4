//! The kind of service with shards: its node, its queries, its feeds and its outboxes.

pub(crate) mod start;

use std::{marker::PhantomData, sync::Arc};

use raft_actor::{
    Consistency, FeedEvent, FeedReader, Groups, SerdeMachine, ShardId, Sharded, ShardedNode,
    StateMachineError,
    internal::KeyedRequest,
    shards::{shard_of, shard_of_query},
};
use raft_net_http::{
    ShardApi,
    api::{Failure, submit_sharded},
    internal::{Refusal, submit_keyed_to_shard},
};
use serde::{Serialize, de::DeserializeOwned};

use self::start::ShardedSetup;
use crate::{
    error::Error,
    event_stream::number_of,
    handle::Handle,
    kind::{Hooks, Kind},
    parts::HttpHost,
    server_parts::{Routes, ServerParts},
    session::Session,
};

/// A handle to a running node of a sharded application. Each shard has a state `S`, which implements
/// [`Sharded`]. [`ShardedService::start`](ShardedService#method.start) returns the handle.
///
/// Every node accepts requests for every shard. Like a [`Service`](crate::Service), the handle is cheap to
/// clone, and is an extractor for actix-web. With axum, make it the state of the router.
///
/// ```no_run
/// # #[derive(Clone, PartialEq, serde::Serialize, serde::Deserialize)] struct Name(String);
/// # impl raft_service::RoutingKey for Name {
/// #     fn routing_key(&self) -> Option<impl AsRef<[u8]>> { Some(&self.0) }
/// # }
/// # type Visits = raft_service::Interface<Name, u64, Name, u64>;
/// use raft_service::{Error, ShardedService, web};
///
/// async fn visits(raft: ShardedService<Visits>, name: web::Path<String>) -> Result<String, Error> {
///     Ok(raft.query(Name(name.into_inner())).await?.to_string())
/// }
///
/// # async fn start() -> std::process::ExitCode {
/// let raft = ShardedService::<Visits>::builder().initial_groups(8).start_or_exit().await;
/// raft.serve(|app| _ = app.route("/visits/{name}", web::get().to(visits))).await
/// # }
/// ```
///
/// `M` is the state machine around `S`. Only a [`CustomShardedService`] changes it.
pub type ShardedService<S, M = SerdeMachine<S>> = Handle<Shards<S, M>>;

/// A sharded service that runs its state machine as it is, with its own encoding and snapshots. See
/// [`ShardedService::custom`](CustomShardedService#method.custom).
pub type CustomShardedService<M> = ShardedService<M, M>;

/// The [`Kind`] of a [`ShardedService`]: several Raft groups, whose shards have the state `S`.
pub struct Shards<S, M: Sharded = SerdeMachine<S>> {
    node: ShardedNode<M>,
    groups: Groups,
    state: PhantomData<fn() -> S>,
}

impl<S, M: Sharded> Kind for Shards<S, M> {
    type Machine = M;
}

impl<S, M: Sharded> Hooks<M> for Shards<S, M> {
    type Setup = ShardedSetup<M>;

    fn submit(
        &self,
        session: Session,
        command: M::Command,
    ) -> impl Future<Output = Result<M::Output, Failure>> + Send {
        submit_sharded(&self.node, session.headers, session.shard, command)
    }

    fn submit_keyed(
        &self,
        request: KeyedRequest,
        command: M::Command,
    ) -> impl Future<Output = Result<M::Output, Refusal>> + Send {
        submit_keyed_to_shard(&self.node, request, command)
    }

    fn complete_api(&self, server: &ServerParts, own: Routes) -> Routes {
        let api = ShardApi::new(&self.node, &server.endpoint).with_guard(server.settings.admin_guard());
        Arc::new(move |app| own(app.configure(api.map_routes())))
    }
}

impl<S: 'static, M: Sharded> ShardedService<S, M> {
    fn new(node: ShardedNode<M>, groups: Groups, host: HttpHost) -> ShardedService<S, M> {
        let api: ShardApi<M> = ShardApi::new(&node, &host.endpoint).with_guard(host.settings.admin_guard());
        let api: Routes = Arc::new(move |app| api.routes()(app));
        let server = ServerParts::new(host, api, node.feed_history());
        Handle::of(Shards { node, groups, state: PhantomData }, server)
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
        let shards: u32 = self.kind.node.shard_count().await?;
        let shard: ShardId = shard_of_query::<M>(&query, shards)?;
        Ok(self.kind.node.query_in(shard, consistency, query).await?)
    }

    /// Sends a query to all shards, 32 at a time, and returns their answers in the order of the shards. Each
    /// read is linearizable, but the answers come from different moments. A query with a routing key goes
    /// only to its own shard.
    ///
    /// # Errors
    ///
    /// The same as [`ShardedService::query`], for the first shard that fails.
    pub async fn query_all(&self, query: M::Query) -> Result<Vec<M::Answer>, Error> {
        Ok(self.kind.node.query_all(query).await?)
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
        Ok(self.kind.node.wait_for(query, look).await?)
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
        let shard = shard_of(routing_key, self.kind.node.shard_count().await?);
        Ok(self.kind.node.follow(shard, after).await?)
    }

    /// Does the same as [`Service::follow_from`](crate::Service::follow_from) for the shard with this routing
    /// key.
    ///
    /// # Errors
    ///
    /// The same as [`follow`](ShardedService#method.follow), or the id is malformed.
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
        self.kind.node.deliver_outbox(name, send);
    }

    /// Delivers several events of a named outbox at a time, at least once and in any order. See
    /// [`ShardedNode::deliver_outbox_concurrently`].
    ///
    /// # Panics
    ///
    /// `concurrency` is 0, or [`deliver_outbox`](ShardedService#method.deliver_outbox) would panic.
    pub fn deliver_outbox_concurrently<E, F>(
        &self,
        name: &'static str,
        concurrency: usize,
        send: impl Fn(FeedEvent<E>) -> F + Send + Sync + 'static,
    ) where
        E: Serialize + DeserializeOwned,
        F: Future<Output = Result<(), StateMachineError>> + Send + 'static,
    {
        self.kind.node.deliver_outbox_concurrently(name, concurrency, send);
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
        self.kind.node.deliver(name, acknowledgement, send);
    }

    /// Returns the node, to read and change the shard map.
    pub fn node(&self) -> &ShardedNode<M> {
        &self.kind.node
    }

    /// Returns the Raft groups of this process, for their status and to shut them down.
    pub fn groups(&self) -> &Groups {
        &self.kind.groups
    }
}

impl<S, M: Sharded> Clone for Shards<S, M> {
    fn clone(&self) -> Shards<S, M> {
        Shards { node: self.node.clone(), groups: self.groups.clone(), state: PhantomData }
    }
}

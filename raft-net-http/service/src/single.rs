//! The kind of service with one Raft group: its node, its reads, its feed and its outboxes.

pub(crate) mod start;

use std::{
    any::{Any, type_name_of_val},
    sync::Arc,
};

use raft_actor::{
    BatchStateMachine, ClusterTime, Consistency, FeedEvent, FeedReader, Node, Queries, SerdeMachine,
    Sessions, StateMachineError,
    internal::{FeedHistory, KeyedRequest},
    sessions::SessionCommand,
};
use raft_net_http::{
    Api, Settings,
    api::{Failure, submit_in},
    internal::{Refusal, submit_keyed},
};
use serde::{Serialize, de::DeserializeOwned};

use self::start::SingleSetup;
use crate::{
    error::Error,
    event_stream::number_of,
    handle::Handle,
    kind::{Hooks, Kind},
    leading::{Leading, state_in},
    parts::HttpHost,
    server_parts::{Routes, ServerParts},
    session::Session,
};

/// A handle to a running node whose state is `S`. [`Service::start`] returns it.
///
/// Clones are cheap, refer to the same node, and work on any thread. The handle is an extractor for the
/// handlers that you pass to [`Service::serve`]. With axum, make it the state of the router.
///
/// ```
/// # use raft_service::{Position, StateMachine};
/// # #[derive(PartialEq, serde::Serialize, serde::Deserialize)] struct Counter(u64);
/// # impl StateMachine for Counter {
/// #     type Command = u64; type Output = u64; fn apply(&mut self, _: Position, _: u64) -> u64 { 0 }
/// # }
/// use raft_service::{Consistency, Error, Service};
///
/// async fn count(raft: Service<Counter>) -> Result<String, Error> {
///     let output = raft.write(2).await?;
///     let latest = raft.read(|counter| counter.0).await?;
///     let stale = raft.read_with(Consistency::Local, |counter| counter.0).await?;
///     Ok(format!("{output} {latest} {stale}"))
/// }
/// ```
///
/// `M` is the state machine around `S`. Only a [`CustomService`] and the store change it.
pub type Service<S, M = SerdeMachine<S>> = Handle<Single<S, M>>;

/// A service that runs its state machine as it is, with its own encoding and snapshots. See
/// [`Service::custom`].
pub type CustomService<M> = Service<M, M>;

/// The [`Kind`] of a [`Service`]: one Raft group, whose state is `S`.
pub struct Single<S, M: BatchStateMachine = SerdeMachine<S>> {
    node: Node<Sessions<M>>,
    state: fn(&M) -> &S,
}

impl<S, M: BatchStateMachine> Kind for Single<S, M> {
    type Machine = M;
}

impl<S, M: BatchStateMachine> Hooks<M> for Single<S, M> {
    type Setup = SingleSetup<S, M>;

    fn submit(
        &self,
        session: Session,
        command: M::Command,
    ) -> impl Future<Output = Result<M::Output, Failure>> + Send {
        submit_in(&self.node, session.headers, command)
    }

    fn submit_keyed(
        &self,
        request: KeyedRequest,
        command: M::Command,
    ) -> impl Future<Output = Result<M::Output, Refusal>> + Send {
        submit_keyed(&self.node, request, command)
    }

    fn add_queries(&self, server: &mut ServerParts)
    where
        M: Queries,
    {
        server.api = routes_of(Api::new(&self.node, &server.endpoint), &server.settings);
    }
}

impl<S: 'static, M: BatchStateMachine> Service<S, M> {
    fn new(node: Node<Sessions<M>>, state: fn(&M) -> &S, host: HttpHost) -> Service<S, M> {
        let api = routes_of(Api::without_queries(&node, &host.endpoint), &host.settings);
        let server = ServerParts::new(host, api, FeedHistory::of(&node));
        Handle::of(Single { node, state }, server)
    }

    /// Reads the state, including every write that succeeded before the read began (a linearizable read).
    ///
    /// With the store, `look` runs beside the commands and other reads, on a view that does not change. With
    /// any other state, the node applies no commands while `look` runs.
    ///
    /// # Errors
    ///
    /// See [`Node::read`]. A read of the store also fails if its view has ended: at `request_timeout_ms`, if
    /// the disk runs short, or if the node replaces its database. You can repeat a read after any error.
    pub async fn read<R: Send + 'static>(
        &self,
        look: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<R, Error> {
        self.read_with(Consistency::Linearizable, look).await
    }

    /// Reads the state with another consistency level.
    ///
    /// # Errors
    ///
    /// See [`Node::read_with`].
    pub async fn read_with<R: Send + 'static>(
        &self,
        consistency: Consistency,
        look: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let (state, name) = (self.kind.state, type_name_of_val(&look));
        Ok(self.kind.node.read_beside(consistency, name, move |seen, _| look(state_in(seen, state))).await?)
    }

    /// Does the same as [`Service::read`], and also passes the time of the cluster to `look`. See
    /// [`Node::read_with_time`].
    ///
    /// # Errors
    ///
    /// The same as [`Service::read`].
    pub async fn read_with_time<R: Send + 'static>(
        &self,
        look: impl FnOnce(&S, ClusterTime) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let (state, name) = (self.kind.state, type_name_of_val(&look));
        let look = move |seen: &dyn Any, now| look(state_in(seen, state), now);
        Ok(self.kind.node.read_beside(Consistency::Linearizable, name, look).await?)
    }

    /// Calls `look` on the local state, and again after each batch of commands, until it returns `Some`.
    ///
    /// # Errors
    ///
    /// See [`Node::wait_for`].
    pub async fn wait_for<R: Send + 'static>(
        &self,
        mut look: impl FnMut(&S) -> Option<R> + Send + 'static,
    ) -> Result<R, Error> {
        let state = self.kind.state;
        Ok(self.kind.node.wait_for(move |sessions| look(state(sessions.machine()))).await?)
    }

    /// Follows the [`Feed`](crate::Feed) of the state after the event with this number, or from now on. See
    /// [`Node::follow`]. An [`EventStream`](crate::EventStream) sends the result to a browser.
    ///
    /// ```
    /// # type Shop = raft_service::Interface<u64, u64>;
    /// # async fn print(raft: raft_service::Service<Shop>) -> Result<(), raft_service::Error> {
    /// let mut reader = raft.follow::<String>(None).await?;
    /// loop {
    ///     let event = reader.next().await?;
    ///     println!("{}: {}", event.number, event.value);
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// See [`Node::follow`].
    pub async fn follow<E: Serialize + DeserializeOwned>(
        &self,
        after: Option<u64>,
    ) -> Result<FeedReader<E>, Error> {
        Ok(self.kind.node.follow(after).await?)
    }

    /// Does the same as [`Service::follow`] after a stored [`FeedReader::last_id`]. If that is from another
    /// history, such as a cluster that was deleted, the reader gets [`Behind`](crate::FeedError::Behind).
    ///
    /// # Errors
    ///
    /// The same as [`Service::follow`], or the id is malformed.
    pub async fn follow_from<E: Serialize + DeserializeOwned>(
        &self,
        id: &str,
    ) -> Result<FeedReader<E>, Error> {
        self.follow(Some(number_of(&self.server.history, id)?)).await
    }

    /// Delivers each event of a named outbox from the leader, at least once and in order. Call this on every
    /// node, once for each outbox. See [`Node::deliver_outbox`].
    ///
    /// ```
    /// # type Shop = raft_service::Interface<u64, u64>;
    /// # async fn send_mail(_key: String, _text: String) -> std::io::Result<()> { Ok(()) }
    /// # fn deliver(raft: raft_service::Service<Shop>) {
    /// use raft_service::FeedEvent;
    ///
    /// raft.deliver_outbox("mails", async |event: FeedEvent<String>| {
    ///     // A new leader can repeat an event, so the receiver must ignore a key that it has seen.
    ///     Ok(send_mail(event.idempotency_key(), event.value).await?)
    /// });
    /// # }
    /// ```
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
    /// [`Node::deliver_outbox_concurrently`].
    ///
    /// # Panics
    ///
    /// `concurrency` is 0, or [`Service::deliver_outbox`] would panic.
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

    /// Delivers each event of the state's [`Outbox`](crate::Outbox) from the leader, at least once and in
    /// order. Call this once on every node. See [`Node::deliver`].
    pub fn deliver<E, F>(
        &self,
        name: &'static str,
        acknowledgement: impl Fn(u64) -> M::Command + Send + Sync + 'static,
        send: impl Fn(FeedEvent<E>) -> F + Send + Sync + 'static,
    ) where
        E: Serialize + DeserializeOwned,
        F: Future<Output = Result<(), StateMachineError>> + Send + 'static,
    {
        self.kind.node.deliver(
            name,
            move |number| SessionCommand::WithoutSession(acknowledgement(number)),
            send,
        );
    }

    /// Runs a task in each term that this node leads, and drops it when the leadership ends. See
    /// [`Node::while_leading`].
    pub fn while_leading<T: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        mut task: impl FnMut(Leading<S, M>) -> T + Send + 'static,
    ) {
        self.server.note_leader_task(name);
        let state = self.kind.state;
        self.kind.node.while_leading(name, move |leading| task(Leading { leading, state }));
    }

    /// Returns the node, for its status, events, membership changes and backups.
    pub fn node(&self) -> &Node<Sessions<M>> {
        &self.kind.node
    }
}

fn routes_of<M: BatchStateMachine>(api: Api<M>, settings: &Settings) -> Routes {
    let api = api.with_guard(settings.admin_guard());
    Arc::new(move |app| api.routes()(app))
}

impl<S, M: BatchStateMachine> Clone for Single<S, M> {
    fn clone(&self) -> Single<S, M> {
        Single { node: self.node.clone(), state: self.state }
    }
}

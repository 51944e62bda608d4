//! The handle to a running service.

use std::{fmt, sync::Arc};

use raft_actor::{
    BatchStateMachine, ClusterTime, Consistency, FeedEvent, FeedReader, Node, Queries, SerdeMachine,
    Sessions, StateMachineError, internal::FeedHistory, sessions::SessionCommand, status::Alarm,
};
use raft_actor_admin::{Admin, prometheus_client::registry::Registry};
use raft_actor_client::error::Done;
use raft_net_http::{
    Api, Endpoint, Settings,
    api::submit_in,
    internal::{HttpAddresses, submit_keyed},
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    error::Error,
    event_stream::number_of,
    idempotency_key::IdempotencyKey,
    leading::Leading,
    plain_write::PlainWrite,
    server_parts::{Nodes, Routes, ServerParts},
    session::Session,
};

/// A handle to a running node whose state is `S`. [`Service::start`] returns it.
///
/// Clones are cheap, refer to the same node, and work on any thread. The handle is an extractor for the
/// handlers that you pass to [`Service::serve`]. With axum, make it the state of the router.
///
/// `M` is the state machine around `S`. Only a [`CustomService`] changes it.
pub struct Service<S, M: BatchStateMachine = SerdeMachine<S>> {
    node: Node<Sessions<M>>,
    state: fn(&M) -> &S,
    pub(crate) server: Arc<ServerParts>,
}

/// A service that runs its state machine as it is, with its own encoding and snapshots. See
/// [`Service::custom`].
pub type CustomService<M> = Service<M, M>;

impl<S: 'static, M: BatchStateMachine> Service<S, M> {
    pub(crate) fn new(
        node: Node<Sessions<M>>,
        state: fn(&M) -> &S,
        settings: Settings,
        found: HttpAddresses,
    ) -> Service<S, M> {
        let endpoint = Endpoint::new(settings.cluster_id, settings.node_id, node.inbox())
            .with_sharding(false)
            .with_http_addresses(found);
        let api = routes_of(Api::without_queries(&node, &endpoint), &settings);
        let admin: Admin = Admin::new(&node, &endpoint).with_guard(settings.admin_guard());
        let nodes = Nodes::Single((&node).into());
        let server = ServerParts::new(nodes, settings, endpoint, api, admin, FeedHistory::of(&node));
        Service { node, state, server: Arc::new(server) }
    }

    /// Makes [`Service::serve`] respond to the [`Queries`] of remote clients and of `raftctl query`. Without
    /// this, they can only write. It has no effect together with [`Service::with_client_api`].
    #[must_use = "only the returned handle serves queries"]
    pub fn with_queries(mut self) -> Service<S, M>
    where
        M: Queries,
    {
        let api = routes_of(Api::new(&self.node, &self.server.endpoint), self.settings());
        let server: &mut ServerParts = ServerParts::make_mut(&mut self.server);
        server.api = api;
        server.open_queries();
        self
    }

    /// Adds a source of alarms for `raftctl`, the metrics and the dashboard. See [`Admin::with_alarms`].
    pub fn with_alarms<F: Future<Output = Vec<Alarm>> + 'static>(
        self,
        check: impl Fn() -> F + Send + Sync + 'static,
    ) -> Service<S, M> {
        // All clones of an `Admin` share their alarms.
        self.server.admin.clone().with_alarms(check);
        self
    }

    /// Adds metrics of your application to `GET /metrics`. See [`Admin::with_metrics`].
    pub fn with_metrics<F: Future<Output = Registry> + 'static>(
        self,
        read: impl Fn() -> F + Send + Sync + 'static,
    ) -> Service<S, M> {
        self.server.admin.clone().with_metrics(read);
        self
    }

    /// Submits a command, and returns its output once it is committed and applied. Every node accepts writes.
    ///
    /// If the handler's request has an `Idempotency-Key`, a retry gets the first output of each write. The
    /// retry must submit the same commands in the same order, so the writes of such a request take turns, and
    /// one that you stop polling blocks the next.
    ///
    /// For a command with a date or a random id, use [`Service::write_once`]. Also use it in a spawned task,
    /// in a response stream and in your own server, where this method sees no key.
    ///
    /// # Errors
    ///
    /// See [`Node::write`]. [`Error::done`] says whether the command may have been applied. With a key, also
    /// those of `write_once`, and `Invalid` on an open or public route, where a key has no owner.
    pub async fn write(&self, command: M::Command) -> Result<M::Output, Error> {
        self.write_in(Session::default(), command).await
    }

    /// Does the same as [`Service::write`] in the session of a request. The command is applied once, however
    /// often the client retries. If the request names no session, this is a plain write.
    ///
    /// A session identifies a write by its sequence number, so a second command of one request fails.
    ///
    /// # Errors
    ///
    /// The same as [`Service::write`], or the session has expired or no longer has the output.
    pub async fn write_in(&self, session: Session, command: M::Command) -> Result<M::Output, Error> {
        if let Some(write) = PlainWrite::of(session) {
            return write
                .submit::<M, _>(command, |key, command| submit_keyed(&self.node, key, command))
                .await;
        }
        let write = session.begin(&self.server, &command)?;
        let output = submit_in(&self.node, session.headers, command).await?;
        write.into_iter().for_each(|write| write.end(Done::Yes));
        Ok(output)
    }

    /// Does the same as [`Service::write`] once for each idempotency key of a user. A retry gets the first
    /// output, on any node, for as long as the setting `idempotency_key_lifetime` says. Default: one hour.
    ///
    /// `user` identifies the caller that you have authenticated. Each user has separate keys. If callers of
    /// a login share a `user`, another caller's key gives `KeyReused`, and never its output.
    ///
    /// A retry has the same method, path and query. It also has the same body, the same value in
    /// [`StrictJson`](crate::StrictJson), or else the same command. A key protects one write, so a second
    /// command of one request and user fails.
    ///
    /// # Errors
    ///
    /// The same as [`Service::write`], but the client may always retry. Also `KeyReused` for another request
    /// with the key, `Overloaded` at a limit for keys, and `AnswerGone` if a large output was dropped.
    pub async fn write_once(
        &self,
        key: IdempotencyKey,
        user: impl AsRef<[u8]>,
        command: M::Command,
    ) -> Result<M::Output, Error> {
        let submit = |request, command| submit_keyed(&self.node, request, command);
        key.write::<M, _>(&self.server.endpoint, user, command, submit).await
    }

    /// Reads the state, including every write that succeeded before the read began (a linearizable read). The
    /// node applies no commands while `look` runs.
    ///
    /// # Errors
    ///
    /// See [`Node::read`]. You can repeat a read after any error.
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
        let state = self.state;
        Ok(self.node.read_with(consistency, move |sessions| look(state(sessions.machine()))).await?)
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
        let state = self.state;
        let look = move |sessions: &Sessions<M>, now| look(state(sessions.machine()), now);
        Ok(self.node.read_with_time(Consistency::Linearizable, look).await?)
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
        let state = self.state;
        Ok(self.node.wait_for(move |sessions| look(state(sessions.machine()))).await?)
    }

    /// Follows the [`Feed`](crate::Feed) of the state after the event with this number, or from now on. See
    /// [`Node::follow`]. An [`EventStream`](crate::EventStream) sends the result to a browser.
    ///
    /// # Errors
    ///
    /// See [`Node::follow`].
    pub async fn follow<E: Serialize + DeserializeOwned>(
        &self,
        after: Option<u64>,
    ) -> Result<FeedReader<E>, Error> {
        Ok(self.node.follow(after).await?)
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
        self.node.deliver_outbox_concurrently(name, concurrency, send);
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
        self.node.deliver(name, move |number| SessionCommand::WithoutSession(acknowledgement(number)), send);
    }

    /// Runs a task in each term that this node leads, and drops it when the leadership ends. See
    /// [`Node::while_leading`].
    pub fn while_leading<T: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        mut task: impl FnMut(Leading<S, M>) -> T + Send + 'static,
    ) {
        self.server.note_leader_task(name);
        let state = self.state;
        self.node.while_leading(name, move |leading| task(Leading { leading, state }));
    }

    /// Returns the node, for its status, events, membership changes and backups.
    pub fn node(&self) -> &Node<Sessions<M>> {
        &self.node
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

fn routes_of<M: BatchStateMachine>(api: Api<M>, settings: &Settings) -> Routes {
    let api = api.with_guard(settings.admin_guard());
    Arc::new(move |app| api.routes()(app))
}

impl<S, M: BatchStateMachine> Clone for Service<S, M> {
    fn clone(&self) -> Service<S, M> {
        Service { node: self.node.clone(), state: self.state, server: self.server.clone() }
    }
}

impl<S, M: BatchStateMachine> fmt::Debug for Service<S, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Service({})", self.node.id())
    }
}

//! A client that finds the leader, retries writes, and applies each of them exactly once.
//!
//! [`Client::open`] opens a session on a cluster whose state machine is wrapped in [`Sessions`]. In a
//! session, each write has a number. So if the outcome of a write is unknown, the client can safely repeat
//! the write: on another node, after an election, or after a restart. Many writes can be in flight in one
//! session.
//!
//! The client gives up after [`ClientConfig::deadline`]. The error then says whether the write may have been
//! applied.
//!
//! A client reaches each node through a [`Connection`]. [`Node`] implements this trait for nodes in the same
//! process. The package `raft-actor-client` implements it for nodes in other processes, over HTTP.
//!
//! If the cluster evicts the session to make room for others, the client opens a new one. It repeats a write
//! there only if no attempt can have been applied.
//!
//! If a client must continue after a restart, use [`Client::open_named`].
//!
//! If a client gives up on a write, or its future is dropped, the cluster can still receive the write later.
//! The cluster then rejects the write if it has already applied a write that the client sent after giving up.

use std::{
    any::{Any, type_name},
    collections::BTreeSet,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    environment::runtime::{Backoff, BoxFuture, Runtime, SharedRuntime, sleep, timeout},
    model::{
        error::{ClientError, ReadError, SessionError, WriteError, wording::Rejection},
        types::{NodeId, Time},
    },
    node::{Consistency, Node, downcast},
    state::{
        sessions::{SessionCommand, SessionId, SessionLimits, SessionOutput, Sessions},
        state_machine::{Allowance, BatchStateMachine, Queries},
    },
};

pub(crate) mod built_in;
pub(crate) mod keyed;
mod producer;
mod queries;
mod received;
mod session;

pub use producer::Producer;
pub(crate) use queries::{answer_too_large, failed_query};
use session::CurrentSession;
pub(crate) use session::adapt_open;

/// The reply of a [`Connection`] to a write.
pub type WriteAnswer<S> = Result<SessionOutput<<S as BatchStateMachine>::Output>, WriteError>;

/// A connection to one node of a cluster. Implement this trait to reach nodes in other processes.
///
/// # Contract
///
/// * `write` returns an error other than [`WriteError::Unknown`] only if the command was not applied and
///   never will be.
#[async_trait]
pub trait Connection<S: BatchStateMachine>: Send + Sync + 'static {
    /// Returns the id of the node.
    fn node(&self) -> NodeId;

    /// Returns the leader that the last reply has named. The client sends its next request there, which saves
    /// the forwarding. Default: `None`.
    fn leader(&self) -> Option<NodeId> {
        None
    }

    /// Submits a command, and returns its output once it is committed and applied.
    async fn write(&self, command: SessionCommand<S::Command>) -> WriteAnswer<S>;

    /// Called if the client has given up on a request to this node.
    #[doc(hidden)]
    fn note_timeout(&self) {}

    /// Returns whether a call should begin with another connection, because this node has just failed. The
    /// shards of a client share their nodes, so each would otherwise wait for its own timeout.
    #[doc(hidden)]
    fn is_avoided(&self) -> bool {
        false
    }

    /// Does the same as `write` with a timeout, after which the outcome is unknown. A connection that encodes
    /// the command needs no clone of it. The flag says that the write went to another node.
    /// This is public only for `raft-actor-client`.
    #[doc(hidden)]
    fn write_borrowed(
        &self,
        _: &SessionCommand<S::Command>,
        _: Duration,
    ) -> Option<BoxFuture<'_, (WriteAnswer<S>, bool)>> {
        None
    }

    /// Sends a query, and returns its answer. Default: rejects all queries.
    async fn query(&self, consistency: Consistency, query: S::Query) -> Result<S::Answer, ReadError>
    where
        S: Queries,
    {
        let _ = (consistency, query);
        Err(ReadError::Rejected { reason: "this connection supports only writes".to_owned() })
    }
}

#[async_trait]
impl<S: BatchStateMachine> Connection<S> for Node<Sessions<S>> {
    fn node(&self) -> NodeId {
        self.id()
    }

    async fn write(&self, mut command: SessionCommand<S::Command>) -> WriteAnswer<S> {
        adapt_open(self, &mut command, |state| Some(downcast::<Sessions<S>>(state).table())).await;
        Node::write(self, command).await
    }

    async fn query(&self, consistency: Consistency, query: S::Query) -> Result<S::Answer, ReadError>
    where
        S: Queries,
    {
        let allowance = Allowance::current();
        let answer = move |seen: &dyn Any, now| {
            let answer = || match S::ANSWER_IN_VIEW.filter(|_| !seen.is::<Sessions<S>>()) {
                Some(answer_in_view) => answer_in_view(seen, now, query),
                None => downcast::<Sessions<S>>(seen).answer_at(now, query),
            };
            let answer = catch_unwind(AssertUnwindSafe(answer)).map_err(queries::unanswered)?;
            let is_admitted = allowance.is_none_or(|it| it.admits(S::ENCODING, &answer));
            is_admitted.then_some(answer).ok_or_else(answer_too_large)
        };
        let mut reader = self.client(type_name::<S::Query>());
        reader.takes_view = S::ANSWER_IN_VIEW.is_some();
        self.submit_read(consistency, reader, answer).await?
    }
}

/// The timeouts and session limits of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientConfig {
    /// Timeout of one call, including all its attempts. Default: 10 s.
    pub deadline: Duration,
    /// Timeout of one attempt. After it has passed, the client tries another node. Default: 3 s,
    /// because an overloaded node lets a request wait for up to 2.5 s.
    pub attempt_timeout: Duration,
    /// Shortest pause between two attempts. Default: 5 ms.
    pub backoff_min: Duration,
    /// Longest pause between two attempts. Default: 500 ms.
    pub backoff_max: Duration,
    /// Limits of the session.
    pub limits: SessionLimits,
}

impl Default for ClientConfig {
    fn default() -> ClientConfig {
        ClientConfig {
            deadline: Duration::from_secs(10),
            attempt_timeout: Duration::from_secs(3),
            backoff_min: Duration::from_millis(5),
            backoff_max: Duration::from_millis(500),
            limits: SessionLimits::default(),
        }
    }
}

impl ClientConfig {
    /// Sets [`ClientConfig::deadline`].
    pub fn with_deadline(mut self, deadline: Duration) -> ClientConfig {
        self.deadline = deadline;
        self
    }

    /// Sets [`ClientConfig::limits`].
    pub fn with_limits(mut self, limits: SessionLimits) -> ClientConfig {
        self.limits = limits;
        self
    }
}

/// An open session on a cluster. Clones share the session, and can write at the same time.
///
/// # Example
///
/// This program opens a session on a cluster of one node. `Counter` is the state machine from [the first
/// page](crate).
///
/// ```
/// use std::{error::Error, sync::Arc};
///
/// use raft_actor::{Client, ClientConfig, Node, NodeId, Sessions, TokioRuntime};
/// use raft_actor_testkit::{memory::MemoryLog, network::Network};
/// # use raft_actor::{Position, StateMachine};
/// #
/// # #[derive(Default)]
/// # struct Counter(u64);
/// #
/// # impl StateMachine for Counter {
/// #     type Command = u64;
/// #     type Output = u64;
/// #
/// #     fn apply(&mut self, _: Position, amount: u64) -> u64 {
/// #         self.0 = self.0.saturating_add(amount);
/// #         self.0
/// #     }
/// # }
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn Error>> {
///     let runtime = Arc::new(TokioRuntime::owned(1)?);
///     let network = Network::new(runtime.clone(), 1);
///     let id = NodeId(1);
///     let node = Node::builder(id, Sessions::new(Counter::default()))
///         .members([(id, Network::address(id))])
///         .storage(MemoryLog::new())
///         .transport(network.transport(id))
///         .runtime(runtime.clone())
///         .start()
///         .await?;
///
///     let client = Client::open(runtime, [node.clone()], ClientConfig::default()).await?;
///     assert_eq!(client.write(40).await?, 40);
///     assert_eq!(client.write(2).await?, 42);
///
///     node.shutdown().await;
///     Ok(())
/// }
/// ```
pub struct Client<S: BatchStateMachine>(Arc<Shared<S>>);

/// The part of a client that all its clones share.
struct Shared<S: BatchStateMachine> {
    session: CurrentSession,
    config: ClientConfig,
    runtime: SharedRuntime,
    cluster: Cluster<S>,
    window: SequenceWindow,
}

impl<S: BatchStateMachine> Client<S> {
    /// Opens a session through nodes in this process.
    ///
    /// # Errors
    ///
    /// The same as [`Client::open_with`].
    pub async fn open(
        runtime: impl Runtime,
        nodes: impl IntoIterator<Item = Node<Sessions<S>>>,
        config: ClientConfig,
    ) -> Result<Client<S>, ClientError>
    where
        S::Command: Clone,
    {
        let connections = nodes.into_iter().map(|node| Arc::new(node) as Arc<dyn Connection<S>>);
        Client::open_with(Arc::new(runtime), connections.collect(), config).await
    }

    /// Opens a session through these connections.
    ///
    /// # Errors
    ///
    /// [`ClientError::DeadlineExceeded`] or [`ClientError::Unknown`] if no session could be opened before the
    /// deadline.
    pub async fn open_with(
        runtime: SharedRuntime,
        connections: Vec<Arc<dyn Connection<S>>>,
        config: ClientConfig,
    ) -> Result<Client<S>, ClientError>
    where
        S::Command: Clone,
    {
        let open = SessionCommand::Open(config.limits);
        Ok(Client::start(runtime, connections, config, open).await?.0)
    }

    /// Opens a session with this command. Also returns whether the session contains earlier writes.
    async fn start(
        runtime: SharedRuntime,
        connections: Vec<Arc<dyn Connection<S>>>,
        config: ClientConfig,
        open: SessionCommand<S::Command>,
    ) -> Result<(Client<S>, bool), ClientError>
    where
        S::Command: Clone,
    {
        let cluster = Cluster::new(connections);
        let is_named: bool = matches!(open, SessionCommand::OpenNamed { .. });
        let (id, has_writes) = session::open(&cluster, Attempts::new(&*runtime, &config), open).await?;
        let session = CurrentSession::new(id, is_named, runtime.now());
        let window = SequenceWindow::new(config.limits.answers_max);
        Ok((Client(Arc::new(Shared { session, config, runtime, cluster, window })), has_writes))
    }

    /// Returns the id of the session. It changes when the client replaces an evicted session.
    pub fn session(&self) -> SessionId {
        self.0.session.id()
    }

    /// Submits a command, applies it exactly once, and returns its output.
    ///
    /// [`SessionLimits::answers_max`] limits how far a write can be ahead of the oldest write in flight. If
    /// this limit is reached, the method first waits until the oldest write is complete.
    ///
    /// # Errors
    ///
    /// * [`ClientError::Unknown`]: the command may have been applied, or may still be applied later.
    /// * [`ClientError::AnswerGone`]: the command was applied, but its output is gone.
    /// * [`ClientError::Forgotten`]: the command may have been applied.
    /// * After any other error, the command was not applied and never will be.
    pub async fn write(&self, command: S::Command) -> Result<S::Output, ClientError>
    where
        S::Command: Clone,
    {
        self.write_in_session(&mut unnumbered(command)).await
    }

    /// Does the same with the result of [`unnumbered`], which the caller keeps.
    pub(crate) async fn write_in_session(
        &self,
        command: &mut SessionCommand<S::Command>,
    ) -> Result<S::Output, ClientError>
    where
        S::Command: Clone,
    {
        let Shared { config, runtime, window, .. } = &*self.0;
        let attempts = Attempts::new(runtime, config);
        // Only a write that must wait pays for a timer.
        let number = match window.try_next() {
            None => Box::pin(timeout(runtime, config.deadline, window.next())).await,
            number => number,
        };
        match number {
            Some(number) => self.repeat(attempts, number, command).await,
            None => Err(attempts.deadline_exceeded()),
        }
    }

    /// Sends a write until the cluster replies to it.
    async fn repeat(
        &self,
        mut attempts: Attempts<'_>,
        number: InFlight<'_>,
        command: &mut SessionCommand<S::Command>,
    ) -> Result<S::Output, ClientError>
    where
        S::Command: Clone,
    {
        let Shared { session: current, config, runtime, cluster, window } = &*self.0;
        // Only this session recognizes an earlier attempt, even if another write replaces it meanwhile.
        let mut session: SessionId = current.id();
        loop {
            if let SessionCommand::InSession { session: id, sequence, lowest_awaited, .. } = command {
                (*id, *sequence, *lowest_awaited) = (session, number.sequence, window.lowest_in_flight());
            }
            let reply = attempts.make(cluster, command).await?;
            if !matches!(reply, None | Some(SessionOutput::Refused(SessionError::SessionExpired))) {
                current.confirm(runtime.now());
            }
            match reply {
                Some(SessionOutput::Output(output)) => return Ok(output),
                Some(SessionOutput::Refused(SessionError::TooFarAhead)) => attempts.rejected_for_now().await,
                Some(SessionOutput::Refused(SessionError::AnswerGone)) => {
                    return Err(ClientError::AnswerGone);
                }
                Some(SessionOutput::Refused(SessionError::Forgotten)) => return Err(ClientError::Forgotten),
                Some(SessionOutput::Refused(SessionError::SessionExpired))
                    if !attempts.unknown && current.was_evicted(runtime.now(), config.limits.idle_max) =>
                {
                    // Without the backoff, new clients could evict each other forever.
                    attempts.rejected_for_now().await;
                    session = Box::pin(self.0.replace(session, attempts.deadline)).await?;
                }
                Some(SessionOutput::Refused(_)) => return Err(attempts.session_expired()),
                // This output belongs to another kind of command, so the `Connection` has broken its
                // contract.
                Some(_) => return Err(ClientError::Unknown),
                None => {}
            }
        }
    }
}

/// Returns a write in a session. Each attempt sets its numbers.
pub(crate) fn unnumbered<C>(command: C) -> SessionCommand<C> {
    SessionCommand::InSession { session: SessionId(0), sequence: 0, lowest_awaited: 0, command }
}

impl<S: BatchStateMachine> Clone for Client<S> {
    fn clone(&self) -> Client<S> {
        Client(self.0.clone())
    }
}

impl<S: BatchStateMachine> fmt::Debug for Client<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Client(session {})", self.session())
    }
}

/// The connections to the cluster.
pub(crate) struct Cluster<S: BatchStateMachine> {
    pub(crate) connections: Vec<Arc<dyn Connection<S>>>,
    /// The position of the connection to try first: the last one that worked, or the one to the reported
    /// leader.
    preferred: AtomicUsize,
}

impl<S: BatchStateMachine> Cluster<S> {
    pub(crate) fn new(connections: Vec<Arc<dyn Connection<S>>>) -> Cluster<S> {
        Cluster { connections, preferred: AtomicUsize::new(0) }
    }

    /// Prefers the leader that a successful reply has named, if there is a connection to it.
    fn follow_leader(&self, replied: &dyn Connection<S>) {
        let leader = self.position_of(replied.leader());
        if let Some(leader) = leader.filter(|it| !self.connections[*it].is_avoided()) {
            self.preferred.store(leader, Ordering::Relaxed);
        }
    }

    /// Returns the position of the connection for an attempt. A retry avoids none, because an avoided node
    /// may have recovered, and be the only one that works.
    fn select(&self, is_retry: bool) -> usize {
        let preferred = self.preferred.load(Ordering::Relaxed);
        let mut in_turn = (preferred..self.connections.len()).chain(0..preferred);
        let selected =
            in_turn.find(|it| is_retry || !self.connections[*it].is_avoided()).unwrap_or(preferred);
        if selected != preferred {
            // If the attempt fails, the retry must continue from here.
            self.preferred.store(selected, Ordering::Relaxed);
        }
        selected
    }

    fn position_of(&self, node: Option<NodeId>) -> Option<usize> {
        node.and_then(|node| self.connections.iter().position(|to| to.node() == node))
    }

    /// Chooses the connection for the next attempt: the one to the reported leader, or the next in the list.
    fn prefer_another(&self, failed: usize, leader: Option<NodeId>) {
        match self.position_of(leader).filter(|leader| *leader != failed) {
            Some(leader) => self.preferred.store(leader, Ordering::Relaxed),
            None => {
                let next = (failed + 1) % self.connections.len();
                // This fails if another write has already chosen another connection.
                let _ = self.preferred.compare_exchange(failed, next, Ordering::Relaxed, Ordering::Relaxed);
            }
        }
    }
}

/// Makes the attempts of one call, until an attempt succeeds, no further attempt can succeed, or the deadline
/// passes.
struct Attempts<'a> {
    runtime: &'a dyn Runtime,
    deadline: Time,
    attempt_timeout: Duration,
    backoff: Backoff,
    has_begun: bool,
    /// Whether an attempt may have been applied.
    unknown: bool,
    /// The error of the last attempt that was certainly not applied.
    last: WriteError,
}

impl<'a> Attempts<'a> {
    fn new(runtime: &'a dyn Runtime, config: &ClientConfig) -> Attempts<'a> {
        Attempts {
            runtime,
            deadline: runtime.now().after(config.deadline),
            attempt_timeout: config.attempt_timeout,
            backoff: Backoff::new(config.backoff_min, config.backoff_max),
            has_begun: false,
            unknown: false,
            last: WriteError::NotLeader { leader: None },
        }
    }

    /// Returns the position of the connection to try next, the connection, and the timeout of the attempt.
    /// Returns `None` after the deadline.
    fn next<'c, S: BatchStateMachine>(
        &mut self,
        cluster: &'c Cluster<S>,
    ) -> Option<(usize, &'c dyn Connection<S>, Duration)> {
        let time_left = self.deadline.since(self.runtime.now());
        let next = cluster.select(std::mem::replace(&mut self.has_begun, true));
        let connection = cluster.connections.get(next).filter(|_| !time_left.is_zero())?;
        Some((next, &**connection, time_left.min(self.attempt_timeout)))
    }

    /// Makes one attempt. If the attempt fails, but another one could succeed, this method pauses and then
    /// returns `None`. The reference to the command is exclusive, because commands need not be `Sync`.
    async fn make<S: BatchStateMachine<Command: Clone>>(
        &mut self,
        cluster: &Cluster<S>,
        command: &mut SessionCommand<S::Command>,
    ) -> Result<Option<SessionOutput<S::Output>>, ClientError> {
        let Some((tried, connection, time)) = self.next(cluster) else {
            return Err(self.deadline_exceeded());
        };
        let (reply, has_bypassed) = match connection.write_borrowed(command, time) {
            Some(reply) => reply.await,
            None => {
                let reply = timeout(self.runtime, time, connection.write(command.clone())).await;
                if reply.is_none() {
                    connection.note_timeout();
                }
                // The node may have received the command, but no reply will come.
                (reply.unwrap_or(Err(WriteError::Unknown)), false)
            }
        };
        let leader = match reply {
            Ok(output) => {
                cluster.follow_leader(connection);
                return Ok(Some(output));
            }
            Err(error) => self.failed(error)?,
        };
        if !has_bypassed {
            cluster.prefer_another(tried, leader);
        }
        self.pause().await;
        Ok(None)
    }

    /// Returns the leader that the error names, if any. Fails if no further attempt can succeed.
    fn failed(&mut self, error: WriteError) -> Result<Option<NodeId>, ClientError> {
        match error {
            WriteError::TooLarge { .. } | WriteError::Malformed | WriteError::Rejected { .. }
                if !self.unknown || error.rejection() == Rejection::SkippedInSession =>
            {
                return Err(ClientError::Refused(error));
            }
            WriteError::Unknown => self.unknown = true,
            WriteError::NotLeader { leader } => {
                self.last = error;
                return Ok(leader);
            }
            _ => self.last = error,
        }
        Ok(None)
    }

    /// Records that the cluster rejected the command for now, and pauses.
    async fn rejected_for_now(&mut self) {
        self.last = WriteError::Overloaded;
        self.pause().await;
    }

    /// Waits before the next attempt, but not beyond the deadline.
    async fn pause(&mut self) {
        let time_left = self.deadline.since(self.runtime.now());
        sleep(self.runtime, self.backoff.next(self.runtime.random()).min(time_left)).await;
    }

    fn deadline_exceeded(&self) -> ClientError {
        if self.unknown {
            ClientError::Unknown
        } else {
            ClientError::DeadlineExceeded { last: self.last.clone() }
        }
    }

    /// Returns the error for a session that has expired. The cluster no longer knows whether earlier attempts
    /// were applied.
    fn session_expired(&self) -> ClientError {
        if self.unknown { ClientError::Unknown } else { ClientError::SessionExpired }
    }
}

/// Assigns sequence numbers to the writes of a session, and limits how many are in flight.
struct SequenceWindow {
    /// The size of the window, which starts at the lowest sequence number in flight.
    width: u64,
    state: Mutex<WindowState>,
    /// Wakes all writes that wait for a number when the oldest write ends.
    write_ended: Notify,
}

struct WindowState {
    next: u64,
    in_flight: BTreeSet<u64>,
}

impl WindowState {
    fn lowest_in_flight(&self) -> u64 {
        self.in_flight.first().copied().unwrap_or(self.next)
    }
}

impl SequenceWindow {
    fn new(width: u64) -> SequenceWindow {
        let state = Mutex::new(WindowState { next: 1, in_flight: BTreeSet::new() });
        SequenceWindow { width: width.max(1), state, write_ended: Notify::new() }
    }

    /// Returns the next number. Waits while the window is full.
    async fn next(&self) -> InFlight<'_> {
        loop {
            // Subscribe before the check, so that no wake-up gets lost.
            let write_ended = self.write_ended.notified();
            if let Some(number) = self.try_next() {
                return number;
            }
            write_ended.await;
        }
    }

    fn try_next(&self) -> Option<InFlight<'_>> {
        let mut state = self.state.lock();
        let sequence = state.next;
        if sequence - state.lowest_in_flight() >= self.width {
            return None;
        }
        state.next += 1;
        state.in_flight.insert(sequence);
        Some(InFlight { window: self, sequence })
    }

    /// Marks a number as in flight that the caller has chosen.
    fn insert(&self, sequence: u64) -> InFlight<'_> {
        self.state.lock().in_flight.insert(sequence);
        InFlight { window: self, sequence }
    }

    fn lowest_in_flight(&self) -> u64 {
        self.state.lock().lowest_in_flight()
    }
}

/// A sequence number. It counts as in flight until this value is dropped.
struct InFlight<'a> {
    window: &'a SequenceWindow,
    sequence: u64,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut state = self.window.state.lock();
        let was_oldest = state.lowest_in_flight() == self.sequence;
        state.in_flight.remove(&self.sequence);
        drop(state);
        if was_oldest {
            self.window.write_ended.notify_waiters();
        }
    }
}

//! A running node: writes, reads, events and shutdown.
//!
//! [`Node::builder`] collects the parts of a node. [`NodeBuilder::start`] starts the node and returns a
//! [`Node`], which is the handle for everything else.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    marker::PhantomData,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use async_trait::async_trait;
use tokio::sync::oneshot;

pub use self::survey::Survey;
pub(crate) use self::{restore::FirstState, survey::Responses};
pub(crate) use crate::{
    actors::messages::{Impairment, ImpairmentWatch, downcast},
    core::counter_floor,
};
use crate::{
    actors::{
        consensus::{TurnSignals, peers::ExpectedPeers},
        events::Events,
        messages::{IfLarge, Job, ToApplier, ToConsensus, ToLogStore, ToSnapshotter},
        shutdown_state::ShutdownState,
    },
    codec::backup_file::Backup,
    core::Input,
    environment::{
        runtime::{
            BoxFuture, Permits, SharedRuntime,
            mailbox::{Addr, SendError},
            sleep, timeout,
        },
        transport::Inbox,
    },
    model::{
        config::Config,
        entry::SnapshotMeta,
        error::{DigestError, ReadError, SnapshotError, WriteError},
        membership::{ChangeError, Membership, MembershipChange, TransferError},
        message::Envelope,
        meters::Meters,
        status::{
            Evidence, StateDigest, Status,
            missing::{Method, MissingMethods},
        },
        types::{ClusterTime, GroupId, LogId, LogIndex, NodeId, Role},
    },
    state::state_machine::{BatchStateMachine, DeadlineMeter, MachineType, Witness},
};

#[cfg(feature = "actix")]
pub mod actix;
mod admission;
mod any;
pub(crate) mod archive;
mod builder;
pub mod client;
pub(crate) mod creation;
mod database;
pub(crate) mod feed;
pub mod groups;
pub(crate) mod joining;
mod keys;
mod launch;
mod leading;
pub(crate) mod old_data;
mod outbox;
pub(crate) mod probed;
mod purge;
mod reads;
pub mod recovery;
mod restore;
mod retry;
pub(crate) mod running_groups;
mod scrub;
mod startup;
pub(crate) mod survey;

pub use crate::actors::messages::Consistency;
pub use any::AnyNode;
pub(crate) use any::Untyped;
pub use builder::NodeBuilder;
pub use feed::{FeedError, FeedEvent, FeedReader};
pub(crate) use feed::{Fetch, Sources};
pub use leading::Leading;
pub use outbox::RetryAfter;
pub(crate) use outbox::{Acknowledgement, Delivery, Outboxes, declared_outboxes};

/// A handle to a running node.
///
/// Clones refer to the same node, and work on any thread and in any async runtime. The node keeps running
/// when all handles are dropped. Call [`Node::shutdown`] to stop it.
///
/// # Example
///
/// This program starts a cluster of one node in memory. `Counter` is the state machine from [the first
/// page](crate).
///
/// ```
/// use std::{error::Error, sync::Arc};
///
/// use raft_actor::{Node, NodeId, TokioRuntime};
/// use raft_actor_testkit::{MemoryLog, Network};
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
///     let node = Node::builder(id, Counter::default())
///         .members([(id, Network::address(id))])
///         .storage(MemoryLog::new())
///         .transport(network.transport(id))
///         .runtime(runtime)
///         .start()
///         .await?;
///
///     assert_eq!(node.write(40).await?, 40);
///     assert_eq!(node.write(2).await?, 42);
///     assert_eq!(node.read(|counter| counter.0).await?, 42);
///     println!("the leader is {:?}", node.status().await.leader);
///
///     node.shutdown().await;
///     Ok(())
/// }
/// ```
pub struct Node<S: BatchStateMachine>(pub(crate) Arc<Shared>, PhantomData<fn(S) -> S>);

impl Node<Witness> {
    /// Returns a builder for a witness: a node that votes and stores the log, but has no state machine.
    ///
    /// A witness serves no reads and accepts no writes. It leads only until a full member can take over. The
    /// member list of the cluster must also mark this node as a witness. Otherwise, the node does not start,
    /// or it stops when it receives the list.
    pub fn witness(id: NodeId) -> NodeBuilder<Witness> {
        NodeBuilder::new(id, Witness::new())
    }
}

/// How a node has stopped. [`Node::shutdown`] returns this.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShutdownOutcome {
    /// The node has stopped cleanly. Everything is on disk, and no actor runs any more.
    Clean,
    /// The node had already failed, or failed during the shutdown.
    Failed {
        /// The error that stopped the node.
        reason: String,
    },
    /// The disk or the state machine did not finish within [`Config::shutdown_timeout`]. No acknowledged
    /// write is lost, because a write is acknowledged only after its flush. But an actor is still running and
    /// may hold the storage open, so end the process before you open the storage again.
    TimedOut {
        /// The actors that are still running.
        reason: String,
    },
}

/// The part of a node that all its handles share.
pub(crate) struct Shared {
    id: NodeId,
    pub(crate) group: GroupId,
    machine_type: &'static MachineType,
    pub(crate) config: Config,
    pub(crate) runtime: SharedRuntime,
    pub(crate) expected_peers: Arc<ExpectedPeers>,
    pub(crate) consensus: Addr<ToConsensus>,
    applier: Addr<ToApplier>,
    log_store: Addr<ToLogStore>,
    snapshotter: Option<Addr<ToSnapshotter>>,
    missing: Arc<MissingMethods>,
    /// Whether the state machine has a database with a monitor.
    has_database: bool,
    write_permits: Permits,
    read_permits: Permits,
    /// Limits the calls of [`Node::wait_for`].
    condition_permits: Permits,
    /// The id of the next call of [`Node::wait_for`].
    next_condition: AtomicU64,
    pub(crate) feeds: Sources,
    outboxes: outbox::Registry,
    key_refusals: keys::Refusals,
    failures: retry::Failures,
    archive: archive::ArchiveSignals,
    deadline_meter: Arc<DeadlineMeter>,
    pub(crate) turns: Arc<TurnSignals>,
    founder: creation::Founder,
    shutdown: Arc<ShutdownState>,
}

impl Shared {
    /// Adds what the consensus actor does not know.
    fn complete(&self, status: Status) -> Status {
        let now = self.runtime.now();
        let mut failing_tasks = self.failures.by_name(now);
        failing_tasks.extend(self.outboxes.undelivered(now).map(|reason| ("outbox".to_owned(), reason)));
        self.with_refusals(Status {
            failing_tasks,
            outboxes: self.outboxes.backlogs(),
            // A follower can lag.
            has_overdue_deadlines: status.role == Role::Leader && self.deadline_meter.is_overdue(),
            missing_methods: self.missing.names(),
            has_http_transport: self.missing.has_http_transport.load(Ordering::Relaxed),
            is_fire_slow: self.deadline_meter.is_fire_slow(now),
            slow_read: self.deadline_meter.slow_read(now),
            ..status
        })
    }

    fn spawn_apart(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        self.missing.or_default(Method::SpawnApart, self.runtime.spawn_apart(name, task));
    }
}

impl<S: BatchStateMachine> Node<S> {
    /// Returns a builder for a node with this id. `state_machine` is the state before the first command.
    pub fn builder(id: NodeId, state_machine: S) -> NodeBuilder<S> {
        NodeBuilder::new(id, state_machine)
    }

    /// Returns the id of this node.
    pub fn id(&self) -> NodeId {
        self.0.id
    }

    /// Returns the Raft group of this node. It is 0 if the process does not use
    /// [`Groups`](crate::groups::Groups).
    pub fn group(&self) -> GroupId {
        self.0.group
    }

    /// Returns the configuration of the node. This method is public only for `raft-net-http`.
    #[doc(hidden)]
    pub fn config(&self) -> &Config {
        &self.0.config
    }

    /// Submits a command and returns its output once it is committed and applied.
    ///
    /// Every node accepts writes. A follower forwards them to the leader. If there is no leader, the write
    /// waits up to [`Config::request_timeout`] for a new leader. Dropping the future does not cancel the
    /// write.
    ///
    /// # Errors
    ///
    /// After [`WriteError::Unknown`], the command may have been applied, or may still be applied later. After
    /// any other error, it was not applied and never will be:
    ///
    /// * [`WriteError::NotLeader`]: there was no leader within [`Config::request_timeout`], or this node does
    ///   not forward writes ([`Config::forward_writes`]).
    /// * [`WriteError::Overloaded`]: the write would wait for more than half of [`Config::request_timeout`],
    ///   or too many writes are in progress.
    /// * [`WriteError::Unreachable`]: the disk of this node is full, and no other node has taken the write.
    /// * [`WriteError::TooLarge`]: the encoded command exceeds [`Config::command_bytes_max`].
    /// * [`WriteError::Rejected`]: this node is the leader, and can't decode the encoded command.
    /// * [`WriteError::Malformed`]: any other failure to encode or decode the command.
    ///   [`check_command`](crate::state_machine::check_command) returns the reason.
    /// * [`WriteError::NotYet`]: some members cannot apply this command yet.
    /// * [`WriteError::Stopped`]: this node has stopped.
    ///
    /// To retry a write without applying it twice, use a [`Client`](crate::client::Client).
    pub async fn write(&self, command: S::Command) -> Result<S::Output, WriteError> {
        self.submit(None, command).result().await.map(|(_, output)| output)
    }

    /// Does the same as [`Node::write`], and also returns the log ID of the command.
    ///
    /// # Errors
    ///
    /// The same as [`Node::write`].
    pub async fn write_with_id(&self, command: S::Command) -> Result<(LogId, S::Output), WriteError> {
        self.submit(None, command).result().await
    }

    /// Reads the state, including every write that succeeded before the read began (a linearizable read).
    ///
    /// Every node can serve this read. Before the read, the leader confirms with a majority that it is still
    /// the leader (thesis §6.4). This node applies no commands while `look` runs. If `look` panics, the panic
    /// continues in the caller, and the node keeps running.
    ///
    /// # Errors
    ///
    /// You can repeat a read after any error, because it changes nothing:
    ///
    /// * [`ReadError::NotLeader`]: there was no leader within [`Config::request_timeout`].
    /// * [`ReadError::TimedOut`]: the read did not complete within [`Config::request_timeout`].
    /// * [`ReadError::Overloaded`]: the read would wait for more than half of [`Config::request_timeout`], or
    ///   too many reads are in progress.
    /// * [`ReadError::Stopped`]: this node has stopped.
    pub async fn read<R: Send + 'static>(
        &self,
        look: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        self.read_with(Consistency::Linearizable, look).await
    }

    /// Reads the state with weaker rules than [`Node::read`], which makes the read cheaper.
    ///
    /// # Errors
    ///
    /// The same as [`Node::read`]. A read with [`Consistency::Local`] needs no leader, so it never returns
    /// [`ReadError::NotLeader`]. After a restart, it waits until the node has applied its log again. It
    /// returns [`ReadError::Unreachable`] if the node can't do that, for example after a repair of its log.
    pub async fn read_with<R: Send + 'static>(
        &self,
        consistency: Consistency,
        look: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        let reader = self.client(std::any::type_name_of_val(&look));
        self.submit_read(consistency, reader, move |state, _| look(downcast(state))).await
    }

    /// Does the same as [`Node::read_with`], and also passes the time of the cluster to `look`, for example
    /// to compute a remaining lifetime. This writes nothing.
    ///
    /// The time is an estimate: that of the last applied entry, plus the time since this node has applied it.
    /// It can step back, so decide nothing by it that `apply` must agree with.
    ///
    /// # Errors
    ///
    /// The same as [`Node::read_with`].
    pub async fn read_with_time<R: Send + 'static>(
        &self,
        consistency: Consistency,
        look: impl FnOnce(&S, ClusterTime) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        let reader = self.client(std::any::type_name_of_val(&look));
        self.submit_read(consistency, reader, move |state, now| look(downcast(state), now)).await
    }

    /// Waits until the state of this node meets a condition. Calls `look` on the current state, and again
    /// after each batch of commands and each restored snapshot, until it returns `Some`. Returns that value.
    ///
    /// The state can be out of date, as with [`Consistency::Local`]. Several commands can be in one batch, so
    /// `look` does not see every state between them. Each waiting call makes every batch a little slower. To
    /// serve thousands of clients, use a single call that informs them. If `look` panics, the panic continues
    /// in the caller, and the node keeps running. To stop waiting, drop the future.
    ///
    /// After a restart, `look` sees no state that is older than the one before. So the call can wait for a
    /// leader, for example if the storage has no record of the last applied entry.
    ///
    /// # Errors
    ///
    /// * [`ReadError::Overloaded`]: [`Config::pending_reads_max`] calls are already waiting.
    /// * [`ReadError::Stopped`]: this node has stopped.
    ///
    /// # Example
    ///
    /// This function returns when the counter has reached a value. `Counter` is the state machine from [the
    /// first page](crate).
    ///
    /// ```
    /// # use raft_actor::{Node, Position, ReadError, StateMachine};
    /// # struct Counter(u64);
    /// # impl StateMachine for Counter {
    /// #     type Command = u64;
    /// #     type Output = u64;
    /// #     fn apply(&mut self, _: Position, amount: u64) -> u64 { self.0 += amount; self.0 }
    /// # }
    /// async fn reached(node: &Node<Counter>, goal: u64) -> Result<u64, ReadError> {
    ///     node.wait_for(move |counter| (counter.0 >= goal).then_some(counter.0)).await
    /// }
    /// ```
    pub async fn wait_for<R: Send + 'static>(
        &self,
        mut look: impl FnMut(&S) -> Option<R> + Send + 'static,
    ) -> Result<R, ReadError> {
        self.wait_for_any(move |state| look(downcast(state))).await
    }

    /// Returns the current status of this node. After the node has stopped, returns its last status, with the
    /// reason.
    pub async fn status(&self) -> Status {
        let (reply, status) = oneshot::channel();
        self.0.consensus.send(ToConsensus::Status(reply));
        if let Ok(status) = status.await {
            return self.0.complete(status);
        }
        // The consensus actor has stopped, usually after it left a final status. Other actors may still be
        // waiting for the disk.
        let shutdown = &self.0.shutdown;
        if shutdown.final_status().is_none() {
            shutdown.stopped().await;
        }
        let (id, failure) = (self.0.id, shutdown.failure());
        shutdown.final_status().unwrap_or_else(|| Status { id, failure, ..Status::default() })
    }

    /// Returns what this node has counted and measured since it started, for monitoring. Returns `None` after
    /// the node has stopped.
    pub async fn meters(&self) -> Option<Meters> {
        let Shared { consensus, write_permits, read_permits, .. } = &*self.0;
        let (reply, meters) = oneshot::channel();
        consensus.send(ToConsensus::Meters(reply));
        Some(Meters {
            writes_in_flight: write_permits.in_use(),
            reads_in_flight: read_permits.in_use(),
            writes_refused: write_permits.refused(),
            reads_refused: read_permits.refused(),
            ..self.0.with_key_meters(meters.await.ok()?)
        })
    }

    /// Subscribes to the events of this node. The first event contains its current state.
    ///
    /// The queue holds at most `capacity` events. A capacity of 0 counts as 1. If the queue is full, the node
    /// drops further events and reports how many it has dropped
    /// ([`EventKind::Dropped`](crate::events::EventKind::Dropped)).
    pub fn events(&self, capacity: usize) -> Events {
        let Shared { id, runtime, shutdown, consensus, .. } = &*self.0;
        let (events, subscriber) = Events::new(*id, capacity, shutdown.clone(), runtime.clone());
        consensus.send(ToConsensus::Subscribe(subscriber));
        events
    }

    /// Returns the inbox to which a transport delivers the messages for this node.
    pub fn inbox(&self) -> Arc<dyn Inbox> {
        let Shared { id, group, .. } = *self.0;
        let (consensus, shutdown) = (self.0.consensus.clone(), self.0.shutdown.clone());
        Arc::new(NodeInbox { id, group, disk: self.0.expected_peers.own_disk(), consensus, shutdown })
    }

    /// Transfers leadership to the node `to`, or to the most up-to-date voter if `to` is `None`. Returns when
    /// this node has stopped leading.
    ///
    /// If a transfer is already in progress, this call waits for that transfer, even if its target is another
    /// node.
    ///
    /// # Errors
    ///
    /// Leadership was not transferred:
    ///
    /// * [`TransferError::NotLeader`]: this node is not the leader.
    /// * [`TransferError::AlreadyLeader`], [`TransferError::NotAVoter`], [`TransferError::Witness`] or
    ///   [`TransferError::PriorityZero`]: `to` can't take over.
    /// * [`TransferError::NoCandidate`]: no voter that could take over responds.
    /// * [`TransferError::TimedOut`]: the other node did not take over within
    ///   [`Config::election_timeout_max`].
    /// * [`TransferError::Stopped`]: this node has stopped.
    pub async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<(), TransferError> {
        let (reply, ended) = oneshot::channel();
        self.0.consensus.send(ToConsensus::TransferLeadership { to, reply });
        ended.await.unwrap_or(Err(TransferError::Stopped))
    }

    /// Takes a snapshot of this node's state, and returns the description of the snapshot once it is on disk.
    /// The node accepts writes in the meantime.
    ///
    /// If the state machine stores its state itself, it only flushes the state, and the snapshot contains no
    /// data.
    ///
    /// # Errors
    ///
    /// * [`SnapshotError::Unsupported`]: the node has no snapshot storage, or its state machine has no
    ///   snapshots.
    /// * [`SnapshotError::Busy`]: no entry has been applied yet, the node is installing a snapshot, or the
    ///   state machine has made no progress for [`Config::request_timeout`].
    /// * [`SnapshotError::Failed`]: the state machine could not take the snapshot, write it, or read it back.
    /// * [`SnapshotError::NoSpace`]: the snapshot does not fit on the disk.
    /// * [`SnapshotError::Stopped`]: this node has stopped.
    pub async fn snapshot(&self) -> Result<SnapshotMeta, SnapshotError> {
        let (reply, taken) = oneshot::channel();
        self.0.consensus.send(ToConsensus::TakeSnapshot { reply });
        taken.await.unwrap_or(Err(SnapshotError::Stopped))
    }

    /// Returns a copy of the whole state, which can be written to a file. [`NodeBuilder::restore`] starts a
    /// new cluster from such a file. The node accepts writes in the meantime. It stores nothing, so it needs
    /// no snapshot storage. Above [`Config::large_state_bytes`], it first waits for its turn.
    ///
    /// With [`Consistency::Linearizable`], the copy contains every write that succeeded before this call.
    /// With [`Consistency::Local`], it contains what this node has applied, even if there is no leader. The
    /// entries after [`Backup::last`] through [`Status::last_log_id`] are missing, and can be committed.
    ///
    /// # Errors
    ///
    /// * [`SnapshotError::Unsupported`]: the state machine has no snapshots, or the node is a witness.
    /// * [`SnapshotError::Unconfirmed`]: no leader could confirm that the state is current.
    /// * [`SnapshotError::Outdated`]: the node can't return to the state that it had before its restart, or
    ///   its full disk keeps it from catching up.
    /// * [`SnapshotError::Busy`]: no entry has been applied yet, or the state machine did not respond within
    ///   [`Config::request_timeout`].
    /// * [`SnapshotError::Failed`]: `snapshot` has failed.
    /// * [`SnapshotError::Stopped`]: this node has stopped.
    pub async fn backup(&self, consistency: Consistency) -> Result<Backup, SnapshotError> {
        if self.0.machine_type.is_witness {
            return Err(SnapshotError::Unsupported);
        }
        // A node that has lost its state serves no reads, so it returns no copy either.
        while let Err(error) = self.read_any(consistency, |_| ()).await {
            let status = self.status().await;
            return Err(match error {
                ReadError::Stopped => SnapshotError::Stopped,
                ReadError::Unreachable { reason } => SnapshotError::Outdated { reason },
                _ if status.apply_stalled_for.is_some() => SnapshotError::Busy,
                ReadError::TimedOut if status.is_housekeeping => continue,
                error => SnapshotError::Unconfirmed(error),
            });
        }
        let (reply, mut view) = oneshot::channel();
        self.0.applier.send(ToApplier::Housekeeping(Job::Backup(reply, Arc::default()), IfLarge::Defer));
        let (snapshot, view) = loop {
            if let Some(view) = timeout(&self.0.runtime, self.0.config.request_timeout, &mut view).await {
                break view.unwrap_or(Err(SnapshotError::Stopped))?;
            }
            let status = self.status().await;
            if !status.is_housekeeping || status.apply_stalled_for.is_some() {
                break view.try_recv().unwrap_or(Err(SnapshotError::Busy))?;
            }
        };
        Ok(Backup { node_id: self.0.id, snapshot, view })
    }

    /// Returns a digest of the state after the last entry before `time`. Waits until a later entry is
    /// committed, or the log has been idle for a second.
    ///
    /// To compare replicas, pass the same time to all of them, shortly after [`Status::last_log_time`]. A
    /// node that has already passed that time digests its current state. The result also appears in
    /// [`Status::digests`]. Unlike `raftctl compare`, this method pauses even a leader with a large state.
    ///
    /// # Errors
    ///
    /// Every [`DigestError`].
    pub async fn digest(&self, time: ClusterTime) -> Result<StateDigest, DigestError> {
        any::digest(&self.0.consensus, time, false).await
    }

    /// Starts an election now, without waiting for the election timeout.
    pub fn start_election(&self) {
        self.0.consensus.send(Input::StartElection.into());
    }

    /// Stops the node cleanly: rejects new writes, completes those in progress, transfers leadership, and
    /// closes the storage. Writes that other nodes forward meanwhile go to the next leader. A leader waits
    /// up to half of [`Config::request_timeout`] for its state machine to apply the committed writes. With
    /// [`Config::voters`], a voter waits up to five election timeouts until a spare has its vote. A state in
    /// memory with sessions or shards then takes a snapshot, without which the shutdown succeeds too.
    ///
    /// Returns when all of this is done, even if another call has started the shutdown. If the disk or the
    /// state machine does not finish within [`Config::shutdown_timeout`], this method returns
    /// [`ShutdownOutcome::TimedOut`].
    pub async fn shutdown(&self) -> ShutdownOutcome {
        let Shared { consensus, shutdown, config, runtime, .. } = &*self.0;
        consensus.send(ToConsensus::Shutdown);
        // Pending writes and the transfer of leadership take at most one election timeout each. A longer wait
        // for the state machine is a part of `shutdown_timeout`.
        let patience = config.shutdown_timeout.saturating_add(config.election_timeout_max.saturating_mul(2));
        shutdown.stopped_within(patience.saturating_add(config.stand_in_timeout()), runtime).await;
        match shutdown.failure() {
            None => ShutdownOutcome::Clean,
            Some(reason) if shutdown.has_timed_out() => ShutdownOutcome::TimedOut { reason },
            Some(reason) => ShutdownOutcome::Failed { reason },
        }
    }

    /// Stops the node because of an error outside its actors.
    pub(crate) fn fail(&self, reason: String) {
        self.0.consensus.send(ToConsensus::Failed { reason });
    }

    /// Tells group 0 which nodes run the data groups.
    pub(crate) fn set_data_nodes(&self, nodes: BTreeSet<NodeId>) {
        self.0.consensus.send(Input::DataNodes { nodes }.into());
    }

    /// Tells this leader of group 0 that no data group needs the former disk of a node.
    pub(crate) fn allow_repair(&self, node: NodeId) {
        self.0.consensus.send(Input::AllowRepair { node }.into());
    }

    /// Tells the leader of group 0 that this node can't stop until these nodes have successors.
    pub(crate) fn report_absent(&self, nodes: BTreeSet<NodeId>) {
        self.0.consensus.send(Input::Absent { nodes }.into());
    }

    /// Tells the leader of group 0 which nodes are stuck in a data group.
    pub(crate) fn report_stuck(&self, nodes: BTreeMap<NodeId, GroupId>) {
        self.0.consensus.send(Input::Stuck { nodes }.into());
    }

    /// Lets the leader of a data group take the next step to replace `old` with `new`.
    pub(crate) fn take_over(&self, old: NodeId, new: NodeId, address: String) {
        self.0.consensus.send(Input::TakeOver { old, new, address }.into());
    }

    /// Tells the node which version of the application all groups of its cluster use.
    pub(crate) fn set_cluster_version(&self, version: u32) {
        self.0.consensus.send(ToConsensus::ClusterVersion(version));
    }

    /// Tells the node where its state machine reports an impairment, or that the report has changed.
    pub(crate) fn watch_impairment(&self, watch: ImpairmentWatch) {
        self.0.consensus.send(ToConsensus::Impairment(watch));
    }

    /// Waits until the node has stopped. Returns `None` after a clean [`Node::shutdown`], and otherwise the
    /// error that stopped the node.
    ///
    /// After a failure, this waits at most [`Config::shutdown_timeout`] for the remaining actors, because a
    /// disk may hang.
    pub async fn stopped(&self) -> Option<String> {
        let Shared { shutdown, config, runtime, .. } = &*self.0;
        shutdown.failed_or_stopped().await;
        if shutdown.failure().is_some() {
            shutdown.stopped_within(config.shutdown_timeout, runtime).await;
        }
        shutdown.failure()
    }
}

/// The members of the cluster.
impl<S: BatchStateMachine> Node<S> {
    /// Returns the newest member list in the log of this node. The node uses this list even if it is not
    /// committed yet (Raft §6).
    pub async fn membership(&self) -> Membership {
        self.status().await.membership
    }

    /// Returns whether this node accepts messages from `peer`. A transport can use this to reject connections
    /// from unknown nodes.
    ///
    /// A node that has a leader accepts messages only from the members it knows, because the leader sends it
    /// every membership change. A node without a leader may be new, or may have missed a change, so it
    /// accepts messages from every node. So does a node that may have formed a second cluster by mistake: it
    /// has never had a peer, or it has no data yet and an initial member is missing.
    pub fn accepts_peer(&self, peer: NodeId) -> bool {
        self.0.expected_peers.contains(peer)
    }

    /// Changes the members. Returns the log ID of the new member list once it is committed.
    ///
    /// A change can have several steps. Either all of them take effect, or none. Every node accepts changes,
    /// and forwards them to the leader. If the voters change, the leader uses a joint configuration. If the
    /// leader fails during the joint configuration, the next leader completes the change. If there is nothing
    /// to change, this method succeeds immediately.
    ///
    /// # Errors
    ///
    /// After [`ChangeError::Unknown`], the members may have been changed, or may still be changed later.
    /// After any other error, nothing was changed, and the error says why.
    pub async fn change_membership(&self, change: MembershipChange) -> Result<LogId, ChangeError> {
        let (reply, outcome) = oneshot::channel();
        if self.0.consensus.send_or_return(ToConsensus::ChangeMembership { change, reply }).is_err() {
            return Err(ChangeError::Stopped);
        }
        outcome.await.unwrap_or(Err(ChangeError::Unknown))
    }

    /// Skips the command at `index`, on which the state machine has failed, and returns the entry with this
    /// decision. Call this on the leader, if the cluster can't decide by itself: see [`Config::skip_panics`].
    ///
    /// A member that does not respond, or an earlier run of any member, may have applied the command and
    /// answered its client. That write is then lost, and such a member replaces its state when it returns.
    /// The same holds for identical commands of the minute after it.
    ///
    /// # Errors
    ///
    /// * [`ChangeError::FailedCommand`]: the group does not wait at this command, or a member has applied it.
    /// * [`ChangeError::Unknown`]: the command may have been skipped. The call is idempotent.
    /// * After any other error, retry on the leader.
    pub async fn skip_command(&self, index: LogIndex) -> Result<LogId, ChangeError> {
        let (reply, outcome) = oneshot::channel();
        if self.0.consensus.send_or_return(ToConsensus::SkipCommand { index, reply }).is_err() {
            return Err(ChangeError::Stopped);
        }
        outcome.await.unwrap_or(Err(ChangeError::Unknown))
    }

    /// Adds a node as a learner, which receives all entries but has no vote.
    ///
    /// Start the new node with [`NodeBuilder::join`], before or after this call.
    ///
    /// # Errors
    ///
    /// The same as [`Node::change_membership`].
    pub async fn add_learner(&self, node: NodeId, address: impl Into<String>) -> Result<LogId, ChangeError> {
        self.change_membership(MembershipChange::new().add_learner(node, address)).await
    }

    /// Adds a witness as a learner, which has no vote. [`Node::promote_learner`] makes the witness a voter.
    ///
    /// Start the new node with [`Node::witness`] and [`NodeBuilder::join`], before or after this call.
    ///
    /// # Errors
    ///
    /// The same as [`Node::change_membership`].
    pub async fn add_witness(&self, node: NodeId, address: impl Into<String>) -> Result<LogId, ChangeError> {
        self.change_membership(MembershipChange::new().add_witness(node, address)).await
    }

    /// Sets the election priority of a member. After a leader has failed, the voters with the highest
    /// priority start an election first. A node with priority 0 never starts an election. This method does
    /// not replace the current leader.
    ///
    /// # Errors
    ///
    /// The same as [`Node::change_membership`].
    pub async fn set_priority(&self, node: NodeId, priority: u8) -> Result<LogId, ChangeError> {
        self.change_membership(MembershipChange::new().set_priority(node, priority)).await
    }

    /// Makes a learner a voter, if it has caught up.
    ///
    /// # Errors
    ///
    /// [`ChangeError::Lagging`] if the learner is too far behind, or [`ChangeError::Unresponsive`] if it does
    /// not respond. Otherwise the same as [`Node::change_membership`].
    pub async fn promote_learner(&self, node: NodeId) -> Result<LogId, ChangeError> {
        self.change_membership(MembershipChange::new().promote(node)).await
    }

    /// Adds a node, waits until it has caught up, and makes it a voter.
    ///
    /// This method waits until the new node has caught up, however long that takes, and even if the leader
    /// changes. If you drop the future, the node remains a learner. For a promotion that survives restarts,
    /// use [`MembershipChange::promote_when_ready`].
    ///
    /// # Errors
    ///
    /// [`ChangeError::Invalid`], [`ChangeError::NoQuorum`] or [`ChangeError::Stopped`]. This method retries
    /// after any other error. Once it may have changed the members, it logs the cause of a failure, and
    /// returns [`ChangeError::Unknown`].
    pub async fn add_voter(&self, node: NodeId, address: impl Into<String>) -> Result<LogId, ChangeError> {
        let address = address.into();
        let change = MembershipChange::new().add_learner(node, address);
        self.change_when_ready(&change, false).await?;
        self.change_when_ready(&MembershipChange::new().promote(node), true).await
    }

    /// Waits until a learner has caught up, and makes it a voter. Returns the same errors as
    /// [`Node::add_voter`].
    ///
    /// **This does not survive a restart.** The cluster records nothing, so the node remains a learner if you
    /// drop the future or this process stops. [`MembershipChange::promote_when_ready`] puts the request into
    /// the log instead, and any leader completes it.
    pub async fn promote_when_ready(&self, node: NodeId) -> Result<LogId, ChangeError> {
        self.change_when_ready(&MembershipChange::new().promote(node), false).await
    }

    /// Repeats a change until it succeeds, or until a retry would fail too.
    async fn change_when_ready(
        &self,
        change: &MembershipChange,
        mut may_have_changed: bool,
    ) -> Result<LogId, ChangeError> {
        loop {
            let outcome = self.change_membership(change.clone()).await;
            may_have_changed |= outcome == Err(ChangeError::Unknown);
            match outcome {
                Err(
                    ChangeError::Lagging { .. }
                    | ChangeError::Unresponsive { .. }
                    | ChangeError::NotReady
                    | ChangeError::InProgress
                    | ChangeError::NotLeader { .. }
                    | ChangeError::Unknown,
                ) if !self.0.consensus.is_closed() => {
                    sleep(&*self.0.runtime, self.0.config.election_timeout_min).await;
                }
                Err(error) if may_have_changed => {
                    tracing::warn!(node = %self.id(), %error, "cannot complete a membership change");
                    return Err(ChangeError::Unknown);
                }
                settled => return settled,
            }
        }
    }

    /// Removes a voter or a learner.
    ///
    /// If the removed node is the leader, it first commits the new member list and then transfers leadership.
    /// A removed node keeps running outside the cluster until you shut it down.
    ///
    /// # Errors
    ///
    /// The same as [`Node::change_membership`].
    pub async fn remove_member(&self, node: NodeId) -> Result<LogId, ChangeError> {
        self.change_membership(MembershipChange::new().remove(node)).await
    }

    /// Changes the address of a member. Each node connects to the new address as soon as the change is in its
    /// log.
    ///
    /// # Errors
    ///
    /// The same as [`Node::change_membership`].
    pub async fn set_address(&self, node: NodeId, address: impl Into<String>) -> Result<LogId, ChangeError> {
        self.change_membership(MembershipChange::new().set_address(node, address)).await
    }
}

impl<S: BatchStateMachine> Clone for Node<S> {
    fn clone(&self) -> Node<S> {
        Node(self.0.clone(), PhantomData)
    }
}

impl<S: BatchStateMachine> fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({})", self.0.id)
    }
}

/// Delivers messages from other nodes to the consensus actor.
struct NodeInbox {
    id: NodeId,
    group: GroupId,
    disk: u64,
    consensus: Addr<ToConsensus>,
    shutdown: Arc<ShutdownState>,
}

#[async_trait]
impl Inbox for NodeInbox {
    fn deliver(&self, mut batch: Vec<Envelope>) {
        batch.retain(|envelope| envelope.to == self.id && envelope.group == self.group);
        if batch.is_empty() {
            return;
        }
        if let Err(SendError::Full(_)) = self.consensus.try_send(ToConsensus::Deliver(batch)) {
            tracing::debug!(node = %self.id, "overloaded: dropped messages from other nodes");
        }
    }

    async fn closed(&self) {
        self.shutdown.stopped().await;
    }

    async fn evidence(&self) -> Evidence {
        let (reply, status) = oneshot::channel();
        self.consensus.send(ToConsensus::Status(reply));
        let groups = status.await.into_iter().map(|status| (self.group, status)).collect();
        Evidence { groups, ..Evidence::default() }
    }

    fn disk(&self) -> Option<(GroupId, u64)> {
        (self.disk != 0).then_some((self.group, self.disk))
    }
}

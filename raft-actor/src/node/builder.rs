//! Builds a node from its parts, and starts its actors.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
};

use super::{
    Node, Shared,
    restore::{FirstState, Restoration},
    running_groups::RunningGroups,
    scrub::scrub,
    startup::{Recovered, recover},
};
use crate::{
    actors::{
        applier::Applier,
        consensus::{
            Actors, Consensus,
            peers::{ExpectedPeers, Peers, StartReplicator},
            snapshot_limits::SnapshotShare,
        },
        election_timer::ElectionTimer,
        log_store::LogStore,
        messages::{Scrubbed, ToConsensus},
        replicator::{Replicator, Route},
        snapshotter::Snapshotter,
    },
    config::Config,
    core::Raft,
    entry::{Entry, LogState, LogWrite, Payload, SnapshotMeta},
    error::StartError,
    membership::{Membership, MembershipError},
    observer::Observer,
    runtime::{
        Affinity, Permits, Runtime, SharedRuntime, Shares,
        actor::{Actor, Exit, start},
        mailbox::Addr,
    },
    shutdown::{ActorGuard, ShutdownState},
    state_machine::BatchStateMachine,
    storage::{LogStorage, SnapshotStorage, Storages},
    transport::Transport,
    types::{GroupId, HardState, LogId, LogIndex, NodeId, Term},
};

/// Maximum number of messages that wait for one peer. Further messages are dropped until the peer accepts
/// some.
const TO_REPLICATOR_MAX: usize = 8192;

/// Capacity of the consensus actor's mailbox for messages from peers and from other actors. Messages from
/// clients have their own limit.
const TO_CONSENSUS_MAX: usize = 8192;

/// The hard state of an initial member until the first election.
const FIRST_TERM: HardState = HardState { term: Term(1), voted_for: None, fence: None };

/// Collects the parts of a node, and starts it.
///
/// [`NodeBuilder::storage`] and [`NodeBuilder::transport`] are required. Without the feature `actix`,
/// [`NodeBuilder::runtime`] is also required.
///
/// # Example
///
/// The first node starts a new cluster. The second node joins this cluster and becomes a voter. Both keep
/// their data in memory. `Counter` is the state machine from [the first page](crate).
///
/// ```
/// # use std::{error::Error, sync::Arc};
/// # use raft_actor_testkit::{MemoryLog, Network};
/// # use raft_actor::{Node, NodeId, Position, StateMachine, TokioRuntime};
/// # struct Counter(u64);
/// # impl StateMachine for Counter {
/// #     type Command = u64;
/// #     type Output = u64;
/// #     fn apply(&mut self, _: Position, amount: u64) -> u64 { self.0 += amount; self.0 }
/// # }
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn Error>> {
///     let runtime = Arc::new(TokioRuntime::owned(1)?);
///     let network = Network::new(runtime.clone(), 1);
///     let builder = |id| {
///         let node = Node::builder(id, Counter(0)).storage(MemoryLog::new());
///         node.transport(network.transport(id)).runtime(runtime.clone())
///     };
///     let (id, new_id) = (NodeId(1), NodeId(2));
///     let node = builder(id).members([(id, Network::address(id))]).start().await?;
///     network.attach(id, node.inbox());
///     let new_node = builder(new_id).join().start().await?;
///     network.attach(new_id, new_node.inbox());
///     node.add_voter(new_id, Network::address(new_id)).await?;
///     Ok(())
/// }
/// ```
pub struct NodeBuilder<S: BatchStateMachine> {
    id: NodeId,
    group: GroupId,
    /// `None` while the node starts.
    state_machine: Option<S>,
    members: Vec<(NodeId, String)>,
    priorities: Vec<(NodeId, u8)>,
    witnesses: Vec<NodeId>,
    joins: bool,
    joins_if_empty: bool,
    cluster_version: Option<u32>,
    config: Config,
    storage: Option<Box<dyn LogStorage>>,
    snapshots: Option<Arc<dyn SnapshotStorage>>,
    transport: Option<Arc<dyn Transport>>,
    runtime: Option<SharedRuntime>,
    observers: Vec<Arc<dyn Observer>>,
    /// The other groups of this process, if there are any.
    groups: Option<Arc<RunningGroups>>,
    backup: Option<PathBuf>,
    first_state: Option<FirstState>,
}

impl<S: BatchStateMachine> NodeBuilder<S> {
    pub(super) fn new(id: NodeId, state_machine: S) -> NodeBuilder<S> {
        NodeBuilder {
            id,
            group: GroupId(0),
            state_machine: Some(state_machine),
            members: Vec::new(),
            priorities: Vec::new(),
            witnesses: Vec::new(),
            joins: false,
            joins_if_empty: false,
            cluster_version: None,
            config: Config::default(),
            storage: None,
            snapshots: None,
            transport: None,
            runtime: None,
            observers: Vec::new(),
            groups: None,
            backup: None,
            first_state: None,
        }
    }

    /// Adds the node to the groups of this process.
    pub(crate) fn in_groups(mut self, groups: Arc<RunningGroups>) -> NodeBuilder<S> {
        self.groups = Some(groups);
        self
    }

    /// Returns the id of the group if this builder comes from [`Groups::node`](crate::groups::Groups::node).
    pub fn id_in_groups(&self) -> Option<GroupId> {
        self.groups.as_ref().map(|_| self.group)
    }

    /// Sets the initial members of a new cluster, with their addresses. Use the same members on every node.
    ///
    /// If the storage is not empty, the node reads the members from its log instead. It still tries the
    /// addresses in this list, so nodes can restart at new addresses.
    pub fn members<A: Into<String>>(
        mut self,
        members: impl IntoIterator<Item = (NodeId, A)>,
    ) -> NodeBuilder<S> {
        self.members = members.into_iter().map(|(node, address)| (node, address.into())).collect();
        self
    }

    /// Sets which of the initial members are witnesses. Use the same witnesses on every node. On the witness
    /// itself, build the node with [`Node::witness`] instead of [`Node::builder`].
    pub fn witnesses(mut self, witnesses: impl IntoIterator<Item = NodeId>) -> NodeBuilder<S> {
        self.witnesses = witnesses.into_iter().collect();
        self
    }

    /// Sets the election priorities of initial members. Use the same priorities on every node. Default: 1.
    /// See [`MembershipStep::SetPriority`](crate::membership::MembershipStep::SetPriority).
    pub fn priorities(mut self, priorities: impl IntoIterator<Item = (NodeId, u8)>) -> NodeBuilder<S> {
        self.priorities = priorities.into_iter().collect();
        self
    }

    /// Lets a new node join an existing cluster.
    ///
    /// The new node needs no initial members. It starts no election, and waits until the cluster adds it with
    /// [`Node::add_learner`]. You can also call this method when the node restarts.
    ///
    /// Also call this method for each initial member once it has been part of the running cluster.
    /// Then no node forms a new cluster after it has lost its storage. Don't call it earlier: such a node
    /// takes no part in the first election, and starts none until a leader has recorded its storage.
    ///
    /// A node that has lost its storage has forgotten its vote and the entries that it acknowledged. So it
    /// can't join with its old id as long as the cluster has a member with this id. Remove the old member
    /// first, then add the node again. The cluster recognizes such a node only if its storage has an
    /// [incarnation](crate::entry::LogState::incarnation).
    pub fn join(mut self) -> NodeBuilder<S> {
        self.joins = true;
        self
    }

    /// Starts a new cluster from a backup. `file` contains what [`Backup::write_to`] has written.
    ///
    /// Use the same file and the same initial members on every initial member, and an empty storage. Nodes of
    /// the old cluster, and nodes that were started without this file, can't take part in the new cluster.
    /// The node needs [snapshot storage](NodeBuilder::snapshots).
    ///
    /// You can also call this method when the node restarts. It then continues with its own data. If the node
    /// has data of another cluster, it does not start.
    ///
    /// [`Backup::write_to`]: crate::backup::Backup::write_to
    pub fn restore(mut self, file: impl Into<PathBuf>) -> NodeBuilder<S> {
        self.backup = Some(file.into());
        self
    }

    /// Like [`NodeBuilder::restore`], for a group whose state is not in the backup.
    pub(crate) fn restore_as(self, file: PathBuf, first_state: FirstState) -> NodeBuilder<S> {
        NodeBuilder { first_state: Some(first_state), ..self.restore(file) }
    }

    /// Sets the storage for the log, the term and the vote.
    pub fn storage(mut self, storage: impl LogStorage) -> NodeBuilder<S> {
        self.storage = Some(Box::new(storage));
        self
    }

    /// Sets the storage for snapshots. Either all nodes of a cluster need snapshot storage, or none.
    ///
    /// Without snapshot storage, the node takes no snapshots, its log grows forever, and it can't install a
    /// snapshot from another node.
    pub fn snapshots(mut self, snapshots: impl SnapshotStorage) -> NodeBuilder<S> {
        self.snapshots = Some(Arc::new(snapshots));
        self
    }

    /// Sets both storages, as a [`GroupStorage`](crate::storage::GroupStorage) returns them.
    pub fn storages(mut self, Storages { log, snapshots }: Storages) -> NodeBuilder<S> {
        (self.storage, self.snapshots) = (Some(log), Some(snapshots.into()));
        self
    }

    /// Sets the transport that sends messages to other nodes. This has no effect on a builder from
    /// [`Groups::node`](crate::groups::Groups::node), because all groups must share their connections.
    pub fn transport(mut self, transport: impl Transport) -> NodeBuilder<S> {
        if self.groups.is_none() {
            self.transport = Some(Arc::new(transport));
        }
        self
    }

    /// Sets the runtime of the actors. Default: an actix arbiter with its own thread, if the feature `actix`
    /// is enabled.
    pub fn runtime(mut self, runtime: impl Runtime) -> NodeBuilder<S> {
        self.runtime = Some(Arc::new(runtime));
        self
    }

    /// Sets timeouts and limits. Default: [`Config::default`].
    pub fn config(mut self, config: Config) -> NodeBuilder<S> {
        self.config = config;
        self
    }

    /// Makes the node join if its log is empty, because the caller has evidence that the group exists.
    pub(crate) fn join_if_empty(mut self) -> NodeBuilder<S> {
        self.joins_if_empty = true;
        self
    }

    /// Lets the group raise its version only as far as [`Node::set_cluster_version`] allows.
    pub(crate) fn following_cluster_version(mut self) -> NodeBuilder<S> {
        self.cluster_version = Some(1);
        self
    }

    /// Sets the id of the node's Raft group. Default: 0.
    pub fn group(mut self, group: GroupId) -> NodeBuilder<S> {
        self.group = group;
        self
    }

    /// Adds an observer, which receives every step of the core. Default: none.
    pub fn observer(mut self, observer: impl Observer) -> NodeBuilder<S> {
        self.observers.push(Arc::new(observer));
        self
    }

    /// Reads the storage, restores the latest snapshot, and starts the actors.
    ///
    /// If the storage is empty, the node becomes an initial member of a new cluster, unless
    /// [`NodeBuilder::join`] was called. If another node shows that the cluster already exists, the node
    /// neither votes nor serves, and [`Status::refusal`](crate::status::Status::refusal) says why. If the
    /// storage is not empty, the node continues with the stored term, vote and log.
    ///
    /// # Errors
    ///
    /// See [`StartError`]. After an error, the storage is unchanged.
    pub async fn start(mut self) -> Result<Node<S>, StartError> {
        self.config.validate()?;
        let reservation = self.groups.clone().map(|groups| groups.reserve(self.group)).transpose()?;
        let mut storage = self.storage.take().ok_or(StartError::Missing { part: "storage" })?;
        let transport = self.transport.take().ok_or(StartError::Missing { part: "transport" })?;
        let state_machine = self.state_machine.take().ok_or(StartError::Missing { part: "state machine" })?;
        let runtime = match self.runtime.take() {
            Some(runtime) => runtime,
            None => default_runtime()?,
        };
        let snapshots = self.snapshots.clone();
        let restoration = self.restoration(&state_machine);
        let recovered =
            recover(&mut *storage, snapshots.as_deref(), state_machine, restoration, &*runtime).await?;
        let Recovered {
            state_machine, log: mut state, snapshot, contained, is_durable, has_lost_state, ..
        } = recovered;
        self.joins |= self.joins_if_empty && state.last() == LogId::ZERO;
        // A storage may write the term before the entry, so a crash can leave half of the first write.
        let is_torn = state.hard_state == FIRST_TERM && state.last() == LogId::ZERO && self.backup.is_none();
        if (state.is_new() || is_torn) && !self.joins {
            // Don't combine this line with the `await`. The future would then hold a reference to the
            // builder, and could not move between threads.
            let first = self.bootstrap(&mut state)?;
            storage.write(&[first]).await?;
        }
        if self.id == NodeId(0) {
            return Err(StartError::Membership(MembershipError::ZeroNodeId));
        }
        let (id, config) = (self.id, self.config.clone());
        let mut raft = Raft::new(id, &config, runtime.random(), runtime.now(), state, Membership::default())
            .guarding_bootstrap()
            .with_election_timer();
        if reservation.is_some() {
            raft = raft.in_group(self.group);
        }
        if self.joins {
            raft = raft.joining();
        }
        if snapshots.is_some() {
            raft = raft.with_snapshots(snapshot);
        }
        raft = raft.with_version(state_machine.version());
        raft.set_cluster_version(self.cluster_version);
        if has_lost_state {
            raft = raft.with_lost_state();
            tracing::warn!(node = %id, "the state is lost or too new: this node needs a snapshot");
        } else if is_durable {
            raft = raft.with_applied(contained.last.index);
        }
        raft = raft.with_unix_time(runtime.unix_time());
        check_role::<S>(raft.membership(), id)?;
        self.log_start(&raft);
        let is_alone = reservation.is_none();
        let state = (state_machine, contained, is_durable, recovered.lacks_restore);
        let node = self.start_actors(&runtime, storage, (transport, is_alone), raft, state);
        if let Some(reservation) = reservation {
            reservation.use_for(node.clone());
        }
        Ok(node)
    }

    fn log_start(&self, raft: &Raft) {
        let id: NodeId = self.id;
        tracing::info!(
            node = %id,
            term = %raft.term(),
            last = %raft.last_log_id(),
            voters = raft.membership().voters().len(),
            "starting"
        );
        if let Some(fence) = raft.fence().filter(|_| !raft.has_yielded()) {
            tracing::warn!(
                node = %id,
                %fence,
                "the log was repaired: this node does not vote until its log has an entry from a newer leader"
            );
        }
        // The members of other groups are often a part of the nodes in the settings.
        if raft.is_main_group() && raft.membership().contains(id) {
            for (node, address) in self.members.iter().filter(|(node, _)| !raft.membership().contains(*node))
            {
                tracing::warn!(
                    node = %id,
                    "`members` lists node {node}, which is not a member according to the log; to add it, \
                     start it with an empty directory and `join`, and run `raftctl member add {node} \
                     {address}`"
                );
            }
        }
    }

    /// Returns the first write for an empty storage. This write makes the node an initial member of the
    /// cluster: the log of every initial member begins with the same member list, in term 1. All elections
    /// take place in later terms.
    fn bootstrap(&self, state: &mut LogState) -> Result<LogWrite, StartError> {
        let membership = self.initial_membership()?;
        let genesis = membership.genesis_of_voters();
        let membership = Payload::Membership(Box::new(membership.with_genesis(genesis)));
        let entries = vec![Entry::new(LogId::new(Term(1), LogIndex(1)), membership)];
        let incarnation = state.incarnation;
        *state = LogState { incarnation, ..LogState::from_entries(FIRST_TERM, entries) };
        Ok(LogWrite { hard_state: Some(FIRST_TERM), entries: state.tail.clone(), ..LogWrite::default() })
    }

    /// Returns the members of a new cluster, without a genesis.
    fn initial_membership(&self) -> Result<Membership, StartError> {
        let node = self.id;
        if self.members.is_empty() {
            return Err(StartError::NoMembers { node });
        }
        let mut membership = Membership::new(self.members.iter().cloned())?;
        if !membership.contains(node) {
            return Err(StartError::NotAMember { node });
        }
        for (member, priority) in &self.priorities {
            membership = membership.with_priority(*member, *priority)?;
        }
        for witness in &self.witnesses {
            membership = membership.with_witness(*witness)?;
        }
        check_role::<S>(&membership, node)?;
        Ok(membership)
    }

    /// Returns what the node needs to restore the backup, if there is one.
    fn restoration(&self, state_machine: &S) -> Option<Restoration> {
        let file: PathBuf = self.backup.clone()?;
        let reason = "a node that joins a cluster receives its data from there; start it without the backup, \
                      or without `join` to restore a new cluster";
        let membership = match self.joins {
            true => Err(StartError::Backup { file: file.clone(), reason: reason.to_owned() }),
            false => self.initial_membership(),
        };
        let (version, first_state): (u32, Option<FirstState>) =
            (state_machine.version(), self.first_state.clone());
        Some(Restoration { file, membership, version, is_witness: S::IS_WITNESS, first_state })
    }

    /// Returns the permits for writes and for reads. Each group of a process gets a share of them.
    fn permits(&self) -> (Permits, Permits) {
        let Config { pending_writes_max, pending_write_bytes_max, pending_reads_max, .. } = self.config;
        let Some(groups) = &self.groups else {
            let writes: Permits = Permits::new(pending_writes_max, pending_write_bytes_max);
            return (writes, Permits::new(pending_reads_max, u64::MAX));
        };
        let (writes, reads) = groups.permits.get_or_init(|| {
            (
                Shares::new(pending_writes_max, pending_write_bytes_max, self.config.command_bytes_max),
                Shares::new(pending_reads_max, u64::MAX, 0),
            )
        });
        (writes.add(self.group), reads.add(self.group))
    }

    fn start_actors(
        self,
        runtime: &SharedRuntime,
        storage: Box<dyn LogStorage>,
        (transport, is_alone): (Arc<dyn Transport>, bool),
        raft: Raft,
        (state_machine, contained, is_durable, lacks_restore): (S, SnapshotMeta, bool, bool),
    ) -> Node<S> {
        let (write_permits, read_permits) = self.permits();
        let NodeBuilder { id, group, config, .. } = self;
        let clients_max = config.pending_writes_max.saturating_add(config.pending_reads_max);
        // A group can use its share on top of the limits.
        let clients_max: u64 =
            clients_max.saturating_add(self.groups.as_ref().map_or(0, |_| clients_max / 2));
        let clients_max = usize::try_from(clients_max).unwrap_or(usize::MAX);
        let consensus = Addr::new(clients_max.saturating_add(TO_CONSENSUS_MAX));
        // These actors hold resources of the application, so a shutdown waits for them.
        let shutdown = Arc::new(ShutdownState::new(["consensus", "log store", "applier"]));
        let starter = Arc::new(ActorStarter {
            runtime: runtime.clone(),
            group,
            consensus: consensus.clone(),
            shutdown: shutdown.clone(),
        });

        starter.start_scrubs(&*storage, self.snapshots.as_deref(), self.groups.as_ref(), &config);
        let election_timer =
            starter.start("election timer", Addr::new(0), ElectionTimer::new(consensus.clone()));
        let log_store = LogStore::new(storage, consensus.clone());
        let log_store = starter.start("log store", Addr::new(0), log_store);
        let snapshots = self.snapshots.map(|storage| {
            let snapshotter = Snapshotter::new(storage.clone(), consensus.clone());
            (storage, starter.start("snapshotter", Addr::new(0), snapshotter))
        });
        let snapshotter = snapshots.as_ref().map(|(_, snapshotter)| snapshotter.clone());
        let applier =
            Applier::new(state_machine, consensus.clone(), snapshots, contained, is_durable, &config);
        let applier = starter.start("applier", Addr::new(0), applier.lacking_restore(lacks_restore));

        let expected_peers = Arc::new(ExpectedPeers::default());
        let start_replicator = starter.clone().replicators(id, transport, is_alone);
        let addresses = self.members.into_iter().collect();
        let peers = Peers::new(start_replicator, addresses, expected_peers.clone(), &raft);
        let actor = Consensus::new(
            raft,
            config.clone(),
            Actors { election_timer, log_store, applier: applier.clone(), snapshotter },
            peers,
            shutdown.clone(),
            write_permits.clone(),
            runtime.random() as u32,
        );
        let share: Option<SnapshotShare<S>> = (self.groups.as_ref()).map(|groups| {
            SnapshotShare::new(groups.snapshot_limits.clone(), runtime.clone(), consensus.clone())
        });
        let actor: Consensus<S> = actor.with_observers(self.observers).with_snapshot_share(share);
        let consensus = starter.start("consensus", consensus, actor);

        Node(Arc::new(Shared {
            id,
            group,
            runtime: runtime.clone(),
            expected_peers,
            consensus,
            applier,
            write_permits,
            read_permits,
            condition_permits: Permits::new(config.pending_reads_max, u64::MAX),
            next_condition: AtomicU64::new(0),
            config,
            shutdown,
        }))
    }
}

/// Checks that the member list and the way the node was started agree on whether it is a witness.
fn check_role<S: BatchStateMachine>(membership: &Membership, node: NodeId) -> Result<(), MembershipError> {
    membership.role_mismatch(node, S::IS_WITNESS).map_or(Ok(()), Err)
}

#[cfg(feature = "actix")]
fn default_runtime() -> Result<SharedRuntime, StartError> {
    let runtime = crate::runtime::ActixRuntime::new(1).map_err(StartError::Runtime)?;
    Ok(Arc::new(runtime))
}

#[cfg(not(feature = "actix"))]
fn default_runtime() -> Result<SharedRuntime, StartError> {
    Err(StartError::Missing { part: "runtime" })
}

/// Starts the actors of a node. If one of them panics, the node stops.
struct ActorStarter<S: BatchStateMachine> {
    runtime: SharedRuntime,
    group: GroupId,
    consensus: Addr<ToConsensus<S>>,
    shutdown: Arc<ShutdownState>,
}

impl<S: BatchStateMachine> ActorStarter<S> {
    fn start<A: Actor>(&self, name: &'static str, mailbox: Addr<A::Message>, actor: A) -> Addr<A::Message> {
        let (consensus, shutdown) = (self.consensus.clone(), self.shutdown.clone());
        let guard = ActorGuard::new(name, &shutdown);
        start(&self.runtime, name, Affinity::Group(self.group), &mailbox, actor, move |exit| {
            if let Exit::Panicked(message) = exit {
                // If this is the consensus actor itself, it does not receive the message any more.
                let reason = format!("{name} panicked: {message}");
                shutdown.fail(reason.clone());
                consensus.send(ToConsensus::Failed { reason });
            }
            drop(guard);
        });
        mailbox
    }

    /// Starts a task for each storage that has a scrubber.
    fn start_scrubs(
        &self,
        log: &dyn LogStorage,
        snapshots: Option<&dyn SnapshotStorage>,
        groups: Option<&Arc<RunningGroups>>,
        config: &Config,
    ) {
        let log = log.scrubber().map(|scrubber| (Scrubbed::Log, scrubber));
        let snapshots = snapshots.and_then(|it| Some((Scrubbed::Snapshots, it.scrubber()?)));
        for scrubber in log.into_iter().chain(snapshots) {
            let (rate, groups) = (config.scrub_bytes_per_second, groups.cloned());
            let task = scrub(self.runtime.clone(), scrubber, rate, groups, self.consensus.clone());
            self.runtime.spawn("scrub", Affinity::Group(self.group), Box::pin(task));
        }
    }

    /// Returns a function that starts the replicator of a peer. If the process runs only this group, the
    /// replicator logs the state of its connection.
    fn replicators(
        self: Arc<Self>,
        from: NodeId,
        transport: Arc<dyn Transport>,
        is_alone: bool,
    ) -> StartReplicator {
        Box::new(move |to, address, identity| {
            let route = Route { group: self.group, from, to, address, identity };
            let replicator = Replicator::new(route, transport.clone(), self.consensus.clone(), is_alone);
            self.start("replicator", Addr::new(TO_REPLICATOR_MAX), replicator)
        })
    }
}

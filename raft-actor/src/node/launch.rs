//! Starts the actors of a node.

use std::{
    marker::PhantomData,
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
};

use super::{
    Node, Shared, Survey, Untyped,
    archive::ArchiveSignals,
    creation::Founder,
    database::watch_database,
    probed::probed,
    restore::{ExistingCluster, FirstState, Restoration},
    running_groups::RunningGroups,
    scrub::scrub,
    startup::{Recovered, call, recover},
};
use crate::{
    actors::{
        applier::{AnyMachine, Applier, Rebuilder, initial_state},
        consensus::{
            Actors, Consensus,
            peers::{ExpectedPeers, Peers, StartReplicator},
            snapshot_limits::SnapshotShare,
        },
        election_timer::ElectionTimer,
        log_store::LogStore,
        messages::{DatabaseProblems, Scrubbed, ToApplier, ToConsensus},
        observer::Observer,
        replicator::{Replicator, Route},
        shutdown_state::{ActorGuard, ShutdownState},
        snapshotter::Snapshotter,
    },
    codec::digest::build_id,
    core::Raft,
    environment::{
        runtime::{
            Affinity, BoxFuture, Permits, Runtime, SharedRuntime, Shares,
            actor::{Actor, Exit, start},
            mailbox::Addr,
        },
        storage::{LogStorage, SnapshotStorage},
        transport::Transport,
    },
    model::{
        config::Config,
        entry::{Entry, LogState, LogWrite, Payload, SnapshotMeta},
        error::{StartError, wording::PANICKED},
        membership::{Membership, MembershipError},
        status::missing::{Method, MissingMethods},
        types::{GroupId, HardState, LogId, LogIndex, NodeId, Term},
    },
    state::state_machine::{DeadlineMeter, MachineType, SharedMonitor},
};

/// Maximum number of messages that wait for one peer. Further messages are dropped until the peer accepts
/// some.
const TO_REPLICATOR_MAX: usize = 8192;

/// Capacity of the consensus actor's mailbox for messages from peers and from other actors. Messages from
/// clients have their own limit.
const TO_CONSENSUS_MAX: usize = 8192;

/// The hard state of an initial member until the first election.
const FIRST_TERM: HardState = HardState { term: Term(1), voted_for: None, fence: None };

/// What a [`NodeBuilder`](super::NodeBuilder) collects besides the state machine.
#[derive(Default)]
pub(super) struct Parts {
    pub(super) id: NodeId,
    pub(super) group: GroupId,
    pub(super) members: Vec<(NodeId, String)>,
    pub(super) priorities: Vec<(NodeId, u8)>,
    pub(super) witnesses: Vec<NodeId>,
    pub(super) joins: bool,
    pub(super) joins_if_empty: bool,
    pub(super) cluster_version: Option<u32>,
    pub(super) config: Config,
    pub(super) storage: Option<Box<dyn LogStorage>>,
    pub(super) snapshots: Option<Arc<dyn SnapshotStorage>>,
    pub(super) transport: Option<Arc<dyn Transport>>,
    pub(super) runtime: Option<SharedRuntime>,
    pub(super) observers: Vec<Arc<dyn Observer>>,
    /// The other groups of this process, if there are any.
    pub(super) groups: Option<Arc<RunningGroups>>,
    /// The address of this process in the settings of those groups.
    pub(super) process_address: Option<String>,
    pub(super) backup: Option<PathBuf>,
    pub(super) first_state: Option<FirstState>,
    missing: Arc<MissingMethods>,
}

/// The state machine after its recovery. [`Recovered`] describes the fields.
struct State {
    state_machine: Box<dyn AnyMachine>,
    contained: SnapshotMeta,
    is_durable: bool,
    /// Set if the node rebuilds its state after a failure. Empty if it never needs the initial state.
    initial_state: Option<Vec<u8>>,
}

impl Parts {
    pub(super) fn new(id: NodeId) -> Box<Parts> {
        Box::new(Parts { id, ..Parts::default() })
    }

    /// The future is boxed, because an application would otherwise compile it again.
    pub(super) fn start(
        self: Box<Self>,
        state_machine: Box<dyn AnyMachine>,
    ) -> BoxFuture<'static, Result<Node<Untyped>, StartError>> {
        Box::pin(self.recover_and_start(state_machine))
    }

    async fn recover_and_start(
        mut self,
        state_machine: Box<dyn AnyMachine>,
    ) -> Result<Node<Untyped>, StartError> {
        self.config.validate()?;
        let reservation = self.groups.clone().map(|groups| groups.reserve(self.group)).transpose()?;
        let mut storage = self.storage.take().ok_or(StartError::Missing { part: "storage" })?;
        let transport = self.take_transport()?;
        let &MachineType { is_witness, application_part, needs_creation, .. } = state_machine.machine_type();
        let runtime = self.runtime.take().map_or_else(default_runtime, Ok)?;
        let (snapshots, repairs) = (self.snapshots.clone(), self.config.self_repair);
        let cluster = self.existing_cluster(&transport, &runtime);
        let restoration = self.restoration(&*state_machine, cluster.clone());
        let recovered =
            recover(&mut *storage, snapshots.as_deref(), state_machine, restoration, repairs, &*runtime);
        let recovered = recovered.await?;
        let applied = self.missing.or_default(Method::LastApplied, recovered.applied);
        self.missing.add_if(recovered.log.incarnation == 0, Method::Incarnation);
        let Recovered {
            state_machine, log: mut state, snapshot, contained, is_durable, has_lost_state, ..
        } = recovered;
        let (mut state_machine, initial_state) = match self.config.skips_panics() {
            true if is_durable || snapshot.is_some() => (state_machine, Some(Vec::new())),
            true => call(&*runtime, state_machine, initial_state).await?,
            false => (state_machine, None),
        };
        self.decide_to_join(&state, recovered.skips_backup);
        let backup = snapshot.clone().filter(SnapshotMeta::is_backup_before_skip);
        if self.needs_bootstrap(&state) {
            // Don't combine this line with the `await`. The future would then hold a reference to the
            // builder, and could not move between threads.
            let first = self.bootstrap(&mut state, is_witness)?;
            storage.write(&[first]).await?;
        }
        if self.id == NodeId(0) {
            return Err(StartError::Membership(MembershipError::ZeroNodeId));
        }
        let (id, config) = (self.id, self.config.clone());
        let handover = self.missing.or_default(Method::LastHandover, storage.last_handover().await);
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
        raft = raft.resuming_join().with_version(state_machine.version()).with_database(is_durable);
        raft = raft.with_receipts(state_machine.machine_type().recorder(), self.accepts_this_build());
        raft = raft.with_cluster_version(self.cluster_version).with_state_of(&contained.membership);
        if has_lost_state {
            raft = raft.with_lost_state();
        } else if is_durable {
            raft = raft.with_applied(contained.last.index);
        }
        raft = raft.with_unix_time(runtime.unix_time()).with_last_applied(applied);
        raft = raft.with_handover(&handover).with_first_snapshot(application_part, needs_creation);
        raft = raft.with_executor(state_machine.executes());
        raft = raft.with_archive(config.archives_log() && reservation.is_none() && !is_witness);
        check_role(raft.membership(), id, is_witness)?;
        self.log_start(&raft, has_lost_state);
        let state = State { state_machine, contained, is_durable, initial_state };
        let node = self.start_actors(&runtime, storage, (transport, reservation.is_none()), raft, state);
        if let Some(reservation) = reservation {
            reservation.use_for(node.clone());
        }
        if let Some((cluster, backup)) = cluster.zip(backup) {
            cluster.watch(&node, backup);
        }
        Ok(node)
    }

    /// The groups of a process share one transport, and one record of the missing methods.
    fn take_transport(&mut self) -> Result<Arc<dyn Transport>, StartError> {
        let mut transport = self.transport.take().ok_or(StartError::Missing { part: "transport" })?;
        match &self.groups {
            Some(groups) => self.missing = groups.missing.clone(),
            None => transport = probed(transport, &self.missing),
        }
        Ok(transport)
    }

    fn accepts_this_build(&self) -> bool {
        let accepted: Option<&String> = self.config.accept_build.as_ref();
        let is_accepted: bool = accepted.is_some_and(|it| it.eq_ignore_ascii_case(&build_id()));
        if is_accepted {
            tracing::warn!("`accept_build` lets this build change acknowledged results");
        }
        is_accepted
    }

    fn log_start(&self, raft: &Raft, has_lost_state: bool) {
        let id: NodeId = self.id;
        if has_lost_state {
            tracing::warn!(
                node = %id,
                "the state is lost or too new: this node needs a snapshot"
            );
        }
        tracing::info!(
            node = %id,
            term = %raft.term(),
            last = %raft.last_log_id(),
            voters = raft.membership().voters().len(),
            build = %build_id(),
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

    fn decide_to_join(&mut self, state: &LogState, skips_backup: bool) {
        let is_empty = state.last() == LogId::ZERO;
        if self.joins && is_empty && self.group == GroupId(0) {
            super::joining::log_wait(self.id, self.config.self_repair);
        }
        self.joins |= skips_backup || (self.joins_if_empty && is_empty);
        // The node has already given up its own first entry. See `Raft::join_if_yielded`.
        self.joins |= self.config.self_repair && is_empty && state.hard_state.fence.is_some();
    }

    fn needs_bootstrap(&self, state: &LogState) -> bool {
        // A storage may write the term before the entry, so a crash can leave half of the first write.
        let is_torn = state.hard_state == FIRST_TERM && state.last() == LogId::ZERO && self.backup.is_none();
        (state.is_new() || is_torn) && !self.joins
    }

    /// Returns the first write for an empty storage. This write makes the node an initial member of the
    /// cluster: the log of every initial member begins with the same member list, in term 1. All elections
    /// take place in later terms.
    fn bootstrap(&self, state: &mut LogState, is_witness: bool) -> Result<LogWrite, StartError> {
        let membership = Payload::Membership(Box::new(self.initial_membership(is_witness)?));
        let entries = vec![Entry::new(LogId::new(Term(1), LogIndex(1)), membership)];
        let incarnation = state.incarnation;
        *state = LogState { incarnation, ..LogState::from_entries(FIRST_TERM, entries) };
        Ok(LogWrite { hard_state: Some(FIRST_TERM), entries: state.tail.clone(), ..LogWrite::default() })
    }

    /// Returns the members of a new cluster.
    fn initial_membership(&self, is_witness: bool) -> Result<Membership, StartError> {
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
        check_role(&membership, node, is_witness)?;
        let genesis: u64 = membership.genesis_of_voters();
        Ok(membership.with_genesis(genesis))
    }

    fn existing_cluster(
        &self,
        transport: &Arc<dyn Transport>,
        runtime: &SharedRuntime,
    ) -> Option<ExistingCluster> {
        (self.config.self_repair && self.backup.is_some()).then(|| {
            let survey = Survey::with_shared(self.id, transport.clone(), runtime.clone(), &self.config);
            let survey = survey.with_members(self.members.clone());
            ExistingCluster { survey, node: self.id, group: self.group, joins: self.joins }
        })
    }

    /// Returns what the node needs to restore the backup, if there is one.
    fn restoration(
        &self,
        state_machine: &dyn AnyMachine,
        cluster: Option<ExistingCluster>,
    ) -> Option<Restoration> {
        let file: PathBuf = self.backup.clone()?;
        let is_witness = state_machine.machine_type().is_witness;
        let reason = "a node that joins a cluster receives its data from there; start it without the backup, \
                      or with `join = false` to restore a new cluster";
        let membership = match self.joins {
            true => Err(StartError::Backup { file: file.clone(), reason: reason.to_owned() }),
            false => self.initial_membership(is_witness),
        };
        let (version, first_state): (u32, Option<FirstState>) =
            (state_machine.version(), self.first_state.clone());
        Some(Restoration { file, membership, version, is_witness, first_state, cluster })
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

    fn consensus_mailbox(&self) -> Addr<ToConsensus> {
        let clients_max = self.config.pending_writes_max.saturating_add(self.config.pending_reads_max);
        // A group can use its share on top of the limits.
        let clients_max: u64 =
            clients_max.saturating_add(self.groups.as_ref().map_or(0, |_| clients_max / 2));
        let clients_max = usize::try_from(clients_max).unwrap_or(usize::MAX);
        Addr::new(clients_max.saturating_add(TO_CONSENSUS_MAX))
    }

    fn start_actors(
        self,
        runtime: &SharedRuntime,
        storage: Box<dyn LogStorage>,
        (transport, is_alone): (Arc<dyn Transport>, bool),
        raft: Raft,
        State { mut state_machine, contained, is_durable, initial_state }: State,
    ) -> Node<Untyped> {
        let ((write_permits, read_permits), consensus) = (self.permits(), self.consensus_mailbox());
        let Parts { id, group, config, missing, .. } = self;
        let (machine_type, has_archive) = (state_machine.machine_type(), raft.has_archive());
        let founder = Founder::new(self.snapshots.as_ref(), state_machine.version());
        // These actors hold resources of the application, so a shutdown waits for them.
        let shutdown = Arc::new(ShutdownState::new(["consensus", "log store", "applier"]));
        let starter = ActorStarter::new(runtime, group, &consensus, &shutdown, &missing);

        starter.start_scrubs(&*storage, self.snapshots.as_deref(), self.groups.as_ref(), &config);
        let election_timer =
            starter.start("election timer", Addr::new(0), ElectionTimer::new(consensus.clone()));
        let database = state_machine.database_monitor().map(|it| (it.clone(), DatabaseProblems::of(&*it)));
        let log_store = LogStore::new(storage, consensus.clone(), state_machine.database_monitor());
        let log_store = starter.start("log store", Addr::new(0), log_store);
        let snapshots = self.snapshots.map(|storage| {
            let snapshotter = Snapshotter::new(storage.clone(), consensus.clone(), machine_type.is_witness);
            (storage, starter.start("snapshotter", Addr::new(0), snapshotter))
        });
        let snapshotter = snapshots.as_ref().map(|(_, snapshotter)| snapshotter.clone());
        let (deadline_meter, reports) = (starter.deadline_meter(), consensus.clone());
        let meter = deadline_meter.clone();
        let applier = Applier::new(state_machine, reports, snapshots, contained, is_durable, &config, meter);
        let applier = applier.replaying_to(raft.replay().applied_before_start);
        let rebuilder = initial_state.map(|state| Rebuilder::new(log_store.clone(), state, &config));
        let (begun, answered) = (applier.begun(), applier.answered());
        let expected_peers = Arc::new(ExpectedPeers::default());
        let applier = starter.start("applier", Addr::new(0), applier.with_rebuilder(rebuilder));

        let start_replicator = starter.clone().replicators(id, transport, is_alone);
        let addresses = (self.members.into_iter().collect(), self.process_address);
        let peers = Peers::new(start_replicator, addresses, expected_peers.clone(), &raft, &config);
        let (to_log, to_applier, erasures) = (log_store.clone(), applier.clone(), snapshotter.clone());
        let actors =
            Actors { election_timer, log_store: to_log, applier: to_applier, begun, answered, snapshotter };
        let (core, permits, run) = ((raft, machine_type), write_permits.clone(), runtime.random() as u32);
        let actor = Consensus::new(core, config.clone(), actors, peers, shutdown.clone(), permits, run);
        let share: Option<SnapshotShare> = (self.groups.as_ref()).map(|groups| {
            SnapshotShare::new(groups.snapshot_limits.clone(), runtime.clone(), consensus.clone())
        });
        let actor: Consensus = actor.with_observers(self.observers).with_snapshot_share(share);
        let actor: Consensus = actor.with_database(database.clone());
        starter.watch_database(database.clone(), &applier, &config);
        let actor: Consensus = actor.counting_groups(move || self.groups.as_ref().map_or(1, |it| it.count()));
        let (turns, consensus) = (actor.turn_signals(), starter.start("consensus", consensus, actor));

        let shared = Shared {
            id,
            group,
            machine_type,
            runtime: runtime.clone(),
            expected_peers,
            consensus,
            applier,
            log_store,
            snapshotter: erasures,
            missing,
            has_database: database.is_some(),
            write_permits,
            read_permits,
            condition_permits: Permits::new(config.pending_reads_max, u64::MAX),
            next_condition: AtomicU64::new(0),
            feeds: Default::default(),
            outboxes: Default::default(),
            key_refusals: Default::default(),
            failures: Default::default(),
            archive: ArchiveSignals::new(has_archive),
            deadline_meter,
            turns,
            founder,
            config,
            shutdown,
        };
        Node(Arc::new(shared), PhantomData)
    }
}

/// Checks that the member list and the way the node was started agree on whether it is a witness.
fn check_role(membership: &Membership, node: NodeId, is_witness: bool) -> Result<(), MembershipError> {
    membership.role_mismatch(node, is_witness).map_or(Ok(()), Err)
}

#[cfg(feature = "actix")]
fn default_runtime() -> Result<SharedRuntime, StartError> {
    let runtime = crate::environment::runtime::ActixRuntime::new(1).map_err(StartError::Runtime)?;
    Ok(Arc::new(runtime))
}

#[cfg(not(feature = "actix"))]
fn default_runtime() -> Result<SharedRuntime, StartError> {
    Err(StartError::Missing { part: "runtime" })
}

/// Starts the actors of a node. If one of them panics, the node stops.
struct ActorStarter {
    runtime: SharedRuntime,
    group: GroupId,
    consensus: Addr<ToConsensus>,
    shutdown: Arc<ShutdownState>,
    missing: Arc<MissingMethods>,
}

impl ActorStarter {
    fn new(
        runtime: &SharedRuntime,
        group: GroupId,
        consensus: &Addr<ToConsensus>,
        shutdown: &Arc<ShutdownState>,
        missing: &Arc<MissingMethods>,
    ) -> Arc<ActorStarter> {
        let (runtime, consensus) = (runtime.clone(), consensus.clone());
        Arc::new(ActorStarter {
            runtime,
            group,
            consensus,
            shutdown: shutdown.clone(),
            missing: missing.clone(),
        })
    }

    fn deadline_meter(&self) -> Arc<DeadlineMeter> {
        let runtime = self.runtime.clone();
        DeadlineMeter::new(move || runtime.now())
    }

    fn start<A: Actor>(&self, name: &'static str, mailbox: Addr<A::Message>, actor: A) -> Addr<A::Message> {
        let (consensus, shutdown) = (self.consensus.clone(), self.shutdown.clone());
        let guard = ActorGuard::new(name, &shutdown);
        start(&self.runtime, name, Affinity::Group(self.group), &mailbox, actor, move |exit| {
            if let Exit::Panicked(message) = exit {
                // If this is the consensus actor itself, it does not receive the message any more.
                let reason = format!("{name} {PANICKED}: {message}");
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
        let snapshots = snapshots.map(|it| Some((Scrubbed::Snapshots, it.scrubber()?)));
        self.missing.add_if(log.is_none(), Method::LogScrubber);
        self.missing.add_if(matches!(snapshots, Some(None)), Method::SnapshotScrubber);
        for scrubber in log.into_iter().chain(snapshots.flatten()) {
            let (rate, groups) = (config.scrub_bytes_per_second, groups.cloned());
            let task = scrub(self.runtime.clone(), scrubber, rate, groups, self.consensus.clone());
            self.runtime.spawn("scrub", Affinity::Group(self.group), Box::pin(task));
        }
    }

    fn watch_database(
        &self,
        database: Option<(SharedMonitor, DatabaseProblems)>,
        applier: &Addr<ToApplier>,
        config: &Config,
    ) {
        let Some(database) = database else { return };
        let actors = (self.consensus.clone(), applier.clone());
        let task = watch_database(self.runtime.clone(), database, config.scrub_bytes_per_second, actors);
        self.runtime.spawn("database", Affinity::Group(self.group), Box::pin(task));
    }

    /// Returns a function that starts the replicator of a peer. If the process runs only this group, the
    /// replicator logs the state of its connection.
    fn replicators(
        self: Arc<Self>,
        from: NodeId,
        transport: Arc<dyn Transport>,
        is_alone: bool,
    ) -> StartReplicator {
        Box::new(move |to, address, identity, number| {
            let route = Route { group: self.group, from, to, address, identity, number };
            let replicator = Replicator::new(route, transport.clone(), self.consensus.clone(), is_alone);
            self.start("replicator", Addr::new(TO_REPLICATOR_MAX), replicator)
        })
    }
}

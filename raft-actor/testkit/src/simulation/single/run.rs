//! One run, from the first start to the final checks.

use std::{
    collections::BTreeMap,
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use super::{
    answers::{ReferenceState, check_answers},
    clients::{History, ObservedCall, SimulatedClient},
    state_machine::MonitoredStateMachine,
};
use crate::{
    invariants::{Violation, ensure},
    network::Network,
    simulation::{
        CONVERGES, Call, Chance, Failure, FaultKind, Operation, PlannedFault, Report, SAME_STATE, Simulation,
        WORKLOAD, Workload,
        engine::{ANSWER_TIMEOUT, Engine, Launch, Machine, Process},
        exchange::check_snapshots,
        monitor::{CoreObserver, Monitor},
        seeds::run_seed,
    },
    simulator::SimRuntime,
};
use raft_actor::{
    entry::Payload,
    error::StartError,
    internal::execution::Executed,
    node::{AnyNode, Node, ShutdownOutcome},
    runtime::{Affinity, timeout},
    sessions::SessionCommand,
    state_machine::{BatchStateMachine, StateMachine},
    status::Status,
    transport::Inbox,
    types::{NodeId, Role},
};

/// The maximum number of queries that compare the nodes after the run.
const QUERIES_MAX: usize = 100;

pub(super) type SimulatedNode<W> = Node<MonitoredStateMachine<W>>;

/// Runs one seed. With `only`, the run has only the planned faults with these numbers.
pub(in crate::simulation) fn run<W: Workload>(
    simulation: &Simulation<W>,
    seed: u64,
    only: Option<&[usize]>,
) -> Result<Report, Failure> {
    let is_possible = |kind| kind != FaultKind::LostDatabase || simulation.has_databases;
    let monitor: Arc<Monitor> = Arc::default();
    run_seed(simulation.plan(seed, only, is_possible), seed, &monitor, async |simulator, plan| {
        simulate(Run::new(simulation, seed, simulator, monitor.clone()), plan).await
    })
}

async fn simulate<W: Workload>(run: Arc<Run<W>>, plan: &[PlannedFault]) -> Result<(), Violation> {
    run.boot_all().await;
    if run.config.voters > 0 {
        run.add_spare().await;
    }
    let history: History<W> = Arc::default();
    let clients = run.simulation.clients;
    run.clients.store(clients, Ordering::Relaxed);
    for number in 0..clients {
        let client = SimulatedClient::new(number, &run, &history);
        run.runtime.spawn("client", Affinity::Any, Box::pin(client.run()));
    }
    for planned in plan {
        run.sleep_until(planned.at).await;
        run.faults_in_progress.fetch_add(1, Ordering::Relaxed);
        run.runtime.spawn("fault", Affinity::Any, Box::pin(run.clone().carry_out(planned.clone())));
    }
    run.sleep_until(run.simulation.duration).await;
    // Every fault ends on its own.
    while run.faults_in_progress.load(Ordering::Relaxed) > 0 {
        run.sleep(Duration::from_millis(100)).await;
    }
    run.network.heal();
    run.reset_network();
    run.converge().await;
    run.complete_upgrade().await;
    run.is_ending.store(true, Ordering::Relaxed);
    while run.clients.load(Ordering::Relaxed) > 0 {
        run.sleep(Duration::from_millis(100)).await;
    }
    // Duplicates of retried writes may still be in flight.
    run.sleep(Duration::from_secs(10)).await;
    let history = std::mem::take(&mut *history.lock());
    let committed = run.monitor.committed_entries();
    let reference =
        check_answers(&*run.simulation.workload, run.simulation.own_database, &committed, &history)?;
    compare_nodes(&run, &reference, &history).await?;
    let calls: Vec<Call<W>> = history.into_iter().map(|observed| observed.call).collect();
    let workload = &run.simulation.workload;
    if run.new_version.is_some() {
        let previous = || workload.previous_machine().unwrap_or_else(|| workload.machine());
        check_snapshots(&calls, previous, || workload.machine())?;
    }
    let checked = workload.check(&calls);
    checked.map_err(|what| Violation { invariant: WORKLOAD, what })
}

/// Compares the state of every member with the reference state, using the last queries of the clients.
async fn compare_nodes<W: Workload>(
    run: &Run<W>,
    reference: &ReferenceState<W>,
    history: &[ObservedCall<W>],
) -> Result<(), Violation> {
    let queries = history.iter().rev().filter_map(|observed| match &observed.call.operation {
        Operation::Read(query) => Some(query.clone()),
        Operation::Write(_) => None,
    });
    let queries: Arc<Vec<W::Query>> = Arc::new(queries.take(QUERIES_MAX).collect());
    let expected: Vec<W::Answer> = queries.iter().map(|query| W::read(&reference.machine, query)).collect();
    let Some(leader) = run.leader().await else { return Ok(()) };
    let nodes: BTreeMap<NodeId, _> = run.running().into_iter().map(|node| (node.id(), node)).collect();
    let mut first_sessions = None;
    for member in leader.membership.nodes() {
        let Some(node) = nodes.get(&member) else { continue };
        let (queries, monitor) = (queries.clone(), run.monitor.clone());
        let read = move |state_machine: &MonitoredStateMachine<W>| {
            let (applied, machine) = state_machine.state();
            monitor.compare_state(member, applied, machine);
            let answers: Vec<W::Answer> = queries.iter().map(|query| W::read(machine, query)).collect();
            (applied, answers, state_machine.sessions().clone())
        };
        let Some(Ok((applied, answers, sessions))) =
            timeout(&*run.runtime, ANSWER_TIMEOUT, node.read(read)).await
        else {
            let what = format!("node {member} does not answer a read at the end of the run");
            return Err(Violation { invariant: CONVERGES, what });
        };
        // Compare only states at the same index. After the log was checked, another entry may have been
        // committed, for example a late duplicate of a write in a session.
        if applied == reference.applied {
            let differs = answers.iter().zip(&expected).position(|(is, expected)| is != expected);
            ensure(differs.is_none(), SAME_STATE, || {
                let place = differs.unwrap_or_default();
                format!("node {member} answers {:?}, not {:?}", answers[place], expected[place])
            })?;
            let first = first_sessions.get_or_insert_with(|| sessions.clone());
            ensure(*first == sessions, SAME_STATE, || {
                format!("the sessions on node {member} differ from those on other nodes")
            })?;
        }
    }
    Ok(())
}

/// One run: the cluster, and the state that clients, faults and operators share.
pub(super) struct Run<W: Workload> {
    pub(super) engine: Arc<Engine<SimulatedNode<W>>>,
    pub(super) simulation: Simulation<W>,
    /// The version of the new release, if the workload has a previous one.
    pub(super) new_version: Option<u32>,
    /// Whether the members are being changed.
    pub(super) is_changing: AtomicBool,
    /// Until this time, in nanoseconds, a membership change with an unknown outcome may still take effect.
    pub(super) change_pending_until: AtomicU64,
    /// Whether the run is ending. Clients then begin no new operations.
    pub(super) is_ending: AtomicBool,
    pub(super) clients: AtomicU64,
}

impl<W: Workload> Deref for Run<W> {
    type Target = Arc<Engine<SimulatedNode<W>>>;

    fn deref(&self) -> &Self::Target {
        &self.engine
    }
}

impl<W: Workload> Run<W> {
    fn new(
        simulation: &Simulation<W>,
        seed: u64,
        simulator: &SimRuntime,
        monitor: Arc<Monitor>,
    ) -> Arc<Run<W>> {
        let mut setup = simulation.setup(&mut Chance::stream(seed, "cluster", 0));
        if simulation.has_self_repair && simulation.config.is_none() && seed % 2 == 1 {
            // Many crashes and partitions last longer, and so look like dead machines.
            (setup.config.voters, setup.config.voter_timeout) = (setup.nodes, Duration::from_millis(1500));
        }
        let (launched, nodes) = (simulation.clone(), setup.nodes);
        let launch: Launch<SimulatedNode<W>> =
            Box::new(move |engine, index| Box::pin(start(launched.clone(), nodes, engine, index)));
        let workload = &simulation.workload;
        Arc::new(Run {
            engine: Engine::new(simulator, seed, monitor, setup, launch),
            simulation: simulation.clone(),
            new_version: workload.previous_machine().map(|_| StateMachine::version(&workload.machine())),
            is_changing: AtomicBool::new(false),
            change_pending_until: AtomicU64::new(0),
            is_ending: AtomicBool::new(false),
            clients: AtomicU64::new(0),
        })
    }

    /// Returns whether a committed command erases outputs. Otherwise, every retry must get its output.
    pub(super) fn has_erased_outputs(&self) -> bool {
        self.monitor.committed_entries().iter().any(|entry| {
            let Payload::Command(bytes) = &entry.payload else { return false };
            if let Some(executed) = Executed::of(entry).filter(|_| self.simulation.own_database.is_some()) {
                return executed.erases;
            }
            matches!(
                MonitoredStateMachine::<W>::decode_command(bytes),
                Ok(SessionCommand::WithoutSession(command) | SessionCommand::InSession { command, .. })
                    if <W::Machine as StateMachine>::erased_outputs(&command).is_some()
            )
        })
    }

    /// Returns the status of the leader with the highest term, if a running node reports that it is the
    /// leader.
    pub(super) async fn leader(&self) -> Option<Status> {
        let mut leaders = Vec::new();
        for node in self.running() {
            let status = timeout(&*self.runtime, Duration::from_secs(10), node.status()).await;
            leaders.extend(status.filter(|status| status.role == Role::Leader));
        }
        leaders.into_iter().max_by_key(|status| status.term)
    }
}

/// Starts the node of a machine. The cluster has begun with the nodes from 1 to `nodes`.
async fn start<W: Workload>(
    simulation: Simulation<W>,
    nodes: u64,
    engine: Arc<Engine<SimulatedNode<W>>>,
    index: usize,
) -> Result<SimulatedNode<W>, StartError> {
    let Machine { disk, database, is_upgraded, joins, .. } = engine.machine(index);
    let context = engine.context(index);
    let (id, runtime) = (context.node, context.runtime.clone());
    let previous = simulation.workload.previous_machine().filter(|_| !is_upgraded);
    let mut machine = previous.unwrap_or_else(|| simulation.workload.machine());
    simulation.own_database.map_or(Ok(()), |find| find(&mut machine).open(id, &*disk))?;
    let storages = context.watch(disk.open(id, &runtime)?);
    engine.monitor.build_started(id, StateMachine::version(&machine));
    let database = simulation.has_databases.then_some(database);
    let builder = Node::builder(
        id,
        MonitoredStateMachine::<W>::new(machine, database, simulation.own_database, context),
    );
    let members = (1..=nodes).map(|number| (NodeId(number), Network::address(NodeId(number))));
    let joins = id.0 > nodes || (joins && engine.config.self_repair);
    let builder = if joins { builder.join() } else { builder.members(members) };
    builder
        .storages(storages)
        .transport(engine.network.transport(id))
        .runtime(runtime)
        .config(engine.config.clone())
        .observer(CoreObserver(engine.monitor.clone()))
        .start()
        .await
}

impl<S: BatchStateMachine> Process for Node<S> {
    const IS_SHARDED: bool = false;

    fn id(&self) -> NodeId {
        Node::id(self)
    }

    fn inbox(&self) -> Arc<dyn Inbox> {
        Node::inbox(self)
    }

    fn replicas(&self) -> Vec<Arc<dyn AnyNode>> {
        vec![self.into()]
    }

    async fn shutdown(&self) -> ShutdownOutcome {
        Node::shutdown(self).await
    }

    async fn stopped(&self) -> Option<String> {
        Node::stopped(self).await
    }
}

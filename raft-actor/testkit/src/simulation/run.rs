//! One run: a cluster of machines with disks and nodes, from the first start to the final checks.

use std::{
    any::Any,
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::sync::oneshot;

use super::{
    Failure, NO_PANIC, Report, SAME_STATE, Simulation, WORKLOAD,
    actions::Reserved,
    answers::{ReferenceState, check_answers},
    clients::{History, ObservedCall, SimulatedClient},
    coverage,
    faults::{FaultKind, PlannedFault, describe},
    monitor::{CoreObserver, Monitor, MonitoredStateMachine},
    network_faults::NetworkFaults,
    storage::{Disk, DiskSpeed, MonitoredLog, MonitoredSnapshots, NodeContext},
    workload::{Call, Chance, Operation, Workload, stream_seed},
};
use crate::{
    database::MemoryDatabase,
    invariants::{Violation, ensure},
    network::Network,
    simulator::{SimNode, SimRuntime},
};
use raft_actor::{
    config::Config,
    error::StartError,
    node::Node,
    runtime::{Affinity, BoxFuture, Runtime, SharedRuntime, sleep, timeout},
    state_machine::StateMachine,
    status::Status,
    types::{NodeId, Role},
};

/// The time limit for every answer. No fault may delay an answer for longer.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);

/// The number of spare machines for nodes that join.
const SPARE_MACHINES: u64 = 2;

/// The maximum number of queries that compare the nodes after the run.
const QUERIES_MAX: usize = 100;

pub(super) type SimulatedNode<W> = Node<MonitoredStateMachine<W>>;

/// Runs one seed. With `only`, the run has only the planned faults with these numbers.
pub(super) fn run<W: Workload>(
    simulation: &Simulation<W>,
    seed: u64,
    only: Option<&[usize]>,
) -> Result<Report, Failure> {
    let simulator = SimRuntime::new(stream_seed(seed, "scheduling", 0));
    let run = Run::new(simulation, seed, &simulator);
    let is_possible = |kind| match kind {
        FaultKind::LostDatabase => simulation.has_databases,
        FaultKind::Upgrade => run.new_version.is_some(),
        _ => true,
    };
    let mut chance = Chance::stream(seed, "faults", 0);
    let mut plan = simulation.faults.plan(&mut chance, simulation.duration, is_possible);
    if let Some(only) = only {
        plan.retain(|planned| only.contains(&planned.number));
    }
    let monitor = run.monitor.clone();
    let work = simulate(run, plan.clone());
    let outcome = catch_unwind(AssertUnwindSafe(|| simulator.run_until(monitor.until_violation(work))));
    conclude(seed, &simulator, &monitor, plan, outcome)
}

/// Turns the outcome of a run, which may be a panic, into its report or its failure.
pub(super) fn conclude(
    seed: u64,
    simulator: &SimRuntime,
    monitor: &Monitor,
    mut plan: Vec<PlannedFault>,
    outcome: std::thread::Result<Result<(), Violation>>,
) -> Result<Report, Failure> {
    let at = Duration::from_nanos(simulator.now().0);
    let outcome =
        outcome.unwrap_or_else(|panic| Err(Violation { invariant: NO_PANIC, what: panic_message(&*panic) }));
    let coverage = coverage_of(monitor, at);
    match outcome {
        Ok(()) => Ok(Report { seed, hash: simulator.trace_hash() ^ monitor.hash(), coverage }),
        Err(violation) => {
            plan.retain(|planned| planned.at <= at);
            let selections = monitor.selections();
            plan.iter_mut().for_each(|planned| planned.description = describe(&planned.fault, &selections));
            Err(Failure { seed, at, violation, faults: plan.into(), coverage })
        }
    }
}

fn coverage_of(monitor: &Monitor, simulated: Duration) -> coverage::Coverage {
    let mut coverage = monitor.coverage();
    coverage.note(coverage::RUNS, 1);
    coverage.lasted(simulated);
    coverage
}

async fn simulate<W: Workload>(run: Arc<Run<W>>, plan: Vec<PlannedFault>) -> Result<(), Violation> {
    for index in 0..run.initial_members.len() {
        run.boot_until_up(index).await;
    }
    let history: History<W> = Arc::default();
    let clients = run.simulation.clients;
    run.clients.store(clients, Ordering::Relaxed);
    for number in 0..clients {
        let client = SimulatedClient::new(number, &run, &history);
        run.runtime.spawn("client", Affinity::Any, Box::pin(client.run()));
    }
    for planned in plan {
        let wait = planned.at.saturating_sub(Duration::from_nanos(run.runtime.now().0));
        run.sleep(wait).await;
        run.faults_in_progress.fetch_add(1, Ordering::Relaxed);
        run.runtime.spawn("fault", Affinity::Any, Box::pin(run.clone().carry_out(planned)));
    }
    let wait = run.simulation.duration.saturating_sub(Duration::from_nanos(run.runtime.now().0));
    run.sleep(wait).await;
    // Every fault ends on its own.
    while run.faults_in_progress.load(Ordering::Relaxed) > 0 {
        run.sleep(Duration::from_millis(100)).await;
    }
    run.network.heal();
    run.network_faults().reset();
    run.converge().await;
    run.complete_upgrade().await;
    run.is_ending.store(true, Ordering::Relaxed);
    while run.clients.load(Ordering::Relaxed) > 0 {
        run.sleep(Duration::from_millis(100)).await;
    }
    // Duplicates of retried writes may still be in flight.
    run.sleep(Duration::from_secs(10)).await;
    let history = std::mem::take(&mut *history.lock().unwrap_or_else(PoisonError::into_inner));
    let committed = run.monitor.committed_entries();
    let reference = check_answers(&*run.simulation.workload, &committed, &history)?;
    compare_nodes(&run, &reference, &history).await?;
    let calls: Vec<Call<W>> = history.into_iter().map(|observed| observed.call).collect();
    let checked = run.simulation.workload.check(&calls);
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
            return Err(Violation { invariant: super::CONVERGES, what });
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

/// Returns the message of a panic.
pub(super) fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without a message").to_owned()
}

/// A machine with its disk and its node.
pub(super) struct Machine<W: Workload> {
    pub(super) sim_node: SimNode,
    pub(super) speed: DiskSpeed,
    pub(super) disk: Arc<dyn Disk>,
    /// The database of the state machine, which is on the same disk. Used only with
    /// [`Simulation::with_databases`].
    pub(super) database: MemoryDatabase,
    /// Whether the node runs the new release. Used only if the workload has a previous one.
    pub(super) is_upgraded: bool,
    /// The node that the disk belongs to. `None` if the disk is empty.
    pub(super) id: Option<NodeId>,
    pub(super) node: Option<SimulatedNode<W>>,
    /// Whether a fault uses this machine at the moment: see [`Reserved`].
    pub(super) is_reserved: bool,
    /// Whether the node may stop on its own or refuse to start, because its disk is broken.
    pub(super) may_fail: bool,
    /// Increases whenever a node is started or stopped. Tasks use it to check whether their node is still the
    /// current one.
    pub(super) generation: u64,
}

/// Why a node did not start.
#[derive(Debug)]
pub(super) enum BootError {
    /// The machine crashed during the start.
    Crashed,
    /// The node refused to start.
    Refused(StartError),
}

/// One run: the cluster, and the state that clients, faults and operators share.
pub(super) struct Run<W: Workload> {
    pub(super) simulation: Simulation<W>,
    pub(super) seed: u64,
    pub(super) monitor: Arc<Monitor>,
    /// The runtime of the clients, the faults and the network.
    pub(super) runtime: SharedRuntime,
    pub(super) network: Network,
    pub(super) config: Config,
    pub(super) initial_members: Vec<(NodeId, String)>,
    /// The version of the new release, if the workload has a previous one.
    pub(super) new_version: Option<u32>,
    machines: Mutex<Vec<Machine<W>>>,
    next_id: AtomicU64,
    disks: AtomicU64,
    /// Whether the members are being changed.
    pub(super) is_changing: AtomicBool,
    /// Until this time, in nanoseconds, a membership change with an unknown outcome may still take effect.
    pub(super) change_pending_until: AtomicU64,
    /// Until this time, in nanoseconds, nodes may stop because of messages from a misbehaving member.
    pub(super) bad_messages_until: AtomicU64,
    /// The number of faults in progress.
    pub(super) faults_in_progress: AtomicU64,
    /// Whether the run is ending. Clients then begin no new operations.
    pub(super) is_ending: AtomicBool,
    pub(super) clients: AtomicU64,
}

impl<W: Workload> Run<W> {
    pub(super) fn new(simulation: &Simulation<W>, seed: u64, simulator: &SimRuntime) -> Arc<Run<W>> {
        let mut chance = Chance::stream(seed, "cluster", 0);
        let runtime: SharedRuntime = Arc::new(simulator.node("clients and network"));
        let size = *chance.pick(&simulation.sizes);
        let speed = chance.millis(0, 6);
        let id = |number| (NodeId(number), Network::address(NodeId(number)));
        let run = Run {
            simulation: simulation.clone(),
            seed,
            monitor: Arc::default(),
            network: Network::new(runtime.clone(), stream_seed(seed, "network", 0)),
            runtime,
            config: simulation.config_of(&mut chance),
            initial_members: (1..=size).map(id).collect(),
            new_version: simulation
                .workload
                .previous_machine()
                .map(|_| simulation.workload.machine().version()),
            machines: Mutex::new(Vec::new()),
            next_id: AtomicU64::new(size + 1),
            disks: AtomicU64::new(0),
            is_changing: AtomicBool::new(false),
            change_pending_until: AtomicU64::new(0),
            bad_messages_until: AtomicU64::new(0),
            faults_in_progress: AtomicU64::new(0),
            is_ending: AtomicBool::new(false),
            clients: AtomicU64::new(0),
        };
        let machine = |number: u64| Machine {
            sim_node: simulator.node(&format!("machine {number}")),
            speed: DiskSpeed::new(speed),
            disk: run.new_disk(),
            database: MemoryDatabase::new(),
            is_upgraded: false,
            id: (number <= size).then_some(NodeId(number)),
            node: None,
            is_reserved: false,
            may_fail: false,
            generation: 0,
        };
        *run.machines() = (1..=size + SPARE_MACHINES).map(machine).collect();
        run.network_faults().reset();
        Arc::new(run)
    }

    pub(super) fn machines(&self) -> MutexGuard<'_, Vec<Machine<W>>> {
        self.machines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn on_machine<T>(&self, index: usize, act: impl FnOnce(&mut Machine<W>) -> T) -> T {
        act(&mut self.machines()[index])
    }

    pub(super) fn new_disk(&self) -> Arc<dyn Disk> {
        let number = self.disks.fetch_add(1, Ordering::Relaxed);
        (self.simulation.disks)(stream_seed(self.seed, "disk", number))
    }

    pub(super) fn new_id(&self) -> NodeId {
        NodeId(self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    pub(super) fn network_faults(&self) -> NetworkFaults<'_> {
        NetworkFaults { network: &self.network, runtime: &*self.runtime }
    }

    pub(super) async fn sleep(&self, duration: Duration) {
        sleep(&*self.runtime, duration).await;
    }

    /// Returns all running nodes.
    pub(super) fn running(&self) -> Vec<SimulatedNode<W>> {
        self.machines().iter().filter_map(|machine| machine.node.clone()).collect()
    }

    /// Selects a running node with a random number.
    pub(super) fn pick_running(&self, random: u64) -> Option<SimulatedNode<W>> {
        let machines = self.machines();
        let count = machines.iter().filter(|machine| machine.node.is_some()).count().max(1);
        machines.iter().filter_map(|machine| machine.node.as_ref()).nth(random as usize % count).cloned()
    }

    /// Returns the id of each node with the index of its machine.
    pub(super) fn ids(&self) -> BTreeMap<NodeId, usize> {
        let machines = self.machines();
        let ids = machines.iter().enumerate().filter_map(|(index, machine)| Some((machine.id?, index)));
        ids.collect()
    }

    /// Starts the node whose disk is in this machine. Does nothing if the disk belongs to no node.
    pub(super) async fn boot(self: &Arc<Self>, index: usize) -> Result<(), BootError> {
        let Some((sim_node, generation)) = self.on_machine(index, |machine| {
            machine.generation += 1;
            machine.id.map(|_| (machine.sim_node.clone(), machine.generation))
        }) else {
            return Ok(());
        };
        let (reply, started) = oneshot::channel();
        let run = self.clone();
        let task = async move {
            // The receiver may have been dropped.
            let _ = reply.send(run.build_node(index).await);
        };
        sim_node.spawn("boot", Affinity::Any, Box::pin(task));
        let Ok(node) = started.await else { return Err(BootError::Crashed) };
        let node = node.map_err(BootError::Refused)?;
        self.network.attach(node.id(), node.inbox());
        self.on_machine(index, |machine| machine.node = Some(node.clone()));
        let run = self.clone();
        let watch = async move {
            let Some(reason) = node.stopped().await else { return };
            let is_unexpected =
                || run.on_machine(index, |machine| machine.generation == generation && !machine.may_fail);
            if is_unexpected() && run.has_bad_messages() {
                run.monitor.note(coverage::MISLED);
                run.clone().restart_stopped(index, generation).await;
            } else if is_unexpected() {
                run.monitor.fail(super::STAYS_UP, format!("node {} stopped: {reason}", node.id()));
            }
        };
        self.runtime.spawn("watch", Affinity::Any, Box::pin(watch));
        Ok(())
    }

    /// Restarts a node that has stopped on its own, as a process supervisor would. Does nothing if a fault
    /// has restarted it first.
    fn restart_stopped(self: Arc<Self>, index: usize, generation: u64) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.faults_in_progress.fetch_add(1, Ordering::Relaxed);
            self.sleep(Duration::from_millis(500)).await;
            while self.on_machine(index, |machine| machine.generation == generation && machine.is_reserved) {
                self.sleep(Duration::from_millis(100)).await;
            }
            if self.on_machine(index, |machine| {
                machine.generation == generation && !std::mem::replace(&mut machine.is_reserved, true)
            }) {
                let reserved = Reserved { run: self.clone(), index };
                self.crash(reserved.index, 0);
                self.boot_until_up(reserved.index).await;
            }
            self.faults_in_progress.fetch_sub(1, Ordering::Relaxed);
        })
    }

    async fn build_node(self: &Arc<Self>, index: usize) -> Result<SimulatedNode<W>, StartError> {
        let (id, sim_node, speed, disk, database) = self.on_machine(index, |machine| {
            (
                machine.id.unwrap_or_default(),
                machine.sim_node.clone(),
                machine.speed.clone(),
                machine.disk.clone(),
                machine.database.clone(),
            )
        });
        let runtime: SharedRuntime = Arc::new(sim_node);
        let storages = disk.open(id, &runtime)?;
        let context =
            NodeContext { node: id, runtime: runtime.clone(), speed, monitor: self.monitor.clone() };
        let is_upgraded = self.on_machine(index, |machine| machine.is_upgraded);
        let previous = self.simulation.workload.previous_machine().filter(|_| !is_upgraded);
        let machine = previous.unwrap_or_else(|| self.simulation.workload.machine());
        let database = self.simulation.has_databases.then_some(database);
        let state_machine = MonitoredStateMachine::<W>::new(machine, database, context.clone());
        let builder = Node::builder(id, state_machine);
        let is_initial = self.initial_members.iter().any(|(member, _)| *member == id);
        let builder = if is_initial { builder.members(self.initial_members.clone()) } else { builder.join() };
        builder
            .storage(MonitoredLog { context: context.clone(), log: storages.log })
            .snapshots(MonitoredSnapshots { context, snapshots: storages.snapshots })
            .transport(self.network.transport(id))
            .runtime(runtime)
            .config(self.config.clone())
            .observer(CoreObserver(self.monitor.clone()))
            .start()
            .await
    }

    /// Starts a node, and tries again if its machine crashes during the start or its disk is full. Returns
    /// false if the node refuses to start or takes too long.
    pub(super) async fn boot_until_up(self: &Arc<Self>, index: usize) -> bool {
        for _ in 0..100 {
            match timeout(&*self.runtime, ANSWER_TIMEOUT, self.boot(index)).await {
                Some(Ok(())) => return true,
                Some(Err(BootError::Crashed)) => {}
                // A service manager starts the process again.
                Some(Err(BootError::Refused(StartError::Storage(error)))) if error.is_no_space() => {
                    self.sleep(Duration::from_secs(1)).await;
                }
                Some(Err(BootError::Refused(error))) => {
                    let (id, may_fail) = self.on_machine(index, |machine| (machine.id, machine.may_fail));
                    self.monitor.note(coverage::DISK_FAILURES);
                    if !may_fail {
                        let what = format!("node {id:?} does not start: {error}");
                        self.monitor.fail(super::STAYS_UP, what);
                    }
                    return false;
                }
                None => {
                    self.monitor
                        .fail(super::ANSWERS, format!("the start of machine {index} does not complete"));
                    return false;
                }
            }
        }
        false
    }

    /// Cuts the power of a machine. Unflushed data is lost, completely or in part.
    pub(super) fn crash(&self, index: usize, torn: u64) {
        let (sim_node, disk, node) = self.on_machine(index, |machine| {
            machine.generation += 1;
            if torn.is_multiple_of(2) {
                machine.database.cut_power();
            }
            (machine.sim_node.clone(), machine.disk.clone(), machine.node.take())
        });
        if let Some(node) = node {
            self.network.detach(node.id());
        }
        // Cut the power of the disk first, so that destructors cannot write to it.
        disk.cut_power(torn);
        sim_node.crash();
    }

    /// Shuts a node down cleanly.
    pub(super) async fn shut_down(&self, index: usize) {
        let Some(node) = self.on_machine(index, |machine| {
            machine.generation += 1;
            machine.node.take()
        }) else {
            return;
        };
        if timeout(&*self.runtime, ANSWER_TIMEOUT, node.shutdown()).await.is_none() {
            self.monitor
                .fail(super::ANSWERS, format!("the shutdown of node {} does not complete", node.id()));
        }
        self.network.detach(node.id());
        // End the tasks that remain, as the end of a real process would.
        let (sim_node, disk) =
            self.on_machine(index, |machine| (machine.sim_node.clone(), machine.disk.clone()));
        disk.cut_power(0);
        sim_node.crash();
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

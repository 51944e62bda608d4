//! The fault engine: machines with disks and processes, on a network. It starts, stops and watches them, and
//! carries out every fault that needs no operator.
//!
//! It serves the clusters with one group and the sharded ones. Each supplies its [`Process`].

mod lost_disks;
mod machine_faults;
mod network_faults;

use std::{
    collections::BTreeMap,
    fmt::Write,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use super::{
    ANSWERS, FaultKind, STAYS_UP, coverage,
    faults::Target,
    monitor::Monitor,
    storage::{Disk, DiskSpeed, NewDisk, NodeContext},
    workload::stream_seed,
};
use crate::{
    database::MemoryDatabase,
    network::Network,
    simulator::{SimNode, SimRuntime},
};
use raft_actor::{
    Config, NodeId, StartError, Status,
    node::{AnyNode, ShutdownOutcome},
    runtime::{Affinity, BoxFuture, Runtime, SharedRuntime, sleep, timeout},
    storage::StorageError,
    transport::Inbox,
};

/// The time limit for every answer. No fault may delay an answer for longer.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);

/// The time limit for one attempt of the operator.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// Removals and demotions keep at least this number of voters. With fewer voters, no disk may be lost.
pub(super) const VOTERS_MIN: usize = 3;

/// The number of spare machines for nodes that join.
const SPARE_MACHINES: u64 = 2;

/// The running node of a machine.
pub(super) trait Process: Clone + Send + Sync + 'static {
    /// Whether the process has several groups. It then outlives a failed one, and clients keep sending
    /// requests while it shuts down.
    const IS_SHARDED: bool;

    fn id(&self) -> NodeId;
    fn inbox(&self) -> Arc<dyn Inbox>;
    /// Returns the replica of each group that the process runs.
    fn replicas(&self) -> Vec<Arc<dyn AnyNode>>;
    fn shutdown(&self) -> impl Future<Output = ShutdownOutcome> + Send;
    /// Waits until the process has ended, or one of its groups has failed. Returns the reason of a failure.
    fn stopped(&self) -> impl Future<Output = Option<String>> + Send;
}

/// Starts the process of the machine with this index. The future runs on that machine.
pub(super) type Launch<P> =
    Box<dyn Fn(Arc<Engine<P>>, usize) -> BoxFuture<'static, Result<P, StartError>> + Send + Sync>;

/// The initial members, disks and settings of a cluster.
#[derive(Clone)]
pub(super) struct Setup {
    /// The initial members have the ids from 1 to this number.
    pub(super) nodes: u64,
    pub(super) config: Config,
    /// The usual maximum for a call to a disk.
    pub(super) disk_time: Duration,
    pub(super) disks: NewDisk,
    /// Whether the initial members begin with the current release.
    pub(super) is_upgraded: bool,
}

/// A machine with its disk and its node.
#[derive(Clone)]
pub(super) struct Machine<P> {
    pub(super) sim_node: SimNode,
    speed: DiskSpeed,
    pub(super) disk: Arc<dyn Disk>,
    /// The database of the state machine, which is on the same disk. Used only with
    /// [`Simulation::with_databases`](super::Simulation::with_databases).
    pub(super) database: MemoryDatabase,
    /// Whether the next start uses the current release.
    pub(super) is_upgraded: bool,
    /// Whether any start has used the current release.
    pub(super) was_upgraded: bool,
    /// The node that the disk belongs to. `None` if the disk is empty.
    pub(super) id: Option<NodeId>,
    /// The machine's name on the network, if it is not the id. See [`Network::host`].
    pub(super) host: Option<NodeId>,
    /// Whether the node has begun with an empty disk in a running cluster.
    pub(super) joins: bool,
    pub(super) node: Option<P>,
    /// Whether a fault uses this machine at the moment: see [`Reserved`].
    pub(super) is_reserved: bool,
    /// Whether the node may stop on its own or refuse to start, because its disk is broken.
    pub(super) may_fail: bool,
    /// See [`NodeContext::is_superseded`].
    pub(super) is_superseded: Arc<AtomicBool>,
    /// Increases whenever a node is started or stopped. Tasks use it to check whether their node is still the
    /// current one.
    generation: u64,
}

/// A machine that a fault uses. While this value exists, no other fault can use the machine.
pub(super) struct Reserved<P: Process> {
    engine: Arc<Engine<P>>,
    pub(super) index: usize,
}

impl<P: Process> Drop for Reserved<P> {
    fn drop(&mut self) {
        self.engine.on_machine(self.index, |machine| machine.is_reserved = false);
    }
}

pub(super) struct Engine<P> {
    pub(super) seed: u64,
    pub(super) monitor: Arc<Monitor>,
    /// The runtime of the clients, the faults and the network.
    pub(super) runtime: SharedRuntime,
    pub(super) network: Network,
    pub(super) config: Config,
    /// Until this time, in nanoseconds, nodes may stop because of messages from a misbehaving member.
    pub(super) bad_messages_until: AtomicU64,
    /// Until this time, in nanoseconds, a slow disk or state machine explains a shutdown that times out.
    slow_until: AtomicU64,
    /// The number of faults that run as tasks of their own.
    pub(super) faults_in_progress: AtomicU64,
    machines: Mutex<Vec<Machine<P>>>,
    launch: Launch<P>,
    initial_nodes: u64,
    next_id: AtomicU64,
    new_disk: NewDisk,
    disks: AtomicU64,
}

impl<P: Process> Engine<P> {
    /// Creates the machines without starting their nodes.
    pub(super) fn new(
        simulator: &SimRuntime,
        seed: u64,
        monitor: Arc<Monitor>,
        setup: Setup,
        launch: Launch<P>,
    ) -> Arc<Engine<P>> {
        let runtime: SharedRuntime = Arc::new(simulator.node("clients and network"));
        let engine = Engine {
            seed,
            monitor,
            network: Network::new(runtime.clone(), stream_seed(seed, "network", 0)),
            runtime,
            config: setup.config,
            bad_messages_until: AtomicU64::new(0),
            slow_until: AtomicU64::new(0),
            faults_in_progress: AtomicU64::new(0),
            machines: Mutex::new(Vec::new()),
            launch,
            initial_nodes: setup.nodes,
            next_id: AtomicU64::new(setup.nodes + 1),
            new_disk: setup.disks,
            disks: AtomicU64::new(0),
        };
        let machine = |number: u64| Machine {
            sim_node: simulator.node(&format!("machine {number}")),
            speed: DiskSpeed::new(setup.disk_time),
            disk: engine.new_disk(),
            database: MemoryDatabase::new(),
            is_upgraded: setup.is_upgraded,
            was_upgraded: false,
            id: (number <= setup.nodes).then_some(NodeId(number)),
            host: None,
            joins: false,
            node: None,
            is_reserved: false,
            may_fail: false,
            is_superseded: Arc::default(),
            generation: 0,
        };
        *engine.machines() = (1..=setup.nodes + SPARE_MACHINES).map(machine).collect();
        engine.reset_network();
        Arc::new(engine)
    }

    pub(super) fn machines(&self) -> MutexGuard<'_, Vec<Machine<P>>> {
        self.machines.lock()
    }

    pub(super) fn on_machine<T>(&self, index: usize, act: impl FnOnce(&mut Machine<P>) -> T) -> T {
        act(&mut self.machines()[index])
    }

    /// Returns a copy of a machine's handles.
    pub(super) fn machine(&self, index: usize) -> Machine<P> {
        self.machines()[index].clone()
    }

    pub(super) fn context(&self, index: usize) -> NodeContext {
        let Machine { id, sim_node, speed, is_superseded, .. } = self.machine(index);
        let (node, monitor) = (id.unwrap_or_default(), self.monitor.clone());
        NodeContext { node, runtime: Arc::new(sim_node), speed, monitor, is_superseded }
    }

    fn new_disk(&self) -> Arc<dyn Disk> {
        let number = self.disks.fetch_add(1, Ordering::Relaxed);
        (self.new_disk)(stream_seed(self.seed, "disk", number))
    }

    pub(super) fn new_id(&self) -> NodeId {
        NodeId(self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    pub(super) async fn sleep(&self, duration: Duration) {
        sleep(&*self.runtime, duration).await;
    }

    /// Sleeps until this time since the start of the run.
    pub(super) async fn sleep_until(&self, at: Duration) {
        self.sleep(at.saturating_sub(Duration::from_nanos(self.runtime.now().0))).await;
    }

    /// Waits for a call that must end in spite of all faults.
    pub(super) async fn answered<T>(&self, what: &str, call: impl Future<Output = T>) -> T {
        match timeout(&*self.runtime, ANSWER_TIMEOUT, call).await {
            Some(answer) => answer,
            None => self.fail(ANSWERS, format!("{what} gets no answer")).await,
        }
    }

    /// Ends the run.
    pub(super) async fn fail<T>(&self, invariant: &'static str, what: String) -> T {
        self.monitor.fail(invariant, what);
        std::future::pending().await
    }

    /// Counts a fault that has ended. `done` is `None` if it was impossible at its time.
    pub(super) fn count(&self, kind: FaultKind, done: Option<()>) {
        self.monitor.note(done.map_or(coverage::SKIPPED, |()| kind.name()));
    }

    /// Returns all running nodes.
    pub(super) fn running(&self) -> Vec<P> {
        self.machines().iter().filter_map(|machine| machine.node.clone()).collect()
    }

    /// Selects a running node with a random number.
    pub(super) fn pick_running(&self, random: u64) -> Option<P> {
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

    /// Returns the name of a node on the network.
    pub(super) fn host_of(&self, id: NodeId) -> NodeId {
        self.machines().iter().find(|it| it.id == Some(id)).and_then(|it| it.host).unwrap_or(id)
    }

    /// Reserves the machine of a running node.
    pub(super) fn reserve(self: &Arc<Self>, target: Target) -> Option<Reserved<P>> {
        let mut machines = self.machines();
        let free: Vec<usize> = (0..machines.len())
            .filter(|index| machines[*index].node.is_some() && !machines[*index].is_reserved)
            .collect();
        let index = *free.get((target % free.len().max(1) as u64) as usize)?;
        machines[index].is_reserved = true;
        self.monitor.selected(target, machines[index].id);
        Some(Reserved { engine: self.clone(), index })
    }

    /// Reserves a certain machine, unless a fault uses it.
    pub(super) fn reserve_at(self: &Arc<Self>, index: usize) -> Option<Reserved<P>> {
        let is_free = self.on_machine(index, |machine| !std::mem::replace(&mut machine.is_reserved, true));
        is_free.then(|| Reserved { engine: self.clone(), index })
    }

    /// Selects a running node for a fault, and returns its id.
    pub(super) fn pick_id(&self, target: Target) -> Option<NodeId> {
        self.pick_node(target).map(|node| node.id())
    }

    /// Selects a running node for a fault, and records the choice for the fault's description.
    pub(super) fn pick_node(&self, target: Target) -> Option<P> {
        let node = self.pick_running(target)?;
        self.monitor.selected(target, Some(node.id()));
        Some(node)
    }

    /// The same for one of the node's replicas.
    pub(super) fn pick_replica(&self, target: Target) -> Option<Arc<dyn AnyNode>> {
        let replicas = self.pick_node(target)?.replicas();
        replicas.get((target >> 32) as usize % replicas.len().max(1)).cloned()
    }

    /// Describes all replicas, one per line.
    pub(super) async fn states(&self) -> String {
        let mut text = String::new();
        for (id, index) in self.ids() {
            let replicas = self.machine(index).node.map(|node| node.replicas()).unwrap_or_default();
            if replicas.is_empty() {
                let _ = write!(text, "\n  node {id} is not running");
            }
            for replica in replicas {
                let status = timeout(&*self.runtime, ATTEMPT_TIMEOUT, replica.status()).await;
                let state = status.map_or("no status".to_owned(), describe);
                let _ = write!(text, "\n  node {id} in group {}: {state}", replica.group());
            }
        }
        text
    }
}

fn describe(status: Status) -> String {
    let Status { role, term, leader, first_index, last_log_id, commit_index, applied_index, .. } = &status;
    let members = &status.membership;
    let text = format!(
        "{role} of term {term}, leader {leader:?}, log {first_index} to {last_log_id}, \
         commit {commit_index}, applied {applied_index}, voters {:?}, outgoing {:?}, learners {:?}",
        members.voters(),
        members.outgoing(),
        members.learners(),
    );
    let errors = [status.failure, status.replication_error, status.snapshot_error, status.refusal];
    errors.into_iter().flatten().fold(text, |text, error| format!("{text}; {error}"))
}

/// Starts and stops.
impl<P: Process> Engine<P> {
    /// Starts the initial members.
    pub(super) async fn boot_all(self: &Arc<Self>) {
        for index in self.ids().into_values() {
            self.boot_until_up(index).await;
        }
    }

    /// Starts the node whose disk is in this machine. Returns `None` if the machine crashes.
    pub(super) async fn boot(self: &Arc<Self>, index: usize) -> Option<Result<(), StartError>> {
        let (sim_node, generation) = self.on_machine(index, |machine| {
            machine.generation += 1;
            machine.was_upgraded |= machine.is_upgraded;
            (machine.sim_node.clone(), machine.generation)
        });
        let (reply, started) = oneshot::channel();
        let start = (self.launch)(self.clone(), index);
        // The receiver may have been dropped.
        sim_node.spawn("boot", Affinity::Any, Box::pin(async move { drop(reply.send(start.await)) }));
        let started = started.await.ok().filter(|_| self.machine(index).generation == generation)?;
        // A database reports the errors of its disk through its state machine.
        let started = started.map_err(|error| match error {
            StartError::Load(cause) | StartError::Restore(cause) if cause.is::<StorageError>() => {
                cause.downcast().map_or_else(StartError::Load, |error| StartError::Storage(*error))
            }
            error => error,
        });
        Some(started.map(|node| {
            self.network.attach(self.host_of(node.id()), node.inbox());
            self.on_machine(index, |machine| machine.node = Some(node.clone()));
            self.runtime.spawn("watch", Affinity::Any, self.clone().watch(node, index, generation));
        }))
    }

    /// Fails the run if a node stops without a reason. If a misbehaving member is the reason, restarts the
    /// node, as a process supervisor would, unless a fault restarts it first.
    fn watch(self: Arc<Self>, node: P, index: usize, generation: u64) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let Some(reason) = node.stopped().await else { return };
            let is_current = || self.on_machine(index, |machine| machine.generation == generation);
            if !is_current() || self.machine(index).may_fail {
                return;
            }
            if self.runtime.now().0 >= self.bad_messages_until.load(Ordering::Relaxed) {
                let reason = super::failed_command::explain(&reason);
                return self.monitor.fail(STAYS_UP, format!("node {} stopped: {reason}", node.id()));
            }
            self.monitor.note(coverage::MISLED);
            self.faults_in_progress.fetch_add(1, Ordering::Relaxed);
            self.sleep(Duration::from_millis(500)).await;
            while is_current() {
                if let Some(reserved) = self.reserve_at(index) {
                    self.crash(reserved.index, 0);
                    self.boot_until_up(reserved.index).await;
                } else {
                    self.sleep(Duration::from_millis(100)).await;
                }
            }
            self.faults_in_progress.fetch_sub(1, Ordering::Relaxed);
        })
    }

    /// Starts a node, and tries again while its disk is full. Returns false if the node refuses to start, and
    /// may do so.
    pub(super) async fn boot_until_up(self: &Arc<Self>, index: usize) -> bool {
        let (what, limit) =
            (format!("the start of machine {}", index + 1), self.runtime.now().after(ANSWER_TIMEOUT));
        loop {
            match self.answered(&what, self.boot_checked(index)).await {
                Err(StartError::Storage(error)) if error.is_no_space() && self.runtime.now() > limit => {
                    return self.fail(STAYS_UP, format!("{what} keeps failing: {error}")).await;
                }
                // A service manager starts the process again.
                Err(StartError::Storage(error)) if error.is_no_space() => self.crash(index, 0),
                started => return started.is_ok(),
            }
            self.sleep(Duration::from_secs(1)).await;
        }
    }

    /// Starts a node once. Fails the run if it does not start, unless its disk is full or broken.
    async fn boot_checked(self: &Arc<Self>, index: usize) -> Result<(), StartError> {
        let Machine { id, may_fail, .. } = self.machine(index);
        let id = id.unwrap_or_default();
        let Some(started) = self.boot(index).await else {
            return self.fail(STAYS_UP, format!("node {id} crashes during its start")).await;
        };
        match &started {
            Ok(()) => {}
            Err(StartError::Storage(error)) if error.is_no_space() => {}
            Err(_) if may_fail => self.monitor.note(coverage::DISK_FAILURES),
            Err(error) => return self.fail(STAYS_UP, format!("node {id} does not start: {error}")).await,
        }
        started
    }

    /// Starts a node with an empty disk on a free machine. The node is not a member yet.
    pub(super) async fn boot_new_node(self: &Arc<Self>) -> Option<NodeId> {
        let index =
            self.machines().iter().position(|machine| machine.id.is_none() && !machine.is_reserved)?;
        let (reserved, id) = (self.reserve_at(index)?, self.new_id());
        self.on_machine(index, |machine| {
            (machine.id, machine.joins, machine.is_upgraded) = (Some(id), true, true)
        });
        self.boot_until_up(reserved.index).await;
        Some(id)
    }

    /// Gives a stopped machine an empty disk and the current release, for the node `id`.
    pub(super) fn wipe(&self, index: usize, id: Option<NodeId>) {
        let disk = self.new_disk();
        self.on_machine(index, |machine| {
            (machine.id, machine.disk, machine.database) = (id, disk, MemoryDatabase::new());
            (machine.joins, machine.is_upgraded, machine.may_fail) = (true, true, false);
        });
    }

    /// Cuts the power of a machine. Unflushed data is lost, completely or in part.
    pub(super) fn crash(&self, index: usize, torn: u64) {
        let node = self.take_node(index);
        if torn.is_multiple_of(2) {
            self.machine(index).database.cut_power();
        }
        self.end_process(index, torn);
        drop(node);
    }

    /// Shuts a node down cleanly.
    pub(super) async fn shut_down(&self, index: usize) {
        let Some(node) = self.take_node(index) else { return };
        if P::IS_SHARDED {
            self.on_machine(index, |machine| machine.node = Some(node.clone()));
        }
        let what = format!("the shutdown of node {}", node.id());
        let began = self.runtime.now();
        let failure = match self.answered(&what, node.shutdown()).await {
            ShutdownOutcome::Failed { reason } => Some(reason),
            ShutdownOutcome::TimedOut { reason } => {
                // A timeout below the default can be too short even without a fault.
                let is_short = self.config.shutdown_timeout < Config::default().shutdown_timeout;
                let is_slow = began.0 < self.slow_until.load(Ordering::Relaxed);
                (!is_short && !is_slow && !self.machine(index).may_fail).then_some(reason)
            }
            _ => None,
        };
        if let Some(reason) = failure
            && self.bad_messages_until.load(Ordering::Relaxed) == 0
        {
            self.monitor.fail(STAYS_UP, format!("{what} fails: {}", super::failed_command::explain(&reason)));
        }
        self.take_node(index);
        self.end_process(index, 0);
    }

    /// Shuts a node down, and starts it again with the current or the previous release.
    pub(super) async fn restart_with(self: &Arc<Self>, index: usize, down: Duration, is_upgraded: bool) {
        self.shut_down(index).await;
        self.on_machine(index, |machine| machine.is_upgraded = is_upgraded);
        self.sleep(down).await;
        self.boot_until_up(index).await;
    }

    fn take_node(&self, index: usize) -> Option<P> {
        self.on_machine(index, |machine| {
            machine.generation += 1;
            machine.node.take()
        })
    }

    /// Ends the tasks of a machine.
    fn end_process(&self, index: usize, torn: u64) {
        let Machine { id, host, disk, sim_node, .. } = self.machine(index);
        host.or(id).into_iter().for_each(|host| self.network.detach(host));
        // Cut the power of the disk first, so that destructors cannot write to it.
        disk.cut_power(torn);
        sim_node.crash();
    }
}

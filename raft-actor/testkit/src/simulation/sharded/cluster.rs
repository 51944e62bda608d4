//! A sharded cluster: starts, stops and watches its machines.

use std::{
    cell::Cell,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use tokio::sync::OwnedMutexGuard;

use super::{
    disks::Disks,
    histories::Histories,
    machine::{Machine, Machines, State},
    releases::ShardedWorkload,
    server::{self, Server, Settings},
};
use crate::{
    network::Network,
    simulation::{
        ANSWERS, CONVERGES, Chance, SNAPSHOTS_WORK, STAYS_UP, Simulation, coverage, faults::Target,
        monitor::Monitor, network_faults::NetworkFaults, run::ANSWER_TIMEOUT, storage::DiskSpeed,
    },
    simulator::{SimNode, SimRuntime},
};
use raft_actor::{
    Groups, NodeId, StartError,
    runtime::{Affinity, BoxFuture, Runtime, SharedRuntime, sleep, timeout},
    shards::ShardMap,
};

/// The time limit for one attempt of the operator.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a machine checks its groups for errors.
const WATCH_EVERY: Duration = Duration::from_millis(500);

/// What all clusters of a run share.
pub(super) struct World<'a, W: ShardedWorkload> {
    pub(super) simulation: &'a Simulation<W>,
    pub(super) simulator: &'a SimRuntime,
    pub(super) seed: u64,
    pub(super) monitor: &'a Arc<Monitor>,
    pub(super) histories: &'a Histories<W>,
}

pub(super) struct Cluster<'a, W: ShardedWorkload> {
    pub(super) world: &'a World<'a, W>,
    pub(super) settings: Settings,
    /// The runtime of the clients, the operator and the network.
    pub(super) runtime: SharedRuntime,
    pub(super) network: Network,
    pub(super) machines: Machines<W>,
    /// Its holder may change members and lose disks. So no two such changes can combine to lose a quorum.
    pub(super) members_lock: tokio::sync::Mutex<()>,
    /// Whether the clients and the operator begin no more work.
    pub(super) is_ending: Cell<bool>,
    last_id: Cell<u64>,
    disk_time: Duration,
}

/// A machine that no other fault can use.
pub(super) struct Reserved<W: ShardedWorkload> {
    pub(super) machine: Arc<Machine<W>>,
    _guard: OwnedMutexGuard<()>,
}

impl<'a, W: ShardedWorkload> Cluster<'a, W> {
    /// Creates the machines without starting their nodes.
    pub(super) fn new(world: &'a World<'a, W>, settings: Settings, is_upgraded: bool) -> Cluster<'a, W> {
        let runtime: SharedRuntime = Arc::new(world.simulator.node("clients and network"));
        let cluster: Cluster<'a, W> = Cluster {
            world,
            network: Network::new(runtime.clone(), runtime.random()),
            runtime,
            machines: Machines::new(),
            members_lock: tokio::sync::Mutex::new(()),
            is_ending: Cell::new(false),
            last_id: Cell::new(settings.nodes),
            disk_time: Chance::stream(world.seed, "disk time", 0).millis(0, 6),
            settings,
        };
        for id in 1..=cluster.settings.nodes {
            cluster.add_machine(NodeId(id), false, is_upgraded);
        }
        cluster.network_faults().reset();
        cluster
    }

    pub(super) fn network_faults(&self) -> NetworkFaults<'_> {
        NetworkFaults { network: &self.network, runtime: &*self.runtime }
    }

    pub(super) async fn sleep(&self, duration: Duration) {
        sleep(&*self.runtime, duration).await;
    }

    /// Returns `None` if `future` returns it, or takes longer than `limit`.
    pub(super) async fn within<T>(
        &self,
        limit: Duration,
        future: impl Future<Output = Option<T>>,
    ) -> Option<T> {
        timeout(&*self.runtime, limit, future).await.flatten()
    }

    /// Waits for a call that must end in spite of all faults.
    pub(super) async fn answered<T>(&self, what: &str, call: impl Future<Output = T>) -> T {
        match timeout(&*self.runtime, ANSWER_TIMEOUT, call).await {
            Some(answer) => answer,
            None => self.fail(ANSWERS, format!("{what} gets no answer")).await,
        }
    }

    /// Repeats an attempt that must succeed once the faults are over. An attempt returns why it has failed.
    pub(super) async fn repeat<T>(&self, what: &str, attempt: impl AsyncFn() -> Result<T, String>) -> T {
        let limit: Duration = self.world.simulation.duration + ANSWER_TIMEOUT;
        let mut last: String = "no answer".to_owned();
        let attempts = async {
            loop {
                match attempt().await {
                    Ok(value) => return value,
                    Err(reason) => last = reason,
                }
                self.sleep(Duration::from_millis(100)).await;
            }
        };
        if let Some(value) = timeout(&*self.runtime, limit, attempts).await {
            return value;
        }
        let states: String = self.describe().await;
        self.fail(CONVERGES, format!("{what} does not succeed in {limit:?}: {last}{states}")).await
    }

    /// Ends the run.
    pub(super) async fn fail<T>(&self, invariant: &'static str, what: String) -> T {
        self.world.monitor.fail(invariant, what);
        std::future::pending().await
    }

    /// Reads the map through a random node.
    pub(super) async fn map(&self) -> Result<ShardMap, String> {
        let machine: Arc<Machine<W>> = self.any_machine()?;
        let read = machine.call(|_, server| async move { server.map().await });
        let map = self.within(Duration::from_secs(2), read).await.ok_or("no node returns the map")?;
        map.map_err(|error| format!("node {} can't read the map: {error}", machine.id))
    }

    pub(super) fn any_machine(&self) -> Result<Arc<Machine<W>>, String> {
        Ok(self.machines.pick(self.runtime.random()).ok_or("no node runs")?)
    }

    pub(super) fn new_id(&self) -> NodeId {
        self.last_id.set(self.last_id.get() + 1);
        NodeId(self.last_id.get())
    }

    /// Adds a machine with empty disks. It replaces a machine with the same id.
    pub(super) fn add_machine(&self, id: NodeId, joins: bool, is_upgraded: bool) -> Arc<Machine<W>> {
        let tasks: SimNode = self.world.simulator.node(&format!("machine {id}"));
        let speed: DiskSpeed = DiskSpeed::new(self.disk_time);
        let disks: Disks =
            Disks::new(id, Arc::new(tasks.clone()), self.world.simulation.disks.clone(), speed);
        let state: State<W> =
            State { process: None, is_upgraded, was_upgraded: is_upgraded, may_fail: false };
        let machine: Arc<Machine<W>> = Arc::new(Machine {
            id,
            tasks,
            disks,
            joins,
            reservation: Arc::default(),
            state: Mutex::new(state),
        });
        self.machines.lock().insert(id, machine.clone());
        machine
    }

    /// Selects a running machine for a fault, and records the choice for the fault's description.
    pub(super) fn select(&self, target: Target) -> Option<Arc<Machine<W>>> {
        let machine: Arc<Machine<W>> = self.machines.pick(target)?;
        self.world.monitor.selected(target, Some(machine.id));
        Some(machine)
    }

    /// The same for a fault that needs the machine for itself.
    pub(super) fn reserve(&self, target: Target) -> Option<Reserved<W>> {
        let machine: Arc<Machine<W>> =
            self.machines.pick_if(target, |it| it.reservation.try_lock().is_ok())?;
        self.world.monitor.selected(target, Some(machine.id));
        Some(Reserved { _guard: machine.reservation.clone().try_lock_owned().ok()?, machine })
    }

    /// Starts the node of a machine that is down.
    pub(super) async fn boot(&self, machine: &Arc<Machine<W>>) {
        let id: NodeId = machine.id;
        let members: Vec<NodeId> =
            if machine.joins { vec![id] } else { (1..=self.settings.nodes).map(NodeId).collect() };
        let addresses = members.into_iter().map(|node| (node, Network::address(node)));
        let groups: Groups = Groups::new(id, addresses, self.network.transport(id), machine.tasks.clone());
        let (shared, disks, settings): (Groups, Disks, Settings) =
            (groups.clone(), machine.disks.clone(), self.settings.clone());
        let is_upgraded: bool = machine.state().is_upgraded;
        machine.state().was_upgraded |= is_upgraded;
        let start: BoxFuture<'static, Result<Arc<dyn Server<W>>, StartError>> = match is_upgraded {
            true => Box::pin(server::start::<W, W::Current>(shared, disks, settings, machine.joins)),
            false => Box::pin(server::start::<W, W::Previous>(shared, disks, settings, machine.joins)),
        };
        let server: Arc<dyn Server<W>> = match self.answered("a start", machine.spawn(start)).await {
            Some(Ok(server)) => server,
            // A service manager starts the process again.
            Some(Err(StartError::Storage(error))) if error.is_no_space() => {
                self.crash(machine, 0);
                self.sleep(Duration::from_secs(1)).await;
                return Box::pin(self.boot(machine)).await;
            }
            Some(Err(error)) => self.fail(STAYS_UP, format!("node {id} does not start: {error}")).await,
            None => self.fail(STAYS_UP, format!("node {id} panics during its start")).await,
        };
        self.network.attach(id, groups.inbox());
        machine.state().process = Some((groups.clone(), server));
        self.world.monitor.note(coverage::STARTS);
        let watch = watch(Arc::downgrade(machine), groups, self.world.monitor.clone());
        machine.tasks.spawn("watch", Affinity::Any, Box::pin(async move { watch.await.unwrap_or(()) }));
    }

    /// Cuts the power of a machine. `torn` decides how much of the unflushed data survives.
    pub(super) fn crash(&self, machine: &Machine<W>, torn: u64) {
        self.network.detach(machine.id);
        // Cut the power of the disks first, so that destructors cannot write to them.
        machine.disks.all().iter().for_each(|disk| disk.cut_power(torn));
        machine.tasks.crash();
        machine.state().process = None;
    }

    pub(super) async fn shut_down(&self, machine: &Machine<W>) {
        self.answered("a shutdown", machine.call(|groups, _| async move { groups.shutdown().await })).await;
        self.crash(machine, 0);
    }
}

impl<W: ShardedWorkload> Drop for Cluster<'_, W> {
    fn drop(&mut self) {
        self.machines.all().iter().for_each(|machine| self.crash(machine, 0));
    }
}

/// Fails the run if a group stops, or can't take a snapshot, although its disk works.
async fn watch<W: ShardedWorkload>(
    machine: Weak<Machine<W>>,
    groups: Groups,
    monitor: Arc<Monitor>,
) -> Option<()> {
    let tasks: SimNode = machine.upgrade()?.tasks.clone();
    loop {
        sleep(&tasks, WATCH_EVERY).await;
        for (group, status) in groups.status().await {
            if machine.upgrade()?.state().may_fail {
                break;
            }
            for (invariant, error) in [(STAYS_UP, status.failure), (SNAPSHOTS_WORK, status.snapshot_error)] {
                if let Some(error) = error {
                    monitor.fail(invariant, format!("group {group} on node {}: {error}", status.id));
                }
            }
        }
    }
}

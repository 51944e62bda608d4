//! Simulated machines, each with a disk and a [`Host`], and the network between them.
//!
//! A test chooses the state machine at each start, so the nodes can run different builds. Machines have
//! numbers, and each runs the node with its number unless the test changes [`Machine::id`].

mod machine;
mod process;
mod transport;
mod volume;

use std::{
    cell::{RefCell, RefMut},
    collections::BTreeMap,
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;

use self::transport::{CheckedTransport, Listeners};
pub use self::{
    machine::{Logs, Machine},
    process::Process,
    volume::{Replicas, Volume},
};
use crate::{
    network::Network,
    simulation::data_directory::start_error,
    simulator::{SimNode, SimRuntime, WORK_TIME},
    stored::SimulatedStore,
};
use raft_actor::{
    BatchStateMachine, Config, Node, NodeBuilder, NodeId, Role, Sessions, Sharded, ShardedNode,
    ShutdownOutcome, StartError, Status,
    internal::host::{Host, HostBuilder, HostError, RequiredFiles, Started, StateRepairs},
    node::AnyNode,
    runtime::{Affinity, Runtime, SharedRuntime, sleep},
    shards::ShardedNodeBuilder,
    state_machine::Witness,
};

/// The number of machines of a site.
pub const MACHINES: u64 = 11;

/// All machines of a test. `S` is what the test [keeps](Site::keep) of each running process.
pub struct Site<S = ()> {
    /// Runs the network and the clients. It never crashes.
    pub runtime: SharedRuntime,
    pub network: Network,
    machines: RefCell<BTreeMap<u64, Machine>>,
    listeners: Listeners,
    /// Has an entry only while its machine is in `listeners`.
    servers: RefCell<BTreeMap<u64, S>>,
}

/// The settings of the machines.
impl<S: Clone> Site<S> {
    /// Starts nothing yet. The nodes from 1 to `size` are the initial members, and the others join.
    pub fn new(simulator: &SimRuntime, size: u64, config: Config) -> Site<S> {
        let runtime: SharedRuntime = Arc::new(simulator.node("clients and network"));
        let machine = |number| (number, Machine::new(simulator, number, size, config.clone()));
        Site {
            network: Network::new(runtime.clone(), simulator.seed()),
            runtime,
            machines: RefCell::new((1..=MACHINES).map(machine).collect()),
            listeners: Listeners::default(),
            servers: RefCell::default(),
        }
    }

    /// A change takes effect at the machine's next start.
    pub fn machine(&self, number: u64) -> RefMut<'_, Machine> {
        RefMut::map(self.machines.borrow_mut(), |all| all.get_mut(&number).expect("the machine exists"))
    }

    pub fn change_machines(&self, change: impl FnMut(&mut Machine)) {
        self.machines.borrow_mut().values_mut().for_each(change);
    }

    /// Changes the configuration of the nodes that start afterwards.
    pub fn configure(&self, mut change: impl FnMut(&mut Config)) {
        self.change_machines(|machine| change(&mut machine.config));
    }

    pub fn set_witness(&self, node: u64) {
        self.change_machines(|machine| machine.witnesses.push(NodeId(node)));
    }

    pub fn set_priority(&self, node: u64, priority: u8) {
        self.change_machines(|machine| machine.priorities.push((NodeId(node), priority)));
    }

    pub fn tasks(&self, number: u64) -> SimNode {
        self.machine(number).tasks.clone()
    }

    pub fn volume(&self, number: u64) -> Volume {
        self.machine(number).volume.clone()
    }

    /// Sets how long each batch of the state machine takes. This outlasts a restart.
    pub fn set_work_time(&self, number: u64, milliseconds: u64) {
        let time = Duration::from_millis(milliseconds);
        self.tasks(number).set_work_time(time..=time);
    }

    pub fn reset_work_time(&self, number: u64) {
        self.tasks(number).set_work_time(WORK_TIME);
    }

    /// Sets how far the wall clock of a machine is ahead.
    pub fn set_skew(&self, number: u64, milliseconds: i64) {
        self.tasks(number).set_skew(milliseconds);
    }
}

/// Starts and stops. `change` can replace any part of the node.
impl<S: Clone> Site<S> {
    pub async fn start<M: BatchStateMachine>(&self, number: u64, state: M) -> Node<M> {
        self.try_start(number, state, |builder| builder).await.expect("the node starts")
    }

    pub async fn try_start<M: BatchStateMachine>(
        &self,
        number: u64,
        state: M,
        change: impl FnOnce(NodeBuilder<M>) -> NodeBuilder<M>,
    ) -> Result<Node<M>, StartError> {
        let (machine, builder) = self.boot(number, RequiredFiles::LogAndSnapshots);
        let mut state = Some(state);
        let open = move |_: StateRepairs<'_>| Ok(state.take().expect("only a state on disk opens twice"));
        self.serve(number, builder.start_node(open, |builder| Ok(change(machine.configure(builder)))).await)
    }

    /// Opens the store on [`Machine::store`].
    pub async fn start_store<M: SimulatedStore>(&self, number: u64) -> Result<Node<Sessions<M>>, StartError> {
        let (machine, builder) = self.boot(number, RequiredFiles::Store);
        let disk = machine.store.clone().expect("the machine has a disk for its store");
        // Only a store that finds the log on its disk can repair itself.
        let self_repair = machine.config.self_repair && matches!(machine.logs, Logs::Files(_));
        let id = machine.id;
        let open = |repairs: StateRepairs<'_>| M::open(id, &*disk, self_repair, repairs).map(Sessions::new);
        self.serve(number, builder.start_node(open, |builder| Ok(machine.configure(builder))).await)
    }

    pub async fn start_witness(
        &self,
        number: u64,
        change: impl FnOnce(NodeBuilder<Witness>) -> NodeBuilder<Witness>,
    ) -> Result<Node<Witness>, StartError> {
        let (machine, builder) = self.boot(number, RequiredFiles::LogAndSnapshots);
        self.serve(number, builder.start_witness(|builder| Ok(change(machine.configure(builder)))).await)
    }

    pub async fn start_shards<M: Sharded>(
        &self,
        number: u64,
        change: impl FnOnce(ShardedNodeBuilder<M>) -> ShardedNodeBuilder<M>,
    ) -> Result<ShardedNode<M>, StartError> {
        let (machine, builder) = self.boot(number, RequiredFiles::Shards);
        let groups = builder.groups();
        let started = builder.start_shards(&groups, |builder| Ok(change(machine.configure_shards(builder))));
        self.serve(number, started.await)
    }

    fn boot(&self, number: u64, files: RequiredFiles) -> (Machine, HostBuilder) {
        let machine: Machine = self.machine(number).clone();
        let (id, network) = (machine.id, self.network.clone());
        let mut builder = HostBuilder {
            id,
            members: machine.members.clone(),
            config: machine.config.clone(),
            transport: match machine.checks_peers {
                true => Arc::new(self.checked_transport(number)),
                false => Arc::new(network.transport(NodeId(number))),
            },
            runtime: Arc::new(machine.tasks.clone()),
            data: machine.data_directory(files),
            listen: Box::new(move |inbox| {
                network.host(NodeId(number), id);
                network.attach(NodeId(number), inbox);
                Ok(())
            }),
        };
        if let Some(adapt) = &machine.adapt {
            builder = adapt(builder);
        }
        (machine, builder)
    }

    fn serve<N>(&self, number: u64, started: Result<Started<N>, HostError>) -> Result<N, StartError> {
        let Started { host, node, .. } = started.map_err(start_error)?;
        let machine: Machine = self.machine(number).clone();
        if machine.asks_to_join && machine.config.self_repair {
            let (host, transport) = (host.clone(), self.checked_transport(number));
            let join = async move { host.join(|| transport.ask_to_join()).await };
            machine.tasks.spawn("join", Affinity::Any, Box::pin(join));
        }
        self.listeners.insert(number, machine.address, host);
        Ok(node)
    }

    fn checked_transport(&self, number: u64) -> CheckedTransport {
        CheckedTransport::new(number, &self.machine(number), self.network.clone(), self.listeners.clone())
    }

    /// Kills the process, if it runs. The store loses what it has not flushed.
    pub fn crash(&self, number: u64) {
        let machine: Machine = self.machine(number).clone();
        if let Some(disk) = &machine.store {
            disk.cut_power(DROP_UNFLUSHED);
        }
        machine.tasks.crash();
        self.network.detach(NodeId(number));
        self.listeners.remove(number);
        self.servers.borrow_mut().remove(&number);
    }

    /// Shuts a host down, as a service manager does.
    pub async fn stop(&self, number: u64) -> ShutdownOutcome {
        let outcome = self.host(number).shutdown().await;
        self.crash(number);
        outcome
    }

    /// Disconnects a node before it shuts down, so that its peers can't tell the stop from a crash.
    pub async fn stop_unnoticed<M: BatchStateMachine>(&self, node: Node<M>) {
        self.network.detach(node.id());
        node.shutdown().await;
        self.crash(node.id().0);
    }
}

/// The argument of `Disk::cut_power` that keeps no unflushed write.
const DROP_UNFLUSHED: u64 = 1;

/// The running hosts. The methods with a machine's number panic if its host is down.
impl<S: Clone> Site<S> {
    pub fn running(&self) -> Vec<u64> {
        self.listeners.numbers()
    }

    pub fn host(&self, number: u64) -> Host {
        self.listeners.host(number).unwrap_or_else(|| panic!("machine {number} runs no host"))
    }

    /// Keeps the test's handle to a process until that process ends.
    pub fn keep(&self, number: u64, server: S) {
        self.servers.borrow_mut().insert(number, server);
    }

    pub fn server(&self, number: u64) -> S {
        self.servers.borrow()[&number].clone()
    }

    pub fn servers(&self) -> BTreeMap<u64, S> {
        self.servers.borrow().clone()
    }

    /// Returns the replica of the only group, or of the last data group.
    pub fn replica(&self, number: u64) -> Arc<dyn AnyNode> {
        self.host(number).nodes().pop_last().expect("a host has a group").1
    }

    pub async fn status(&self, number: u64) -> Status {
        self.replica(number).status().await
    }

    pub async fn statuses(&self) -> Vec<Status> {
        join_all(self.running().into_iter().map(|number| self.status(number))).await
    }

    /// Returns the leader with the highest term.
    pub async fn find_leader(&self) -> Option<u64> {
        let leaders = self.statuses().await.into_iter().filter(|status| status.role == Role::Leader);
        leaders.max_by_key(|status| status.term).map(|status| status.id.0)
    }

    /// Panics if no node leads.
    pub async fn leader(&self) -> u64 {
        self.find_leader().await.expect("a node leads")
    }

    pub async fn await_leader(&self) -> u64 {
        loop {
            if let Some(leader) = self.find_leader().await {
                return leader;
            }
            self.sleep(10).await;
        }
    }

    /// Returns the leader and both followers of the nodes 1 to 3.
    pub async fn roles(&self) -> [u64; 3] {
        let leader = self.leader().await;
        [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
    }

    pub async fn sleep(&self, milliseconds: u64) {
        sleep(&*self.runtime, Duration::from_millis(milliseconds)).await;
    }
}

impl<S> Drop for Site<S> {
    /// The hosts refer to the network and the listeners, which refer to the hosts.
    fn drop(&mut self) {
        for number in self.listeners.numbers() {
            self.network.detach(NodeId(number));
            self.listeners.remove(number);
        }
    }
}

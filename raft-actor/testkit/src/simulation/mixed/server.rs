//! Starts the process of a machine as its recipe says, and calls into it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::{
    NO_HARM,
    counters::{Counters, Query},
    ingredients::{Ingredient, Recipe},
    journal::Journal,
    panics,
    store::{Answers, CountingStore, StoredNode, WithKeys},
};
use crate::{
    database::DurableMachine,
    network::Network,
    release::Release,
    simulation::{
        data_directory::{SimulatedDirectory, start_error},
        engine::{ATTEMPT_TIMEOUT, Engine, Machine, Process},
        monitor::CoreObserver,
        sharded::first_failure,
        storage::NodeContext,
    },
};
use raft_actor::{
    BatchStateMachine, ClusterId, Consistency, GroupId, Node, NodeBuilder, NodeId, Queries, SerdeMachine,
    Sessions, ShardedNode, ShutdownOutcome, StartError, WriteError,
    core::{Effect, Input, Raft},
    internal::{
        KeyRefusal, KeyedRequest,
        host::{Admission, Host, HostBuilder, HostError, RequiredFiles, Started, StateRepairs},
    },
    node::AnyNode,
    observer::{Observer, Step},
    runtime::{Affinity, BoxFuture, Runtime, SharedRuntime, timeout},
    shards::{MAP_GROUP, MapChange, shard_of},
    transport::{Inbox, Transport},
    types::{Role, Time},
};

pub(super) const SHARDS: u32 = 4;
pub(super) const DATA_GROUPS: u32 = 2;

#[derive(Clone)]
pub(super) struct Server {
    application: Application,
    host: Host,
    /// The replica of group 0.
    pub(super) main: Arc<dyn AnyNode>,
    machine: SharedRuntime,
    /// Measures timeouts, even while the machine is frozen.
    clock: SharedRuntime,
}

#[derive(Clone)]
pub(super) enum Application {
    Plain(Node<DurableMachine<SerdeMachine<Counters>>>),
    Stored(Arc<dyn StoredNode>),
    Witness,
    Sharded(ShardedNode<Plain>),
}

/// One start of one machine.
pub(super) struct Start {
    pub(super) recipe: Recipe,
    pub(super) journal: Arc<Journal>,
    pub(super) engine: Arc<Engine<Server>>,
    pub(super) index: usize,
}

type Plain = SerdeMachine<Counters>;
type Starting<'a> = BoxFuture<'a, Result<(Host, Application), HostError>>;
pub(super) type StartStore = fn(&Start) -> Starting<'_>;

pub(super) fn start_store<M: CountingStore>(start: &Start) -> Starting<'_> {
    Box::pin(async move {
        let (id, disk) = (start.id(), start.engine.machine(start.index).disk);
        let open = |repairs: StateRepairs<'_>| M::open(id, &*disk, start.engine.config.self_repair, repairs);
        if start.recipe.has_keys() {
            let answers: Answers<Sessions<M>> = (|store, query| store.answer(query.key), M::ANSWER_IN_VIEW);
            return start.with_keys(open, answers).await;
        }
        let (host, node) =
            start.note_repairs(start.builder().start_node(open, |it| start.configure(it)).await?);
        Ok((host, Application::Stored(Arc::new(node))))
    })
}

impl Start {
    pub(super) async fn run(self) -> Result<Server, StartError> {
        let (host, application) = self.start_application().await.map_err(start_error)?;
        let server = Server {
            application,
            main: host.main_group().expect("group 0 starts with its host"),
            host,
            machine: self.engine.context(self.index).runtime,
            clock: self.engine.runtime.clone(),
        };
        if self.engine.config.self_repair {
            let host = self.host();
            server.machine.spawn("join", Affinity::Any, Box::pin(self.join(server.clone(), host)));
        }
        Ok(server)
    }

    async fn start_application(&self) -> Result<(Host, Application), HostError> {
        if self.recipe.has(Ingredient::Shards) {
            return self.sharded().await;
        }
        if self.recipe.is_witness(self.id()) {
            let (host, _) = self.note_repairs(self.builder().start_witness(|it| self.configure(it)).await?);
            return Ok((host, Application::Witness));
        }
        if let Some(start_store) = self.recipe.store {
            return start_store(self).await;
        }
        let Machine { database, sim_node, .. } = self.engine.machine(self.index);
        let database = || self.recipe.has(Ingredient::Databases).then(|| database.clone());
        let open = |_: StateRepairs<'_>| Ok(DurableMachine::new(Plain::default(), database()));
        if !self.recipe.has_keys() {
            let (host, node) =
                self.note_repairs(self.builder().start_node(open, |it| self.configure(it)).await?);
            return Ok((host, Application::Plain(node)));
        }
        if !sim_node.random().is_multiple_of(2) {
            return self.with_keys(open, (|it, query| it.machine().machine().answer(query), None)).await;
        }
        // Another type is another build, which waits for the receipts of the first one.
        let open =
            |_: StateRepairs<'_>| Ok(DurableMachine::new(Release::Current(Plain::default()), database()));
        let answer = |it: &Sessions<DurableMachine<Release<Plain, Plain>>>, query| {
            let (Release::Previous(state) | Release::Current(state)) = it.machine().machine();
            state.answer(query)
        };
        self.with_keys(open, (answer, None)).await
    }

    async fn with_keys<M: BatchStateMachine<Command = (u8, Bytes), Output = i64>>(
        &self,
        open: impl Fn(StateRepairs<'_>) -> Result<M, HostError> + Send,
        answers: Answers<Sessions<M>>,
    ) -> Result<(Host, Application), HostError> {
        let open = move |repairs: StateRepairs<'_>| open(repairs).map(Sessions::new);
        let (host, node) = self.note_repairs(self.builder().start_node(open, |it| self.configure(it)).await?);
        for (outbox, concurrency, send) in self.receivers() {
            node.deliver_outbox_concurrently(outbox, concurrency, send);
        }
        Ok((host, Application::Stored(Arc::new(WithKeys(node, answers)))))
    }

    fn note_repairs<N>(&self, Started { host, node, repairs }: Started<N>) -> (Host, N) {
        for action in repairs {
            let text = format!("node {} {action}", self.id());
            self.journal.action(Ingredient::StartupRepair, self.engine.runtime.now(), text);
        }
        (host, node)
    }

    /// Carries the node's requests to join, as the server of `raft-net-http` does.
    async fn join(self, server: Server, host: NodeId) {
        let (start, id) = (&self, server.id());
        let ask = move |member| async move {
            let response =
                timeout(&*start.engine.runtime, ATTEMPT_TIMEOUT, start.ask(id, host, member)).await;
            response.flatten().unwrap_or(Admission::NotYet(format!("node {member} is unreachable")))
        };
        // The operator replaces a node in the template when it has left for good.
        let listed = || {
            let (ids, initial) = (self.engine.ids(), Vec::from_iter(self.recipe.initial_members()));
            if initial.iter().all(|it| ids.contains_key(it)) { initial } else { ids.into_keys().collect() }
        };
        let ask_members = || join_all(Vec::from_iter(listed().into_iter().filter(|it| *it != id).map(ask)));
        server.host.join(ask_members).await;
    }

    async fn ask(&self, id: NodeId, host: NodeId, member: NodeId) -> Option<Admission> {
        let address = Network::address(self.engine.host_of(member));
        self.engine.network.transport(host).connect(member, &address).await.ok()?;
        let member = self.engine.running().into_iter().find(|it| it.id() == member)?;
        Some(member.host.admit(id, &Network::address(host), self.recipe.is_witness(id)).await)
    }

    fn id(&self) -> NodeId {
        self.engine.context(self.index).node
    }

    fn host(&self) -> NodeId {
        self.engine.host_of(self.id())
    }

    fn required_files(&self) -> RequiredFiles {
        if self.recipe.has(Ingredient::Shards) {
            RequiredFiles::Shards
        } else if self.recipe.store.is_some() && !self.recipe.is_witness(self.id()) {
            RequiredFiles::Store
        } else if self.recipe.has(Ingredient::Databases) {
            RequiredFiles::Log
        } else {
            RequiredFiles::LogAndSnapshots
        }
    }

    fn builder(&self) -> HostBuilder {
        let (id, context) = (self.id(), self.engine.context(self.index));
        // The template has the current addresses, but a node reads it only when it starts.
        let members = self.recipe.initial_members().chain([id]);
        let runtime = context.runtime.clone();
        let disk = self.engine.machine(self.index).disk;
        HostBuilder {
            id,
            members: members.map(|id| (id, Network::address(self.engine.host_of(id)))).collect(),
            config: self.engine.config.clone(),
            transport: Arc::new(self.engine.network.transport(self.host())),
            runtime: if self.recipe.has(Ingredient::Panics) {
                panics::with_build(runtime, id)
            } else {
                runtime
            },
            data: Box::new(SimulatedDirectory::monitored(disk, context, self.required_files())),
            // The engine attaches the inbox.
            listen: Box::new(|_| Ok(())),
        }
    }

    fn configure<S: BatchStateMachine>(&self, builder: NodeBuilder<S>) -> Result<NodeBuilder<S>, HostError> {
        let recipe = &self.recipe;
        let mut builder = builder
            .witnesses(recipe.initial_members().filter(|id| recipe.is_witness(*id)))
            .priorities(recipe.initial_members().map(|id| (id, recipe.priority(id))))
            .observer(self.observer());
        if let Some(backup) = self.backup() {
            builder = builder.restore(backup);
        }
        Ok(if self.engine.machine(self.index).joins { builder.join() } else { builder })
    }

    async fn sharded(&self) -> Result<(Host, Application), HostError> {
        let (builder, observer) = (self.builder(), self.observer());
        let groups = builder.groups().observed_by(move |group| {
            let context = observer.context.of_group(group);
            Some(ActionObserver { group, context, size: Arc::default(), ..observer.clone() })
        });
        let started = builder.start_shards::<Plain>(&groups, |builder| {
            let builder = builder.initial_groups(DATA_GROUPS).joins(self.engine.machine(self.index).joins);
            Ok(match self.backup() {
                Some(backup) => builder.restore(backup),
                None => builder.shards(SHARDS),
            })
        });
        let (host, node) = self.note_repairs(started.await?);
        for (outbox, concurrency, send) in self.receivers() {
            node.deliver_outbox_concurrently(outbox, concurrency, send);
        }
        Ok((host, Application::Sharded(node)))
    }

    /// Without self-repair, the operator must remove `restore` from a node that joins.
    fn backup(&self) -> Option<&std::path::Path> {
        let is_set = self.engine.config.self_repair || !self.engine.machine(self.index).joins;
        self.recipe.backup.as_ref().filter(|_| is_set).map(|file| file.path())
    }

    fn observer(&self) -> ActionObserver {
        ActionObserver {
            group: MAP_GROUP,
            context: self.engine.context(self.index),
            is_restored: self.recipe.backup.is_some(),
            journal: self.journal.clone(),
            clock: self.engine.runtime.clone(),
            size: Arc::default(),
        }
    }
}

/// Records the automatic actions of a replica, and passes its steps to the monitor.
#[derive(Clone)]
struct ActionObserver {
    group: GroupId,
    context: NodeContext,
    is_restored: bool,
    journal: Arc<Journal>,
    clock: SharedRuntime,
    /// The number of voters after the previous step, with those that await their vote.
    size: Arc<AtomicUsize>,
}

impl ActionObserver {
    /// The invariants need a log without gaps, but a group that starts from a backup skips indexes.
    fn report(&self, event: impl FnOnce(CoreObserver)) {
        if !self.is_restored || self.group != MAP_GROUP {
            self.context.report(|monitor, _| event(CoreObserver(monitor.clone())));
        }
    }

    fn record(&self, action: Ingredient, text: &str) {
        let text = format!("in group {}, node {} {text}", self.group, self.context.node);
        self.journal.action(action, self.clock.now(), text);
    }
}

impl Observer for ActionObserver {
    fn started(&self, now: Time, raft: &Raft) {
        self.report(|core| core.started(now, raft));
    }

    fn stepped(&self, step: Step<'_>) {
        for input in step.inputs {
            if let Input::PlannedTransfer { to } = input {
                self.record(Ingredient::PlannedTransfer, &format!("transfers leadership to node {to}"));
                self.journal.transfers().push((self.group, self.context.node, *to));
            }
        }
        super::halts::observe(self.group, step.raft);
        let members = step.raft.membership();
        let size = members.voters().len() + members.pending_promotions().len();
        let has_shrunk = self.size.swap(size, Ordering::Relaxed) > size && step.raft.role() == Role::Leader;
        for effect in step.effects {
            panics::observe(self.group, effect);
            super::slowness::observe(effect);
            if let Effect::SelfRepair { action } = effect {
                self.record(Ingredient::RepairStep, action);
                if has_shrunk {
                    self.context
                        .monitor
                        .fail(NO_HARM, format!("group {} loses a voter: {action}", self.group));
                }
            }
        }
        self.report(|core| core.stepped(step));
    }
}

impl Process for Server {
    const IS_SHARDED: bool = false;

    fn id(&self) -> NodeId {
        self.main.id()
    }

    fn inbox(&self) -> Arc<dyn Inbox> {
        self.host.inbox()
    }

    fn replicas(&self) -> Vec<Arc<dyn AnyNode>> {
        self.host.nodes().into_values().collect()
    }

    async fn shutdown(&self) -> ShutdownOutcome {
        self.host.shutdown().await
    }

    async fn stopped(&self) -> Option<String> {
        match self.host.groups() {
            Some(groups) => first_failure(groups, &*self.clock).await,
            None => self.host.stopped().await,
        }
    }
}

impl Server {
    /// Runs a call on the machine. Returns `None` if the machine crashes, or takes too long.
    async fn call<F>(&self, call: impl FnOnce(Application) -> F) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let ((reply, result), work) = (oneshot::channel(), call(self.application.clone()));
        self.machine.spawn("call", Affinity::Any, Box::pin(async move { drop(reply.send(work.await)) }));
        timeout(&*self.clock, ATTEMPT_TIMEOUT, result).await?.ok()
    }

    /// Stops the node as a service manager does. The caller then kills the process.
    pub(super) async fn terminate(&self, grace: Duration) -> bool {
        let ((reply, result), server) = (oneshot::channel(), self.clone());
        let work = async move { drop(reply.send(server.shutdown().await)) };
        self.machine.spawn("shutdown", Affinity::Any, Box::pin(work));
        matches!(timeout(&*self.clock, grace, result).await, Some(Ok(ShutdownOutcome::Clean)))
    }

    pub(super) async fn write(&self, command: (u8, Bytes)) -> Result<i64, WriteError> {
        let write = async move |application| match application {
            Application::Plain(node) => node.write(command).await,
            Application::Stored(node) => node.increment(command).await,
            Application::Witness => Err(WriteError::Stopped),
            Application::Sharded(node) => node.write(command).await,
        };
        self.call(write).await.unwrap_or(Err(WriteError::Unknown))
    }

    pub(super) async fn write_keyed(
        &self,
        request: KeyedRequest,
        command: (u8, Bytes),
    ) -> Result<Result<i64, KeyRefusal>, WriteError> {
        let write = async move |application| match application {
            Application::Stored(node) => node.increment_once(request, command).await,
            Application::Sharded(node) => node.write_keyed(request, command).await,
            Application::Plain(_) | Application::Witness => Err(WriteError::Stopped),
        };
        self.call(write).await.unwrap_or(Err(WriteError::Unknown))
    }

    pub(super) async fn read(&self, level: Consistency, query: Query) -> Option<i64> {
        self.read_for(Duration::ZERO, level, query).await
    }

    /// In a store or beside keys, the read takes `time`.
    pub(super) async fn read_for(&self, time: Duration, level: Consistency, query: Query) -> Option<i64> {
        let shard = shard_of(&[query.key], SHARDS);
        let read = |application| async move {
            match application {
                Application::Plain(node) => {
                    node.read_with(level, move |it| it.machine().answer(query)).await.ok()
                }
                Application::Stored(node) => node.count(level, query, time).await,
                Application::Witness => None,
                Application::Sharded(node) => node.query_in(shard, level, query).await.ok(),
            }
        };
        self.call(read).await?
    }

    pub(super) async fn backup(&self) -> Option<Vec<u8>> {
        let main = self.main.clone();
        let backup = async move |application| {
            let (mut file, level) = (Vec::new(), Consistency::Linearizable);
            match application {
                Application::Plain(_) | Application::Stored(_) => {
                    main.backup(level).await.ok()?.write_to(ClusterId(1), &mut file).ok()?
                }
                Application::Witness => return None,
                Application::Sharded(node) => {
                    let mut backup = node.backup(ClusterId(1), level).await.ok()?;
                    while let Some(piece) = backup.next_piece().await.ok()? {
                        file.extend_from_slice(&piece);
                    }
                }
            }
            Some(file)
        };
        self.call(backup).await?
    }

    pub(super) async fn change_map(&self, change: MapChange) -> Option<()> {
        let Application::Sharded(node) = self.application.clone() else { return None };
        self.call(async move |_| node.change(change).await).await?.ok()
    }
}

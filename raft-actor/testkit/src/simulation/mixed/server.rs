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
    network::{Network, NetworkTransport},
    release::Release,
    simulation::{
        engine::{ATTEMPT_TIMEOUT, Engine, Machine, Process},
        monitor::CoreObserver,
        sharded::{MonitoredGroups, first_failure},
        storage::{NodeContext, Startup},
    },
};
use raft_actor::{
    BatchStateMachine, ClusterId, Consistency, GroupId, Groups, Node, NodeBuilder, NodeId, Queries,
    SerdeMachine, Sessions, ShardedNode, ShutdownOutcome, StartError, WriteError,
    core::{Effect, Input, Raft},
    internal::{
        KeyRefusal, KeyedRequest,
        joining::{Admission, admit, ask_to_join},
    },
    node::{AnyNode, Survey},
    observer::{Observer, Step},
    runtime::{Affinity, BoxFuture, SharedRuntime, sleep, timeout},
    shards::{MAP_GROUP, MapChange, shard_of},
    transport::{Inbox, Transport},
    types::{Role, Time},
};

pub(super) const SHARDS: u32 = 4;
pub(super) const DATA_GROUPS: u32 = 2;

#[derive(Clone)]
pub(super) struct Server {
    application: Application,
    inbox: Arc<dyn Inbox>,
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
    Sharded(Groups, ShardedNode<SerdeMachine<Counters>>),
}

/// One start of one machine.
pub(super) struct Start {
    pub(super) recipe: Recipe,
    pub(super) journal: Arc<Journal>,
    pub(super) engine: Arc<Engine<Server>>,
    pub(super) index: usize,
}

type Plain = SerdeMachine<Counters>;
type Started = (Arc<dyn Inbox>, Arc<dyn AnyNode>, Application);
pub(super) type StartStore = fn(&Start, Startup) -> BoxFuture<'_, Result<Started, StartError>>;

pub(super) fn start_store<M: CountingStore>(
    start: &Start,
    startup: Startup,
) -> BoxFuture<'_, Result<Started, StartError>> {
    Box::pin(async move {
        let (store, repairs) = M::open(&startup).await?;
        repairs.iter().for_each(|action| start.note_repair(action));
        if start.recipe.has_keys() {
            let answers: Answers<Sessions<M>> = (|store, query| store.answer(query.key), M::ANSWER_IN_VIEW);
            return start.with_keys(startup.node, store, answers).await;
        }
        let node = start.plain(Node::builder(startup.node, store))?.start().await?;
        Ok((node.inbox(), (&node).into(), Application::Stored(Arc::new(node))))
    })
}

impl Start {
    async fn with_keys<M: BatchStateMachine<Command = (u8, Bytes), Output = i64>>(
        &self,
        id: NodeId,
        state: M,
        answers: Answers<Sessions<M>>,
    ) -> Result<Started, StartError> {
        let node = self.plain(Node::builder(id, Sessions::new(state)))?.start().await?;
        for (outbox, concurrency, send) in self.receivers() {
            node.deliver_outbox_concurrently(outbox, concurrency, send);
        }
        Ok((node.inbox(), (&node).into(), Application::Stored(Arc::new(WithKeys(node, answers)))))
    }

    fn note_repair(&self, action: &str) {
        let text = format!("node {} {action}", self.engine.context(self.index).node);
        self.journal.action(Ingredient::StartupRepair, self.engine.runtime.now(), text);
    }

    pub(super) async fn run(self) -> Result<Server, StartError> {
        let (machine, id) = (self.engine.machine(self.index), self.engine.context(self.index).node);
        let has_database = self.recipe.has(Ingredient::Databases);
        let (has_shards, config) = (self.recipe.has(Ingredient::Shards), &self.engine.config);
        let runtime: SharedRuntime = Arc::new(machine.sim_node);
        let survey = Survey::new(id, self.members(), self.transport(), runtime.clone(), config);
        let (has_store, disk) =
            (self.recipe.store.is_some() && !self.recipe.is_witness(id), machine.disk.clone());
        let self_repair = config.self_repair;
        let startup = Startup { node: id, survey, has_shards, has_database, has_store, self_repair, disk };
        if config.self_repair
            && let Some(action) = machine.disk.self_repair(startup.clone()).await?
        {
            self.note_repair(&action);
        }
        let (inbox, main, application) = if has_shards {
            let (groups, node) = self.sharded().await?;
            for (outbox, concurrency, send) in self.receivers() {
                node.deliver_outbox_concurrently(outbox, concurrency, send);
            }
            (groups.inbox(), groups.nodes()[&MAP_GROUP].clone(), Application::Sharded(groups, node))
        } else if self.recipe.is_witness(id) {
            let node = self.plain(Node::witness(id))?.start().await?;
            (node.inbox(), (&node).into(), Application::Witness)
        } else if let Some(start_store) = self.recipe.store {
            start_store(&self, startup).await?
        } else {
            let state = Plain::default();
            let database = has_database.then_some(machine.database);
            if self.recipe.has_keys() && runtime.random().is_multiple_of(2) {
                // Another type is another build, which waits for the receipts of the first one.
                let state = DurableMachine::new(Release::Current(state), database);
                let answer = |it: &Sessions<DurableMachine<Release<Plain, Plain>>>, query| {
                    let (Release::Previous(state) | Release::Current(state)) = it.machine().machine();
                    state.answer(query)
                };
                self.with_keys(id, state, (answer, None)).await?
            } else if self.recipe.has_keys() {
                let state = DurableMachine::new(state, database);
                self.with_keys(id, state, (|it, query| it.machine().machine().answer(query), None)).await?
            } else {
                let state = DurableMachine::new(state, database);
                let node = self.plain(Node::builder(id, state))?.start().await?;
                (node.inbox(), (&node).into(), Application::Plain(node))
            }
        };
        let server =
            Server { application, inbox, main, machine: runtime, clock: self.engine.runtime.clone() };
        if config.self_repair {
            let host = self.host();
            server.machine.spawn("join", Affinity::Any, Box::pin(self.join(server.clone(), host)));
        }
        Ok(server)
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
        ask_to_join(server.main.clone(), self.engine.config.election_timeout_max, ask_members, |time| {
            sleep(&*server.machine, time)
        })
        .await;
    }

    async fn ask(&self, id: NodeId, host: NodeId, member: NodeId) -> Option<Admission> {
        let address = Network::address(self.engine.host_of(member));
        self.engine.network.transport(host).connect(member, &address).await.ok()?;
        let member = self.engine.running().into_iter().find(|it| it.id() == member)?;
        Some(admit(&*member.main, id, &Network::address(host), self.recipe.is_witness(id)).await)
    }

    fn with_build(&self, runtime: SharedRuntime) -> SharedRuntime {
        let node = self.engine.context(self.index).node;
        if self.recipe.has(Ingredient::Panics) { panics::with_build(runtime, node) } else { runtime }
    }

    fn host(&self) -> NodeId {
        self.engine.host_of(self.engine.context(self.index).node)
    }

    fn transport(&self) -> NetworkTransport {
        self.engine.network.transport(self.host())
    }

    /// The template has the current addresses, but a node reads it only when it starts.
    fn members(&self) -> Vec<(NodeId, String)> {
        let own = self.engine.context(self.index).node;
        let others = self.recipe.initial_members().filter(|id| *id != own);
        others.chain([own]).map(|id| (id, Network::address(self.engine.host_of(id)))).collect()
    }

    fn plain<S: BatchStateMachine>(&self, builder: NodeBuilder<S>) -> Result<NodeBuilder<S>, StartError> {
        let (Start { recipe, engine, .. }, context) = (self, self.engine.context(self.index));
        let Machine { disk, joins, .. } = engine.machine(self.index);
        let mut builder = builder
            .members(self.members())
            .witnesses(recipe.initial_members().filter(|id| recipe.is_witness(*id)))
            .priorities(recipe.initial_members().map(|id| (id, recipe.priority(id))))
            .storages(context.watch(disk.open(context.node, &context.runtime)?))
            .transport(self.transport())
            .runtime(self.with_build(context.runtime.clone()))
            .config(engine.config.clone())
            .observer(self.observer());
        if let Some(backup) = self.backup() {
            builder = builder.restore(backup);
        }
        Ok(if joins { builder.join() } else { builder })
    }

    async fn sharded(&self) -> Result<(Groups, ShardedNode<SerdeMachine<Counters>>), StartError> {
        let (context, observer) = (self.engine.context(self.index), self.observer());
        let Machine { disk, joins, sim_node, .. } = self.engine.machine(self.index);
        let transport = self.transport();
        let groups =
            Groups::new(context.node, self.members(), transport, self.with_build(Arc::new(sim_node)))
                .observed_by(move |group| {
                    Some(ActionObserver {
                        group,
                        context: observer.context.of_group(group),
                        size: Arc::default(),
                        ..observer.clone()
                    })
                });
        let storage = disk.open_groups(context.node, &context.runtime).expect("the disk can hold groups");
        let builder = ShardedNode::builder(&groups, MonitoredGroups(storage, context));
        let builder = builder.config(self.engine.config.clone()).initial_groups(DATA_GROUPS).joins(joins);
        let builder = match self.backup() {
            Some(backup) => builder.restore(backup),
            None => builder.shards(SHARDS),
        };
        Ok((groups, builder.start().await?))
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
        self.inbox.clone()
    }

    fn replicas(&self) -> Vec<Arc<dyn AnyNode>> {
        match &self.application {
            Application::Sharded(groups, _) => groups.nodes().into_values().collect(),
            _ => vec![self.main.clone()],
        }
    }

    async fn shutdown(&self) -> ShutdownOutcome {
        match &self.application {
            Application::Sharded(groups, _) => groups.shutdown().await,
            _ => self.main.shutdown().await,
        }
    }

    async fn stopped(&self) -> Option<String> {
        match &self.application {
            Application::Sharded(groups, _) => first_failure(groups, &*self.clock).await,
            _ => self.main.stopped().await,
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
            Application::Sharded(_, node) => node.write(command).await,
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
            Application::Sharded(_, node) => node.write_keyed(request, command).await,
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
                Application::Sharded(_, node) => node.query_in(shard, level, query).await.ok(),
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
                Application::Sharded(_, node) => {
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
        let Application::Sharded(_, node) = self.application.clone() else { return None };
        self.call(async move |_| node.change(change).await).await?.ok()
    }
}

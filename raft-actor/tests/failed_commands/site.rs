//! A cluster whose nodes run a build with a bug, or the fixed one.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::{join, join_all};
use raft_actor::{
    ClusterTime, Config, Consistency, Digest, Node, NodeId, Position, ReadError, Sessions, SnapshotView,
    StateMachine, StateMachineError, WriteError,
    runtime::timeout,
    sessions::{SessionCommand, SessionOutput},
};
use raft_actor_testkit::{
    MemoryLog, SimRuntime,
    database::{DurableMachine, MemoryDatabase},
    internal::site::{MACHINES, Site},
};
use serde::{Deserialize, Serialize};

use crate::support::deref_to_site;

pub(super) const FRAGILE: bool = true;
pub(super) const FIXED: bool = false;

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum Command {
    Add(u64),
    /// Adds 1,000. The fragile build then panics.
    Poison(u8),
    /// Every build panics.
    Fatal,
    /// Subtracts 1, and panics at 0.
    Take,
    /// Sets a deadline that has passed, and that adds 100. The fragile build then panics.
    Schedule,
    BreakDeadline,
}

#[derive(Default)]
struct Counts {
    panics: AtomicU64,
    poison_applied: AtomicU64,
    calls: AtomicU64,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct State {
    sum: u64,
    deadline: Option<ClusterTime>,
    is_broken: bool,
}

pub(super) struct Fragile {
    state: State,
    is_fragile: Arc<AtomicBool>,
    counts: Arc<Counts>,
}

impl StateMachine for Fragile {
    type Command = Command;
    type Output = u64;

    fn apply(&mut self, at: Position, command: Command) -> u64 {
        self.counts.calls.fetch_add(1, Relaxed);
        match command {
            Command::Add(amount) => self.state.sum += amount,
            Command::Poison(number) => {
                self.state.sum += 1000;
                if self.is_fragile.load(Relaxed) {
                    self.counts.panics.fetch_add(1, Relaxed);
                    panic!("poison\n\u{202e}{number}");
                }
                self.counts.poison_applied.fetch_add(1, Relaxed);
            }
            Command::Fatal => panic!("fatal"),
            Command::Take => self.state.sum = self.state.sum.checked_sub(1).expect("nothing is left"),
            Command::Schedule => self.state.deadline = Some(at.time),
            Command::BreakDeadline => self.state.is_broken = true,
        }
        self.state.sum
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        assert!(!self.state.is_broken);
        self.state.deadline
    }

    fn fire(&mut self, _: Position) {
        (self.state.sum, self.state.deadline) = (self.state.sum + 100, None);
        assert!(!self.is_fragile.load(Relaxed));
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let state = self.state;
        // This counts towards `large_state_bytes`.
        Digest::of(&state);
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &state)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.state = serde_json::from_reader(reader)?;
        Ok(())
    }

    fn check_snapshot(_: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

type Machine = Sessions<DurableMachine<Fragile>>;

/// A node, and whether its build is fragile.
type Server = (Node<Machine>, Arc<AtomicBool>);

pub(super) struct FragileSite {
    site: Site<Server>,
    pub(super) has_databases: bool,
    size: u64,
    databases: BTreeMap<u64, MemoryDatabase>,
    counts: Arc<Counts>,
}

deref_to_site!(FragileSite, Server);

pub(super) fn is_skipped<T>(result: &Result<T, WriteError>) -> bool {
    matches!(result, Err(WriteError::Rejected { reason }) if reason.contains("has skipped it"))
}

impl FragileSite {
    pub(super) fn new(simulator: &SimRuntime, size: u64) -> FragileSite {
        let site = Site::new(simulator, size, Config::default());
        site.configure(|config| (config.skip_panics, config.trailing_entries) = (Some(true), 0));
        (1..=size).for_each(|node| site.volume(node).replace_log(MemoryLog::new().with_incarnation(node)));
        let databases = (1..=MACHINES).map(|node| (node, MemoryDatabase::default())).collect();
        FragileSite { site, has_databases: false, size, databases, counts: Arc::default() }
    }

    pub(super) async fn running(simulator: &SimRuntime, build: bool) -> FragileSite {
        let site = FragileSite::new(simulator, 3);
        site.start_all(build).await;
        site
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        (1..=self.size).filter(|node| !self.machine(1).witnesses.contains(&NodeId(*node))).collect()
    }

    pub(super) async fn start_all(&self, build: bool) {
        for node in self.ids() {
            self.start(node, build).await;
        }
        self.sleep(3000).await;
    }

    pub(super) async fn start(&self, node: u64, build: bool) {
        let is_fragile = Arc::new(AtomicBool::new(build));
        let machine =
            Fragile { state: State::default(), is_fragile: is_fragile.clone(), counts: self.counts.clone() };
        let database = self.has_databases.then(|| self.databases[&node].clone());
        self.reset_work_time(node);
        let started = self.site.start(node, Sessions::new(DurableMachine::new(machine, database))).await;
        self.keep(node, (started, is_fragile));
    }

    /// Stops the nodes cleanly, at the same time.
    pub(super) async fn stop(&self, nodes: &[u64]) {
        join_all(nodes.iter().map(async |node| self.node(*node).shutdown().await)).await;
        nodes.iter().for_each(|node| self.crash(*node));
    }

    pub(super) async fn restart(&self, node: u64, build: bool) {
        self.crash(node);
        self.start(node, build).await;
        self.sleep(2000).await;
    }

    /// Changes the build without a restart, as if the node had started with it.
    pub(super) fn set_build(&self, node: u64, build: bool) {
        self.server(node).1.store(build, Relaxed);
    }

    pub(super) fn node(&self, node: u64) -> Node<Machine> {
        self.server(node).0
    }

    pub(super) async fn write(&self, node: u64, command: Command) -> Result<u64, WriteError> {
        match self.node(node).write(SessionCommand::WithoutSession(command)).await? {
            SessionOutput::Output(sum) => Ok(sum),
            other => panic!("{other:?}"),
        }
    }

    pub(super) async fn sum(&self, node: u64, level: Consistency) -> Result<u64, ReadError> {
        self.node(node).read_with(level, |it| it.machine().machine().state.sum).await
    }

    pub(super) async fn expect_sum(&self, sum: u64) {
        self.sleep(3000).await;
        for node in self.servers().keys() {
            let error = self.status(*node).await.replication_error;
            assert_eq!(
                (self.sum(*node, Consistency::Linearizable).await, error),
                (Ok(sum), None),
                "node {node}"
            );
        }
    }

    /// Returns how often any node has called `apply`.
    pub(super) fn calls(&self) -> u64 {
        self.counts.calls.load(Relaxed)
    }

    /// Waits until each node has its first snapshot, so that it delays neither a command nor a rebuild.
    pub(super) async fn take_first_snapshots(&self) {
        self.write(self.leader().await, Command::Add(0)).await.unwrap();
        for node in self.servers().keys() {
            self.node(*node).snapshot().await.unwrap();
        }
        self.sleep(3000).await;
    }

    /// Submits commands, and returns after some milliseconds.
    pub(super) async fn submit(&self, node: u64, commands: &[Command], milliseconds: u64) {
        let writes =
            join(join_all(commands.iter().map(|it| self.write(node, *it))), self.sleep(milliseconds));
        timeout(&*self.runtime, Duration::from_millis(milliseconds), writes).await;
    }

    pub(super) fn panics(&self) -> u64 {
        self.counts.panics.load(Relaxed)
    }

    pub(super) fn poison_applied(&self) -> u64 {
        self.counts.poison_applied.load(Relaxed)
    }
}

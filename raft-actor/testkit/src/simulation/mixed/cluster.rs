//! A cluster with a service manager on each machine, and what the faults have done to its nodes.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    ops::Deref,
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;

use super::{
    clients::History,
    halts,
    ingredients::{FEATURES, Ingredient, REQUESTS, Recipe, STORE_FEATURES},
    journal::{InEffect, Journal},
    server::{Server, Start},
};
use crate::{
    simulation::{
        CONVERGES,
        engine::{Engine, Launch, Machine, Process},
        monitor::Monitor,
    },
    simulator::SimRuntime,
};
use raft_actor::{GroupId, NodeId, StartError, runtime::timeout, storage::StorageError};

/// An outage that takes longer is lasting.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The parts of an episode, in their order.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Phase {
    /// Faults begin, and the short ones end.
    Faults,
    /// The other faults persist.
    Lasting,
    /// Full disks have space again.
    Unattended,
    /// All faults have ended, and the operator repairs what is left.
    Attended,
}

pub(super) struct Cluster<'a> {
    pub(super) engine: Arc<Engine<Server>>,
    pub(super) recipe: Recipe,
    pub(super) journal: Arc<Journal>,
    pub(super) history: &'a History,
    pub(super) phase: Cell<Phase>,
    /// The members that each group should have.
    pub(super) layout: RefCell<BTreeMap<GroupId, BTreeSet<NodeId>>>,
    /// The members that the operator has tried to remove in this episode.
    pub(super) removed: RefCell<BTreeMap<GroupId, BTreeSet<NodeId>>>,
    /// The faults of this episode that can outlast their cause, with their nodes.
    pub(super) hit: RefCell<BTreeSet<(NodeId, Ingredient)>>,
    /// The nodes whose last start has failed.
    pub(super) start_errors: RefCell<BTreeMap<NodeId, String>>,
    /// The nodes that have exited with damage. A database can need an operator even with self-repair.
    pub(super) unrepaired: RefCell<BTreeSet<NodeId>>,
    /// The process of a replaced machine, while it runs. Clients still reach it.
    pub(super) twin: RefCell<Option<Server>>,
}

impl Deref for Cluster<'_> {
    type Target = Arc<Engine<Server>>;

    fn deref(&self) -> &Self::Target {
        &self.engine
    }
}

impl<'a> Cluster<'a> {
    pub(super) fn new(
        simulator: &SimRuntime,
        recipe: Recipe,
        monitor: &Arc<Monitor>,
        journal: &Arc<Journal>,
        history: &'a History,
    ) -> Cluster<'a> {
        let shared = (recipe.clone(), journal.clone());
        let launch: Launch<Server> = Box::new(move |engine, index| {
            let (recipe, journal) = shared.clone();
            Box::pin(Start { recipe, journal, engine, index }.run())
        });
        Cluster {
            engine: Engine::new(simulator, recipe.seed, monitor.clone(), recipe.setup.clone(), launch),
            recipe,
            journal: journal.clone(),
            history,
            phase: Cell::new(Phase::Attended),
            layout: RefCell::default(),
            removed: RefCell::default(),
            hit: RefCell::default(),
            start_errors: RefCell::default(),
            unrepaired: RefCell::default(),
            twin: RefCell::default(),
        }
    }

    /// Waits for the initial members, and starts the spare.
    pub(super) async fn form(&self) {
        self.expect(CONVERGES, "a new cluster", async || self.serves(&self.servers(), true).await).await;
        for (group, leader) in self.view().await.leaders() {
            self.layout.borrow_mut().insert(group, leader.membership.nodes().collect());
        }
        self.expect(CONVERGES, "a new cluster", async || self.is_healthy().await).await;
        self.machines().iter_mut().for_each(|machine| machine.joins = self.recipe.has(Ingredient::Join));
        if self.recipe.has(Ingredient::Spares) {
            let id = self.new_id();
            self.wipe(self.recipe.setup.nodes as usize, Some(id));
            self.layout.borrow_mut().entry(GroupId(0)).or_default().insert(id);
            self.expect(CONVERGES, "a new spare", async || self.is_healthy().await).await;
        }
        for feature in self.recipe.among(&[FEATURES, STORE_FEATURES, REQUESTS].concat()) {
            self.journal.record(feature, self.runtime.now(), None, String::new());
        }
    }

    /// Starts each node that does not run, unless a fault has reserved its machine. Never returns.
    pub(super) async fn supervise(&self) {
        let supervise = async |index| {
            loop {
                let Machine { id, node, may_fail, is_reserved, .. } = self.machine(index);
                match (id.filter(|_| !is_reserved), node) {
                    (Some(id), None) => self.start(id, index).await,
                    (Some(id), Some(node))
                        if may_fail && node.replicas().iter().any(|it| it.has_stopped()) =>
                    {
                        self.exited(id, index, false).await;
                    }
                    _ => {}
                }
                self.sleep(POLL_INTERVAL).await;
            }
        };
        let count = self.machines().len();
        join_all((0..count).map(supervise)).await;
    }

    async fn start(&self, id: NodeId, index: usize) {
        match self.boot(index).await {
            Some(Ok(())) => drop(self.start_errors.borrow_mut().remove(&id)),
            Some(Err(error)) => {
                self.start_errors.borrow_mut().insert(id, error.to_string());
                let is_temporary =
                    |it: &StorageError| it.is_no_space() || matches!(it, StorageError::Waiting(_));
                self.exited(id, index, matches!(&error, StartError::Storage(it) if is_temporary(it))).await;
            }
            None => {}
        }
    }

    async fn exited(&self, id: NodeId, index: usize, is_temporary: bool) {
        let must_heal = self.config.self_repair && !self.recipe.has(Ingredient::Databases);
        if !is_temporary && !must_heal && self.hit_by(&[Ingredient::BitFlip]).contains(&id) {
            self.unrepaired.borrow_mut().insert(id);
        }
        self.crash(index, 0);
        self.sleep(Duration::from_secs(1)).await;
    }

    /// Ends a process without a clean stop.
    pub(super) fn crash(&self, index: usize, torn: u64) {
        self.machine(index).id.into_iter().for_each(halts::note_loss);
        self.engine.crash(index, torn);
    }

    /// Replaces the disk of a node. The service manager starts it again.
    pub(super) fn empty_disk(&self, id: NodeId, index: usize) {
        self.crash(index, 0);
        self.monitor.disk_was_lost(id);
        self.start_errors.borrow_mut().remove(&id);
        self.unrepaired.borrow_mut().remove(&id);
        self.hit.borrow_mut().remove(&(id, Ingredient::BitFlip));
        self.wipe(index, Some(id));
        let needs_join = !self.config.self_repair || id.0 > self.recipe.setup.nodes;
        self.on_machine(index, |machine| machine.joins = needs_join || self.recipe.has(Ingredient::Join));
    }

    /// Returns the running nodes that have a state.
    pub(super) fn servers(&self) -> Vec<Server> {
        self.running().into_iter().filter(|it| !self.recipe.is_witness(it.id())).collect()
    }

    pub(super) fn hit_by(&self, faults: &[Ingredient]) -> BTreeSet<NodeId> {
        self.hit.borrow().iter().filter(|(_, fault)| faults.contains(fault)).map(|(id, _)| *id).collect()
    }

    /// Returns whether the cluster must work without these nodes. A spare counts, because it can get a vote
    /// at any time. A voter with priority 0 adds no fault tolerance.
    pub(super) fn tolerates(&self, mut failed: BTreeSet<NodeId>) -> bool {
        failed.extend(self.recipe.initial_members().filter(|id| self.recipe.priority(*id) == 0));
        2 * failed.len() < self.recipe.setup.nodes as usize
    }

    pub(super) fn begin(&self, fault: Ingredient, id: NodeId) -> InEffect<'_> {
        self.hit.borrow_mut().insert((id, fault));
        self.journal.begin(fault, &self.runtime, format!("node {id}"))
    }

    pub(super) async fn until(&self, phase: Phase) {
        while self.phase.get() < phase {
            self.sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until `check` passes, and fails the run if it does not.
    pub(super) async fn expect(
        &self,
        invariant: &'static str,
        situation: &str,
        check: impl AsyncFn() -> Result<(), String>,
    ) {
        let mut last = String::new();
        let attempts = async {
            while let Err(problem) = check().await {
                last = problem;
                self.sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(&*self.runtime, RECOVERY_TIMEOUT, Box::pin(attempts)).await.is_none() {
            let mut what = format!("{situation}: {last}{}", self.states().await);
            let errors = self.start_errors.take();
            what.extend(errors.iter().map(|(id, error)| format!("\n  node {id} does not start: {error}")));
            self.fail(invariant, what).await
        }
    }
}

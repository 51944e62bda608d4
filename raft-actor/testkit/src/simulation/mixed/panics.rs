//! Commands on which `apply` panics: in every build, on one node, or in one of two builds.
//!
//! A state machine in a shard comes from `Default`, so it learns its build from the runtime that calls it.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    panic::resume_unwind,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;

use super::{
    cluster::{Cluster, Phase},
    counters::KEYS,
    ingredients::Ingredient,
};
use crate::simulation::{Chance, engine::Process};
use raft_actor::{
    GroupId, LogIndex, NodeId, Unsupported,
    core::Effect,
    entry::Payload,
    runtime::{Affinity, BlockingWork, BoxFuture, Runtime, SharedRuntime, Timer, timeout},
    types::Time,
};

const SKIPS_UNSEEN: &str = "No node applies a command that the leader skips by itself";

const AUTOMATIC_SKIPS: &str = "commands skipped by the leader";
const MANUAL_SKIPS: &str = "commands skipped by the operator";
const FIXED_BUILDS: &str = "restarts with a fixed build";

/// The bugs, as bits.
const EVERY_BUILD: u8 = 1;
const ONE_NODE: u8 = 2;
const ONE_BUILD: u8 = 4;

/// Begins the padding of a command that can panic. Its bug and its number follow.
const MARK: &[u8] = b"poison";

/// The bug and the number of such a command.
type Poison = [u8; 2];

/// What has happened to the poison in the current run, on any node.
#[derive(Default)]
struct Fates {
    entries: BTreeMap<(GroupId, LogIndex), Poison>,
    applied: BTreeSet<Poison>,
    skipped: BTreeSet<Poison>,
    by_operator: BTreeSet<Poison>,
    /// While this is set, nodes start with only the bug of every build.
    is_fix_deployed: bool,
    count: u8,
}

thread_local! {
    static BUGS: Cell<u8> = const { Cell::new(0) };
    static FATES: RefCell<Fates> = RefCell::default();
}

pub(super) fn forget_earlier_runs() {
    FATES.take();
}

fn poison_in(bytes: &[u8]) -> Option<Poison> {
    bytes.windows(MARK.len() + 2).find_map(|window| window.strip_prefix(MARK)?.try_into().ok())
}

/// Called by `apply` after it has changed the state.
pub fn check(padding: &[u8]) {
    let Some(poison) = poison_in(padding) else { return };
    if BUGS.get() & poison[0] != 0 {
        // Unlike `panic!`, this prints nothing.
        resume_unwind(Box::new("poison"));
    }
    FATES.with_borrow_mut(|fates| fates.applied.insert(poison));
}

pub(super) fn was_applied(group: GroupId, index: LogIndex) -> bool {
    FATES.with_borrow(|fates| fates.entries.get(&(group, index)).is_some_and(|it| fates.applied.contains(it)))
}

pub(super) fn observe(group: GroupId, effect: &Effect) {
    FATES.with_borrow_mut(|fates| match effect {
        Effect::Apply(entries) => fates.entries.extend(entries.iter().filter_map(|entry| {
            let Payload::Command(command) = &entry.payload else { return None };
            Some(((group, entry.id.index), poison_in(command)?))
        })),
        Effect::SkipCommand { index, .. } => fates.skipped.extend(fates.entries.get(&(group, *index))),
        _ => {}
    });
}

/// The runtime of one start of a node.
struct Build(SharedRuntime, u8);

pub(super) fn with_build(runtime: SharedRuntime, node: NodeId) -> SharedRuntime {
    let own = if node == NodeId(1) { ONE_NODE } else { 0 } | (runtime.random() as u8 & ONE_BUILD);
    let bugs = EVERY_BUILD | if FATES.with_borrow(|it| it.is_fix_deployed) { 0 } else { own };
    Arc::new(Build(runtime, bugs))
}

impl Runtime for Build {
    fn spawn(&self, name: &'static str, place: Affinity, task: BoxFuture<'static, ()>) {
        self.0.spawn(name, place, task);
    }

    fn blocking(&self, name: &'static str, work: BlockingWork) -> BoxFuture<'static, ()> {
        let bugs = self.1;
        let work = move || {
            BUGS.set(bugs);
            work();
        };
        self.0.blocking(name, Box::new(work))
    }

    fn now(&self) -> Time {
        self.0.now()
    }

    fn unix_time(&self) -> Duration {
        self.0.unix_time()
    }

    fn timer(&self) -> Box<dyn Timer> {
        self.0.timer()
    }

    fn random(&self) -> u64 {
        self.0.random()
    }

    fn spawn_apart(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Result<(), Unsupported> {
        self.spawn(name, Affinity::Any, task);
        Err(Unsupported)
    }
}

impl Cluster<'_> {
    /// Submits poison while the faults of an episode begin. Never returns.
    pub(super) async fn send_poison(&self, mut chance: Chance) {
        loop {
            self.sleep(chance.millis(200, 3000)).await;
            let servers = self.servers();
            let server = servers.get(chance.below(servers.len() as u64) as usize);
            let Some(server) = server.filter(|_| self.phase.get() == Phase::Faults) else { continue };
            let bug = *chance.pick(&[EVERY_BUILD, ONE_NODE, ONE_BUILD]);
            let number = FATES.with_borrow_mut(|fates| {
                fates.is_fix_deployed &= !chance.once_in(3);
                fates.count += 1;
                fates.count
            });
            let (key, padding) =
                (chance.below(KEYS.into()) as u8, Bytes::from([MARK, &[bug, number]].concat()));
            let text = format!("number {number} with bug {bug}, on node {}", server.id());
            let _fault = self.journal.begin(Ingredient::Panics, &self.runtime, text);
            let copies = if bug == EVERY_BUILD { 1 + chance.below(3) } else { 1 };
            let writes = (0..copies).map(|_| self.write_padded(server, key, padding.clone()));
            futures_util::future::join_all(writes).await;
        }
    }

    /// Restarts the nodes cleanly, in a random order. Every second time, they get the fix.
    pub(super) async fn deploy_in_turn(&self, chance: &mut Chance) -> Option<()> {
        FATES.with_borrow_mut(|fates| fates.is_fix_deployed |= chance.once_in(2));
        let mut ids = Vec::from_iter(self.ids().into_keys());
        while !ids.is_empty() {
            let id = ids.remove(chance.below(ids.len() as u64) as usize);
            self.restart(id, chance.millis(0, 500)).await?;
            self.sleep(chance.millis(500, 1500)).await;
        }
        Some(())
    }

    /// Skips only a command that no build can apply, so that no acknowledged write is lost.
    pub(super) async fn resolve(
        &self,
        group: GroupId,
        index: LogIndex,
        halted: NodeId,
        leader: NodeId,
    ) -> Option<()> {
        let poison = FATES.with_borrow(|fates| fates.entries.get(&(group, index)).copied())?;
        if poison[0] != EVERY_BUILD {
            FATES.with_borrow_mut(|fates| fates.is_fix_deployed = true);
            return self.stop(halted, 0).map(|_| self.monitor.note(FIXED_BUILDS));
        }
        FATES.with_borrow_mut(|fates| fates.by_operator.insert(poison));
        let replicas = self.machine(*self.ids().get(&leader)?).node?.replicas();
        let replica = replicas.iter().find(|it| it.group() == group)?;
        let skipped = timeout(&*self.runtime, Duration::from_secs(2), replica.skip_command(index)).await?;
        skipped.ok().map(|_| self.monitor.note(MANUAL_SKIPS))
    }

    /// Restarts all nodes with the build that can apply every committed command.
    pub(super) fn deploy_fix(&self) {
        FATES.with_borrow_mut(|fates| fates.is_fix_deployed = true);
        self.ids().into_keys().for_each(|id| drop(self.stop(id, 0)));
    }

    pub(super) fn check_skips(&self) {
        let (automatic, seen) = FATES.with_borrow_mut(|fates| {
            (fates.skipped.difference(&fates.by_operator).count(), &fates.skipped & &fates.applied)
        });
        (0..automatic).for_each(|_| self.monitor.note(AUTOMATIC_SKIPS));
        if let Some([bug, number]) = seen.first() {
            self.monitor
                .fail(SKIPS_UNSEEN, format!("poison {number} with bug {bug} was applied and skipped"));
        }
    }
}

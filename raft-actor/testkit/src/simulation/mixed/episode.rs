//! One episode: from a healthy cluster through overlapping faults back to a healthy cluster.

use std::{cell::Cell, collections::BTreeSet, slice, time::Duration};

use futures_util::future::{join, join_all};

use super::{
    NO_HARM,
    cluster::{Cluster, Phase},
    during,
    faults::{DISABLING, SHORT},
    ingredients::{FAULTS, Ingredient, PLANNED_CHANGES, STORE_FAULTS},
};
use crate::simulation::{ANSWERS, CONVERGES, Chance, coverage, engine::Process};
use raft_actor::{GroupId, NodeId, runtime::timeout};

/// Faults begin during this time. It is longer than the five seconds after which a lost disk is repaired.
const FAULTS_TIME: Duration = Duration::from_secs(10);

/// Elections and requests that a short fault has caused end within this time.
pub(super) const SETTLING_TIME: Duration = Duration::from_secs(3);

impl Cluster<'_> {
    pub(super) async fn episode(&self, mut chance: Chance) {
        self.sleep(chance.millis(500, 3000)).await;
        // The operator may have demoted the witness in an earlier episode.
        let view = self.view().await;
        let learners = view.0.values().flat_map(|it| it.membership.learners()).collect();
        // The operator may also have ended a succession halfway, so that every node has data groups.
        let has_data = |id: &NodeId| view.0.keys().any(|(group, node)| group.0 > 0 && node == id);
        // A node that gets stuck for a second time may find no successor.
        let has_vacant_node = !self.ids().keys().all(has_data) && !view.unfit_nodes().iter().any(has_data);
        self.phase.set(Phase::Faults);
        let drawn = self.recipe.among(&[FAULTS, STORE_FAULTS, PLANNED_CHANGES].concat());
        let count = if drawn.is_empty() { 0 } else { 2 + chance.below(9) };
        let mut plan = Vec::from_iter((0..count).map(|_| (*chance.pick(&drawn), chance.number())));
        plan.extend(self.recipe.has(Ingredient::Overload).then(|| (Ingredient::Overload, chance.number())));
        let short_faults = Cell::new(plan.iter().filter(|(fault, _)| SHORT.contains(fault)).count());
        let cause = async |(fault, seed)| {
            let mut chance = Chance::stream(seed, "fault", 0);
            self.await_moment(&mut chance).await;
            if Box::pin(self.cause(fault, chance)).await.is_none() {
                self.monitor.note(coverage::SKIPPED);
            }
            short_faults.set(short_faults.get() - usize::from(SHORT.contains(&fault)));
        };
        let checks = async {
            self.sleep(FAULTS_TIME).await;
            let ended = async || (short_faults.get() == 0).then_some(()).ok_or("it does not end".to_owned());
            self.expect(ANSWERS, "a short fault", ended).await;
            self.sleep(SETTLING_TIME).await;
            self.phase.set(Phase::Lasting);
            self.check_housekeeping().await;
            self.check_intact_nodes().await;
            self.phase.set(Phase::Unattended);
            let serves = async || self.serves(&self.servers(), true).await;
            self.expect(NO_HARM, "with the data of a quorum intact", serves).await;
            self.hit.borrow_mut().retain(|(_, fault)| *fault != Ingredient::FullDisks);
            self.check_healing(&learners, has_vacant_node).await;
            self.check_intact_nodes().await;
            self.phase.set(Phase::Attended);
        };
        join(join_all(plan.into_iter().map(cause)), Box::pin(checks)).await;
        self.repair_the_rest().await;
        self.removed.take();
        self.hit
            .borrow_mut()
            .retain(|(id, fault)| *fault == Ingredient::BitFlip && !self.tolerates([*id].into()));
        self.machines().iter_mut().for_each(|machine| machine.may_fail = false);
    }

    /// Waits for a random time. A third of the faults begin earlier if a repair takes a step.
    async fn await_moment(&self, chance: &mut Chance) {
        if !chance.once_in(3) {
            return self.sleep(chance.between(Duration::ZERO, FAULTS_TIME * 2 / 3)).await;
        }
        let (before, interval) = (self.journal.count(Ingredient::RepairStep), chance.millis(20, 100));
        let step = async {
            while self.journal.count(Ingredient::RepairStep) == before {
                self.sleep(interval).await;
            }
        };
        timeout(&*self.runtime, chance.between(FAULTS_TIME * 2 / 3, FAULTS_TIME), step).await;
    }

    /// Requests the work for which a leader takes a turn. Reads that have worked must continue, even without
    /// a quorum that can write. No transfer may select a replica that is known to differ.
    async fn check_housekeeping(&self) {
        let had_reads = self.serves(&self.servers(), false).await.is_ok();
        let earlier = self.view().await;
        self.sleep(SETTLING_TIME).await;
        let had_reads = had_reads && self.serves(&self.servers(), false).await.is_ok();
        self.journal.transfers().clear();
        let before = self.view().await;
        during(self.back_up_leaders(), self.sleep(SETTLING_TIME)).await;
        let after = self.view().await;
        for (group, from, to) in std::mem::take(&mut *self.journal.transfers()) {
            if [&earlier, &before, &after].iter().all(|view| view.differ(group, [from, to])) {
                let what =
                    format!("node {from} lets node {to} lead group {group}, although their states differ");
                self.monitor.fail(NO_HARM, what);
            }
        }
        if had_reads {
            let reads = async || self.serves(&self.servers(), false).await;
            self.expect(NO_HARM, "without a new fault since the last read", reads).await;
        }
    }

    /// If the faults have hit a minority, every other node must serve reads and writes.
    async fn check_intact_nodes(&self) {
        let failed = &self.hit_by(&DISABLING) | &self.hit_by(&[Ingredient::FullDisks]);
        if self.tolerates(failed.clone()) {
            self.expect_service("with faults on a minority", |id| !failed.contains(&id)).await;
        }
    }

    async fn expect_service(&self, situation: &str, is_expected: impl Fn(NodeId) -> bool) {
        for (id, index) in self.ids() {
            let serves = async || {
                let server = self.machine(index).node.ok_or(format!("node {id} does not run"))?;
                self.serves(slice::from_ref(&server), true).await
            };
            if is_expected(id) && !self.recipe.is_witness(id) {
                self.expect(NO_HARM, situation, serves).await;
            }
        }
    }

    /// Checks the promises of self-repair: nodes get their roles back, and a spare replaces one that can't.
    async fn check_healing(&self, learners_before: &BTreeSet<NodeId>, had_vacant_node: bool) {
        use Ingredient::{DeadMachine, LostDisk, Operator, SmallDisk};
        let mut lost = self.hit_by(&[DeadMachine, SmallDisk, Operator]);
        if !self.config.self_repair {
            lost.extend(self.hit_by(&[LostDisk]));
        }
        let lost = || &lost | &*self.unrepaired.borrow();
        let healed = async || self.have_roles(self.ids().into_keys().filter(|id| !lost().contains(id))).await;
        self.expect(CONVERGES, "without an operator", healed).await;
        if !self.hit_by(&[Ingredient::Twin]).is_empty() {
            // The replaced machine continues now, and needs time to reconnect.
            self.sleep(SETTLING_TIME).await;
        }
        let lost = lost();
        self.expect_service("after the node has healed", |id| !lost.contains(&id)).await;
        // Neither a witness nor a learner with priority 0 is exchanged for a spare.
        let is_special =
            |id: &NodeId| self.recipe.is_witness(*id) && (lost.contains(id) || learners_before.contains(id));
        let is_replaceable = lost.len() <= 1 && !self.ids().keys().any(is_special);
        if self.has_spares(GroupId(0)) && is_replaceable && !self.recipe.has(Ingredient::PriorityZero) {
            self.expect(CONVERGES, "with a spare", async || self.has_voters(GroupId(0)).await).await;
            // The operator may have taken a vote that no successor would get.
            if had_vacant_node && self.hit_by(&[Operator]).is_empty() {
                self.expect(CONVERGES, "with a successor", async || self.have_voters().await).await;
            }
        }
    }

    /// Takes a backup on each node that leads a group, as scheduled backups do.
    pub(super) async fn back_up_leaders(&self) -> Option<()> {
        let leaders = BTreeSet::from_iter(self.view().await.leaders().values().map(|it| it.id));
        let servers = self.servers().into_iter().filter(|it| leaders.contains(&it.id()));
        let backups = servers.map(async |server| {
            let _backup = self.begin(Ingredient::Backup, server.id());
            server.backup().await.map(|_| self.monitor.note(coverage::BACKUPS))
        });
        join_all(backups).await.pop().map(drop)
    }
}

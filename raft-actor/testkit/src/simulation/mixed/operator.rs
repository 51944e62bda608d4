//! The operator, who works during the faults, and finally does what the manual leaves to an operator.

use std::time::Duration;

use super::{
    cluster::{Cluster, Phase},
    ingredients::Ingredient,
    server::{DATA_GROUPS, SHARDS},
};
use crate::{
    network::Network,
    simulation::{CONVERGES, Chance, FaultKind, engine::Process},
};
use raft_actor::{GroupId, MembershipChange, NodeId, ShardId, Status, runtime::timeout, shards::MapChange};

const DISKS_EMPTIED: &str = "damaged disks emptied by hand";
const REPLICAS_RESTORED: &str = "replicas restored after a succession";

impl Cluster<'_> {
    /// Runs one command, without regard to the repairs in progress.
    pub(super) async fn interfere(&self, chance: &mut Chance) -> Option<()> {
        if self.recipe.has(Ingredient::Shards) && chance.once_in(2) {
            let shard = ShardId(chance.below(SHARDS.into()) as u32);
            let to = GroupId(1 + chance.below(DATA_GROUPS.into()) as u32);
            let server = self.pick_running(chance.number())?;
            let _work =
                self.journal.begin(Ingredient::Operator, &self.runtime, format!("moves shard {shard}"));
            return server.change_map(MapChange::Move { shard, to }).await;
        }
        if chance.once_in(2) {
            return self
                .in_engine(Ingredient::Operator, &[FaultKind::Transfer, FaultKind::Snapshot], chance)
                .await;
        }
        let id = self.victim(chance)?;
        let _work = self.begin(Ingredient::Operator, id);
        if chance.once_in(2) {
            let group = *chance.pick(&self.groups_of(id));
            self.change(group, MembershipChange::new().demote(id)).await;
        }
        for _ in 0..3 {
            self.sleep(chance.millis(0, 1000)).await;
            self.restore_roles(id).await;
        }
        Some(())
    }

    pub(super) async fn change(&self, group: GroupId, change: MembershipChange) -> Option<()> {
        let leader = self.view().await.leaders().get(&group)?.id;
        let replicas = self.machine(self.ids()[&leader]).node?.replicas();
        let replica = replicas.iter().find(|it| it.group() == group)?;
        timeout(&*self.runtime, Duration::from_secs(2), replica.change_membership(change))
            .await?
            .ok()
            .map(drop)
    }

    /// Takes the next step of a manual replacement in each group of a node.
    async fn restore_roles(&self, id: NodeId) {
        for group in self.groups_of(id) {
            let view = self.view().await;
            let Some(leader) = view.leaders().remove(&group) else { continue };
            self.notice_vacancies(group, leader);
            if let Some(step) = self.next_step(id, leader, view.0.get(&(group, id))) {
                if step == MembershipChange::new().remove(id) {
                    self.removed.borrow_mut().entry(group).or_default().insert(id);
                }
                if self.change(group, step).await.is_some() && !leader.membership.contains(id) {
                    // The node has filled its own vacancy, which must not explain a later one.
                    self.removed.borrow_mut().entry(group).or_default().remove(&id);
                }
            }
        }
    }

    /// A node that the operator has removed can return as the successor of another one. The group then still
    /// lacks a replica, so the operator adds the other node, as `raftctl shard spread` would.
    fn notice_vacancies(&self, group: GroupId, leader: &Status) {
        let has_successors = group.0 > 0 && self.has_spares(GroupId(0));
        let missing = &self.layout.borrow()[&group] - &leader.membership.nodes().collect();
        // A group that lacks more replicas has lost one by itself, and the run must fail.
        let is_explained = self.removed.borrow().get(&group).is_some_and(|it| missing.len() <= it.len());
        if has_successors && is_explained && self.phase.get() == Phase::Attended {
            for id in missing {
                if self.hit.borrow_mut().insert((id, Ingredient::Operator)) {
                    self.monitor.note(REPLICAS_RESTORED);
                }
            }
        }
    }

    fn next_step(&self, id: NodeId, leader: &Status, own: Option<&Status>) -> Option<MembershipChange> {
        let (members, change) = (&leader.membership, MembershipChange::new());
        let address = Network::address(self.host_of(id));
        if !members.contains(id) {
            return Some(match self.recipe.is_witness(id) {
                true => change.add_witness(id, address),
                false => change.add_learner(id, address),
            });
        }
        if ![0, own?.incarnation].contains(&members.incarnation(id)) {
            return Some(change.remove(id));
        }
        if !members.is_witness(id) && members.priority(id) != self.recipe.priority(id) {
            return Some(change.set_priority(id, self.recipe.priority(id)));
        }
        let lacks_voters = members.voters().len() < self.recipe.setup.nodes as usize;
        (lacks_voters && !members.is_voter(id)).then(|| change.promote(id))
    }

    /// Makes the cluster healthy, and restarts each damaged node that the cluster can do without.
    pub(super) async fn repair_the_rest(&self) {
        self.attend().await;
        for id in self.hit_by(&[Ingredient::BitFlip]) {
            if !self.tolerates([id].into()) {
                continue;
            }
            let index = self.ids()[&id];
            let work = self.begin(Ingredient::Operator, id);
            self.crash(index, 0);
            self.on_machine(index, |machine| machine.may_fail = true);
            // Only the start of a node with self-repair and no database reads all files.
            if !self.config.self_repair || self.recipe.has(Ingredient::Databases) {
                self.machine(index).disk.repair();
            }
            drop(work);
            self.attend().await;
        }
    }

    /// Returns whether the manual says to empty the data directory of a node.
    async fn needs_empty_disk(&self, id: NodeId) -> bool {
        let is_unrecorded = |error: &String| error.contains("has not recorded this disk");
        let was_removed = self.hit_by(&[Ingredient::Operator]).contains(&id)
            && self.start_errors.borrow().get(&id).is_some_and(is_unrecorded);
        let is_damaged = was_removed || self.unrepaired.borrow().contains(&id);
        is_damaged || (!self.config.self_repair && self.view().await.rejects_all_leaders(id))
    }

    async fn attend(&self) {
        let attempt = async || {
            for (id, index) in self.ids() {
                if self.needs_empty_disk(id).await {
                    self.monitor.note(DISKS_EMPTIED);
                    self.empty_disk(id, index);
                }
                if !self.config.self_repair || self.hit_by(&[Ingredient::Operator]).contains(&id) {
                    self.restore_roles(id).await;
                }
            }
            self.is_healthy().await
        };
        self.expect(CONVERGES, "with an operator", attempt).await;
    }
}

//! Causes the faults. Each function returns when its fault has ended, or `None` if it is impossible.
//!
//! One rule limits them: faults that destroy or withhold data for good hit only a minority. So an outage
//! that outlasts the other faults is the work of automation.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::future::join_all;

use super::{
    cluster::{Cluster, POLL_INTERVAL, Phase},
    counters::{KEYS, Query},
    ingredients::Ingredient::{
        self, Backup, BadNetwork, BitFlip, CleanStop, Crash, DamageAtStart, DeadMachine, Delay, Divergence,
        FullDisks, LostDisk, MissingVolume, Operator, Overload, Retirement, SmallDisk, StoreDamage, Twin,
    },
    server::Server,
};
use crate::simulation::{
    Chance, DiskFault, FaultKind, coverage,
    engine::{Machine, Reserved},
    faults::{Fault, describe},
};
use raft_actor::{Consistency, NodeId};

const TWINS: &str = "replaced machines that continued";

/// These faults end before the checks begin.
pub(super) const SHORT: [Ingredient; 8] =
    [CleanStop, Crash, BadNetwork, Delay, Operator, Backup, MissingVolume, Overload];

/// After these faults, a node may lack its data or its vote.
pub(super) const DISABLING: [Ingredient; 8] =
    [LostDisk, SmallDisk, DeadMachine, Twin, DamageAtStart, Operator, MissingVolume, StoreDamage];

impl Cluster<'_> {
    pub(super) async fn cause(&self, fault: Ingredient, mut chance: Chance) -> Option<()> {
        use FaultKind::{
            Clock, PartialPartition, Partition, Pause, SlowDisk, StalledDisk, TornLinks, UnreliableNetwork,
        };
        let (down, chance) = (chance.millis(0, 4000), &mut chance);
        match fault {
            Crash => self.on_some(chance, async |id, torn| self.cut_power(id, torn, down).await).await,
            BadNetwork => {
                let kinds = [Partition, PartialPartition, UnreliableNetwork, TornLinks];
                self.in_engine(fault, &kinds, chance).await
            }
            Delay => self.in_engine(fault, &[Pause, SlowDisk, StalledDisk, Clock], chance).await,
            Operator => self.interfere(chance).await,
            Overload => self.overload(chance).await,
            Backup => self.back_up_leaders().await,
            MissingVolume => self.on_some(chance, async |id, _| self.hide_snapshots(id, down).await).await,
            LostDisk => self.lose_disk(self.victim(chance)?).await,
            SmallDisk => self.shrink_disk(self.victim(chance)?).await,
            DeadMachine => self.kill(self.victim(chance)?, chance.once_in(2)).await,
            Twin => self.replace_frozen(self.victim(chance)?).await,
            FullDisks => self.on_some(chance, async |id, space| self.fill_disk(id, space).await).await,
            BitFlip => self.on_some(chance, async |id, bit| self.damage_running(id, bit).await).await,
            DamageAtStart => self.damage_and_restart(self.victim(chance)?, chance.number()).await,
            StoreDamage => self.damage_store(self.victim(chance)?, chance).await,
            CleanStop if self.recipe.has(Ingredient::Panics) && chance.once_in(2) => {
                self.deploy_in_turn(chance).await
            }
            CleanStop => self.on_some(chance, async |id, _| self.restart(id, down).await).await,
            Retirement => self.retire(self.victim(chance)?, chance.once_in(2)).await,
            Divergence => self.diverge(chance.number()).await,
            _ => unreachable!("{fault:?} is no fault"),
        }
    }

    pub(super) async fn in_engine(
        &self,
        name: Ingredient,
        kinds: &[FaultKind],
        chance: &mut Chance,
    ) -> Option<()> {
        let (fault, began) = (Fault::draw(*chance.pick(kinds), chance), self.runtime.now());
        self.inject(fault.clone()).await?;
        let text = describe(&fault, &self.monitor.selections());
        self.journal.record(name, began, Some(self.runtime.now()), text);
        Some(())
    }

    /// Lets one cause hit one node, several or all.
    async fn on_some(&self, chance: &mut Chance, hit: impl AsyncFn(NodeId, u64) -> Option<()>) -> Option<()> {
        let mut ids = Vec::from_iter(self.ids().into_keys());
        let count = *chance.pick(&[1, ids.len() / 2 + 1, ids.len()]);
        while ids.len() > count {
            ids.remove(chance.below(ids.len() as u64) as usize);
        }
        join_all(ids.into_iter().map(|id| hit(id, chance.number()))).await.into_iter().flatten().next()
    }

    fn can_disable(&self, id: NodeId) -> bool {
        self.tolerates(self.hit_by(&DISABLING).into_iter().chain([id]).collect())
    }

    /// Selects a node that the cluster can do without. It may be under repair.
    pub(super) fn victim(&self, chance: &mut Chance) -> Option<NodeId> {
        let ids = Vec::from_iter(self.ids().into_keys().filter(|id| self.can_disable(*id)));
        ids.get(chance.below(ids.len() as u64) as usize).copied()
    }

    fn reserve_node(&self, id: NodeId) -> Option<Reserved<Server>> {
        self.reserve_at(self.ids()[&id])
    }

    /// Cuts the power. With a flipped bit, the node thereby loses the only intact copy of its data.
    pub(super) fn stop(&self, id: NodeId, torn: u64) -> Option<Reserved<Server>> {
        let reserved = self.prepare_stop(id)?;
        self.crash(reserved.index, torn);
        Some(reserved)
    }

    pub(super) fn prepare_stop(&self, id: NodeId) -> Option<Reserved<Server>> {
        let reserved = self.reserve_node(id)?;
        if self.hit_by(&[BitFlip]).contains(&id) {
            self.can_disable(id).then(|| self.begin(DamageAtStart, id))?;
            self.on_machine(reserved.index, |machine| machine.may_fail = true);
        }
        Some(reserved)
    }

    /// Returns false if the node needs the operator.
    async fn heals(&self, id: NodeId) -> bool {
        while self.phase.get() < Phase::Attended {
            if self.have_roles([id]).await.is_ok() {
                return true;
            }
            self.sleep(POLL_INTERVAL).await;
        }
        false
    }

    async fn cut_power(&self, id: NodeId, torn: u64, down: Duration) -> Option<()> {
        let _fault = (self.stop(id, torn)?, self.begin(Crash, id));
        self.sleep(down).await;
        Some(())
    }

    async fn hide_snapshots(&self, id: NodeId, lasts: Duration) -> Option<()> {
        (!self.hit_by(&[MissingVolume]).contains(&id)).then_some(())?;
        let index = self.stop(id, 0)?.index;
        let disk = self.machine(index).disk;
        disk.mount_snapshots(false).then_some(())?;
        let _fault = self.begin(MissingVolume, id);
        self.monitor.files_were_damaged(id);
        // A sharded node starts its data groups while it runs.
        self.on_machine(index, |machine| machine.may_fail |= self.recipe.has(Ingredient::Shards));
        self.sleep(lasts + POLL_INTERVAL).await;
        // A fault that keeps the machine for good has stopped or frozen the node.
        let is_gone = || self.hit_by(&[DeadMachine]).contains(&id) || self.ids()[&id] != index;
        while !is_gone() && self.reserve_at(index).map(|_| self.crash(index, 0)).is_none() {
            self.sleep(POLL_INTERVAL).await;
        }
        disk.mount_snapshots(true);
        Some(())
    }

    async fn lose_disk(&self, id: NodeId) -> Option<()> {
        self.empty_disk(id, self.reserve_node(id)?.index);
        let _fault = self.begin(LostDisk, id);
        if self.heals(id).await {
            self.monitor.note(coverage::DISKS_HEALED);
        }
        Some(())
    }

    async fn shrink_disk(&self, id: NodeId) -> Option<()> {
        let index = self.reserve_node(id)?.index;
        self.empty_disk(id, index);
        let (disk, _fault) = (self.machine(index).disk, self.begin(SmallDisk, id));
        // The disk has space for the files of an empty node.
        self.sleep(Duration::from_secs(1)).await;
        disk.inject(DiskFault::NoSpace, 0);
        self.until(Phase::Attended).await;
        disk.end_faults();
        Some(())
    }

    async fn kill(&self, id: NodeId, keeps_disk: bool) -> Option<()> {
        let (reserved, _fault) = (self.stop(id, 1)?, self.begin(DeadMachine, id));
        self.until(Phase::Attended).await;
        if !keeps_disk {
            self.empty_disk(id, reserved.index);
        }
        Some(())
    }

    async fn replace_frozen(&self, id: NodeId) -> Option<()> {
        let is_recorded = async || self.view().await.is_recorded(id);
        let has_data = is_recorded().await;
        self.can_disable(id).then_some(())?;
        let free = self.machines().iter().position(|it| it.id.is_none() && !it.is_reserved)?;
        let (old, new, host) = (self.reserve_node(id)?, self.reserve_at(free)?, self.host_of(id));
        let Machine { node, sim_node, is_superseded, .. } = self.machine(old.index);
        let twin = node?;
        self.begin(Twin, id);
        self.network.freeze(host);
        sim_node.pause();
        is_superseded.store(true, Ordering::Relaxed);
        self.on_machine(old.index, |it| {
            (it.id, it.host, it.node, it.may_fail) = (None, Some(host), None, true)
        });
        let new_host = self.new_id();
        self.network.host(new_host, id);
        self.on_machine(free, |it| (it.host, it.is_superseded) = (Some(new_host), Arc::default()));
        self.empty_disk(id, free);
        drop(new);
        if self.heals(id).await {
            self.network.thaw(host);
            sim_node.resume();
            self.monitor.note(TWINS);
            self.twin.replace(Some(twin));
            let _fault = self.journal.begin(Twin, &self.runtime, format!("the old node {id} continues"));
            // An empty process may take the id of a successor that is empty or silent.
            while self.phase.get() < Phase::Attended && (has_data || is_recorded().await) {
                self.sleep(POLL_INTERVAL).await;
            }
            self.twin.take();
        }
        self.crash(old.index, 0);
        Some(())
    }

    async fn fill_disk(&self, id: NodeId, space: u64) -> Option<()> {
        let disk = self.machine(self.ids()[&id]).disk;
        let is_new = !self.hit_by(&[SmallDisk]).contains(&id);
        (is_new && disk.inject(DiskFault::NoSpace, space % 2 * space)).then_some(())?;
        let _fault = self.begin(FullDisks, id);
        self.until(Phase::Unattended).await;
        disk.end_faults();
        Some(())
    }

    /// Flips a bit in data that the running node has applied. Damage to the last write would look like a
    /// torn write.
    async fn flip_bit(&self, id: NodeId, bit: u64) -> Option<()> {
        let reserved = self.reserve_node(id)?;
        let flip = self.machine(reserved.index).disk.select_bit(bit)?;
        let before = self.view().await;
        self.sleep(Duration::from_secs(1)).await;
        let (after, mut has_written) = (self.view().await, false);
        for key in self.groups_of(id).into_iter().map(|group| (group, id)) {
            let (last, now) = (before.0.get(&key)?.last_log_id.index, after.0.get(&key)?);
            (now.applied_index >= last).then_some(())?;
            has_written |= now.flushed_index > last;
        }
        // The return of a volume needs a restart.
        (has_written && !self.hit_by(&[MissingVolume]).contains(&id) && flip())
            .then(|| self.monitor.files_were_damaged(id))
    }

    async fn damage_running(&self, id: NodeId, bit: u64) -> Option<()> {
        self.flip_bit(id, bit).await?;
        let _fault = self.begin(BitFlip, id);
        self.until(Phase::Lasting).await;
        Some(())
    }

    async fn damage_and_restart(&self, id: NodeId, bit: u64) -> Option<()> {
        self.flip_bit(id, bit).await?;
        self.begin(BitFlip, id);
        self.stop(id, 0)?;
        let _fault = self.begin(DamageAtStart, id);
        self.heals(id).await;
        Some(())
    }

    async fn damage_store(&self, id: NodeId, chance: &mut Chance) -> Option<()> {
        (!self.recipe.is_witness(id)).then_some(())?;
        self.machine(self.ids()[&id]).disk.damage_database(chance.number());
        let _fault = self.begin(StoreDamage, id);
        if chance.once_in(3) {
            self.stop(id, chance.number());
        }
        self.until(Phase::Attended).await;
        Some(())
    }

    async fn diverge(&self, random: u64) -> Option<()> {
        let query = |deviation| Query { key: (random >> 32) as u8 % KEYS, deviation: Some(deviation) };
        let server = self.pick_running(random)?;
        server.read(Consistency::Local, query(random)).await?;
        let _fault = self.begin(Divergence, server.main.id());
        self.until(Phase::Attended).await;
        join_all(self.servers().iter().map(|it| it.read(Consistency::Local, query(0)))).await;
        Some(())
    }
}

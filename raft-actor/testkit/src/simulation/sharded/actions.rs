//! Carries out the planned faults in a sharded cluster.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;

use super::{
    cluster::{ATTEMPT_TIMEOUT, Cluster, Reserved},
    machine::Machine,
    releases::ShardedWorkload,
};
use crate::{
    simulation::{
        Disk, DiskFault, PlannedFault, coverage,
        faults::{Fault, Target, crashed_together},
        storage::fill,
    },
    simulator::WORK_TIME,
};
use raft_actor::{
    GroupId, NodeId,
    runtime::{Runtime, timeout},
};

impl<W: ShardedWorkload> Cluster<'_, W> {
    /// Carries out each fault at its time, and returns when all have ended.
    pub(super) async fn cause_faults(&self, plan: &[PlannedFault]) {
        let carry_out = async |planned: &PlannedFault| {
            self.sleep(planned.at.saturating_sub(Duration::from_nanos(self.runtime.now().0))).await;
            let done: Option<()> = self.inject(planned.fault.clone()).await;
            self.world.monitor.note(done.map_or(coverage::SKIPPED, |()| planned.kind.name()));
        };
        join_all(plan.iter().map(|planned| Box::pin(carry_out(planned)))).await;
        self.network.heal();
        self.network_faults().reset();
    }

    /// Returns `None` if the fault is impossible at the moment.
    pub(super) async fn inject(&self, fault: Fault) -> Option<()> {
        match fault {
            Fault::Crash { .. } | Fault::CrashMany { .. } | Fault::Restart { .. } => {
                self.interrupt(fault).await
            }
            Fault::Pause { .. }
            | Fault::Clock { .. }
            | Fault::SlowDisk { .. }
            | Fault::StalledDisk { .. }
            | Fault::SlowMachine { .. } => self.slow_down(fault).await,
            Fault::BrokenDisk { target, kind, chance, lasts } => {
                self.break_disk(target, kind, chance, lasts).await
            }
            Fault::FullDisks { chance, lasts } => {
                let disks: Vec<Arc<dyn Disk>> =
                    self.machines.all().iter().flat_map(|it| it.disks.all()).collect();
                fill(disks, chance, lasts, &self.runtime, self.world.monitor).await
            }
            Fault::Partition { .. }
            | Fault::Cut { .. }
            | Fault::UnreliableNetwork { .. }
            | Fault::TornLinks { .. }
            | Fault::SlowLink { .. } => {
                let pick = |target: Target| self.select(target).map(|machine| machine.id);
                self.network_faults().inject(fault, self.machines.ids(), pick).await
            }
            Fault::Transfer { target, to } => {
                let to: Option<NodeId> = to.and_then(|to| self.select(to)).map(|machine| machine.id);
                let (machine, group): (Arc<Machine<W>>, GroupId) = self.select_replica(target)?;
                let transfer =
                    machine.call_replica(group, |it| async move { it.transfer_leadership(to).await });
                self.answered("a leadership transfer", transfer).await.map(drop)
            }
            Fault::Snapshot { target } => {
                let (machine, group): (Arc<Machine<W>>, GroupId) = self.select_replica(target)?;
                let snapshot = machine.call_replica(group, |it| async move { it.snapshot().await });
                self.within(ATTEMPT_TIMEOUT, snapshot).await.map(drop)
            }
            Fault::Upgrade { target, down, back_for } => self.change_release(target, down, back_for).await,
            Fault::LostDisk { target, same_id } => self.lose_disk(target, same_id).await,
            Fault::Join => self.add_node().await,
            Fault::Leave { target } => self.remove_node(target).await,
            Fault::Exchange { target } => self.exchange_node(target).await,
            Fault::Demote { target, lasts } => self.demote(target, lasts).await,
            Fault::BitFlip { .. }
            | Fault::LostDatabase { .. }
            | Fault::OldCopy { .. }
            | Fault::Misbehaviour { .. }
            | Fault::StartElection { .. }
            | Fault::Priority { .. } => None,
        }
    }

    pub(super) fn select_replica(&self, target: Target) -> Option<(Arc<Machine<W>>, GroupId)> {
        let machine: Arc<Machine<W>> = self.select(target)?;
        let groups: Vec<GroupId> = machine.replicas().into_keys().collect();
        let group: GroupId = *groups.get((target >> 32) as usize % groups.len().max(1))?;
        Some((machine, group))
    }

    /// Stops processes, and starts them again.
    async fn interrupt(&self, fault: Fault) -> Option<()> {
        match fault {
            Fault::Crash { target, torn, down, again_after } => {
                let Reserved { machine, .. } = &self.reserve(target)?;
                self.crash(machine, torn);
                self.sleep(down).await;
                if let Some(after) = again_after {
                    timeout(&*self.runtime, after, self.boot(machine)).await;
                    self.crash(machine, torn.rotate_left(17));
                }
                self.boot(machine).await;
            }
            Fault::CrashMany { count, torn, down } => {
                let count: u64 = count.min(self.machines.ids().len() as u64);
                let all: Vec<Reserved<W>> =
                    crashed_together(count, torn).filter_map(|it| self.reserve(it)).collect();
                all.first()?;
                all.iter().for_each(|reserved| self.crash(&reserved.machine, torn));
                self.sleep(down).await;
                join_all(all.iter().map(|reserved| self.boot(&reserved.machine))).await;
            }
            Fault::Restart { target, down } => self.restart(&self.reserve(target)?.machine, down).await,
            _ => return None,
        }
        Some(())
    }

    pub(super) async fn restart(&self, machine: &Arc<Machine<W>>, down: Duration) {
        self.shut_down(machine).await;
        self.sleep(down).await;
        self.boot(machine).await;
    }

    /// Changes the speed of a machine or of one of its parts for a while.
    async fn slow_down(&self, fault: Fault) -> Option<()> {
        match fault {
            Fault::Pause { target, lasts } => {
                let Reserved { machine, .. } = &self.reserve(target)?;
                self.network.freeze(machine.id);
                machine.tasks.pause();
                self.sleep(lasts).await;
                machine.tasks.resume();
                self.network.thaw(machine.id);
            }
            Fault::Clock { target, rate_percent, jump, lasts } => {
                let Reserved { machine, .. } = &self.reserve(target)?;
                // Leases allow only a limited drift.
                let drift: u64 = self.settings.config.clock_drift_percent_max / 2;
                match self.settings.config.lease_reads {
                    true => {
                        machine.tasks.set_clock(rate_percent.clamp(100 - drift, 100 + drift), Duration::ZERO)
                    }
                    false => machine.tasks.set_clock(rate_percent, jump),
                }
                self.sleep(lasts).await;
                machine.tasks.set_clock(100, Duration::ZERO);
            }
            Fault::SlowDisk { target, by, lasts } => {
                let machine: Arc<Machine<W>> = self.select(target)?;
                machine.disks.speed.slow(by);
                self.sleep(lasts).await;
                machine.disks.speed.slow(Duration::ZERO);
            }
            Fault::StalledDisk { target, lasts } => {
                let Reserved { machine, .. } = &self.reserve(target)?;
                machine.disks.speed.stall(machine.tasks.now().after(lasts));
                self.sleep(lasts).await;
            }
            Fault::SlowMachine { target, by, lasts } => {
                let machine: Arc<Machine<W>> = self.select(target)?;
                machine.tasks.set_work_time(Duration::ZERO..=by);
                self.sleep(lasts).await;
                machine.tasks.set_work_time(WORK_TIME);
            }
            _ => return None,
        }
        Some(())
    }

    /// Breaks the disk of one group, or those of all groups.
    async fn break_disk(&self, target: Target, kind: DiskFault, chance: u64, lasts: Duration) -> Option<()> {
        let Reserved { machine, .. } = &self.reserve(target)?;
        let mut disks: Vec<Arc<dyn Disk>> = machine.disks.all();
        if let Some(one) = disks.get(chance as usize % (disks.len() + 1)) {
            disks = vec![one.clone()];
        }
        machine.state().may_fail = true;
        let broken: usize = disks.iter().filter(|disk| disk.inject(kind, chance)).count();
        self.sleep(lasts.min(Duration::from_secs(5))).await;
        disks.iter().for_each(|disk| disk.end_faults());
        self.crash(machine, chance);
        machine.state().may_fail = false;
        self.boot(machine).await;
        (broken > 0).then_some(())
    }
}

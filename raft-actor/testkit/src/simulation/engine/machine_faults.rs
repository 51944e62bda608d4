//! Carries out the faults of machines, disks and processes.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use super::{Engine, Machine, Process, Reserved};
use crate::{
    simulation::{
        DiskFault, coverage,
        faults::{Fault, Target, crashed_together},
    },
    simulator::WORK_TIME,
};
use raft_actor::runtime::{Runtime, timeout};

impl<P: Process> Engine<P> {
    /// Carries out a fault and ends it. Returns `None` if the fault is impossible at the moment, or needs an
    /// operator.
    pub(in crate::simulation) async fn inject(self: &Arc<Self>, fault: Fault) -> Option<()> {
        match fault {
            Fault::Crash { target, torn, down, again_after } => {
                self.crash_one(target, torn, down, again_after).await
            }
            Fault::CrashMany { count, torn, down } => self.crash_many(count, torn, down).await,
            Fault::Restart { target, down } => {
                let reserved = self.reserve(target)?;
                self.restart_with(reserved.index, down, self.machine(reserved.index).is_upgraded).await;
                Some(())
            }
            Fault::Upgrade { target, down, back_for } => self.change_release(target, down, back_for).await,
            Fault::Pause { target, lasts } => self.pause(target, lasts).await,
            Fault::Clock { target, rate_percent, jump, lasts } => {
                self.change_clock(target, rate_percent, jump, lasts).await
            }
            Fault::SlowDisk { target, by, lasts } => {
                let speed = self.machine(self.reserve(target)?.index).speed;
                self.slow_down(lasts, || speed.slow(by), || speed.slow(Duration::ZERO)).await
            }
            Fault::StalledDisk { target, lasts } => {
                let reserved = self.reserve(target)?;
                let Machine { speed, sim_node, .. } = self.machine(reserved.index);
                self.slow_down(lasts, || speed.stall(sim_node.now().after(lasts)), || ()).await
            }
            Fault::SlowMachine { target, by, lasts } => {
                let node = self.machine(self.reserve(target)?.index).sim_node;
                let begin = || node.set_work_time(Duration::ZERO..=by);
                self.slow_down(lasts, begin, || node.set_work_time(WORK_TIME)).await
            }
            Fault::BrokenDisk { target, kind, chance, lasts } => {
                self.break_disk(target, kind, chance, lasts).await
            }
            Fault::FullDisks { chance, lasts } => self.fill_disks(chance, lasts).await,
            Fault::Transfer { target, to } => {
                let node = self.pick_replica(target)?;
                let to = to.and_then(|to| self.pick_id(to));
                let what = format!("a leadership transfer on node {}", node.id());
                let _ = self.answered(&what, node.transfer_leadership(to)).await;
                Some(())
            }
            Fault::Snapshot { target } if self.seed % 4 == 3 => {
                let node = self.pick_replica(target)?;
                // An operator may also give up at any step.
                let purge = async { node.purge_log().await.and(node.erase_purged().await) };
                timeout(&*self.runtime, Duration::from_secs(5), purge).await.map(drop)
            }
            Fault::Snapshot { target } => {
                let node = self.pick_replica(target)?;
                let _ = self.answered(&format!("a snapshot on node {}", node.id()), node.snapshot()).await;
                Some(())
            }
            fault => self.inject_network_fault(fault).await,
        }
    }

    /// Restarts a node with the new release. If `back_for` is set, the node first runs the previous one for
    /// this long.
    async fn change_release(
        self: &Arc<Self>,
        target: Target,
        down: Duration,
        back_for: Option<Duration>,
    ) -> Option<()> {
        let reserved = self.reserve(target)?;
        if let Some(lasts) = back_for {
            self.restart_with(reserved.index, down, false).await;
            self.sleep(lasts).await;
        }
        self.restart_with(reserved.index, down, true).await;
        Some(())
    }

    /// Fills the disks of all nodes for a while. Returns `None` if none of them supports this.
    async fn fill_disks(&self, chance: u64, lasts: Duration) -> Option<()> {
        let mut disks: Vec<_> =
            self.machines().iter().filter(|it| it.id.is_some()).map(|it| it.disk.clone()).collect();
        let mut shifts = (0..).step_by(7);
        disks.retain(|disk| disk.inject(DiskFault::NoSpace, chance.rotate_left(shifts.next().unwrap_or(0))));
        disks.first()?;
        self.monitor.note(coverage::ALL_DISKS_FULL);
        self.sleep(lasts).await;
        disks.iter().for_each(|disk| disk.end_faults());
        Some(())
    }

    /// Suspends a process. It does nothing, and does not read from its connections.
    async fn pause(self: &Arc<Self>, target: Target, lasts: Duration) -> Option<()> {
        let reserved = self.reserve(target)?;
        let (id, sim_node) =
            self.on_machine(reserved.index, |machine| (machine.id, machine.sim_node.clone()));
        let id = self.host_of(id?);
        self.network.freeze(id);
        sim_node.pause();
        self.sleep(lasts).await;
        sim_node.resume();
        self.network.thaw(id);
        Some(())
    }

    async fn change_clock(
        self: &Arc<Self>,
        target: Target,
        rate_percent: u64,
        jump: Duration,
        lasts: Duration,
    ) -> Option<()> {
        let reserved = self.reserve(target)?;
        let sim_node = self.on_machine(reserved.index, |machine| machine.sim_node.clone());
        let (rate_percent, jump) = self.limit_drift(rate_percent, jump);
        self.monitor.clock_changed();
        sim_node.set_clock(rate_percent, jump);
        self.sleep(lasts).await;
        sim_node.set_clock(100, Duration::ZERO);
        Some(())
    }

    /// If lease reads are on, limits the clock error to the drift that leases allow.
    fn limit_drift(&self, rate_percent: u64, jump: Duration) -> (u64, Duration) {
        if !self.config.lease_reads {
            return (rate_percent, jump);
        }
        let drift = self.config.clock_drift_percent_max / 2;
        (rate_percent.clamp(100 - drift, 100 + drift), Duration::ZERO)
    }

    async fn crash_one(
        self: &Arc<Self>,
        target: Target,
        torn: u64,
        down: Duration,
        again_after: Option<Duration>,
    ) -> Option<()> {
        let reserved = self.reserve(target)?;
        self.crash(reserved.index, torn);
        self.sleep(down).await;
        if let Some(after) = again_after {
            // The power fails again while the node starts, or soon after.
            let _ = timeout(&*self.runtime, after, self.boot_checked(reserved.index)).await;
            self.crash(reserved.index, torn.rotate_left(17));
        }
        self.boot_until_up(reserved.index).await;
        Some(())
    }

    async fn crash_many(self: &Arc<Self>, count: u64, torn: u64, down: Duration) -> Option<()> {
        let most = self.machines().len() as u64;
        let reserved: Vec<Reserved<P>> =
            crashed_together(count.min(most), torn).filter_map(|target| self.reserve(target)).collect();
        for (reserved, torn) in reserved.iter().zip(torn..) {
            self.crash(reserved.index, torn);
        }
        self.sleep(down).await;
        for reserved in &reserved {
            self.boot_until_up(reserved.index).await;
        }
        (!reserved.is_empty()).then_some(())
    }

    async fn slow_down(&self, lasts: Duration, begin: impl FnOnce(), end: impl FnOnce()) -> Option<()> {
        // A call that begins during the fault can end after it.
        let until = self.runtime.now().after(lasts).after(self.config.shutdown_timeout);
        self.slow_until.fetch_max(until.0, Ordering::Relaxed);
        begin();
        self.sleep(lasts).await;
        end();
        Some(())
    }

    async fn break_disk(
        self: &Arc<Self>,
        target: Target,
        kind: DiskFault,
        chance: u64,
        lasts: Duration,
    ) -> Option<()> {
        let reserved = self.reserve(target)?;
        let Machine { disk, node, .. } = self.machine(reserved.index);
        self.on_machine(reserved.index, |machine| machine.may_fail = true);
        let is_supported = disk.inject(kind, chance);
        if timeout(&*self.runtime, lasts, node?.stopped()).await.flatten().is_some() {
            self.monitor.note(coverage::DISK_FAILURES);
            if kind == DiskFault::Full {
                self.monitor.note(coverage::FULL_DISKS);
            }
            if P::IS_SHARDED {
                self.sleep(lasts.min(Duration::from_secs(5))).await;
            }
        }
        disk.end_faults();
        // Restart the process, whether it has stopped or not.
        self.crash(reserved.index, chance);
        self.on_machine(reserved.index, |machine| machine.may_fail = false);
        self.boot_until_up(reserved.index).await;
        is_supported.then_some(())
    }
}

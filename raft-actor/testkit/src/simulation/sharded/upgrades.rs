//! Rolling upgrades of a sharded cluster, and downgrades of single nodes.

use std::{sync::Arc, time::Duration};

use super::{
    cluster::{Cluster, Reserved},
    machine::Machine,
    releases::ShardedWorkload,
};
use crate::simulation::{Chance, faults::Target};

impl<W: ShardedWorkload> Cluster<'_, W> {
    pub(super) fn is_upgraded(&self) -> bool {
        self.machines.all().iter().all(|machine| machine.state().is_upgraded)
    }

    /// Upgrades one node after the other. It usually ends while faults still occur, so that both formats and
    /// the change between them meet faults.
    pub(super) async fn upgrade(&self, mut chance: Chance) {
        let duration: Duration = self.world.simulation.duration;
        self.sleep(chance.between(duration / 10, duration / 3)).await;
        while !self.is_upgraded() {
            self.sleep(chance.between(Duration::ZERO, duration / 8)).await;
            let Some(machine) = self.machines.pick_if(chance.number(), |it| !it.state().is_upgraded) else {
                continue;
            };
            if let Ok(_reservation) = machine.reservation.try_lock() {
                self.restart_with(&machine, true, chance.millis(0, 300)).await;
            }
        }
    }

    /// Restarts a node with the new release. If `back_for` is set, the node first runs the previous one for
    /// this long.
    pub(super) async fn change_release(
        &self,
        target: Target,
        down: Duration,
        back_for: Option<Duration>,
    ) -> Option<()> {
        let Reserved { machine, .. } = &self.reserve(target)?;
        // The new version is not in force while a member has never run the new release.
        let can_go_back: bool = self.members_lock.try_lock().is_ok()
            && self.machines.all().iter().any(|machine| !machine.state().was_upgraded);
        if let Some(lasts) = back_for {
            can_go_back.then_some(())?;
            self.restart_with(machine, false, down).await;
            self.sleep(lasts).await;
        }
        self.restart_with(machine, true, down).await;
        Some(())
    }

    async fn restart_with(&self, machine: &Arc<Machine<W>>, is_upgraded: bool, down: Duration) {
        machine.state().is_upgraded = is_upgraded;
        self.restart(machine, down).await;
    }
}

//! Rolling upgrades of a sharded cluster.

use std::time::Duration;

use super::{cluster::Cluster, releases::ShardedWorkload};
use crate::simulation::Chance;

impl<W: ShardedWorkload> Cluster<'_, W> {
    pub(super) fn is_upgraded(&self) -> bool {
        self.machines().iter().all(|machine| machine.id.is_none() || machine.is_upgraded)
    }

    /// The new version is not in force while a member has never run the new release.
    pub(super) fn can_downgrade(&self) -> bool {
        self.members_lock.try_lock().is_ok()
            && self.machines().iter().any(|machine| machine.id.is_some() && !machine.was_upgraded)
    }

    /// Upgrades one node after the other. It usually ends while faults still occur, so that both formats and
    /// the change between them meet faults.
    pub(super) async fn upgrade(&self, mut chance: Chance) {
        let duration: Duration = self.world.simulation.duration;
        self.sleep(chance.between(duration / 10, duration / 3)).await;
        while !self.is_upgraded() {
            self.sleep(chance.between(Duration::ZERO, duration / 8)).await;
            let old: Vec<usize> =
                self.ids().into_values().filter(|it| !self.machine(*it).is_upgraded).collect();
            let index = old.get(chance.number() as usize % old.len().max(1));
            if let Some(reserved) = index.and_then(|index| self.reserve_at(*index)) {
                self.restart_with(reserved.index, chance.millis(0, 300), true).await;
            }
        }
    }
}

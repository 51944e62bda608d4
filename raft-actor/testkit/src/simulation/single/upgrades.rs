//! Rolling upgrades, and nodes that lose their database but not their log.

use std::{sync::Arc, time::Duration};

use super::run::Run;
use crate::{
    database::MemoryDatabase,
    simulation::{VERSIONS, Workload, faults::Target},
};
use raft_actor::runtime::timeout;

/// The maximum time between the last restart of an upgrade and the moment when the new version is in force.
const IN_FORCE_AFTER: Duration = Duration::from_secs(1);

impl<W: Workload> Run<W> {
    /// Replaces the database of a node with an empty one, or with a copy of this age.
    pub(super) async fn lose_database(
        self: &Arc<Self>,
        target: Target,
        age: Option<Duration>,
        down: Duration,
    ) -> Option<()> {
        let guard = self.lock_members()?;
        let reserved = self.reserve(target)?;
        let (id, copy) = self.on_machine(reserved.index, |machine| (machine.id, machine.database.copy()));
        let database = match age {
            None => MemoryDatabase::new(),
            Some(age) => {
                self.sleep(age).await;
                copy
            }
        };
        if !self.can_lose_one().await {
            return None;
        }
        self.crash(reserved.index, 0);
        self.monitor.state_was_lost(id?);
        self.on_machine(reserved.index, |machine| machine.database = database);
        if self.simulation.own_database.is_some() {
            self.machine(reserved.index).disk.delete_database();
        }
        // While the node waits for its state, the members can change, but no other disk is lost.
        drop(guard);
        self.sleep(down).await;
        self.boot_until_up(reserved.index).await;
        Some(())
    }

    /// Upgrades the remaining nodes, one after the other. Checks that the new version is in force soon after
    /// the last restart.
    pub(super) async fn complete_upgrade(self: &Arc<Self>) {
        let Some(version) = self.new_version else { return };
        for index in self.ids().into_values() {
            if !self.on_machine(index, |machine| machine.is_upgraded) {
                self.converge().await;
                self.restart_with(index, Duration::ZERO, true).await;
            }
        }
        let in_force = async {
            while !self.leader().await.is_some_and(|leader| {
                leader.membership.version() == version
                    && leader.membership_log_id.index <= leader.commit_index
            }) {
                self.sleep(Duration::from_millis(10)).await;
            }
        };
        if timeout(&*self.runtime, IN_FORCE_AFTER, in_force).await.is_none() {
            let what = format!(
                "version {version} is not in force {IN_FORCE_AFTER:?} after the last restart{}",
                self.states().await
            );
            self.monitor.fail(VERSIONS, what);
        }
        self.converge().await;
    }
}

//! What the consensus actor knows of a database that the state machine lets the node watch.

use super::Consensus;
use crate::{
    actors::{
        events::EventKind,
        messages::{DAMAGED_DATABASE, DatabaseProblems},
    },
    core::Input,
    model::{error::SnapshotError, types::Time},
    state::state_machine::SharedMonitor,
};

#[derive(Default)]
pub(super) struct Database {
    monitor: Option<SharedMonitor>,
    /// The description for the status, from the applier's report until a snapshot has replaced the database.
    pub(super) damage: Option<String>,
    /// The errors of a full disk. The node takes no new writes while either part has one.
    lack_of_space: Option<String>,
    log_lack_of_space: Option<String>,
    warning: Option<String>,
    is_impaired: bool,
}

impl Database {
    /// This can precede the applier's report.
    pub(super) fn has_failed(&self) -> bool {
        self.monitor.as_ref().is_some_and(|monitor| monitor.failure().is_some())
    }
}

impl Consensus {
    pub(crate) fn with_database(mut self, database: Option<(SharedMonitor, DatabaseProblems)>) -> Consensus {
        if let Some((monitor, problems)) = database {
            self.database.monitor = Some(monitor);
            self.database_reported(problems);
        }
        self
    }

    pub(super) fn database_reported(
        &mut self,
        DatabaseProblems { warning, lack_of_space, is_impaired }: DatabaseProblems,
    ) {
        (self.database.warning, self.database.is_impaired) = (warning, is_impaired);
        self.report_fitness();
        if self.database.lack_of_space != lack_of_space {
            self.database.lack_of_space = lack_of_space;
            self.log_is_full(self.database.log_lack_of_space.clone());
        }
    }

    /// A node whose build does not fit its data fails its health, and yields the leadership. But it serves.
    pub(super) fn report_fitness(&mut self) {
        let unfit: Option<&String> = self.clients.runs.unfit.as_ref();
        self.reports.storage.set_database(self.raft.id(), unfit.or(self.database.warning.as_ref()).cloned());
        self.inputs.extend(self.unusable.set_unfit(unfit.is_some() || self.database.is_impaired));
    }

    pub(super) fn log_is_full(&mut self, error: Option<String>) {
        self.database.log_lack_of_space.clone_from(&error);
        let error = error.or_else(|| self.database.lack_of_space.clone());
        self.inputs.push(Input::LogFull { is_full: error.is_some() });
        self.reports.storage.set_log_full(self.raft.id(), error);
    }

    pub(super) fn database_damaged(&mut self, reason: &str) {
        let node = self.raft.id();
        let damage = format!(
            "node {node} has a damaged database ({reason}), so it serves no clients, but still votes; it \
             gets a new copy from the leader by itself; if no other node has an intact copy, restart this \
             one, and restore a backup only if that does not help"
        );
        tracing::error!(%node, "{damage}");
        self.database.damage = Some(damage);
        self.inputs.push(Input::StateLost);
    }

    pub(super) fn database_replaced(&mut self, now: Time) {
        if self.database.damage.take().is_some() {
            let action = "has replaced its damaged database with the leader's copy".to_owned();
            self.log_repair(&action);
            self.reports.events.publish(now, EventKind::SelfRepair { action });
        }
    }

    pub(super) fn damage_error(&self) -> Option<String> {
        let obstacle = self.unusable.last_error(&self.raft).map(|error| format!("; also, {error}"));
        Some(self.database.damage.clone()? + &obstacle.unwrap_or_default())
    }

    /// Sends the clients to other nodes at once. They would otherwise wait for the snapshot.
    pub(super) fn turn_clients_away(&mut self) {
        self.clients.reject_writes(DAMAGED_DATABASE, |_| true);
        self.clients.new_reads.append(&mut self.restart.held_reads);
        self.clients.reject_reads(DAMAGED_DATABASE);
    }

    /// Ends a snapshot that the database has failed. Neither the application nor a pause has a part in that.
    pub(super) fn abandon_snapshot(&mut self, now: Time) {
        self.snapshot_ended(&Err(SnapshotError::Busy), now);
        self.inputs.extend([Input::SnapshotDeferred, Input::SnapshotWithdrawn]);
    }
}

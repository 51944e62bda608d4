//! A database that has failed while the node runs, or that lacks space.
//!
//! Damage is local to one replica, so it never counts as the failure of a command. The applier drops its
//! work, and the core asks the leader for a snapshot, as it does for a lost state. The damaged database stays
//! until that snapshot replaces it.

use std::time::Duration;

use super::{Applier, Machine, Stop};
use crate::{
    actors::messages::{DAMAGED_DATABASE, Job, ToApplier, ToConsensus},
    environment::{runtime::actor::Context, storage::StorageError},
    model::error::{ReadError, SnapshotError, WriteError},
    state::state_machine::{DatabaseFailure, SharedMonitor, StateMachineError},
};

/// Returns the error that replaces the result of a read. The application may have ignored that of its access.
pub(super) fn read_error(database: Option<&SharedMonitor>) -> Option<ReadError> {
    database?.failure().map(|_| ReadError::Unreachable { reason: DAMAGED_DATABASE.to_owned() })
}

pub(super) fn as_no_space(error: StateMachineError) -> Result<StorageError, StateMachineError> {
    let error = error.downcast::<StorageError>()?;
    if error.is_no_space() { Ok(*error) } else { Err(error) }
}

impl Applier {
    /// Returns whether the database is damaged. If so, drops the pending work, and tells the core once.
    pub(super) fn check_database(&mut self) -> Result<bool, Stop> {
        let machine = self.machine.as_mut().ok_or(Stop::Shutdown)?;
        let reason = match machine.database.as_ref().and_then(|it| it.failure()) {
            None => return Ok(false),
            Some(DatabaseFailure::Broken(reason)) => return Err(Stop::Failed(reason)),
            Some(DatabaseFailure::Damaged(reason)) => reason,
        };
        machine.drop_work();
        self.watchdog
            .queue
            .fail_if(|_| true, &ReadError::Unreachable { reason: DAMAGED_DATABASE.to_owned() });
        self.watchdog.waiters.drain(..).flatten().for_each(|it| it.waiter.answer(Err(WriteError::Unknown)));
        if !std::mem::replace(&mut machine.is_damaged, true) {
            self.consensus.send(ToConsensus::DatabaseDamaged { reason });
        }
        Ok(true)
    }

    /// Answers reads, backups and digests while the leader's snapshot waits for space. The core sends no
    /// entries.
    pub(super) async fn serve_old_state(
        &mut self,
        pause: Duration,
        context: &Context<ToApplier>,
    ) -> Result<(), Stop> {
        let until = context.now().after(pause);
        while context.now() < until {
            self.watchdog.pause_once(context).await.then_some(()).ok_or(Stop::Shutdown)?;
            for message in std::mem::take(&mut self.watchdog.backlog) {
                match message {
                    ToApplier::Read(reads, times) => self.add_reads(reads, times, context.now())?,
                    ToApplier::Housekeeping(job @ (Job::Backup(..) | Job::Digest(..)), if_large) => {
                        self.do_job(job, if_large, context).await?;
                    }
                    message => self.watchdog.backlog.push_back(message),
                }
            }
            self.run(context).await?;
        }
        Ok(())
    }

    pub(super) async fn rewrite_database(&mut self, context: &Context<ToApplier>) -> Result<(), Stop> {
        // The database keeps its warning after an error, and asks again.
        if let Err(error) = self.on_worker(context, |it| it.state_machine.rewrite_database()).await? {
            tracing::error!("cannot write a new copy of the database: {error}");
        }
        Ok(())
    }
}

impl Machine {
    fn drop_work(&mut self) {
        self.batches.clear();
        self.allowances.clear();
        self.errors.clear();
        self.state_machine.clear_outputs();
        (self.failure, self.results.mismatch) = (None, None);
        self.conditions.extend(self.new_conditions.drain(..));
        let error = ReadError::Unreachable { reason: DAMAGED_DATABASE.to_owned() };
        self.reads.drain(..).for_each(|read| read.answer(Err(error.clone())));
    }

    pub(super) fn rewrite_on_request(&mut self) -> Result<(), String> {
        self.database.iter().for_each(|database| database.request_rewrite());
        let rewritten = self.state_machine.rewrite_database();
        rewritten.map_err(|error| format!("cannot write a new copy of the database: {error}"))
    }

    /// Does the same as [`Machine::sync`], but a database with a monitor leaves its fsync to the snapshotter.
    pub(super) fn begin_sync(&mut self) -> Result<Result<(), SnapshotError>, StateMachineError> {
        if self.database.as_ref().is_some_and(|it| it.begin_sync()) { Ok(Ok(())) } else { self.sync() }
    }

    /// Flushes the state before a snapshot. The node survives the inner error.
    pub(super) fn sync(&mut self) -> Result<Result<(), SnapshotError>, StateMachineError> {
        let Err(error) = self.state_machine.sync() else { return Ok(Ok(())) };
        match self.database.as_ref().map(|database| database.failure()) {
            Some(Some(DatabaseFailure::Damaged(_))) => {
                Ok(Err(SnapshotError::Outdated { reason: DAMAGED_DATABASE.to_owned() }))
            }
            Some(None) => Ok(Err(SnapshotError::NoSpace { reason: as_no_space(error)?.to_string() })),
            Some(Some(DatabaseFailure::Broken(_))) | None => Err(error),
        }
    }
}

//! The ticks of a run: versions, capacities, the steps of fills and drops, and `fire`.
//!
//! A tick that fails is undone, and runs again a second later. Commands continue meanwhile.

use std::{sync::Arc, time::Duration};

use raft_actor::{
    ClusterTime, LogIndex, Position,
    internal::{
        execution::{HEADER_BYTES_MAX, Work},
        outside_command,
    },
};

use super::{Fault, Running, describe};
use crate::store::{
    StoreResult,
    steps::{PAUSE, STEP_ROWS},
};

const RETRY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(in crate::store) struct OwnWork {
    /// Whether a tick has logged the capacities since the fresh run. Replicas can have different ones.
    has_capacities: bool,
    /// The result of `next_deadline`, until a row changes.
    deadline: Option<Option<ClusterTime>>,
    /// What a new version waits for, unless that is only time.
    duplicates: Option<String>,
    step: Option<Failure>,
    fire: Option<Failure>,
    next_deadline: Option<Failure>,
}

struct Failure {
    description: String,
    retry_at: ClusterTime,
}

impl Failure {
    fn of(what: &str, fault: Fault, now: ClusterTime) -> Failure {
        Failure { description: format!("{what} {}", describe(fault)), retry_at: now.after(RETRY) }
    }
}

/// Delays work that has failed.
fn not_before(due: ClusterTime, failure: Option<&Failure>) -> ClusterTime {
    failure.map_or(due, |it| it.retry_at.max(due))
}

impl OwnWork {
    pub(super) fn rows_changed(&mut self) {
        self.deadline = None;
    }

    pub(super) fn problem(&self) -> Option<String> {
        let failure: Option<&Failure> =
            [&self.next_deadline, &self.fire, &self.step].into_iter().flatten().next();
        failure.map(|it| it.description.clone()).or_else(|| self.duplicates.clone())
    }
}

impl Running<'_, '_> {
    /// Returns the rows of this kind of work, if it is due and needs an entry.
    pub(in crate::store) fn own(&mut self, work: Work, at: Position) -> StoreResult<Option<Vec<u8>>> {
        let is_due = |due: Option<ClusterTime>| due.is_some_and(|it| it <= at.time);
        let rows: Vec<u8> = match work {
            Work::Catalog => self.follow_version(at)?,
            Work::Step if is_due(self.next_step()?) => {
                let (due, bytes_max) = (at.time.after(PAUSE), self.entry_bytes_max / 2);
                let step = self.transact(at.id.index, usize::MAX, &mut |tables| {
                    tables.step(due, STEP_ROWS, bytes_max).map(|()| true)
                })?;
                note(step, "a step of a fill or a drop", &mut self.own_work.step, at.time)
            }
            Work::Fire if is_due(self.next_fire(at.time)?) => {
                // This also times the call, for the notice `fire_is_slow`.
                note(outside_command(|| self.fire(at))?, "`fire`", &mut self.own_work.fire, at.time)
            }
            _ => Vec::new(),
        };
        Ok(Some(rows).filter(|rows| !rows.is_empty()))
    }

    pub(in crate::store) fn fire(&mut self, at: Position) -> StoreResult<Result<Vec<u8>, Fault>> {
        let (at, fire) = (self.in_stored_version(at)?, self.rules.fire);
        let room: usize = self.entry_bytes_max.saturating_sub(HEADER_BYTES_MAX);
        self.transact(at.id.index, room, &mut |tables| fire(tables, at).map(|()| true))
    }

    pub(super) fn next_work(&mut self, now: ClusterTime) -> StoreResult<Option<ClusterTime>> {
        let (step, fire) = (self.next_step()?, self.next_fire(now)?);
        let retry: Option<ClusterTime> = self.own_work.next_deadline.as_ref().map(|it| it.retry_at);
        Ok([step, fire, retry].into_iter().flatten().min())
    }

    fn next_step(&mut self) -> StoreResult<Option<ClusterTime>> {
        let due: Option<ClusterTime> = self.tables.catalog()?.next_step();
        self.own_work.step.take_if(|_| due.is_none());
        Ok(due.map(|due| not_before(due, self.own_work.step.as_ref())))
    }

    fn next_fire(&mut self, now: ClusterTime) -> StoreResult<Option<ClusterTime>> {
        if self.own_work.next_deadline.as_ref().is_some_and(|it| now < it.retry_at) {
            return Ok(None);
        }
        if self.own_work.deadline.is_none() {
            let (mut deadline, next_deadline) = (None, self.rules.next_deadline);
            let read = self.transact(LogIndex(0), 0, &mut |tables| {
                deadline = next_deadline(tables)?;
                Ok(false)
            })?;
            self.own_work.deadline = read.is_ok().then_some(deadline);
            note(read, "`next_deadline`", &mut self.own_work.next_deadline, now);
        }
        let due: Option<ClusterTime> = self.own_work.deadline.flatten();
        // A command may have removed what `fire` has failed on.
        self.own_work.fire.take_if(|_| due.is_none_or(|it| it > now));
        Ok(due.map(|due| not_before(due, self.own_work.fire.as_ref())))
    }

    /// Runs no code of the application, so any fault is one of the database.
    fn follow_version(&mut self, at: Position) -> StoreResult<Vec<u8>> {
        let is_first: bool = !std::mem::replace(&mut self.own_work.has_capacities, true);
        if !is_first && self.tables.catalog()?.version >= at.version {
            return Ok(Vec::new());
        }
        let (mut duplicates, build): (Option<String>, u64) = (None, self.build);
        let rows = self.transact(at.id.index, usize::MAX, &mut |tables| {
            duplicates = tables.approach_version(at.version)?;
            if is_first {
                tables.view.capacities =
                    Arc::new(tables.capacities.with_shapes(tables.schema).written_by(build));
            }
            tables.enter_version(tables.version()?);
            Ok(true)
        })?;
        self.own_work.duplicates = duplicates;
        rows.map_err(|fault| fault.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    }
}

/// Returns the rows of a tick, and remembers whether it has failed.
fn note(
    result: Result<Vec<u8>, Fault>,
    what: &str,
    failure: &mut Option<Failure>,
    now: ClusterTime,
) -> Vec<u8> {
    *failure = None;
    result.unwrap_or_else(|fault| {
        *failure = Some(Failure::of(what, fault, now));
        Vec::new()
    })
}

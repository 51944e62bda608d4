//! One run of the leader: each request is a transaction on the [overlay](super::overlay).

mod due_keys;
mod own_work;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread,
    time::Duration,
};

use bytes::Bytes;
use raft_actor::{
    ClusterTime, Encoding, LogIndex, Position, StateMachineError,
    internal::{
        Corrected, Correction,
        execution::{Done, DueKey, Rerun, Runner, Task, Undone, Work},
        reason_of,
    },
};

pub(super) use self::own_work::OwnWork;
use super::{
    Store, StoreResult,
    capacities::{CAPACITIES_KEY, Capacities},
    error::{Cause, StoreError},
    key::take_table_name,
    overlay::Overlay,
    transaction::{Transaction, View},
};

/// What a leader keeps from one run to the next. A fresh run begins with the default.
#[derive(Default)]
pub(super) struct Uncommitted {
    pub(super) overlay: Overlay,
    /// `None` while the stored ones count.
    pub(super) capacities: Option<Arc<Capacities>>,
    pub(super) own_work: OwnWork,
}

type RunCommand = fn(&mut Running<'_, '_>, Position, &Bytes, usize) -> StoreResult<Result<Done, Undone>>;

/// The functions of a store, without its types.
#[derive(Clone, Copy)]
pub(super) struct Rules {
    command: RunCommand,
    fire: fn(&mut Transaction<'_>, Position) -> StoreResult<()>,
    next_deadline: fn(&View<'_>) -> StoreResult<Option<ClusterTime>>,
}

impl Rules {
    pub(super) fn of<S: Store>() -> Rules {
        Rules { command: run_command::<S>, fire: S::fire, next_deadline: next_deadline::<S> }
    }
}

pub(super) struct Running<'a, 't> {
    pub(super) tables: &'a mut Transaction<'t>,
    pub(super) own_work: &'a mut OwnWork,
    pub(super) rules: Rules,
    pub(super) entry_bytes_max: usize,
    pub(super) build: u64,
}

/// A transaction has ended with an error, or with a panic.
pub(super) type Fault = thread::Result<StoreError>;

/// The body of a transaction. It returns whether its changes stay.
type Body<'a> = &'a mut dyn FnMut(&mut Transaction<'_>) -> StoreResult<bool>;

impl Running<'_, '_> {
    /// Runs one transaction, and returns its rows. The outer error is a failure of the database.
    ///
    /// A panic must end here: it would abort the batch, and with it the applied entries before the run.
    pub(super) fn transact(
        &mut self,
        index: LogIndex,
        room: usize,
        body: Body<'_>,
    ) -> StoreResult<Result<Vec<u8>, Fault>> {
        let tables: &mut Transaction<'_> = self.tables;
        let (capacities, catalog) = (tables.capacities.clone(), tables.view.catalog.clone());
        tables.begin_entry(index, room, self.entry_bytes_max);
        let outcome = catch_unwind(AssertUnwindSafe(|| body(tables)));
        let outcome: Result<bool, Fault> = match outcome.map(|result| tables.confirm(result)) {
            Ok(result) => result.map_err(Ok),
            // The application may have unwrapped the error.
            Err(panic) => Err(tables.confirm(Ok(())).err().ok_or(panic)),
        };
        tables.clear_error()?;
        if !matches!(outcome, Ok(true)) {
            tables.overlay().undo();
            (tables.view.capacities, tables.view.catalog) = (capacities, catalog);
            return Ok(outcome.map(|_| Vec::new()));
        }
        let has_changed: bool = !Arc::ptr_eq(&capacities, &tables.capacities);
        let capacities: Option<Vec<u8>> = has_changed.then(|| tables.capacities.encode()).transpose()?;
        let rows: Vec<u8> = tables.overlay().keep(capacities.as_deref().map(|it| (CAPACITIES_KEY, it)));
        if !rows.is_empty() {
            self.own_work.rows_changed();
        }
        Ok(Ok(rows))
    }

    /// Returns the position that the application sees.
    pub(super) fn in_stored_version(&self, at: Position) -> StoreResult<Position> {
        Ok(at.with_version(self.tables.version()?))
    }

    /// Runs the work of a logged entry again.
    pub(super) fn rerun(&mut self, at: Position, work: Rerun<'_>) -> StoreResult<Result<Done, Undone>> {
        match work {
            Rerun::Command(command) => {
                (self.rules.command)(self, at, &Bytes::copy_from_slice(command), usize::MAX)
            }
            Rerun::Fire => {
                let rows: Vec<u8> = self.own(Work::Fire, at)?.unwrap_or_default();
                Ok(self.own_work.problem().map_or(Ok(without_output(rows)), |it| Err(Undone::Failed(it))))
            }
            Rerun::DueKey(mut key) => {
                let name = take_table_name(&mut key).unwrap_or_default();
                Ok(self
                    .call_key(at, &name, key)?
                    .map(without_output)
                    .map_err(|it| Undone::Failed(describe(it))))
            }
        }
    }

    fn correct(
        &mut self,
        index: LogIndex,
        room: usize,
        correction: &Correction,
    ) -> StoreResult<Result<Done, Undone>> {
        let mut result: Corrected = Corrected::Done;
        let rows = self.transact(index, room, &mut |tables| {
            result = tables.correct(correction)?;
            Ok(result == Corrected::Done)
        })?;
        let done = |result: Corrected, rows| Done { output: Box::new(result), ..without_output(rows) };
        Ok(match rows.map_err(undone) {
            Err(Undone::TooLarge(_)) if correction.rows.len() > 1 => {
                Ok(done(Corrected::TooLarge, Vec::new()))
            }
            rows => rows.map(|rows| done(result, rows)),
        })
    }
}

fn without_output(rows: Vec<u8>) -> Done {
    Done { output: Box::new(()), encoded: Bytes::new(), erases: false, erases_own: false, rows }
}

/// An index that is not ready has no deadline yet. Each step of its fill asks again.
pub(super) fn next_deadline<S: Store>(tables: &View<'_>) -> StoreResult<Option<ClusterTime>> {
    tables.confirm(
        S::next_deadline(tables).or_else(|error| if error.is_temporary() { Ok(None) } else { Err(error) }),
    )
}

/// Returns whether a command with this output keeps its changes.
pub(super) fn keeps_changes<S: Store>(output: &S::Output) -> bool {
    !S::is_refusal(output) && !S::is_retryable(output)
}

fn run_command<S: Store>(
    running: &mut Running<'_, '_>,
    at: Position,
    encoded: &Bytes,
    room: usize,
) -> StoreResult<Result<Done, Undone>> {
    let at: Position = running.in_stored_version(at)?;
    let mut result: Option<Result<Done, Undone>> = None;
    let rows = running.transact(at.id.index, room, &mut |tables| {
        let command: S::Command = decode_command::<S>(encoded)?;
        let (version, erases): (u32, bool) = (S::since(&command), S::erased_outputs(&command).is_some());
        if version > at.version {
            result = Some(Err(Undone::NotYet { version, in_force: at.version }));
            return Ok(false);
        }
        let output: S::Output = S::apply(tables, at, command)?;
        // A command can return the data that it erases. `apply` has consumed it, so this decodes it again.
        let erases_own: bool = erases
            && !S::is_retryable(&output)
            && S::erased_outputs(&decode_command::<S>(encoded)?).is_some_and(|is_erased| is_erased(&output));
        let (keeps, encoded) =
            (keeps_changes::<S>(&output), encoded_output(Encoding::MessagePack.encode(&output)));
        result = Some(Ok(Done { output: Box::new(output), encoded, erases, erases_own, rows: Vec::new() }));
        Ok(keeps)
    })?;
    Ok(rows.map_err(undone).and_then(|rows| {
        result.expect("a transaction without a fault has a result").map(|done| Done { rows, ..done })
    }))
}

fn decode_command<S: Store>(encoded: &[u8]) -> StoreResult<S::Command> {
    Encoding::MessagePack.decode_request(encoded).map_err(|cause| StoreError::new(cause.to_string()))
}

/// The first attempt still gets the output itself.
fn encoded_output(encoded: Result<Bytes, StateMachineError>) -> Bytes {
    encoded.unwrap_or_else(|error| {
        tracing::warn!(reason = ?error.to_string(), "cannot encode an output, so no retry can return it");
        Bytes::new()
    })
}

fn undone(fault: Fault) -> Undone {
    match fault {
        Ok(StoreError { cause: Cause::Duplicate { .. }, message, .. }) => Undone::Conflict(message),
        Ok(StoreError { cause: Cause::Later, message, .. }) => Undone::Later(message),
        Ok(StoreError { cause: Cause::MalformedCursor, message, .. }) => Undone::Invalid(message),
        Ok(StoreError { cause: Cause::TooLarge, message, .. }) => Undone::TooLarge(message),
        Ok(StoreError { cause: Cause::Undecodable, .. }) => Undone::Undecodable(describe(fault)),
        fault => Undone::Failed(describe(fault)),
    }
}

/// Returns one line that begins with a verb.
fn describe(fault: Fault) -> String {
    reason_of(fault.map(|error| format!("failed: {error}").into()))
}

impl Runner for Running<'_, '_> {
    fn tick(&mut self, work: Work, at: Position) -> Result<Option<Vec<u8>>, StateMachineError> {
        Ok(self.own(work, at)?)
    }

    fn request(
        &mut self,
        at: Position,
        task: Task<'_>,
        room: usize,
    ) -> Result<Result<Done, Undone>, StateMachineError> {
        Ok(match task {
            Task::Command(command) => (self.rules.command)(self, at, command, room)?,
            Task::Acknowledge(outbox, number, singles) => {
                let body: Body<'_> =
                    &mut |tables| tables.acknowledge_named(outbox, number, singles).map(|_| true);
                self.transact(at.id.index, room, body)?.map(without_output).map_err(undone)
            }
            Task::Correct(correction) => self.correct(at.id.index, room, correction)?,
        })
    }

    fn deadline(&mut self, now: ClusterTime) -> Result<Option<ClusterTime>, StateMachineError> {
        Ok(self.next_work(now)?)
    }

    fn time_until_due_key(&mut self) -> Result<Option<Duration>, StateMachineError> {
        Ok(self.next_key()?.map(|(wait, _)| wait))
    }

    fn run_due_key(&mut self, at: Position) -> Result<Option<DueKey>, StateMachineError> {
        let due = self.next_key()?.filter(|(wait, _)| wait.is_zero());
        Ok(due.map(|(_, name)| self.run_key(at, name)).transpose()?)
    }

    fn problem(&self) -> Option<String> {
        self.own_work.problem().or_else(|| self.failing_keys())
    }
}

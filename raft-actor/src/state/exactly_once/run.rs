//! One run on the leader: decides which requests the store executes, and creates their entries.

use std::{any::Any, time::Duration};

use bytes::Bytes;

use super::{
    apply::Retries,
    command::{BuiltIn, BuiltInCommand, SessionCommand},
    outcome::{CONFLICTED, SKIPPED},
    session_table::{SessionTable, WriteId},
    unapplied::Unapplied,
};
use crate::{
    codec::guard::discard,
    model::{
        error::{
            WriteError,
            wording::{SEE_THE_LOG, UNDECODABLE_ROW, conflict, failed},
        },
        executed::{Executed, HEADER_BYTES_MAX, Verdict, Work},
        types::{ClusterTime, LogId, LogIndex},
    },
    state::state_machine::{
        Allowance, Corrected, Encoding, Position, StateMachineError,
        execution::{Done, DueKey, KeepAnswer, Run, Runner, Task, Undone},
    },
};

/// A run takes no further request after this time, so that the disks work while the next one executes.
const RUN_TIME: Duration = Duration::from_millis(5);
/// A run ends after the entry that reaches this size.
const RUN_BYTES: usize = 1 << 20;
/// A larger output reaches its client, but not the log.
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// How long a deadline waits that is still due after `fire`, if no client writes.
const OVERDUE_MAX: Duration = Duration::from_secs(1);
/// How many due keys a run takes, even if they need no time.
const DUE_KEYS_MAX: usize = 512;

/// The result of a request, without its type.
pub(super) enum Answer {
    /// The output of a command, and its encoding.
    Output(Box<dyn Any + Send>, Bytes),
    Acknowledged,
    Corrected(Corrected),
}

pub(super) struct Execution<'a, 'r> {
    pub(super) run: &'a mut Run<'r>,
    pub(super) table: &'a mut SessionTable,
    pub(super) unapplied: &'a mut Unapplied,
    pub(super) keep: KeepAnswer<'a, Answer>,
    /// The size of the entries so far.
    pub(super) bytes: usize,
}

impl Execution<'_, '_> {
    pub(super) fn execute(&mut self, store: &mut dyn Runner) -> Result<(), StateMachineError> {
        let (requests, now) = (std::mem::take(&mut self.run.order.requests), self.run.order.time);
        if self.run.order.is_fresh {
            *self.unapplied = Unapplied::default();
        }
        let is_due = |deadline: Option<ClusterTime>| deadline.is_some_and(|it| it <= now);
        if requests.is_empty() && (!self.run.order.is_log_empty || is_due(store.deadline(now)?)) {
            self.own_work(store)?;
        }
        self.due_keys(store, !requests.is_empty())?;
        for (request, allowance) in &requests {
            self.own_work(store)?;
            self.request(store, request, allowance.as_ref())?;
            if self.run.result.ends_series || self.bytes >= RUN_BYTES || (self.run.has_taken)(RUN_TIME) {
                break;
            }
        }
        // The last request may have ended what a version waits for.
        if !requests.is_empty() {
            self.tick(store, Work::Catalog)?;
        }
        let deadline: Option<ClusterTime> = store.deadline(now)?;
        let next_key: Option<ClusterTime> = store.time_until_due_key()?.map(|it| now.after(it));
        if deadline.or(next_key).is_some() && self.run.order.keeps_time && self.run.result.entries.is_empty()
        {
            self.push(self.entry(Work::Time));
        }
        self.run.result.due = deadline;
        let deadline = deadline.map(|it| if it > now { it } else { now.after(OVERDUE_MAX) });
        self.run.result.deadline = deadline.into_iter().chain(next_key).min();
        self.run.result.problem = store.problem();
        Ok(())
    }

    /// Returns the position of the next entry.
    fn position(&self) -> Position {
        let (order, count) = (&self.run.order, self.run.result.entries.len() as u64);
        let id = LogId::new(order.after.term, LogIndex(order.after.index.0 + 1 + count));
        Position {
            encoding: Encoding::MessagePack,
            ..Position::new(id).with_time(order.time).with_version(order.version)
        }
    }

    fn entry(&self, work: Work) -> Executed<'static> {
        let (date, verdict) = (self.run.setup.date, Verdict::Applied);
        Executed { date, work, verdict, erases: false, request: &[], output: &[], rows: &[] }
    }

    fn push(&mut self, entry: Executed<'_>) {
        let encoded: Bytes = entry.encode();
        self.bytes += encoded.len();
        self.run.result.entries.push((entry.work, encoded));
    }

    /// The last step of a fill lets its version begin, so the catalog comes twice.
    fn own_work(&mut self, store: &mut dyn Runner) -> Result<(), StateMachineError> {
        [Work::Catalog, Work::Step, Work::Catalog, Work::Fire]
            .into_iter()
            .try_for_each(|work| self.tick(store, work))
    }

    /// Runs the keys that a schedule has due. Waiting requests keep half of the run.
    fn due_keys(&mut self, store: &mut dyn Runner, has_requests: bool) -> Result<(), StateMachineError> {
        let share: u32 = if has_requests { 2 } else { 1 };
        for _ in 0..DUE_KEYS_MAX {
            if store.time_until_due_key()? != Some(Duration::ZERO) {
                break;
            }
            self.tick(store, Work::Catalog)?;
            let Some(DueKey { key, verdict, rows }) = store.run_due_key(self.position())? else { break };
            self.push(Executed { verdict, output: &key, rows: &rows, ..self.entry(Work::DueKey) });
            if self.bytes >= RUN_BYTES / share as usize || (self.run.has_taken)(RUN_TIME / share) {
                break;
            }
        }
        Ok(())
    }

    fn tick(&mut self, store: &mut dyn Runner, work: Work) -> Result<(), StateMachineError> {
        if let Some(rows) = store.tick(work, self.position())? {
            self.push(Executed { rows: &rows, ..self.entry(work) });
        }
        Ok(())
    }

    fn request(
        &mut self,
        store: &mut dyn Runner,
        request: &Bytes,
        allowance: Option<&Allowance>,
    ) -> Result<(), StateMachineError> {
        let (at, (head, command)) = (self.position(), SessionCommand::take_head(request)?);
        let (retries, command): (Retries, Bytes) = (Retries::of(&head), request.slice_ref(command));
        let task: Option<Task<'_>> = match &head {
            SessionCommand::BuiltIn(BuiltInCommand(BuiltIn::Acknowledge { outbox, number, singles })) => {
                Some(Task::Acknowledge(outbox, *number, singles))
            }
            SessionCommand::BuiltIn(BuiltInCommand(BuiltIn::Correct(it))) => Some(Task::Correct(it)),
            head if head.command().is_none() => None,
            _ => self
                .unapplied
                .is_certainly_new(self.table, at.time, retries)
                .then_some(Task::Command(&command)),
        };
        // A named session moves to a new id, under which its unapplied writes would look new.
        self.run.result.ends_series |= matches!(head, SessionCommand::OpenNamed { .. });

        let room: usize = self.run.setup.entry_bytes_max.saturating_sub(HEADER_BYTES_MAX + request.len());
        let (verdict, mark, error) = match task.map(|task| store.request(at, task, room)).transpose()? {
            Some(Ok(done)) => {
                self.unapplied.add(at.id.index, retries, true);
                self.applied(request, done, room, matches!(task, Some(Task::Command(_))), allowance);
                return Ok(());
            }
            Some(Err(undone)) => self.explain(at, undone, !matches!(retries, Retries::Unrecognized))?,
            // The client gets this if the keys and sessions find the write new after all.
            None => (Verdict::NotRun, &[][..], WriteError::Overloaded),
        };
        let has_run: bool = verdict == Verdict::Failed;
        self.unapplied.add(at.id.index, retries, has_run);
        let request: &[u8] = if has_run { request } else { &request[..request.len() - command.len()] };
        self.push(Executed { verdict, request, output: mark, ..self.entry(Work::Request) });
        (self.keep)(at.id, Err(error));
        Ok(())
    }

    fn applied(
        &mut self,
        request: &[u8],
        done: Done,
        room: usize,
        is_command: bool,
        limit: Option<&Allowance>,
    ) {
        let (id, Done { output, encoded, erases, erases_own, rows }) = (self.position().id, done);
        let entry = Executed { erases, request, rows: &rows, ..self.entry(Work::Request) };
        if !is_command {
            let corrected: Option<Corrected> = output.downcast_ref().copied();
            self.push(Executed { output: corrected.map(|it| it.parts().0).as_slice(), ..entry });
            return (self.keep)(id, Ok(corrected.map_or(Answer::Acknowledged, Answer::Corrected)));
        }
        let is_logged: bool =
            !erases_own && encoded.len() <= OUTPUT_BYTES_MAX.min(room.saturating_sub(rows.len()));
        self.push(Executed { output: if is_logged { &encoded } else { &[] }, ..entry });
        if limit.is_none_or(|it| it.admits_bytes(encoded.len())) {
            return (self.keep)(id, Ok(Answer::Output(output, encoded)));
        }
        discard(output);
        (self.keep)(id, Err(WriteError::Unknown));
    }

    /// Returns the verdict, the mark for a key or session, and the error for the client. A mark keeps a
    /// delayed attempt from succeeding after a final refusal.
    fn explain(
        &mut self,
        at: Position,
        undone: Undone,
        is_recorded: bool,
    ) -> Result<(Verdict, &'static [u8], WriteError), StateMachineError> {
        let rejected = |mark, reason| (Verdict::Failed, mark, WriteError::Rejected { reason });
        let not_run = |error| (Verdict::NotRun, &[][..], error);
        Ok(match undone {
            Undone::Conflict(cause) => rejected(CONFLICTED, conflict(&cause, is_recorded)),
            Undone::Invalid(cause) => rejected(SKIPPED, failed(&cause, is_recorded)),
            Undone::TooLarge(cause) => {
                tracing::warn!(index = %at.id.index, "a command has changed nothing: {cause}");
                rejected(SKIPPED, failed(&cause, is_recorded))
            }
            Undone::Failed(cause) if !self.run.survives_failures => {
                return Err(
                    format!("a command {cause}; it has changed nothing, but `skip_panics` is off").into()
                );
            }
            Undone::Failed(cause) => {
                self.run.result.failures.push((at.id.index, cause));
                rejected(SKIPPED, failed(SEE_THE_LOG, is_recorded))
            }
            Undone::Undecodable(cause) => {
                self.run.result.failures.push((at.id.index, cause));
                not_run(WriteError::Unreachable { reason: UNDECODABLE_ROW.to_owned() })
            }
            Undone::Later(reason) => not_run(WriteError::Unreachable { reason }),
            Undone::NotYet { version, in_force } => not_run(WriteError::NotYet { version, in_force }),
        })
    }
}

impl Retries {
    /// Returns what recognizes the retries of the request in an executed entry.
    pub(super) fn of(head: &SessionCommand<()>) -> Retries {
        match *head {
            SessionCommand::InSession { session, sequence, lowest_awaited, .. } => {
                Retries::Session(WriteId {
                    session,
                    sequence,
                    lowest_awaited,
                    encoding: Encoding::MessagePack,
                })
            }
            SessionCommand::BuiltIn(BuiltInCommand(BuiltIn::Write(key, ()))) => Retries::Key(key),
            _ => Retries::Unrecognized,
        }
    }
}

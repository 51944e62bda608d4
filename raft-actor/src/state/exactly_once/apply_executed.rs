//! What an executed entry does to the keys and sessions, on every node. The store receives only its rows.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;

use super::{
    apply::{Admission, Retries, admit},
    command::{SessionCommand, SessionOutput},
    session_table::SessionTable,
    unapplied::Unapplied,
};
use crate::{
    model::{
        error::{
            WriteError,
            wording::{EARLIER_CONFLICT, SEE_THE_LOG, conflict, failed},
        },
        executed::{Executed, Verdict, Work},
        types::{ClusterTime, LogIndex},
    },
    state::state_machine::{
        Batch, BatchStateMachine, Corrected, Encoding, Position, RecordChange, StateMachineError,
        execution::RowSource,
    },
};

/// The entries of a batch after the switch. `S` is the store, and `W` the state machine with sessions.
pub(super) struct ExecutedEntries<'a, 'b, W: BatchStateMachine, S> {
    pub(super) batch: &'a mut Batch<'b, W>,
    pub(super) table: &'a mut SessionTable,
    pub(super) unapplied: &'a mut Unapplied,
    pub(super) budget: u64,
    pub(super) store: std::marker::PhantomData<S>,
}

impl<S, W> RowSource for ExecutedEntries<'_, '_, W, S>
where
    S: BatchStateMachine,
    W: BatchStateMachine<Output = SessionOutput<S::Output>>,
{
    fn next_rows(&mut self) -> Result<Option<(LogIndex, Option<Bytes>)>, StateMachineError> {
        let Some((at, _)) = self.batch.next_entry()? else { return Ok(None) };
        self.table.keys.expire(at.time);
        self.unapplied.forget_through(at.id.index);
        let Some(bytes) = self.batch.executed_entry() else { return Ok(Some((at.id.index, None))) };
        let entry: Executed<'_> = Executed::decode(&bytes).ok_or("the entry has an unknown format")?;
        let answer = match (entry.work, entry.verdict) {
            (Work::Request, Verdict::NotRun) => {
                answer_of(admit::<S, ()>(self.table, at, SessionCommand::take_head(entry.request)?.0))
            }
            (Work::Request, _) => {
                let (head, command) = SessionCommand::take_head(entry.request)?;
                if entry.erases {
                    erase::<S>(self.table, at.time, &bytes.slice_ref(command));
                }
                record(self.table, at, &head, entry.output, self.budget);
                None
            }
            _ => None,
        };
        self.batch.answer(answer);
        Ok(Some((at.id.index, Some(bytes.slice_ref(entry.rows)))))
    }

    fn records(&mut self) -> Vec<RecordChange> {
        let mut records: Vec<RecordChange> = self.batch.records().collect();
        records.append(&mut self.table.changed_records(S::INFO.key_records));
        records
    }
}

/// Returns `None` if the request is new, although the leader has not run it. Its run has the reason.
fn answer_of<O>(admission: Admission<(), O>) -> Option<Result<SessionOutput<O>, WriteError>> {
    let reason: String = match admission {
        Admission::Reply(output) => return Some(Ok(output)),
        Admission::Failed { is_conflict: true } => conflict(EARLIER_CONFLICT, true),
        Admission::Failed { is_conflict: false } => failed(SEE_THE_LOG, true),
        Admission::Apply(..) | Admission::Acknowledge(..) | Admission::Correct(_) => return None,
    };
    Some(Err(WriteError::Rejected { reason }))
}

/// Stores the output or the mark of a request that has run. Its rows count in any case, so no limit applies.
fn record(table: &mut SessionTable, at: Position, head: &SessionCommand<()>, output: &[u8], budget: u64) {
    match Retries::of(head) {
        Retries::Session(write) => table.executed(at, write, output, budget),
        Retries::Key(key) => table.keys.executed(at.time, key.key(), output, budget),
        Retries::Unrecognized => {
            head.correction()
                .filter(|_| output == [Corrected::Done.parts().0])
                .inspect(|it| it.log(at.id.index));
        }
    }
}

/// Drops the outputs that a command erases. If this build can't tell which those are, it drops all.
#[cold]
fn erase<S: BatchStateMachine>(table: &mut SessionTable, now: ClusterTime, command: &Bytes) {
    let command: Option<S::Command> = survive(|| S::decode_command(command).ok());
    let test = survive(|| S::erased_outputs(command.as_ref()?));
    table.erase_answers(now, &|answer, is_of_key| {
        // A key with a retryable output must stay recognizable, or its refused write would count as applied.
        let is_kept = || {
            let output: S::Output = Encoding::MessagePack.decode(answer).ok()?;
            Some((is_of_key && S::is_retryable(&output)) || !test.as_ref()?(&output))
        };
        !survive(is_kept).unwrap_or(false)
    });
}

/// Runs code of the application, whose panic must not keep a node from applying the log.
fn survive<T>(call: impl FnOnce() -> Option<T>) -> Option<T> {
    catch_unwind(AssertUnwindSafe(call)).ok().flatten()
}

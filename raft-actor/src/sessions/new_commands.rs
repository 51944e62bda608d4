//! The entries of a batch for the wrapped state machine. The sessions answer some commands themselves. Of
//! these, the state machine receives only the time.

use super::{
    SessionCommand, SessionOutput, SessionTable,
    built_in::BuiltIn,
    keys::KeyUse,
    table::{Admission, SKIPPED, WriteId, keyed::done},
};
use crate::{
    compat::state_machine::Layout,
    state_machine::{
        Batch, BatchEntry, BatchSource, BatchStateMachine, Position, RecordChange, StateMachineError,
    },
};

/// `W` is the state machine with sessions.
pub(super) struct NewCommands<'a, 'b, W: BatchStateMachine> {
    batch: &'a mut Batch<'b, W>,
    table: &'a mut SessionTable,
    budget: u64,
    /// The session and the sequence number of the last command.
    write: Option<WriteId>,
    /// The position and the idempotency key of the last command, if it has one.
    key: Option<(Position, KeyUse)>,
    /// The position of the last command, if it is in the first layout.
    first_layout: Option<Position>,
    acknowledgement: Option<(String, u64)>,
}

impl<'a, 'b, W: BatchStateMachine> NewCommands<'a, 'b, W> {
    pub(super) fn new(batch: &'a mut Batch<'b, W>, table: &'a mut SessionTable, budget: u64) -> Self {
        NewCommands {
            batch,
            table,
            budget,
            write: None,
            key: None,
            first_layout: None,
            acknowledgement: None,
        }
    }

    #[inline(never)]
    fn admit_built_in<S: BatchStateMachine>(
        &mut self,
        at: Position,
        command: SessionCommand<S::Command>,
    ) -> Result<Admission<S::Command, S::Output>, StateMachineError> {
        Ok(match BuiltIn::take(self.batch.encoded_command())?.0 {
            BuiltIn::Write(key) => {
                let admission = self.table.admit_keyed(at, S::ENCODING, &key, command);
                self.key = matches!(admission, Admission::Apply { .. }).then_some((at, key));
                admission
            }
            BuiltIn::Claim(key) => Admission::Answered(
                self.table.claim(at, &key).map_or_else(SessionOutput::Refused, |()| done()),
            ),
            BuiltIn::Release(key) => {
                self.table.keys.release(&key);
                Admission::Answered(done())
            }
            BuiltIn::Acknowledge { outbox, number } => {
                self.acknowledgement = Some((outbox, number));
                Admission::Answered(done())
            }
        })
    }
}

#[allow(deprecated, reason = "old releases need these members")]
impl<S, W> BatchSource<S> for NewCommands<'_, '_, W>
where
    S: BatchStateMachine,
    W: BatchStateMachine<Command = SessionCommand<S::Command>, Output = SessionOutput<S::Output>>,
{
    fn next_entry(&mut self) -> Result<Option<BatchEntry<S>>, StateMachineError> {
        let Some((at, command)) = self.batch.next_entry()? else { return Ok(None) };
        if at.layout == Layout::EndOfFirst {
            self.table.end_first_layout(|output| S::convert_first_layout_output(output).unwrap_or_default());
        }
        self.table.keys.expire(at.time);
        let Some(command) = command else { return Ok(Some((at, None))) };
        let admission = match BuiltIn::begins(self.batch.encoded_command()) {
            true => self.admit_built_in::<S>(at, command)?,
            false => self.table.admit(at, S::ENCODING, command),
        };
        match admission {
            Admission::Apply { write, .. } if at.is_skipped => {
                let key = self.key.take();
                write.into_iter().for_each(|write| self.table.skipped(write));
                key.iter().for_each(|(_, key)| self.table.keys.record(at.time, key, SKIPPED, self.budget));
                self.batch.refuse(write.is_some() || key.is_some());
                Ok(Some((at, None)))
            }
            Admission::Skipped => {
                self.batch.refuse(true);
                Ok(Some((at, None)))
            }
            Admission::Apply { command, write } => {
                if let Some(is_erased) = S::erased_outputs(&command) {
                    self.table.erase_outputs(at.time, S::ENCODING, is_erased);
                }
                self.write = write;
                self.first_layout = at.is_first_layout().then_some(at);
                Ok(Some((at, Some(command))))
            }
            Admission::Answered(output) => {
                self.batch.reply(output);
                Ok(Some((at, None)))
            }
        }
    }

    fn reply(&mut self, output: S::Output) {
        match (self.write.take(), self.first_layout) {
            (Some(write), Some(at)) => {
                let answer = S::encode_first_layout_output(at, &output).unwrap_or_default();
                self.table.applied_first_layout(write, answer);
            }
            (write, _) => self.table.applied(write, &output, self.budget),
        }
        if let Some((at, key)) = self.key.take()
            && !S::is_retryable(&output)
        {
            self.table.applied_keyed(at, &key, &output, self.budget);
        }
        self.batch.reply(SessionOutput::Output(output));
    }

    fn acknowledgement(&mut self) -> Option<(String, u64)> {
        self.acknowledgement.take()
    }

    fn records(&mut self) -> Vec<RecordChange> {
        let mut records: Vec<RecordChange> = self.batch.records().collect();
        records.append(&mut self.table.changed_records());
        records
    }
}

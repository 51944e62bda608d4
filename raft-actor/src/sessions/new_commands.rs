//! The entries of a batch for the wrapped state machine. The sessions answer some commands themselves. Of
//! these, the state machine receives only the time.

use super::{
    SessionCommand, SessionOutput, SessionTable,
    built_in::BuiltIn,
    keys::LoggedKey,
    table::{Admission, SKIPPED, WriteId, keyed::done},
};
use crate::{
    old_data::state_machine::Layout,
    state_machine::{
        Batch, BatchEntry, BatchSource, BatchStateMachine, Encoding, KeyRecords, Position, RecordChange,
        StateMachineError,
    },
    types::ClusterTime,
};

/// `W` is the state machine with sessions.
pub(super) struct NewCommands<'a, 'b, W: BatchStateMachine> {
    batch: &'a mut Batch<'b, W>,
    table: &'a mut SessionTable,
    budget: u64,
    format: KeyRecords,
    /// The session and the sequence number of the last command.
    write: Option<WriteId>,
    /// The position and the idempotency key of the last command, if it has one.
    key: Option<(Position, LoggedKey)>,
    /// The time of the last command, if it may have to erase its own output.
    erasure: Option<ClusterTime>,
    /// The position of the last command, if it is in the first layout.
    first_layout: Option<Position>,
    acknowledgement: Option<(String, u64)>,
}

impl<'a, 'b, W: BatchStateMachine> NewCommands<'a, 'b, W> {
    pub(super) fn new(
        batch: &'a mut Batch<'b, W>,
        table: &'a mut SessionTable,
        budget: u64,
        format: KeyRecords,
    ) -> Self {
        NewCommands {
            batch,
            table,
            budget,
            format,
            write: None,
            key: None,
            erasure: None,
            first_layout: None,
            acknowledgement: None,
        }
    }

    /// A command can return the data that it erases. `apply` has consumed it, so this decodes it again.
    #[cold]
    fn erase_own_output<S: BatchStateMachine>(&mut self, now: ClusterTime, output: &S::Output) {
        if let Ok((_, encoded)) = SessionCommand::take(self.batch.encoded_command(), S::outbox_names)
            && let Ok(command) = S::decode_command(&encoded.to_vec().into())
            && let Some(is_erased) = S::erased_outputs(&command).filter(|it| it(output))
        {
            self.table.erase_outputs(now, S::ENCODING, is_erased);
        }
    }

    #[inline(never)]
    fn admit_built_in<S: BatchStateMachine>(
        &mut self,
        at: Position,
        command: SessionCommand<S::Command>,
    ) -> Result<Admission<S::Command, S::Output>, StateMachineError> {
        let built_in = BuiltIn::take(self.batch.encoded_command())?.0;
        let admit = |key: LoggedKey| {
            let admission = self.table.admit_keyed(at, S::ENCODING, &key, command);
            self.key = matches!(admission, Admission::Apply { .. }).then_some((at, key));
            admission
        };
        Ok(match built_in {
            BuiltIn::Write(key) => admit(LoggedKey::First(key)),
            BuiltIn::SecondWrite(key) => admit(LoggedKey::Second(key)),
            BuiltIn::Claim(key) => Admission::Answered(self.table.claim(at, &LoggedKey::First(key))),
            BuiltIn::SecondClaim(key) => Admission::Answered(self.table.claim(at, &LoggedKey::Second(key))),
            BuiltIn::Forget(key, expires) => {
                Admission::Answered(self.table.forget_key::<S>(at, &key, expires))
            }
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
                if let Some((_, key)) = key {
                    self.table.keys.record(at.time, key.key(), SKIPPED, self.budget);
                }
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
                    // With postcard, the stored outputs decide which writes a session accepts.
                    self.erasure = (at.encoding != Encoding::Postcard).then_some(at.time);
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
            && !(matches!(key, LoggedKey::First(_)) && S::is_retryable(&output))
        {
            self.table.applied_keyed(at, key.key(), &output, self.budget);
        }
        if let Some(now) = self.erasure.take() {
            self.erase_own_output::<S>(now, &output);
        }
        self.batch.reply(SessionOutput::Output(output));
    }

    fn acknowledgement(&mut self) -> Option<(String, u64)> {
        self.acknowledgement.take()
    }

    fn records(&mut self) -> Vec<RecordChange> {
        let mut records: Vec<RecordChange> = self.batch.records().collect();
        records.append(&mut self.table.changed_records(self.format));
        records
    }
}

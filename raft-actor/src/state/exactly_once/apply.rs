//! What each kind of entry does. The wrapped state machine receives only the commands that are new, and the
//! time of all other entries.

use super::{
    command::{BuiltIn, BuiltInCommand, SessionCommand, SessionOutput},
    keys::LoggedKey,
    outcome::{Earlier, Outcome, SKIPPED},
    session_table::{Owner, SessionTable, WriteId},
};
use crate::{
    model::{error::SessionError, types::ClusterTime},
    state::state_machine::{
        ApplyCorrection, Batch, BatchEntry, BatchSource, BatchStateMachine, Correction, Encoding, Position,
        RecordChange, StateMachineError, old_data::Layout, result,
    },
};

/// What happens to a command.
pub(crate) enum Admission<C, O> {
    /// The state machine applies it.
    Apply(C, Retries),
    /// The state machine does not receive it.
    Reply(SessionOutput<O>),
    /// An earlier attempt of this write has failed for good.
    Failed { is_conflict: bool },
    /// The state machine removes the delivered events from this outbox.
    Acknowledge(String, u64),
    /// The state machine changes a row.
    Correct(Box<Correction>),
}

/// What recognizes the retries of a write, and stores its output for them.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Retries {
    Unrecognized,
    Session(WriteId),
    Key(LoggedKey),
}

/// Decides about a command, and applies those that concern only sessions and keys.
pub(super) fn admit<S: BatchStateMachine, C>(
    table: &mut SessionTable,
    at: Position,
    command: SessionCommand<C>,
) -> Admission<C, S::Output> {
    let reply = |outcome: Outcome<S::Output>| Admission::Reply(outcome.into_reply());
    match command {
        SessionCommand::WithoutSession(command) => Admission::Apply(command, Retries::Unrecognized),
        SessionCommand::InSession { session, sequence, lowest_awaited, command } => {
            let write = WriteId { session, sequence, lowest_awaited, encoding: at.encoding };
            once(table.earlier_answer(at, S::ENCODING, write), command, Retries::Session(write))
        }
        SessionCommand::Open(limits) => Admission::Reply(
            table.open(at, limits).map_or_else(SessionOutput::Refused, SessionOutput::Opened),
        ),
        SessionCommand::OpenNamed { name, client, limits } => {
            Admission::Reply(match table.open_named(at, Owner { name, client }, limits) {
                Ok((session, false)) => SessionOutput::Opened(session),
                Ok((session, true)) => SessionOutput::Resumed(session),
                Err(error) => SessionOutput::Refused(error),
            })
        }
        SessionCommand::BuiltIn(BuiltInCommand(built_in)) => match built_in {
            BuiltIn::Write(key, command) => {
                once(table.keys.earlier_output(at.time, S::ENCODING, &key), command, Retries::Key(key))
            }
            BuiltIn::Claim(key) => reply(table.keys.claim(at.time, &key)),
            BuiltIn::Release(key) => {
                table.keys.release(&key);
                reply(Outcome::Done)
            }
            BuiltIn::Forget(key, expires) => reply(table.keys.forget_retryable::<S>(at.time, &key, expires)),
            BuiltIn::Acknowledge { outbox, number, .. } => Admission::Acknowledge(outbox, number),
            BuiltIn::Correct(correction) => Admission::Correct(correction),
        },
    }
}

/// Applies a write only if no earlier attempt has had an effect (thesis §6.3).
fn once<C, O>(earlier: Result<Earlier<O>, SessionError>, command: C, retries: Retries) -> Admission<C, O> {
    match earlier {
        Ok(Earlier::None) => Admission::Apply(command, retries),
        Ok(Earlier::Failed { is_conflict }) => Admission::Failed { is_conflict },
        Ok(Earlier::Output(output)) => Admission::Reply(SessionOutput::Output(output)),
        Err(error) => Admission::Reply(SessionOutput::Refused(error)),
    }
}

/// The entries for the wrapped state machine. `W` is the state machine with sessions.
pub(super) struct NewCommands<'a, 'b, W: BatchStateMachine> {
    batch: &'a mut Batch<'b, W>,
    table: &'a mut SessionTable,
    budget: u64,
    /// The command that the state machine is applying.
    current: Option<(Position, Retries)>,
    /// The time of that command, if it may have to erase its own output.
    erasure: Option<ClusterTime>,
    acknowledgement: Option<(String, u64)>,
    correction: Option<Box<Correction>>,
}

impl<'a, 'b, W: BatchStateMachine> NewCommands<'a, 'b, W> {
    pub(super) fn new(batch: &'a mut Batch<'b, W>, table: &'a mut SessionTable, budget: u64) -> Self {
        NewCommands {
            batch,
            table,
            budget,
            current: None,
            erasure: None,
            acknowledgement: None,
            correction: None,
        }
    }

    /// Records that a write is skipped, so that no other attempt of it is applied.
    #[cold]
    fn skip(&mut self, now: ClusterTime, retries: Retries) {
        match retries {
            Retries::Unrecognized => {}
            Retries::Session(write) => self.table.skipped(write),
            Retries::Key(key) => self.table.keys.record(now, key.key(), SKIPPED, self.budget),
        }
        self.batch.refuse(!matches!(retries, Retries::Unrecognized));
    }

    /// A command can return the data that it erases. `apply` has consumed it, so this decodes it again.
    #[cold]
    fn erase_own_output<S: BatchStateMachine>(&mut self, now: ClusterTime, output: &S::Output) {
        if let Ok((_, encoded)) = SessionCommand::take(self.batch.encoded_command(), S::INFO.outbox_names)
            && let Ok(command) = S::decode_command(&encoded.to_vec().into())
            && let Some(is_erased) = S::erased_outputs(&command).filter(|it| it(output))
        {
            self.table.erase_outputs(now, S::ENCODING, is_erased);
        }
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
        let admission = match at.is_first_layout() {
            true => self.table.admit_first_layout(at, command),
            false => admit::<S, _>(self.table, at, command),
        };
        match admission {
            Admission::Apply(_, retries) if at.is_skipped => self.skip(at.time, retries),
            Admission::Apply(command, retries) => {
                if let Some(is_erased) = S::erased_outputs(&command) {
                    self.table.erase_outputs(at.time, S::ENCODING, is_erased);
                    // With postcard, the stored outputs decide which writes a session accepts.
                    self.erasure = (at.encoding != Encoding::Postcard).then_some(at.time);
                }
                self.current = Some((at, retries));
                return Ok(Some((at, Some(command))));
            }
            Admission::Reply(output) => self.batch.reply(output),
            Admission::Failed { .. } => self.batch.refuse(true),
            Admission::Acknowledge(outbox, number) => {
                self.acknowledgement = Some((outbox, number));
                self.batch.reply(Outcome::Done.into_reply());
            }
            Admission::Correct(_) if at.is_skipped => self.skip(at.time, Retries::Unrecognized),
            Admission::Correct(correction) => self.correction = Some(correction),
        }
        Ok(Some((at, None)))
    }

    fn reply(&mut self, output: S::Output) {
        // The output of a retry is no result, because replicas can drop different outputs.
        if !S::INFO.has_rows {
            result::add_output(&output);
        }
        match self.current.take() {
            Some((at, Retries::Session(write))) if at.is_first_layout() => {
                let answer = S::encode_first_layout_output(at, &output).unwrap_or_default();
                self.table.applied_first_layout(write, answer);
            }
            Some((_, Retries::Session(write))) => self.table.applied(write, &output, self.budget),
            Some((at, Retries::Key(key))) if key.keeps_retryable_output() || !S::is_retryable(&output) => {
                self.table.keys.applied(at, key.key(), &output, self.budget);
            }
            _ => {}
        }
        if let Some(now) = self.erasure.take() {
            self.erase_own_output::<S>(now, &output);
        }
        self.batch.reply(SessionOutput::Output(output));
    }

    fn acknowledgement(&mut self) -> Option<(String, u64)> {
        self.acknowledgement.take()
    }

    /// The reply follows `apply`, so that a failure counts as that of this command, and a skip covers it.
    fn correct(&mut self, apply: ApplyCorrection<'_>) -> Result<(), StateMachineError> {
        if let Some(correction) = self.correction.take() {
            self.batch.reply(apply(&correction)?.into_reply());
        }
        Ok(())
    }

    fn records(&mut self) -> Vec<RecordChange> {
        let mut records: Vec<RecordChange> = self.batch.records().collect();
        records.append(&mut self.table.changed_records(S::INFO.key_records));
        records
    }
}

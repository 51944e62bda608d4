//! The state machine without its type. This is the only part of the actors that an application compiles.

use std::{any::Any, collections::VecDeque, io};

use bytes::Bytes;
use serde::Serialize;

use super::turn::{Mode, Turn};
use crate::{
    actors::messages::AnyOutput,
    codec::guard::discard,
    model::{
        entry::SnapshotView,
        error::{WriteError, wording::skipped},
        types::{ClusterTime, LogId},
    },
    state::state_machine::{
        Backend, Batch, BatchEntry, BatchSource, BatchStateMachine, Digest, Encoding, MachineType,
        RecordChange, Records, SharedMonitor, StateMachineError, execution::Run,
    },
};

/// [`BatchStateMachine`] documents the methods with the same names.
pub(crate) trait AnyMachine: Send {
    fn machine_type(&self) -> &'static MachineType;
    fn state(&mut self) -> &mut dyn Any;
    /// Keeps the outputs that clients wait for.
    fn apply_batch(&mut self, turn: &mut Turn<'_>) -> Result<(), StateMachineError>;
    /// Keeps the answers until their entries are committed.
    fn execute_batch(&mut self, run: &mut Run<'_>) -> Result<(), StateMachineError>;

    /// Returns the output that a run has kept for this committed entry. An error is not final before the
    /// entry is applied, because a key or a session can have an earlier output.
    fn take_output_of_run(&mut self, id: LogId) -> Option<&mut dyn AnyOutput>;

    /// Searches the kept outputs from `position` on, and advances it. Returns `None` if no entry has this
    /// index, and `Some(None)` if that entry is not this command.
    fn find_output(&mut self, id: LogId, position: &mut usize) -> Option<Option<&mut dyn AnyOutput>>;
    fn clear_outputs(&mut self);
    fn next_deadline(&self) -> Option<ClusterTime>;
    fn load_records(&mut self) -> Result<Option<Records>, StateMachineError>;
    fn backend(&mut self) -> Option<&mut dyn Backend>;
    fn sync(&mut self) -> Result<(), StateMachineError>;
    fn version(&self) -> u32;
    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError>;
    fn restore(&mut self, records: &Records, reader: &mut dyn io::Read) -> Result<(), StateMachineError>;
    fn restore_in_one_pass(
        &mut self,
        records: &Records,
        reader: &mut dyn io::Read,
    ) -> Result<(), StateMachineError>;
    fn digest(&mut self) -> Result<Option<Digest>, StateMachineError>;
    fn raise_counters(&mut self, floor: u64) -> Result<(), StateMachineError>;
}

impl dyn AnyMachine + '_ {
    pub(crate) fn database_monitor(&mut self) -> Option<SharedMonitor> {
        self.backend()?.monitor()
    }

    /// Returns whether this is a store that can log rows.
    pub(crate) fn executes(&mut self) -> bool {
        self.machine_type().takes_runs && self.backend().and_then(Backend::executor).is_some()
    }

    pub(super) fn rewrite_database(&mut self) -> Result<(), StateMachineError> {
        self.backend().map_or(Ok(()), Backend::rewrite)
    }

    /// Returns a database to its last commit, and returns the records of that commit. `None` means that the
    /// state machine can't do this.
    pub(super) fn return_to_last_commit(&mut self) -> Result<Option<Records>, StateMachineError> {
        let Some(backend) = self.backend() else { return Ok(None) };
        backend.roll_back()?;
        let records = self.load_records()?;
        // A damaged database has no records.
        Ok(records.filter(|_| self.database_monitor().is_none_or(|it| it.failure().is_none())))
    }
}

pub(crate) fn erase<S: BatchStateMachine>(state: S) -> Box<dyn AnyMachine> {
    Box::new(Typed { state, outputs: Vec::new(), ran: VecDeque::new(), taken: None })
}

struct Typed<S: BatchStateMachine> {
    state: S,
    /// The clients get these after the whole batch is applied.
    outputs: Vec<(LogId, Option<S::Output>)>,
    ran: Answers<S::Output>,
    /// The output that its client is about to take.
    taken: Option<S::Output>,
}

/// What the runs of this leader have answered, for the entries that are not applied yet.
type Answers<O> = VecDeque<(LogId, Result<O, WriteError>)>;

impl<S: BatchStateMachine> AnyMachine for Typed<S> {
    fn machine_type(&self) -> &'static MachineType {
        MachineType::of::<S>()
    }

    fn state(&mut self) -> &mut dyn Any {
        &mut self.state
    }

    fn apply_batch(&mut self, turn: &mut Turn<'_>) -> Result<(), StateMachineError> {
        self.state.apply_batch(&mut Batch::new(&mut Decoder {
            turn,
            outputs: &mut self.outputs,
            ran: &mut self.ran,
            encoded: &[],
            executed: None,
        }))
    }

    fn execute_batch(&mut self, run: &mut Run<'_>) -> Result<(), StateMachineError> {
        if !S::INFO.takes_runs {
            return Err("this state machine executes no runs".into());
        }
        if run.order.is_fresh {
            self.ran.drain(..).for_each(discard);
        }
        self.state.execute_batch(run, &mut |id, answer| self.ran.push_back((id, answer)))
    }

    fn take_output_of_run(&mut self, id: LogId) -> Option<&mut dyn AnyOutput> {
        if !S::INFO.takes_runs {
            return None;
        }
        let position: usize = self.ran.iter().position(|(own, _)| own.index >= id.index)?;
        self.ran.get(position).filter(|(own, answer)| *own == id && answer.is_ok())?;
        discard(std::mem::replace(&mut self.taken, self.ran.remove(position)?.1.ok()));
        Some(&mut self.taken)
    }

    fn find_output(&mut self, id: LogId, position: &mut usize) -> Option<Option<&mut dyn AnyOutput>> {
        while self.outputs.get(*position)?.0.index != id.index {
            *position += 1;
        }
        let (applied, output) = &mut self.outputs[*position];
        *position += 1;
        Some(if *applied == id && output.is_some() { Some(output) } else { None })
    }

    fn clear_outputs(&mut self) {
        self.outputs.drain(..).for_each(discard);
        discard(self.taken.take());
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.state.next_deadline()
    }

    fn load_records(&mut self) -> Result<Option<Records>, StateMachineError> {
        self.state.load_records()
    }

    fn backend(&mut self) -> Option<&mut dyn Backend> {
        self.state.backend()
    }

    fn sync(&mut self) -> Result<(), StateMachineError> {
        self.state.sync()
    }

    fn version(&self) -> u32 {
        self.state.version()
    }

    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        self.state.snapshot()
    }

    fn restore(&mut self, records: &Records, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.state.restore(records, reader)
    }

    fn restore_in_one_pass(
        &mut self,
        records: &Records,
        reader: &mut dyn io::Read,
    ) -> Result<(), StateMachineError> {
        self.state.restore_in_one_pass(records, reader)
    }

    fn digest(&mut self) -> Result<Option<Digest>, StateMachineError> {
        self.state.digest()
    }

    fn raise_counters(&mut self, floor: u64) -> Result<(), StateMachineError> {
        self.state.raise_counters(floor)
    }
}

/// Decodes the commands of a turn, and collects their outputs.
struct Decoder<'a, 'b, O> {
    turn: &'a mut Turn<'b>,
    outputs: &'a mut Vec<(LogId, Option<O>)>,
    ran: &'a mut Answers<O>,
    encoded: &'b [u8],
    executed: Option<&'b Bytes>,
}

impl<O> Decoder<'_, '_, O> {
    fn keep_output(&mut self, id: LogId, output: Option<O>) {
        if self.turn.is_awaited { self.outputs.push((id, output)) } else { discard(output) }
    }

    #[inline(never)]
    fn keep_if_allowed(&mut self, id: LogId, output: O, encoding: Encoding)
    where
        O: Serialize,
    {
        if self.turn.take_allowance(id.index).is_none_or(|it| it.admits(encoding, &output)) {
            return self.keep_output(id, Some(output));
        }
        discard(output);
        self.keep_error(id, WriteError::Unknown);
    }

    #[cold]
    fn keep_skip(&mut self, id: LogId, is_in_session: bool) {
        self.keep_error(id, WriteError::Rejected { reason: skipped(is_in_session) });
    }

    #[cold]
    fn keep_error(&mut self, id: LogId, error: WriteError) {
        self.keep_output(id, None);
        self.turn.errors.extend(self.turn.is_awaited.then_some((id, error)));
    }
}

impl<S: BatchStateMachine> BatchSource<S> for Decoder<'_, '_, S::Output> {
    #[inline(always)]
    fn next_entry(&mut self) -> Result<Option<BatchEntry<S>>, StateMachineError> {
        let Some((mut at, command)) = self.turn.next_entry()? else { return Ok(None) };
        if S::INFO.takes_runs && self.turn.mode == Mode::Executed {
            self.executed = command;
            if command.is_some() {
                return Ok(Some((at, None)));
            }
        }
        let Some(command) = command else {
            self.keep_output(at.id, None);
            return Ok(Some((at, None)));
        };
        if at.is_skipped && !S::INFO.receives_skipped_commands {
            self.keep_skip(at.id, false);
            return Ok(Some((at, None)));
        }
        (at.encoding, self.encoded) = (S::ENCODING.of(command), command);
        #[allow(deprecated, reason = "old releases need these members")]
        let decoded =
            if at.is_first_layout() { S::decode_first_layout(command) } else { S::decode_command(command) };
        let command = decoded.map_err(|error| self.turn.undecodable(error))?;
        self.turn.in_progress = Some(at.id);
        Ok(Some((at, Some(command))))
    }

    fn reply(&mut self, output: S::Output) {
        let Some(id) = self.turn.in_progress.take() else { return };
        match self.turn.allowances.is_empty() {
            true => self.keep_output(id, Some(output)),
            false => self.keep_if_allowed(id, output, S::ENCODING),
        }
    }

    fn refuse(&mut self, is_in_session: bool) {
        if let Some(id) = self.turn.in_progress.take() {
            self.keep_skip(id, is_in_session);
        }
    }

    fn encoded_command(&self) -> &[u8] {
        self.encoded
    }

    fn is_executed(&self) -> bool {
        self.turn.mode == Mode::Executed
    }

    fn executed_entry(&self) -> Option<Bytes> {
        self.executed.cloned()
    }

    fn answer(&mut self, answer: Option<Result<S::Output, WriteError>>) {
        let id: LogId = self.turn.last.0;
        // Another leader may have replaced the entries of a run.
        while let Some(stale) = self.ran.pop_front_if(|(own, _)| own.index <= id.index && *own != id) {
            discard(stale);
        }
        let of_run = self.ran.pop_front_if(|(own, _)| *own == id).map(|(_, answer)| answer);
        if let Some(Ok(output)) = answer {
            return self.keep_if_allowed(id, output, S::ENCODING);
        }
        // The run has charged its own output.
        self.turn.take_allowance(id.index);
        match answer.or(of_run) {
            Some(Ok(output)) => self.keep_output(id, Some(output)),
            Some(Err(error)) => self.keep_error(id, error),
            None => self.keep_error(id, WriteError::Unknown),
        }
    }

    fn records(&mut self) -> Vec<RecordChange> {
        self.turn.records()
    }
}

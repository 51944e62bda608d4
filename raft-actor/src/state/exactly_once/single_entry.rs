//! Applies one entry on its own, as shards and tests do.

use crate::state::state_machine::{
    Batch, BatchEntry, BatchSource, BatchStateMachine, RecordChange, StateMachineError,
};

/// Returns `None` for an entry without a command. `encoded` has the bytes of the command.
pub(crate) fn apply_entry<M: BatchStateMachine>(
    machine: &mut M,
    entry: BatchEntry<M>,
    encoded: &[u8],
) -> Result<Option<Applied<M::Output>>, StateMachineError> {
    let mut single = SingleEntry { entry: Some(entry), encoded, output: None };
    machine.apply_batch(&mut Batch::new(&mut single))?;
    Ok(single.output)
}

pub(crate) enum Applied<O> {
    Output(O),
    Skipped { is_in_session: bool },
}

/// A batch with one entry.
struct SingleEntry<'a, M: BatchStateMachine> {
    entry: Option<BatchEntry<M>>,
    encoded: &'a [u8],
    output: Option<Applied<M::Output>>,
}

impl<M: BatchStateMachine> BatchSource<M> for SingleEntry<'_, M> {
    fn next_entry(&mut self) -> Result<Option<BatchEntry<M>>, StateMachineError> {
        Ok(self.entry.take())
    }

    fn reply(&mut self, output: M::Output) {
        self.output = Some(Applied::Output(output));
    }

    fn refuse(&mut self, is_in_session: bool) {
        self.output = Some(Applied::Skipped { is_in_session });
    }

    fn encoded_command(&self) -> &[u8] {
        self.encoded
    }

    fn records(&mut self) -> Vec<RecordChange> {
        Vec::new()
    }
}

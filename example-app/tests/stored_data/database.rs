//! A state machine that stores the records of its node. `record/database.rs` runs it on a release.

use raft_actor::{Batch, BatchStateMachine, StateMachineError, state_machine::Records};

/// The sum of all commands, and the records.
#[derive(Clone, Default)]
pub(crate) struct Database(pub(crate) u64, pub(crate) Records);

impl BatchStateMachine for Database {
    type Command = u64;
    type Output = u64;

    fn apply_batch(&mut self, batch: &mut Batch<'_, Database>) -> Result<(), StateMachineError> {
        while let Some((_, number)) = batch.next()? {
            self.0 += number;
            batch.reply(self.0);
        }
        for (key, record) in batch.records() {
            match record {
                Some(record) => self.1.insert(key, record),
                None => self.1.remove(&key),
            };
        }
        Ok(())
    }

    fn load_records(&mut self) -> Result<Option<Records>, StateMachineError> {
        Ok(Some(self.1.clone()))
    }
}

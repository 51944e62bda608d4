//! A state machine that stores its state in a database, for tests with restarts and power failures.

use std::{io, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::stored::OwnDatabase;
use raft_actor::{
    entry::SnapshotView,
    internal::{Backend, SharedMonitor, execution::Executor},
    state_machine::{
        Batch, BatchEntry, BatchSource, BatchStateMachine, Digest, FeedView, RecordChange, Records,
        StateMachine, StateMachineError,
    },
    types::ClusterTime,
};

/// A database in memory. Commits are atomic, but survive a power failure only after a flush.
///
/// Clones share their content, so a test can restart a node with a clone.
#[derive(Clone, Debug, Default)]
pub struct MemoryDatabase(Arc<Mutex<Content>>);

#[derive(Clone, Debug, Default)]
struct Content {
    committed: Saved,
    flushed: Saved,
}

#[derive(Clone, Debug, Default)]
struct Saved {
    /// A snapshot of the state machine, or `None` in a new database.
    state: Option<Bytes>,
    records: Records,
}

impl MemoryDatabase {
    /// Creates an empty database.
    pub fn new() -> MemoryDatabase {
        MemoryDatabase::default()
    }

    /// Simulates a power failure: all commits since the last flush are lost.
    pub fn cut_power(&self) {
        let mut content = self.0.lock();
        content.committed = content.flushed.clone();
    }

    /// Returns an independent copy of the database.
    pub fn copy(&self) -> MemoryDatabase {
        MemoryDatabase(Arc::new(Mutex::new(self.0.lock().clone())))
    }

    fn commit(&self, state: Bytes, changes: impl IntoIterator<Item = RecordChange>) {
        let mut content = self.0.lock();
        content.committed.state = Some(state);
        for (key, value) in changes {
            match value {
                Some(value) => drop(content.committed.records.insert(key, value)),
                None => drop(content.committed.records.remove(&key)),
            }
        }
    }
}

/// Stores the state of a [`StateMachine`] in a [`MemoryDatabase`]. The state machine must support snapshots.
pub struct DurableMachine<M> {
    machine: M,
    database: Option<MemoryDatabase>,
    /// Set if the state machine has a database of its own.
    own: Option<(FindDatabase<M>, Option<SharedMonitor>)>,
}

type FindDatabase<M> = Box<dyn (Fn(&mut M) -> &mut dyn OwnDatabase) + Send + Sync>;

impl<M: StateMachine> DurableMachine<M> {
    /// Creates the state machine. `machine` must be in its initial state. If `database` is `None`, the state
    /// lives only in memory.
    pub fn new(machine: M, database: Option<MemoryDatabase>) -> DurableMachine<M> {
        DurableMachine { machine, database, own: None }
    }

    pub(crate) fn with_own_database(mut machine: M, find: FindDatabase<M>) -> DurableMachine<M> {
        let monitor = find(&mut machine).monitor();
        DurableMachine { machine, database: None, own: Some((find, monitor)) }
    }

    fn own(&mut self) -> Option<&mut dyn OwnDatabase> {
        self.own.as_ref().map(|(find, _)| find(&mut self.machine))
    }

    /// Returns the state machine whose state is stored.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    fn encode_state(&self) -> Result<Bytes, StateMachineError> {
        let mut state = Vec::new();
        self.machine.snapshot().ok_or("the state machine has no snapshots")?(&mut state)?;
        Ok(state.into())
    }
}

#[allow(deprecated, reason = "old releases need these members")]
impl<M: StateMachine> BatchStateMachine for DurableMachine<M> {
    crate::forward::forward_commands!(M);

    fn apply_batch(&mut self, batch: &mut Batch<'_, Self>) -> Result<(), StateMachineError> {
        self.machine.apply_batch(&mut Batch::new(&mut StoredBatch(batch)))?;
        if let Some(database) = &self.database {
            database.commit(self.encode_state()?, batch.records());
        }
        self.own().map_or(Ok(()), |own| own.commit(batch.records().collect()))
    }

    fn backend(&mut self) -> Option<&mut dyn Backend> {
        (self.database.is_some() || self.own.is_some()).then_some(self)
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        StateMachine::change_feed(&self.machine)
    }

    fn outbox_view(&self) -> Option<FeedView<'_>> {
        StateMachine::outbox_view(&self.machine)
    }

    fn named_outbox(&self, name: &str) -> Option<FeedView<'_>> {
        StateMachine::named_outbox(&self.machine, name)
    }

    fn raise_counters(&mut self, floor: u64) -> Result<(), StateMachineError> {
        self.machine.raise_counters(floor);
        Ok(())
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.machine.next_deadline()
    }

    fn load_records(&mut self) -> Result<Option<Records>, StateMachineError> {
        let Some(database) = &self.database else { return self.own().map_or(Ok(None), OwnDatabase::records) };
        let Saved { state, records } = database.0.lock().committed.clone();
        match state {
            Some(state) => self.machine.restore(&mut &state[..])?,
            // If `restore` fails later, the state machine returns to this state.
            None => database.commit(self.encode_state()?, []),
        }
        Ok(Some(records))
    }

    fn sync(&mut self) -> Result<(), StateMachineError> {
        if let Some(database) = &self.database {
            let mut content = database.0.lock();
            content.flushed = content.committed.clone();
        }
        self.own().map_or(Ok(()), OwnDatabase::sync)
    }

    fn version(&self) -> u32 {
        self.machine.version()
    }

    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        Ok(self.machine.snapshot())
    }

    fn restore(&mut self, records: &Records, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.own().into_iter().for_each(|own| own.prepare_restore(records.clone()));
        let restored = BatchStateMachine::restore(&mut self.machine, records, reader);
        let Some(database) = &self.database else { return restored };
        if let Err(error) = restored {
            self.load_records()?;
            return Err(error);
        }
        let state = Some(self.encode_state()?);
        database.0.lock().committed = Saved { state, records: records.clone() };
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        <M as StateMachine>::check_snapshot(reader)
    }

    fn digest(&mut self) -> Result<Option<Digest>, StateMachineError> {
        Ok(<M as StateMachine>::digest(&self.machine))
    }
}

impl<M: StateMachine> Backend for DurableMachine<M> {
    fn monitor(&self) -> Option<SharedMonitor> {
        self.own.as_ref()?.1.clone()
    }

    fn executor(&mut self) -> Option<&mut dyn Executor> {
        self.own()?.executor()
    }

    /// `load_records` restores the last commit.
    fn roll_back(&mut self) -> Result<(), StateMachineError> {
        Ok(())
    }

    fn rewrite(&mut self) -> Result<(), StateMachineError> {
        self.own().map_or(Ok(()), OwnDatabase::rewrite)
    }
}

/// Passes the entries of a batch on to the state machine whose state is stored.
struct StoredBatch<'a, 'b, M: StateMachine>(&'a mut Batch<'b, DurableMachine<M>>);

impl<M: StateMachine> BatchSource<M> for StoredBatch<'_, '_, M> {
    fn next_entry(&mut self) -> Result<Option<BatchEntry<M>>, StateMachineError> {
        self.0.next_entry()
    }

    fn reply(&mut self, output: M::Output) {
        self.0.reply(output);
    }

    fn acknowledgement(&mut self) -> Option<(String, u64)> {
        self.0.acknowledgement()
    }

    fn records(&mut self) -> Vec<RecordChange> {
        Vec::new()
    }
}

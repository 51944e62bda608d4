//! A store that notes the commands whose rows it writes. Only the leader calls `apply`, before the commit.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use raft_actor::{
    Batch, BatchStateMachine, ClusterTime, Digest, Encoding, Position, SnapshotView, StateMachineError,
    internal::{
        Backend, KeyBackend, MachineInfo, ReadView, SharedMonitor,
        execution::{Executed, Executor, Rehearsed, Rerun, RowSource, RunSetup, RunWork},
    },
    state_machine::{BatchEntry, BatchSource, RecordChange, Records},
};
use raft_storage_file::store::StoreMachine;

use super::ledger::{Ledger, hash_in, note_rows};

type Inner<const BUILD: u8> = StoreMachine<Ledger<BUILD>>;

pub(super) struct Observed<const BUILD: u8>(pub(super) Inner<BUILD>);

impl<const BUILD: u8> Executor for Observed<BUILD> {
    fn run(&mut self, setup: &RunSetup, work: RunWork<'_>) -> Result<(), StateMachineError> {
        self.0.run(setup, work)
    }

    fn write_rows(&mut self, source: &mut dyn RowSource) -> Result<(), StateMachineError> {
        let before: u64 = hash_in(self.0.view())?;
        self.0.write_rows(source)?;
        note_rows(before, hash_in(self.0.view())?);
        Ok(())
    }

    fn check_build(&mut self) -> Result<(), StateMachineError> {
        self.0.check_build()
    }

    fn stored_row(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, StateMachineError> {
        self.0.stored_row(key)
    }

    fn begin_rehearsal(&mut self) -> Result<(), StateMachineError> {
        self.0.begin_rehearsal()
    }

    fn rehearse(
        &mut self,
        at: Position,
        work: Option<Rerun<'_>>,
        logged: Executed<'_>,
    ) -> Result<Option<Rehearsed>, StateMachineError> {
        self.0.rehearse(at, work, logged)
    }
}

/// The entries before the switch.
struct Elections<'a, 'b, const BUILD: u8>(&'a mut Batch<'b, Observed<BUILD>>);

impl<const BUILD: u8> BatchSource<Inner<BUILD>> for Elections<'_, '_, BUILD> {
    fn next_entry(&mut self) -> Result<Option<BatchEntry<Inner<BUILD>>>, StateMachineError> {
        self.0.next_entry()
    }

    fn reply(&mut self, _: u64) {
        panic!("a new or restored cluster has logged a command before its switch");
    }

    fn records(&mut self) -> Vec<RecordChange> {
        self.0.records().collect()
    }
}

impl<const BUILD: u8> BatchStateMachine for Observed<BUILD> {
    type Command = u64;
    type Output = u64;
    const INFO: MachineInfo = Inner::<BUILD>::INFO;
    const ENCODING: Encoding = Inner::<BUILD>::ENCODING;

    fn apply_batch(&mut self, batch: &mut Batch<'_, Self>) -> Result<(), StateMachineError> {
        self.0.apply_batch(&mut Batch::new(&mut Elections(batch)))
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.0.next_deadline()
    }

    fn load_records(&mut self) -> Result<Option<Records>, StateMachineError> {
        self.0.load_records()
    }

    fn backend(&mut self) -> Option<&mut dyn Backend> {
        Some(self)
    }

    fn sync(&mut self) -> Result<(), StateMachineError> {
        self.0.sync()
    }

    fn encode_command(command: &u64) -> Result<Bytes, StateMachineError> {
        Inner::<BUILD>::encode_command(command)
    }

    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        self.0.snapshot()
    }

    fn restore(&mut self, records: &Records, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.0.restore(records, reader)
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Inner::<BUILD>::check_snapshot(reader)
    }

    fn digest(&mut self) -> Result<Option<Digest>, StateMachineError> {
        self.0.digest()
    }

    fn raise_counters(&mut self, floor: u64) -> Result<(), StateMachineError> {
        self.0.raise_counters(floor)
    }
}

impl<const BUILD: u8> Backend for Observed<BUILD> {
    fn monitor(&self) -> Option<SharedMonitor> {
        self.0.monitor()
    }

    fn view(&self, wait_max: Option<Duration>) -> Option<Arc<dyn ReadView>> {
        Backend::view(&self.0, wait_max)
    }

    fn keys(&mut self) -> Option<&mut dyn KeyBackend> {
        self.0.keys()
    }

    fn executor(&mut self) -> Option<&mut dyn Executor> {
        Some(self)
    }

    fn roll_back(&mut self) -> Result<(), StateMachineError> {
        self.0.roll_back()
    }

    fn rewrite(&mut self) -> Result<(), StateMachineError> {
        self.0.rewrite()
    }
}

//! Loads, saves and restores the table of a store, whose idempotency keys stay on disk.

use std::io;

use super::{SessionTable, WRONG, read_sessions};
use crate::{
    model::entry::SnapshotView,
    state::{
        exactly_once::keys::{
            disk::{Loader, Packer},
            table::KeyTable,
        },
        state_machine::{KeyRecords, Records, StateMachineError, key_backend::KeyBackend},
    },
};

impl SessionTable {
    /// Replaces the table with that of the last commit, and returns the records without the chunks.
    pub(crate) fn load_from(&mut self, backend: &mut dyn KeyBackend) -> Result<Records, StateMachineError> {
        let store = backend.chunks();
        // Both tables together would need twice the memory.
        self.keys = KeyTable::default();
        let mut loader = Loader::for_store();
        let mut add = |name: &[u8], chunk: &[u8]| Ok(loader.add(name, chunk).ok_or(WRONG)?);
        let records: Records = backend.load_without_chunks(&mut add)?;
        let keys: KeyTable = loader.finish(&*store);
        *self = SessionTable::from_records(&records, KeyRecords::Packed)?;
        // An older release has stored one record per key. They stay in memory until a batch converts them.
        match (self.keys.chunks.count, keys.chunks.count) {
            (0, _) => self.keys = keys,
            (_, 0) => {}
            _ => return Err(WRONG.into()),
        }
        Ok(records)
    }

    /// Returns the snapshot of the table and the state machine.
    pub(crate) fn snapshot_in(
        &self,
        backend: &mut dyn KeyBackend,
    ) -> Result<SnapshotView, StateMachineError> {
        let (table, rest) = (self.for_snapshot(), backend.snapshot_with_chunks()?);
        Ok(Box::new(move |writer| table.write_start(writer).and_then(|()| rest(writer))))
    }

    /// Restores the table and the state machine. An error changes neither.
    pub(crate) fn restore_in(
        &mut self,
        backend: &mut dyn KeyBackend,
        records: &Records,
        reader: &mut dyn io::Read,
    ) -> Result<(), StateMachineError> {
        let (table, receipts) = read_sessions(reader)?;
        let records: Records = records.clone().into_iter().chain(table.records(KeyRecords::Unused)).collect();
        let mut packer = Packer::new(receipts, Loader::for_store());
        backend.restore_with_chunks(&records, &mut packer)?;
        *self = SessionTable { keys: packer.loader.finish(&*backend.chunks()), ..table };
        Ok(())
    }
}

//! Keeps the code that drops a session table out of the application's crate.

use std::{
    fmt,
    mem::{self, ManuallyDrop},
    ops::{Deref, DerefMut},
};

use super::session_table::SessionTable;
use crate::state::state_machine::{KeyRecords, Records, StateMachineError};

/// A session table for generic types. Every crate that drops a plain table compiles the drop of all its maps.
#[derive(Clone)]
pub(super) struct OpaqueTable(ManuallyDrop<SessionTable>);

impl OpaqueTable {
    pub(super) fn new(table: SessionTable) -> OpaqueTable {
        OpaqueTable(ManuallyDrop::new(table))
    }

    pub(super) fn from_records(records: &Records, format: KeyRecords) -> Result<Self, StateMachineError> {
        SessionTable::from_records(records, format).map(OpaqueTable::new)
    }
}

impl Default for OpaqueTable {
    #[inline(never)]
    fn default() -> OpaqueTable {
        OpaqueTable::new(SessionTable::default())
    }
}

impl Drop for OpaqueTable {
    #[inline(never)]
    fn drop(&mut self) {
        // The empty table that remains owns no memory.
        drop(mem::take(&mut *self.0));
    }
}

impl Deref for OpaqueTable {
    type Target = SessionTable;

    fn deref(&self) -> &SessionTable {
        &self.0
    }
}

impl DerefMut for OpaqueTable {
    fn deref_mut(&mut self) -> &mut SessionTable {
        &mut self.0
    }
}

impl fmt::Debug for OpaqueTable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(formatter)
    }
}

//! Applies the corrections of operators.
//!
//! Only the node that receives a correction checks whether its table is correctable. So a later build replays
//! it alike, even if that build has withdrawn the permission.

use raft_actor::{
    StateMachineError,
    internal::{Corrected, Correction, offline::Tokens},
};

use super::{
    error::StoreError,
    key::row_key,
    table::{AnyTable, Kind, Schema},
    transaction::{Author, Transaction},
};

impl Schema {
    /// Returns the table of a correction, and the stored key of its row.
    fn row_of(self, correction: &Correction) -> Result<(&'static dyn AnyTable, Vec<u8>), StoreError> {
        let name: &str = &correction.table;
        let table = self.0.iter().find(|it| it.identity() == (name, Kind::Map));
        let table =
            table.ok_or_else(|| StoreError::new(format!("`Store::TABLES` has no table {name:.80?}")))?;
        let mut key: Vec<u8> = row_key(name, &());
        let imported: Option<()> = table.types().0.import(&mut Tokens(&correction.key), &mut key);
        imported
            .map(|()| (*table, key))
            .ok_or_else(|| StoreError::undecodable(name, "its key has another type"))
    }

    /// Fails unless this build can decode the row after a correction.
    pub(super) fn check_correction(self, correction: &Correction) -> Result<(), StateMachineError> {
        if correction.is_reindex() {
            return Ok(());
        }
        let (_, key) = self.row_of(correction)?;
        Ok(correction.new.iter().try_for_each(|value| self.check_row(&key, value))?)
    }
}

impl Transaction<'_> {
    pub(super) fn correct(&mut self, correction: &Correction) -> Result<Corrected, StoreError> {
        if correction.is_reindex() && !self.is_plain() {
            return Ok(if self.reindex(&correction.table)? { Corrected::Done } else { Corrected::Dropped });
        }
        let (table, key) = self.schema.row_of(correction)?;
        if self.catalog()?.dropped.contains_key(&correction.table) {
            return Ok(Corrected::Dropped);
        }
        let (stored, old) = (self.get_raw(&key)?, correction.old.as_deref());
        // Replicas have other bytes for a value before the switch, so one that can't decode it must not
        // guess.
        for value in stored.as_deref().into_iter().chain(old).filter(|_| self.is_plain()) {
            self.schema.check_row(&key, value)?;
        }
        if !self.schema.are_equal(&key, stored.as_deref(), old) {
            return Ok(Corrected::Changed);
        }
        let new: Option<Vec<u8>> = correction.new.as_deref().map(<[u8]>::to_vec);
        match self.set_row(Author::Operator, table.identity().0, &key, new) {
            Err(error) if error.is_duplicate() => Ok(Corrected::Duplicate),
            written => written.map(|_| Corrected::Done),
        }
    }
}

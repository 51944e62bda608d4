//! Applies the corrections of operators.
//!
//! Only the node that receives a correction checks whether its table is correctable. So a later build replays
//! it alike, even if that build has withdrawn the permission.

use crc_fast::{CrcAlgorithm, checksum};
use raft_actor::{
    Encoding, StateMachineError,
    internal::{Corrected, CorrectedRow, Correction, offline::Tokens},
};

use super::{
    error::StoreError,
    key::{row_key, take_table_name},
    schedule::Due,
    table::{AnyTable, Kind, Schema},
    transaction::{Author, Transaction, View},
};

impl Schema {
    /// Returns the table of a corrected row, and its stored key.
    fn row_of(self, row: &CorrectedRow) -> Result<(&'static dyn AnyTable, Vec<u8>), StoreError> {
        let name: &str = &row.table;
        let table = self
            .named(name)
            .filter(|it| matches!(it.identity().1, Kind::Map | Kind::Sequence | Kind::Schedule));
        let table =
            table.ok_or_else(|| StoreError::new(format!("`Store::TABLES` has no table {name:.80?}")))?;
        let mut key: Vec<u8> = row_key(name, &());
        let imported: Option<()> = table.types().0.import(&mut Tokens(&row.key), &mut key);
        imported
            .map(|()| (table, key))
            .ok_or_else(|| StoreError::undecodable(name, "its key has another type"))
    }

    /// Fails unless this build can decode the rows after a correction.
    pub(super) fn check_correction(self, correction: &Correction) -> Result<(), StateMachineError> {
        for row in correction.rows.iter().filter(|row| !row.is_reindex()) {
            let (_, key) = self.row_of(row)?;
            row.new.iter().try_for_each(|value| self.check_row(&key, value))?;
        }
        Ok(())
    }

    /// Returns a number that is equal for equal values of a row. For a sequence, it is the last id.
    pub(super) fn row_digest(self, key: &[u8], value: &[u8]) -> u64 {
        let digest: Option<u64> = match take_table_name(&mut &*key).is_some_and(|it| self.is_sequence(&it)) {
            true => Encoding::decode_row_value(value).ok(),
            false => self.guarded_hash(key, value).ok(),
        };
        digest.unwrap_or_else(|| checksum(CrcAlgorithm::Crc64Nvme, value))
    }
}

impl View<'_> {
    /// Returns what `Dump::row_digest` returns for a stored row. This is public only for `raft-service`.
    #[doc(hidden)]
    pub fn row_digest(&self, key: &[u8]) -> Result<Option<u64>, StoreError> {
        Ok(self.get_raw(key)?.map(|value| self.schema.row_digest(key, &value)))
    }
}

impl Transaction<'_> {
    /// Unless the result is `Done`, the caller must undo the changes. With a single row, there are none.
    pub(super) fn correct(&mut self, correction: &Correction) -> Result<Corrected, StoreError> {
        let mut postponed: Vec<(usize, CorrectedRow)> = Vec::new();
        for (position, row) in correction.rows.iter().enumerate() {
            match self.correct_row(position, row)? {
                Corrected::Done => {}
                // A later row may give up the key, or wait for the key of this one.
                Corrected::Duplicate(_) if correction.rows.len() > 1 => {
                    let (table, key) = self.schema.row_of(row)?;
                    self.set_row(Author::Operator, table.identity().0, &key, None)?;
                    postponed.push((position, CorrectedRow { old: None, ..row.clone() }));
                }
                refused => return Ok(refused),
            }
        }
        let mut results = postponed.iter().map(|(position, row)| self.correct_row(*position, row));
        results.find(|it| !matches!(it, Ok(Corrected::Done))).unwrap_or(Ok(Corrected::Done))
    }

    fn correct_row(&mut self, position: usize, row: &CorrectedRow) -> Result<Corrected, StoreError> {
        if row.is_reindex() && !self.is_plain() {
            return Ok(if self.reindex(&row.table)? {
                Corrected::Done
            } else {
                Corrected::Dropped(position)
            });
        }
        let (table, key) = self.schema.row_of(row)?;
        if self.catalog()?.dropped.contains_key(&row.table) {
            return Ok(Corrected::Dropped(position));
        }
        let (stored, old) = (self.get_raw(&key)?, row.old.as_deref());
        // Replicas have other bytes for a value before the switch, so one that can't decode it must not
        // guess.
        for value in stored.as_deref().into_iter().chain(old).filter(|_| self.is_plain()) {
            self.schema.check_row(&key, value)?;
        }
        let last_id = |value: Option<&[u8]>| value.map(|it| self.schema.row_digest(&key, it));
        // The sequence of a busy service would never keep its old value for long enough.
        let is_allowed: bool = match self.schema.is_sequence(&row.table) && !self.is_plain() {
            true => last_id(stored.as_deref()) <= last_id(row.new.as_deref()),
            false => self.schema.are_equal(&key, stored.as_deref(), old),
        };
        if !is_allowed {
            return Ok(Corrected::Changed(position));
        }
        if table.identity().1 == Kind::Schedule {
            let due = row.new.as_deref().map(Encoding::decode_row_value).transpose();
            let due: Option<Due> = due.map_err(|cause| StoreError::undecodable(&row.table, cause))?;
            self.set_due(&row.table, &key[row_key(&row.table, &()).len()..], due)?;
            return Ok(Corrected::Done);
        }
        let new: Option<Vec<u8>> = row.new.as_deref().map(<[u8]>::to_vec);
        match self.set_row(Author::Operator, table.identity().0, &key, new) {
            Err(error) if error.is_duplicate() => Ok(Corrected::Duplicate(position)),
            written => written.map(|_| Corrected::Done),
        }
    }
}

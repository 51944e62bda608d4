//! Checks whether this build fits rows that another one has written, and notes the [misfits](super::misfits).
//!
//! The errors here are failures of the database. Viewers see the messages, so those name no key.

use std::collections::VecDeque;

use super::{
    capacities::CAPACITIES_KEY,
    entries::{Entry, NoEntry, guarded_entries, is_oversized},
    error::{Cause, StoreError, advice_for_rows},
    key::{after, row_key, take_table_name},
    misfits::Effect,
    table::{AnyIndex, AnyTable, IndexInfo},
    transaction::View,
};

/// How much a sample reads of each table and index.
const SAMPLED_ROWS: usize = 1000;
const SAMPLED_BYTES: usize = 4 << 20;

pub(super) fn function_has_panicked(IndexInfo { name, table, .. }: &IndexInfo) -> String {
    format!("the function of the index `{name}` has panicked for a row; {}", advice_for_rows(table))
}

impl View<'_> {
    /// Checks a row, an entry of an index, or the row of the capacities.
    pub(super) fn check(&self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        if key == CAPACITIES_KEY {
            return self.check_tables();
        }
        let Some(table) = self.table_in_use(key)? else { return Ok(()) };
        match table.as_index() {
            Some(index) => self.check_entry(index, key),
            None => {
                self.check_type(key, value)?;
                let mut indexes = self.schema.indexes().filter(|it| it.info().table == table.identity().0);
                indexes.try_for_each(|index| self.check_indexed(index, key, value))
            }
        }
    }

    /// Does the same for a key that may be gone.
    pub(super) fn check_again(&self, key: &[u8]) -> Result<(), StoreError> {
        match self.get_raw(key)? {
            None if key != CAPACITIES_KEY => Ok(()),
            value => self.check(key, &value.unwrap_or_default()),
        }
    }

    /// Checks only that this build can decode a row.
    pub(super) fn check_type(&self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let Some((name, _)) = self.table_in_use(key)?.map(|it| it.identity()) else { return Ok(()) };
        if !self.misfits().is_shown((name, Effect::FailsRows))
            && let Err(error) = self.schema.check_row(key, value)
        {
            self.misfits().add((name, Effect::FailsRows), key, error.to_string());
        }
        Ok(())
    }

    /// Checks the names and the key types. A node that gets its rows through the log has not seen them yet.
    pub(super) fn check_tables(&self) -> Result<(), StoreError> {
        let has_rows = |name: &str| self.has_rows(name);
        let other_shapes = self.capacities.other_shapes(self.schema, &has_rows)?;
        for (name, message) in
            other_shapes.into_iter().chain(self.capacities.renamed(self.schema, &has_rows)?)
        {
            self.misfits().add((name, Effect::Blocks), CAPACITIES_KEY, message);
        }
        Ok(())
    }

    /// Checks rows from the whole range of each table and index, so that an edited function rarely gets to
    /// answer. It halves each range where its first and its last key begin to differ.
    pub(super) fn check_sample(&self) -> Result<(), StoreError> {
        for table in self.schema.0 {
            let start: Vec<u8> = row_key(table.identity().0, &());
            let mut ranges: VecDeque<(Vec<u8>, Vec<u8>)> = [(start.clone(), after(start))].into();
            let (mut rows, mut bytes): (usize, usize) = (0, 0);
            while let Some((start, end)) =
                ranges.pop_front().filter(|_| rows < SAMPLED_ROWS && bytes < SAMPLED_BYTES)
            {
                let mut range = self.raw_scan(&start, Some(&end))?;
                let ends: Vec<_> =
                    range.next().into_iter().chain(range.next_back()).collect::<Result<_, _>>()?;
                for (key, value) in &ends {
                    self.check(key, value)?;
                    (rows, bytes) = (rows + 1, bytes + value.len());
                }
                if let [(first, _), (last, _)] = &ends[..] {
                    let middle: Vec<u8> = middle_of(first, last);
                    ranges.extend([([first, &[0][..]].concat(), middle.clone()), (middle, last.clone())]);
                }
            }
        }
        Ok(())
    }

    /// Returns whether this build can't decode a row of the table, or no fill can index it.
    pub(super) fn is_faulty(
        &self,
        table: &str,
        (key, value): (&[u8], &[u8]),
        entry_bytes_max: usize,
    ) -> Result<bool, StoreError> {
        let fits =
            |index| guarded_entries(index, key, value).is_ok_and(|it| !is_oversized(&it, entry_bytes_max));
        let dropped = &self.catalog()?.dropped;
        let is_used = |it: &&dyn AnyIndex| it.info().table == table && !dropped.contains_key(it.info().name);
        Ok(self.schema.check_row(key, value).is_err() || !self.schema.indexes().filter(is_used).all(fits))
    }

    /// Notes that the stored entries of an index are not those of this build's function.
    pub(super) fn note_wrong_index(&self, index: &dyn AnyIndex, key: &[u8]) {
        let name: &'static str = index.info().name;
        let message: String = format!(
            "the function of the index `{name}` gives other keys than the stored ones, so a node with this \
             build neither reads the index nor changes its table; give all nodes the build that you keep, \
             and if they still report this, run `raftctl table reindex {name}`"
        );
        self.misfits().add((name, Effect::Blocks), key, message);
    }

    /// Fails if a request must not use this table or index. The client gets the text.
    #[inline]
    pub(super) fn refuse_misfit(&self, name: &str) -> Result<(), StoreError> {
        if !self.misfits().blocks(name) || !self.serves_requests() {
            return Ok(());
        }
        let message =
            format!("the build of a node does not fit `{name}`; try again later, and see its health");
        self.noted(Err(StoreError::of(Cause::Later, message)))
    }

    /// Returns the declaration for a key, unless this build lacks it, or it is dropped.
    pub(super) fn table_in_use(&self, mut key: &[u8]) -> Result<Option<&'static dyn AnyTable>, StoreError> {
        let (table, dropped) =
            (take_table_name(&mut key).and_then(|it| self.schema.named(&it)), &self.catalog()?.dropped);
        Ok(table.filter(|it| !dropped.contains_key(it.identity().0)))
    }

    /// Checks that a row has its entries, or can get them.
    fn check_indexed(&self, index: &dyn AnyIndex, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let info: &IndexInfo = index.info();
        if self.catalog()?.indexes.get(info.name).is_some_and(|head| head.has_filled(key)) {
            let is_missing: bool = !self.misfits().is_shown((info.name, Effect::Blocks))
                && match guarded_entries(index, key, value) {
                    Ok(entries) => !self.has_all(&entries)?,
                    Err(NoEntry::Undecodable(_)) => false,
                    Err(NoEntry::Panicked) => true,
                };
            is_missing.then(|| self.note_wrong_index(index, key));
        } else if info.until.is_none()
            && !self.misfits().is_shown((info.table, Effect::FailsRows))
            && guarded_entries(index, key, value).is_err()
        {
            self.misfits().add((info.table, Effect::FailsRows), key, function_has_panicked(info));
        }
        Ok(())
    }

    fn has_all(&self, entries: &[Entry]) -> Result<bool, StoreError> {
        entries.iter().try_fold(true, |has, entry| Ok(has && self.get_raw(entry.key())?.is_some()))
    }

    /// Checks that an entry is one of its row.
    fn check_entry(&self, index: &dyn AnyIndex, key: &[u8]) -> Result<(), StoreError> {
        let info: &IndexInfo = index.info();
        if self.catalog()?.indexes.get(info.name).is_none_or(|head| head.is_emptying())
            || self.misfits().is_shown((info.name, Effect::Blocks))
        {
            return Ok(());
        }
        let own_key: &[u8] = index.key_of_row(&key[row_key(info.name, &()).len()..]).unwrap_or_default();
        let row: Vec<u8> = [&row_key(info.table, &()), own_key].concat();
        let fits: bool = match self.get_raw(&row)?.map(|value| guarded_entries(index, &row, &value)) {
            Some(Ok(entries)) => entries.iter().any(|entry| entry.key() == key),
            Some(Err(NoEntry::Undecodable(_))) => true,
            Some(Err(NoEntry::Panicked)) | None => false,
        };
        (!fits).then(|| self.note_wrong_index(index, key));
        Ok(())
    }
}

/// Returns a key above `first`, and not above `last`.
fn middle_of(first: &[u8], last: &[u8]) -> Vec<u8> {
    let shared: usize = first.iter().zip(last).take_while(|(first, last)| first == last).count();
    let low: u8 = first.get(shared).copied().unwrap_or(0);
    [&last[..shared], &[low + (last[shared] - low).div_ceil(2)]].concat()
}

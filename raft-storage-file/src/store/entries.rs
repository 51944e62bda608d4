//! Keeps the entries of the indexes in step with their rows.
//!
//! An entry is a row without a value. Its key is the name of the index, the row's key in the index, and the
//! row's own key.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use super::{
    error::{Cause, StoreError},
    key::{Encode, after, row_key},
    table::AnyIndex,
    transaction::{Transaction, View},
};

#[derive(PartialEq)]
pub(super) struct Entry {
    bytes: Vec<u8>,
    /// Where the row's own key begins.
    own_key_at: usize,
}

impl Entry {
    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }
}

/// Returns the entry of a row in each of these indexes, which have the same table. `key` includes its name.
pub(super) fn entries_of(
    indexes: &[&dyn AnyIndex],
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<Vec<Option<Entry>>, StoreError> {
    let (Some(first), Some(value)) = (indexes.first(), value) else {
        return Ok(indexes.iter().map(|_| None).collect());
    };
    let table: &str = first.info().table;
    let own_key: &[u8] = &key[row_key(table, &()).len()..];
    let entries = first.decode(own_key, value).and_then(|row| {
        let entry = |index: &&dyn AnyIndex| {
            let mut bytes: Vec<u8> = row_key(index.info().name, &());
            let (has_entry, own_key_at): (bool, usize) = (index.append_key(&*row, &mut bytes)?, bytes.len());
            bytes.extend_from_slice(own_key);
            Ok(has_entry.then_some(Entry { bytes, own_key_at }))
        };
        indexes.iter().map(entry).collect()
    });
    entries.map_err(|cause| StoreError::undecodable(table, cause))
}

impl View<'_> {
    /// Returns whether another row has an entry with the same key in the index.
    fn has_duplicate(&self, Entry { bytes, own_key_at }: &Entry) -> Result<bool, StoreError> {
        let start: &[u8] = &bytes[..*own_key_at];
        for other in self.raw_scan(start, Some(&after(start.to_vec())))? {
            if other?.0 != *bytes {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the entries that a stored row may have. A fill stops at a row on which its function panics, so
    /// that row has none, and a command or a correction can mend it.
    fn stored_entries(
        &self,
        indexes: &[&dyn AnyIndex],
        key: &[u8],
    ) -> Result<Vec<Option<Entry>>, StoreError> {
        let (value, heads) = (self.get_raw(key)?, &self.catalog()?.indexes);
        let is_filling =
            |index: &dyn AnyIndex| heads.get(index.info().name).is_some_and(|it| it.below.is_some());
        if self.is_plain() || value.is_none() || !indexes.iter().any(|index| is_filling(*index)) {
            return entries_of(indexes, key, value.as_deref());
        }
        let entry = |&index: &&dyn AnyIndex| match catch_unwind(AssertUnwindSafe(|| {
            entries_of(&[index], key, value.as_deref())
        })) {
            Ok(entries) => entries.map(|mut it| it.pop().flatten()),
            Err(_) if is_filling(index) => Ok(None),
            Err(panic) => resume_unwind(panic),
        };
        indexes.iter().map(entry).collect()
    }

    /// Checks a row or an entry for a new build: its functions must not panic, and must give the stored
    /// entries.
    pub(super) fn check_entries(&self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let mut rest: &[u8] = key;
        let name: String = String::take_from(&mut rest).unwrap_or_default();
        for index in self.schema.indexes().filter(|it| [it.info().name, it.info().table].contains(&&*name)) {
            let (info, head) = (index.info(), self.catalog()?.indexes.get(index.info().name));
            let entry_of = |key: &[u8], value: Option<&[u8]>| -> Result<Option<Entry>, StoreError> {
                let derived = catch_unwind(AssertUnwindSafe(|| entries_of(&[index], key, value)));
                let panicked = format!("the function of the index `{}` has panicked for a row", info.name);
                Ok(derived.map_err(|_| StoreError::new(panicked))??.pop().flatten())
            };
            let fits: bool = if name == info.table {
                let is_filled: bool =
                    head.is_some_and(|it| it.below.as_ref().is_none_or(|below| key >= below));
                match entry_of(key, Some(value))? {
                    Some(entry) if is_filled => self.get_raw(&entry.bytes)?.is_some(),
                    _ => true,
                }
            } else if head.is_some() {
                let row: Vec<u8> =
                    [&row_key(info.table, &()), index.key_of_row(rest).unwrap_or_default()].concat();
                entry_of(&row, self.get_raw(&row)?.as_deref())?.is_some_and(|entry| entry.bytes == key)
            } else {
                true
            };
            if !fits {
                return Err(StoreError::new(format!(
                    "the function of the index `{}` gives other keys than the stored ones; restore it, and \
                     add an index with a new name",
                    info.name
                )));
            }
        }
        Ok(())
    }
}

impl Transaction<'_> {
    /// Writes or removes a row together with its entries, and returns whether a removed one was there. A
    /// duplicate changes nothing, so the application may ignore that error.
    pub(super) fn set_row(
        &mut self,
        table: &str,
        key: &[u8],
        value: Option<Vec<u8>>,
    ) -> Result<bool, StoreError> {
        let mut indexes: Vec<&dyn AnyIndex> =
            self.schema.indexes().filter(|it| it.info().table == table).collect();
        if indexes.is_empty() {
            return self.set(key, value);
        }
        let heads = &self.catalog()?.indexes;
        indexes.retain(|index| heads.contains_key(index.info().name));
        let old: Vec<Option<Entry>> = self.noted(self.stored_entries(&indexes, key))?;
        let new: Vec<Option<Entry>> = self.noted(entries_of(&indexes, key, value.as_deref()))?;
        let changes = || indexes.iter().zip(old.iter().zip(&new)).filter(|(_, (old, new))| old != new);
        for (index, (_, new)) in changes().filter(|(index, _)| index.info().is_unique) {
            if let Some(new) = new
                && self.has_duplicate(new)?
            {
                let name: &'static str = index.info().name;
                let message = format!("another row has the same key in the unique index `{name}`");
                return Err(StoreError::of(Cause::Duplicate { index: Some(name) }, message));
            }
        }
        for (index, (old, new)) in changes() {
            if let Some(old) = old {
                self.remove_entry(*index, old)?;
            }
            if let Some(new) = new {
                self.set_derived(&new.bytes, Some(Vec::new()))?;
            }
        }
        self.set(key, value)
    }

    fn remove_entry(&mut self, index: &dyn AnyIndex, entry: &Entry) -> Result<(), StoreError> {
        let name: &str = index.info().name;
        if self.set_derived(&entry.bytes, None)?
            && self.catalog()?.indexes.get(name).is_some_and(|head| head.duplicates > 0)
            && self.has_duplicate(entry)?
        {
            self.change_catalog(|it| it.indexes.get_mut(name).into_iter().for_each(|it| it.duplicates -= 1))?;
        }
        Ok(())
    }

    /// Adds the entries of older rows. Returns the number of new duplicates in a unique index.
    pub(super) fn fill_entries(
        &mut self,
        index: &dyn AnyIndex,
        mut entries: Vec<Entry>,
    ) -> Result<u64, StoreError> {
        entries.sort_unstable_by(|first, second| first.bytes.cmp(&second.bytes));
        let (is_unique, mut duplicates): (bool, u64) = (index.info().is_unique, 0);
        let appended: usize =
            if is_unique { 0 } else { self.append(entries.iter().map(|it| (&it.bytes[..], &[][..])))? };
        for entry in &entries[appended..] {
            let is_new: bool = is_unique && self.get_raw(&entry.bytes)?.is_none();
            duplicates += u64::from(is_new && self.has_duplicate(entry)?);
            self.set_derived(&entry.bytes, Some(Vec::new()))?;
        }
        Ok(duplicates)
    }
}

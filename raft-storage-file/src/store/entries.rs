//! Keeps the entries of the indexes in step with their rows.
//!
//! An entry is a row without a value. Its key is the name of the index, the row's key in the index, and the
//! row's own key.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::atomic::Ordering,
};

use raft_actor::internal::execution::ROW_OVERHEAD;

use super::{
    error::{Cause, StoreError},
    key::{after, row_key},
    table::{AnyIndex, IndexInfo},
    transaction::{Author, Transaction, View},
};

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    /// The position of its index among those of the call.
    index: usize,
    bytes: Vec<u8>,
    /// Where the row's own key begins.
    own_key_at: usize,
}

impl Entry {
    pub(super) fn key(&self) -> &[u8] {
        &self.bytes
    }
}

/// Why this build can't compute the entries of a row.
pub(super) enum NoEntry {
    Undecodable(StoreError),
    Panicked,
}

/// Returns the size of these entries in the log.
pub(super) fn size_of_entries(entries: &[Entry]) -> usize {
    entries.iter().map(|it| it.bytes.len() + ROW_OVERHEAD).sum()
}

/// Returns whether no step of a fill can log the entries of a row. The catalog needs some room, too.
pub(super) fn is_oversized(entries: &[Entry], entry_bytes_max: usize) -> bool {
    size_of_entries(entries) > entry_bytes_max - entry_bytes_max / 16
}

/// Returns the entries of a row in one index, and survives a panic of the application.
pub(super) fn guarded_entries(index: &dyn AnyIndex, key: &[u8], value: &[u8]) -> Result<Vec<Entry>, NoEntry> {
    let table: &str = index.info().table;
    match catch_unwind(AssertUnwindSafe(|| entries_of(&[index], key, Some(value)))) {
        Ok(entries) => entries.map_err(NoEntry::Undecodable),
        Err(_) => {
            let decode = || index.decode(&key[row_key(table, &()).len()..], value).is_ok();
            Err(match catch_unwind(AssertUnwindSafe(decode)) {
                Ok(true) => NoEntry::Panicked,
                _ => NoEntry::Undecodable(StoreError::undecodable(table, "its type has panicked")),
            })
        }
    }
}

/// Returns the distinct entries of a row in these indexes, sorted. The indexes have the same table, and `key`
/// includes its name.
pub(super) fn entries_of(
    indexes: &[&dyn AnyIndex],
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<Vec<Entry>, StoreError> {
    let (Some(first), Some(value)) = (indexes.first(), value) else { return Ok(Vec::new()) };
    let (table, mut entries): (&str, Vec<Entry>) = (first.info().table, Vec::with_capacity(indexes.len()));
    let own_key: &[u8] = &key[row_key(table, &()).len()..];
    let added = first.decode(own_key, value).and_then(|row| {
        indexes.iter().enumerate().try_for_each(|(index, declared)| {
            declared.keys_of(&*row, &mut |mut bytes| {
                let own_key_at: usize = bytes.len();
                bytes.extend_from_slice(own_key);
                entries.push(Entry { index, bytes, own_key_at });
            })
        })
    });
    added.map_err(|cause| StoreError::undecodable(table, cause))?;
    entries.sort_unstable();
    entries.dedup();
    Ok(entries)
}

/// Collects the sorted entries that `entries_in` returns for each index.
fn entries_by_index(
    indexes: &[&dyn AnyIndex],
    mut entries_in: impl FnMut(&dyn AnyIndex) -> Result<Vec<Entry>, StoreError>,
) -> Result<Vec<Entry>, StoreError> {
    let mut entries: Vec<Entry> = Vec::new();
    for (index, declared) in indexes.iter().enumerate() {
        entries.extend(entries_in(*declared)?.into_iter().map(|entry| Entry { index, ..entry }));
    }
    Ok(entries)
}

/// Returns the entries that the sorted `others` lack.
fn missing_in<'a>(others: &'a [Entry], entries: &'a [Entry]) -> impl Iterator<Item = &'a Entry> {
    entries.iter().filter(|entry| others.binary_search(entry).is_err())
}

impl View<'_> {
    /// Returns whether another row has an entry with the same key in the index.
    fn has_duplicate(&self, Entry { bytes, own_key_at, .. }: &Entry) -> Result<bool, StoreError> {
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
    fn stored_entries(&self, indexes: &[&dyn AnyIndex], key: &[u8]) -> Result<Vec<Entry>, StoreError> {
        let (value, heads) = (self.get_raw(key)?, &self.catalog()?.indexes);
        let is_filling =
            |index: &dyn AnyIndex| heads.get(index.info().name).is_some_and(|it| it.below.is_some());
        if self.is_plain() || value.is_none() || !indexes.iter().any(|index| is_filling(*index)) {
            return entries_of(indexes, key, value.as_deref());
        }
        entries_by_index(indexes, |index| {
            match catch_unwind(AssertUnwindSafe(|| entries_of(&[index], key, value.as_deref()))) {
                Ok(entries) => entries,
                Err(_) if is_filling(index) => Ok(Vec::new()),
                Err(panic) => resume_unwind(panic),
            }
        })
    }

    /// Returns whether an operator has emptied an index that requests rely on, and it is not complete again.
    pub(super) fn is_awaited(&self, IndexInfo { name, since, .. }: &IndexInfo) -> Result<bool, StoreError> {
        Ok(self.catalog()?.indexes.get(*name).is_some_and(|it| it.is_rebuilding())
            && *since <= self.version()?)
    }

    pub(super) fn refuse_rebuilt(
        &self,
        index @ IndexInfo { name, .. }: &IndexInfo,
    ) -> Result<(), StoreError> {
        if self.is_awaited(index)? {
            let message = format!("an operator rebuilds the index `{name}`; try again later");
            return self.noted(Err(StoreError::of(Cause::Later, message)));
        }
        Ok(())
    }
}

impl Transaction<'_> {
    /// Reads a whole index to find the entries of a row that this build can't decode.
    fn search_entries(&mut self, index: &dyn AnyIndex, key: &[u8]) -> Result<Vec<Entry>, StoreError> {
        let mut found: Vec<Entry> = Vec::new();
        let (progress, start) = (self.overlay().progress.clone(), row_key(index.info().name, &()));
        let own_key: &[u8] = &key[row_key(index.info().table, &()).len()..];
        for entry in self.raw_scan(&start, Some(&after(start.clone())))? {
            let (bytes, _) = entry?;
            progress.store(true, Ordering::Relaxed);
            if bytes.ends_with(own_key) && index.key_of_row(&bytes[start.len()..]) == Some(own_key) {
                found.push(Entry { index: 0, own_key_at: bytes.len() - own_key.len(), bytes });
            }
        }
        Ok(found)
    }

    /// Writes or removes a row together with its entries, and returns whether a removed one was there. A
    /// duplicate changes nothing, so the application may ignore that error.
    pub(super) fn set_row(
        &mut self,
        author: Author,
        table: &str,
        key: &[u8],
        value: Option<Vec<u8>>,
    ) -> Result<bool, StoreError> {
        let mut indexes: Vec<&dyn AnyIndex> =
            self.schema.indexes().filter(|it| it.info().table == table).collect();
        if indexes.is_empty() {
            return self.set(key, value);
        }
        for info in indexes.iter().map(|it| it.info()) {
            self.refuse_misfit(info.name)?;
            if info.is_unique && author == Author::Application {
                self.refuse_rebuilt(info)?;
            }
        }
        let heads = &self.catalog()?.indexes;
        indexes.retain(|index| heads.get(index.info().name).is_some_and(|it| !it.is_emptying()));
        let is_undecodable = |value: Vec<u8>| self.schema.check_row(key, &value).is_err();
        let old: Vec<Entry> = if author == Author::Operator
            && !self.is_plain()
            && self.get_raw(key)?.is_some_and(is_undecodable)
        {
            entries_by_index(&indexes, |index| self.search_entries(index, key))?
        } else {
            self.noted(self.stored_entries(&indexes, key))?
        };
        let new: Vec<Entry> = self.noted(entries_of(&indexes, key, value.as_deref()))?;
        for entry in missing_in(&old, &new) {
            let IndexInfo { name, is_unique, .. } = *indexes[entry.index].info();
            if is_unique && self.has_duplicate(entry)? {
                let message = format!("another row has the same key in the unique index `{name}`");
                return Err(StoreError::of(Cause::Duplicate { index: Some(name) }, message));
            }
        }
        for entry in missing_in(&new, &old) {
            self.remove_entry(indexes[entry.index], entry, key)?;
        }
        for entry in missing_in(&old, &new) {
            self.set_derived(&entry.bytes, Some(Vec::new()))?;
        }
        self.set(key, value)
    }

    /// `row` is the key of the entry's row.
    fn remove_entry(&mut self, index: &dyn AnyIndex, entry: &Entry, row: &[u8]) -> Result<(), StoreError> {
        let (name, was_there): (&str, bool) = (index.info().name, self.set_derived(&entry.bytes, None)?);
        let Some(head) = self.catalog()?.indexes.get(name) else { return Ok(()) };
        // The check of this build has not reached the row yet. Its real entry would stay behind.
        if !was_there && head.has_filled(row) {
            self.note_wrong_index(index, row);
            return self.refuse_misfit(name);
        }
        if was_there && head.duplicates > 0 && self.has_duplicate(entry)? {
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

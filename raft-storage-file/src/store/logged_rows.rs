//! Writes the rows of executed entries. It merges many entries, so a row that each of them changes costs one
//! write, and adjacent keys share a cursor.

use std::{
    ops::{Bound, Range},
    sync::Arc,
};

use bytes::Bytes;
use raft_actor::{StateMachineError, internal::execution::ChangedRows};

use super::{
    capacities::{CAPACITIES_KEY, Capacities},
    size::{Change, Size},
    transaction::Transaction,
};
use crate::store_format::{Raw, append_checksum};

/// How many bytes of entries are merged at most. The applier reads its clock only between two entries.
pub(super) const MERGED_BYTES: usize = 256 << 10;

type Changed<'a> = (&'a [u8], Option<&'a [u8]>);
/// The same, with the place of the key in a buffer.
type Gathered<'a> = (Range<usize>, Option<&'a [u8]>);

impl Transaction<'_> {
    /// Takes the rows of consecutive entries.
    pub(super) fn write_logged(&mut self, entries: &[Bytes]) -> Result<(), StateMachineError> {
        let (mut keys, mut rows): (Vec<u8>, Vec<Gathered<'_>>) = Default::default();
        for entry in entries {
            let mut changed = ChangedRows::new(entry);
            while let Some((key, value)) = changed.next_row()? {
                rows.push((keys.len()..keys.len() + key.len(), value));
                keys.extend_from_slice(key);
            }
        }
        // The sort is stable, so the newest change of each key comes first, and stays.
        let mut rows: Vec<Changed<'_>> =
            rows.into_iter().rev().map(|(key, value)| (&keys[key], value)).collect();
        rows.sort_by_key(|(key, _)| *key);
        rows.dedup_by_key(|(key, _)| *key);
        if let Some((_, Some(capacities))) = rows.pop_if(|(key, _)| *key == CAPACITIES_KEY) {
            self.view.capacities = Arc::new(Capacities::decode(capacities)?);
        }
        self.view.catalog.take();
        Ok(self.with_stored_rows(|table, change| write_sorted(table, &rows, change))?)
    }
}

fn write_sorted(
    table: &mut redb::Table<'_, Raw, Raw>,
    mut rows: &[Changed<'_>],
    change: &mut Change,
) -> Result<(), redb::Error> {
    let mut stored: Vec<u8> = Vec::new();
    while let Some(&(first, _)) = rows.first() {
        let mut gap = table.lower_bound_mut(Bound::Included(first))?;
        while let Some(&(key, value)) = rows.first() {
            let old: Option<usize> = match gap.peek_next()? {
                Some((next, _)) if next.value() < key => break,
                Some((next, old)) if next.value() == key => Some(old.value().len()),
                _ => None,
            };
            if old.is_some() {
                gap.remove_next()?;
            }
            if let Some(value) = value {
                stored.clear();
                stored.extend_from_slice(value);
                append_checksum(key, &mut stored);
                gap.insert_before(key, &*stored)?;
            }
            change.add(Size::of_stored(key, old), Size::of_stored(key, value.map(|_| stored.len())));
            rows = &rows[1..];
        }
        gap.close()?;
    }
    Ok(())
}

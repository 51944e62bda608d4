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
    catalog::CATALOG,
    error::StoreError,
    size::{Change, Size},
    transaction::Transaction,
};
use crate::store_format::{Raw, append_checksum};

/// How many bytes of entries are merged at most. The applier reads its clock only between two entries.
pub(super) const MERGED_BYTES: usize = 256 << 10;
/// No request waits for a replay, and longer merges visit each page of an index less often.
pub(super) const MERGED_OFFLINE_BYTES: usize = 8 << 20;

type Changed<'a> = (&'a [u8], Option<&'a [u8]>);
/// The same, with the place of the key in a buffer.
type Gathered<'a> = (Range<usize>, Option<&'a [u8]>);

impl Transaction<'_> {
    /// Takes the rows of consecutive entries. With its own `build`, it checks those of another leader's.
    pub(super) fn write_logged(
        &mut self,
        entries: &[Bytes],
        build: Option<u64>,
    ) -> Result<(), StateMachineError> {
        let (mut keys, mut rows): (Vec<u8>, Vec<Gathered<'_>>) = Default::default();
        let is_other = |capacities: &Capacities| build.is_some_and(|it| it != capacities.writer);
        let mut is_foreign: bool = false;
        for entry in entries {
            let mut changed = ChangedRows::new(entry);
            while let Some((key, value)) = changed.next_row()? {
                if let (CAPACITIES_KEY, Some(capacities)) = (key, value) {
                    self.view.capacities = Arc::new(Capacities::decode(capacities)?);
                } else {
                    rows.push((keys.len()..keys.len() + key.len(), value));
                    keys.extend_from_slice(key);
                }
            }
            is_foreign |= is_other(&self.capacities);
        }
        // The sort is stable, so the newest change of each key comes first, and stays.
        let mut rows: Vec<Changed<'_>> =
            rows.into_iter().rev().map(|(key, value)| (&keys[key], value)).collect();
        rows.sort_by_key(|(key, _)| *key);
        rows.dedup_by_key(|(key, _)| *key);
        self.view.catalog.take();
        self.with_stored_rows(|table, change| write_sorted(table, &rows, change))?;
        Ok(if is_foreign { self.check_written(&rows) } else { Ok(()) }?)
    }

    fn check_written(&self, rows: &[Changed<'_>]) -> Result<(), StoreError> {
        self.check_tables()?;
        for (key, value) in rows {
            value.map_or(Ok(()), |value| self.check(key, value))?;
            // A fill may have ended. Its function can have omitted rows that this build would index.
            if key.starts_with(CATALOG.name.as_bytes()) && self.catalog()?.next_step().is_none() {
                self.misfits().request_pass();
            }
        }
        Ok(())
    }
}

fn write_sorted(
    table: &mut redb::Table<'_, Raw, Raw>,
    mut rows: &[Changed<'_>],
    change: &mut Change,
) -> Result<(), redb::Error> {
    let mut stored: Vec<u8> = Vec::new();
    while let Some((&(first, value), rest)) = rows.split_first() {
        let mut gap = table.lower_bound_mut(Bound::Included(first))?;
        let is_alone: bool = match rest.first() {
            Some((second, _)) => gap.peek_next()?.is_some_and(|(next, _)| next.value() < *second),
            None => true,
        };
        // A cursor builds its leaf anew, which pays off only for several rows. `insert` changes it in place.
        if let Some(value) = value.filter(|_| is_alone) {
            gap.close()?;
            let stored: &[u8] = with_checksum(first, value, &mut stored);
            let old: Option<usize> = table.insert(first, stored)?.map(|old| old.value().len());
            change.add(Size::of_stored(first, old), Size::of_stored(first, Some(stored.len())));
            rows = rest;
            continue;
        }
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
                gap.insert_before(key, with_checksum(key, value, &mut stored))?;
            }
            change.add(Size::of_stored(key, old), Size::of_stored(key, value.map(|_| stored.len())));
            rows = &rows[1..];
        }
        gap.close()?;
    }
    Ok(())
}

fn with_checksum<'a>(key: &[u8], value: &[u8], buffer: &'a mut Vec<u8>) -> &'a [u8] {
    buffer.clear();
    buffer.extend_from_slice(value);
    append_checksum(key, buffer);
    buffer
}

//! A scan of the stored rows, as the overlay changes them.

use std::{cmp::Ordering, collections::btree_map, ops::Bound};

use redb::ReadableTable;

use super::{Item, Key, Overlay, successor};
use crate::store_format::{Raw, Row, verified_row};

type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// A key, with `None` if the overlay has removed its row.
type Slot = (Vec<u8>, Option<Vec<u8>>);

/// Hides the lifetime of a table's transaction.
pub(in crate::store) trait StoredRows: Sync {
    fn between(&self, bounds: Bounds<'_>) -> Result<redb::Range<'_, Raw, Raw>, redb::Error>;
}

impl StoredRows for redb::Table<'_, Raw, Raw> {
    fn between(&self, bounds: Bounds<'_>) -> Result<redb::Range<'_, Raw, Raw>, redb::Error> {
        Ok(self.range(bounds)?)
    }
}

pub(in crate::store) struct Merged<'a> {
    rows: &'a dyn StoredRows,
    overlay: &'a Overlay,
    /// The keys that the scan has not passed yet.
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    /// `None` until the next step, which then begins at these bounds.
    open: Option<Open<'a>>,
}

/// Both sources, each with its next element in the direction of the scan.
struct Open<'a> {
    is_forward: bool,
    stored: redb::Range<'a, Raw, Raw>,
    next_stored: Option<Row>,
    changed: btree_map::Range<'a, Key, Item>,
    next_changed: Option<(&'a Key, &'a Item)>,
}

fn advance<I: DoubleEndedIterator>(source: &mut I, is_forward: bool) -> Option<I::Item> {
    if is_forward { source.next() } else { source.next_back() }
}

impl Open<'_> {
    fn next(&mut self) -> Result<Option<Slot>, redb::Error> {
        if self.next_stored.is_none() {
            self.next_stored = advance(&mut self.stored, self.is_forward).map(verified_row).transpose()?;
        }
        self.next_changed = self.next_changed.or_else(|| advance(&mut self.changed, self.is_forward));
        let order: Ordering = match (&self.next_stored, self.next_changed) {
            (Some((stored, _)), Some((changed, _))) if self.is_forward => stored[..].cmp(changed),
            (Some((stored, _)), Some((changed, _))) => changed[..].cmp(stored),
            (Some(_), None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        let stored: Option<Row> = self.next_stored.take_if(|_| order.is_le());
        Ok(match self.next_changed.take_if(|_| order.is_ge()) {
            Some((key, item)) => Some((key.to_vec(), item.value.clone())),
            None => stored.map(|(key, value)| (key, Some(value))),
        })
    }
}

impl<'a> Merged<'a> {
    pub(in crate::store) fn new(
        rows: &'a dyn StoredRows,
        overlay: &'a Overlay,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Merged<'a> {
        Merged { rows, overlay, start: start.to_vec(), end: end.map(<[u8]>::to_vec), open: None }
    }

    pub(in crate::store) fn step(&mut self, is_forward: bool) -> Result<Option<Row>, redb::Error> {
        // The range of the removed rows that this step has crossed.
        let mut crossed: Option<(Vec<u8>, Vec<u8>)> = None;
        let row: Option<Row> = loop {
            let Some((key, value)) = self.next_key(is_forward)? else { break None };
            let Some(value) = value else {
                let known: Option<(Vec<u8>, Vec<u8>)> = self.overlay.gap_at(&key);
                self.open.take_if(|_| known.is_some());
                let (start, end) = known.unwrap_or_else(|| (key.clone(), successor(&key)));
                if is_forward {
                    self.start.clone_from(&end);
                } else {
                    self.end = Some(start.clone());
                }
                crossed = Some(match crossed {
                    Some((first, last)) => (first.min(start), last.max(end)),
                    None => (start, end),
                });
                continue;
            };
            self.pass(&key, is_forward);
            break Some((key, value));
        };
        crossed.into_iter().for_each(|(start, end)| self.overlay.add_gap(start, end));
        Ok(row)
    }

    fn pass(&mut self, key: &[u8], is_forward: bool) {
        let bound: &mut Vec<u8> = if is_forward { &mut self.start } else { self.end.get_or_insert_default() };
        bound.clear();
        bound.extend_from_slice(key);
        bound.extend(is_forward.then_some(0));
    }

    fn next_key(&mut self, is_forward: bool) -> Result<Option<Slot>, redb::Error> {
        #[cfg(test)]
        super::tests::count_read();
        if let Some(open) = self.open.as_mut().filter(|open| open.is_forward == is_forward) {
            return open.next();
        }
        if self.end.as_ref().is_some_and(|end| *end <= self.start) {
            return Ok(None);
        }
        let bounds: Bounds<'_> =
            (Bound::Included(&self.start), self.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded));
        let (stored, changed) = (self.rows.between(bounds)?, self.overlay.items.range::<[u8], _>(bounds));
        self.open.insert(Open { is_forward, stored, next_stored: None, changed, next_changed: None }).next()
    }
}

//! The changes that a leader has run, but not applied. Only later runs see them.
//!
//! The overlay is no part of the database, because reads commit its transaction, and a rewrite replaces it.

mod scan;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};
use raft_actor::{
    LogIndex,
    internal::execution::{ROW_OVERHEAD, encode_rows},
};

pub(super) use self::scan::Merged;

type Key = Arc<[u8]>;

struct Item {
    /// `None` hides a stored row.
    value: Option<Vec<u8>>,
    /// The entry that has written it last.
    index: LogIndex,
}

/// The first key and the end of ranges that have no row. They neither overlap nor touch.
type Gaps = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Default)]
pub(super) struct Overlay {
    items: BTreeMap<Key, Item>,
    /// A queue drains from its head, so each scan would otherwise cross all its removed rows again.
    gaps: Mutex<Gaps>,
    /// The entry in progress.
    index: LogIndex,
    /// Each key that this entry has written, with its earlier item.
    undo: Vec<(Key, Option<Item>)>,
    /// The size of this entry's rows.
    bytes: usize,
    pub(super) progress: Arc<AtomicBool>,
}

fn size_of_row(key: &[u8], value: Option<&[u8]>) -> usize {
    key.len() + value.map_or(0, <[u8]>::len) + ROW_OVERHEAD
}

impl Overlay {
    /// Returns `None` if the stored row counts.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.items.get(key).map(|item| item.value.as_deref())
    }

    /// Begins an entry, whose index must differ from those of all items.
    pub(super) fn begin(&mut self, index: LogIndex) {
        (self.index, self.bytes) = (index, 0);
    }

    /// Writes or removes a row, and returns the size of the entry's rows.
    pub(super) fn set(&mut self, key: &[u8], value: Option<Vec<u8>>) -> usize {
        self.progress.store(true, Ordering::Relaxed);
        if value.is_some() {
            self.cut_gap(key);
        }
        self.bytes += size_of_row(key, value.as_deref());
        let key: Key = key.into();
        match self.items.insert(key.clone(), Item { value, index: self.index }) {
            Some(own) if own.index == self.index => self.bytes -= size_of_row(&key, own.value.as_deref()),
            earlier => self.undo.push((key, earlier)),
        }
        self.bytes
    }

    /// Ends the entry without its changes.
    pub(super) fn undo(&mut self) {
        while let Some((key, earlier)) = self.undo.pop() {
            self.cut_gap(&key);
            match earlier {
                Some(item) => self.items.insert(key, item),
                None => self.items.remove(&key),
            };
        }
    }

    /// Ends the entry, and returns its rows for the log. `last` is a row with a higher key than all others.
    pub(super) fn keep(&mut self, last: Option<(&[u8], &[u8])>) -> Vec<u8> {
        self.undo.sort_unstable_by(|first, second| first.0.cmp(&second.0));
        let rows = self.undo.iter().map(|(key, _)| (&**key, self.items[key].value.as_deref()));
        let mut encoded: Vec<u8> = Vec::with_capacity(self.bytes);
        encode_rows(rows.chain(last.map(|(key, value)| (key, Some(value)))), &mut encoded);
        self.undo.clear();
        encoded
    }

    /// Called when the database has the entries through this one.
    pub(super) fn forget_through(&mut self, applied: LogIndex) {
        self.items.retain(|_, item| item.index > applied);
        self.gaps().clear();
    }

    fn gaps(&self) -> MutexGuard<'_, Gaps> {
        self.gaps.lock()
    }

    fn gap_at(&self, key: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
        let gaps = self.gaps();
        let (start, end) = gaps.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        (key < &end[..]).then(|| (start.clone(), end.clone()))
    }

    fn add_gap(&self, mut start: Vec<u8>, mut end: Vec<u8>) {
        let mut gaps = self.gaps();
        while let Some((first, last)) = gaps.range(..=end.clone()).next_back().filter(|it| *it.1 >= start) {
            let first: Vec<u8> = first.clone();
            end = end.max(last.clone());
            gaps.remove(&first);
            start = start.min(first);
        }
        gaps.insert(start, end);
    }

    fn cut_gap(&mut self, key: &[u8]) {
        let Some((start, end)) = self.gap_at(key) else { return };
        let mut gaps = self.gaps();
        gaps.remove(&start);
        gaps.extend(
            [(start, key.to_vec()), (successor(key), end)].into_iter().filter(|(start, end)| start < end),
        );
    }
}

/// Returns the lowest key above this one.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

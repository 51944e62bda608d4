//! Finds the expiry of a key, with eight bytes of memory for each.
//!
//! The index has an entry for every stored key, so a miss needs no chunk. A hit proves nothing: an entry has
//! only four bytes of its key, and can outlast it.

use std::collections::BTreeMap;

use super::{
    KeyId,
    receipts::{Head, head},
};
use crate::model::types::ClusterTime;

const LEAF_ENTRIES_MAX: usize = 256;

/// A leaf grows in small steps, so that it has little spare capacity.
const GROWTH_ENTRIES: usize = 16;

/// After this many new or expired keys, the index sweeps one leaf.
const KEYS_PER_SWEEP: usize = 16;

/// Sorted entries. Each leaf is filed under a lower bound for them.
type Leaves = BTreeMap<u64, Vec<u64>>;

#[derive(Clone, Debug, Default)]
pub(super) struct Index {
    by_upper_half: BTreeMap<u32, Leaves>,
    next_sweep: u64,
    keys_since_sweep: usize,
}

/// Returns the upper half of the expiry, and then the first four bytes of the key with the lower half.
pub(super) fn index_entry(head: Head) -> (u32, u64) {
    let [upper, lower, key] = [0, 1, 2].map(|it| u32::from_be_bytes(head.as_chunks().0[it]));
    (upper, u64::from(key) << 32 | u64::from(lower))
}

impl Index {
    /// Takes the entries for each upper half, in any order. Sorting is much faster than single insertions.
    pub(super) fn of(unsorted: BTreeMap<u32, Vec<u64>>) -> Index {
        let mut index = Index::default();
        for (upper, mut entries) in unsorted {
            entries.sort_unstable();
            entries.dedup();
            let leaves: &mut Leaves = index.by_upper_half.entry(upper).or_default();
            while !entries.is_empty() {
                let leaf = Vec::from_iter(entries.drain(entries.len().saturating_sub(LEAF_ENTRIES_MAX)..));
                leaves.insert(leaf[0], leaf);
                // Otherwise, all entries would be in memory twice.
                if leaves.len().is_multiple_of(4096) {
                    entries.shrink_to_fit();
                }
            }
        }
        index
    }

    /// Passes each expiry that the key may have to `check`, and returns its first result.
    pub(super) fn find<T>(&self, id: KeyId, mut check: impl FnMut(ClusterTime) -> Option<T>) -> Option<T> {
        let start: u64 = index_entry(head(ClusterTime(0), id)).1;
        let end: u64 = start | u64::from(u32::MAX);
        for (upper, leaves) in &self.by_upper_half {
            for (lowest, leaf) in leaves.range(..=end).rev() {
                let entries =
                    leaf[leaf.partition_point(|it| *it < start)..].iter().take_while(|it| **it <= end);
                let mut expiries =
                    entries.map(|entry| ClusterTime(u64::from(*upper) << 32 | (entry - start)));
                if let Some(found) = expiries.find_map(&mut check) {
                    return Some(found);
                }
                if *lowest <= start {
                    break;
                }
            }
        }
        None
    }

    pub(super) fn insert(&mut self, head: Head) {
        let (upper, entry) = index_entry(head);
        let leaves: &mut Leaves = self.by_upper_half.entry(upper).or_default();
        let Some((_, leaf)) = leaves.range_mut(..=entry).next_back() else {
            leaves.insert(0, vec![entry]);
            return;
        };
        let Err(position) = leaf.binary_search(&entry) else { return };
        if leaf.len() == leaf.capacity() {
            leaf.reserve_exact(GROWTH_ENTRIES);
        }
        leaf.insert(position, entry);
        if leaf.len() > LEAF_ENTRIES_MAX {
            let later: Vec<u64> = leaf.split_off(leaf.len() / 2);
            *leaf = leaf.clone();
            leaves.insert(later[0], later);
        }
    }

    pub(super) fn remove(&mut self, head: Head) {
        let (upper, entry) = index_entry(head);
        let leaves = self.by_upper_half.get_mut(&upper);
        if let Some((_, leaf)) = leaves.and_then(|leaves| leaves.range_mut(..=entry).next_back()) {
            leaf.retain(|it| *it != entry);
        }
    }

    /// Called after `keys` have arrived or expired. Removes some entries that expire before `horizon`.
    pub(super) fn sweep(&mut self, keys: usize, horizon: ClusterTime) {
        self.keys_since_sweep += keys;
        while self.keys_since_sweep >= KEYS_PER_SWEEP {
            self.keys_since_sweep -= KEYS_PER_SWEEP;
            let Some(mut oldest) = self.by_upper_half.first_entry() else { return };
            let (upper, leaves) = (u64::from(*oldest.key()) << 32, oldest.get_mut());
            let start: u64 = leaves.range(self.next_sweep..).next().map_or(0, |it| *it.0);
            if let Some((&lowest, leaf)) = leaves.range_mut(start..).next() {
                leaf.retain(|entry| upper | u64::from(*entry as u32) >= horizon.0);
                if leaf.is_empty() {
                    leaves.remove(&lowest);
                } else if leaf.capacity() > leaf.len() + 2 * GROWTH_ENTRIES {
                    leaf.shrink_to_fit();
                }
                self.next_sweep = lowest.wrapping_add(1);
            }
            if leaves.is_empty() {
                oldest.remove();
            }
        }
    }
}

//! The receipts in the order of their expiry, packed into immutable chunks.
//!
//! A key needs no allocation of its own, and a copy for a snapshot shares all chunks. A chunk has the bytes
//! of a snapshot, and can be one record of a database. With the store, memory has only a summary of most.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use super::receipts::{Found, Head, Receipt, expiry, pack, unpack};
use crate::state::state_machine::{
    RecordChange,
    key_backend::{CHUNK_PREFIX, ChunkStore},
};

/// A chunk of this size fits into a page of a database. Only the newest ones usually grow beyond it.
pub(super) const CHUNK_BYTES: usize = 4000;
const SPLIT_BYTES: usize = CHUNK_BYTES / 2 * 3;

/// A batch that changes more chunks writes them to its transaction before it ends.
const CHANGED_CHUNKS_MAX: usize = 64;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Summary {
    receipts: u32,
    bytes: u32,
    large_bytes: u32,
}

impl Summary {
    fn of(chunk: &[u8]) -> Summary {
        let mut summary = Summary { bytes: chunk.len() as u32, ..Summary::default() };
        for (receipt, _) in unpack(chunk) {
            summary.receipts += 1;
            summary.large_bytes += if receipt.is_large() { receipt.output().len() as u32 } else { 0 };
        }
        summary
    }
}

/// Each chunk is filed under the head of its first receipt. In it, each receipt follows its length.
#[derive(Clone, Debug, Default)]
pub(crate) struct Chunks {
    summaries: BTreeMap<Head, Summary>,
    /// All chunks, unless they are on disk. Then it has the changed ones, and at most the first and the last.
    pub(crate) loaded: BTreeMap<Head, Arc<[u8]>>,
    pub(crate) is_on_disk: bool,
    /// Set during a batch.
    pub(super) store: Option<Arc<dyn ChunkStore>>,
    /// The sums of all summaries.
    pub(crate) count: u64,
    pub(crate) bytes: u64,
    pub(super) large_bytes: u64,
    /// The chunks that have large outputs.
    large: BTreeSet<Head>,
    /// A head, and the number of receipts in the chunks that begin before it.
    counted: (Head, u64),
    /// The chunks that a database must change. Can contain duplicates.
    changed: Vec<Head>,
}

pub(super) fn record_name(name: &Head) -> Vec<u8> {
    [CHUNK_PREFIX, name].concat()
}

impl Chunks {
    /// Returns a copy that can only be written to a snapshot.
    pub(super) fn for_snapshot(&self) -> Chunks {
        let Chunks { is_on_disk, count, bytes, .. } = *self;
        let loaded = if is_on_disk { BTreeMap::new() } else { self.loaded.clone() };
        Chunks { loaded, is_on_disk, count, bytes, ..Chunks::default() }
    }

    /// Returns all receipts of a table in memory.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Receipt<'_>> {
        assert!(!self.is_on_disk, "only a snapshot has all idempotency keys of a store");
        self.loaded.values().flat_map(|chunk| unpack(chunk).map(|it| it.0))
    }

    pub(super) fn read(&self, name: Head) -> Arc<[u8]> {
        self.loaded.get(&name).cloned().unwrap_or_else(|| {
            self.store.as_ref().expect("only a batch reads chunks").read(&record_name(&name)).into()
        })
    }

    #[inline]
    pub(super) fn first(&self) -> Option<Head> {
        self.summaries.first_key_value().map(|it| *it.0)
    }

    pub(super) fn names(&self, start: Bound<Head>) -> impl Iterator<Item = Head> {
        self.summaries.range((start, Bound::Unbounded)).map(|it| *it.0)
    }

    fn chunk_for(&self, head: Head) -> Option<Head> {
        let last = self.summaries.last_key_value().filter(|it| *it.0 <= head);
        last.or_else(|| self.summaries.range(..=head).next_back()).map(|it| *it.0).or_else(|| self.first())
    }

    fn find_in(&self, name: Head, is_wanted: impl Fn(Receipt<'_>) -> bool) -> Option<Found> {
        unpack(&self.read(name)).map(|it| it.0).find(|it| is_wanted(*it)).map(Found::from)
    }

    pub(super) fn get(&self, head: Head) -> Option<Found> {
        self.find_in(self.chunk_for(head).filter(|name| *name <= head)?, |it| it.head() == head)
    }

    /// Returns the first receipt at or after `head`.
    pub(super) fn seek(&self, head: Head) -> Option<Found> {
        let mut names = self.names(Bound::Included(self.chunk_for(head)?));
        names.find_map(|name| self.find_in(name, |it| it.head() >= head))
    }

    /// Does the same for the receipts with large outputs.
    pub(super) fn seek_large(&self, head: Head) -> Option<Found> {
        let mut names = self.large.range(self.chunk_for(head)?..);
        names.find_map(|name| self.find_in(*name, |it| it.head() >= head && it.is_large()))
    }

    /// Returns the head of the receipt that follows `skipped` others.
    pub(super) fn nth(&self, mut skipped: u64) -> Option<Head> {
        for (name, summary) in &self.summaries {
            match skipped.checked_sub(summary.receipts.into()) {
                Some(rest) => skipped = rest,
                None => return unpack(&self.read(*name)).nth(skipped as usize).map(|it| it.0.head()),
            }
        }
        None
    }

    /// Returns the number of receipts at or after `head`. Continues the last count, and reads one chunk.
    pub(super) fn count_from(&mut self, head: Head) -> u64 {
        let (start, before) = if self.counted.0 <= head { self.counted } else { Default::default() };
        let further: u64 = self.summaries.range(start..head).map(|it| u64::from(it.1.receipts)).sum();
        self.counted = (head, before + further);
        let last = self.summaries.range(..head).next_back().map(|it| self.read(*it.0)).unwrap_or_default();
        self.count - self.counted.1 + unpack(&last).filter(|it| it.0.head() >= head).count() as u64
    }

    /// Adds, replaces or removes the receipt with this head.
    pub(super) fn set(&mut self, head: Head, receipt: Option<Receipt<'_>>) {
        let name: Option<Head> = self.chunk_for(head);
        let old: Arc<[u8]> = name.map(|name| self.read(name)).unwrap_or_default();
        let (mut start, mut end) = (0, 0);
        // Comparing the expiry alone is much faster, and decides for most receipts.
        let is_earlier = |it: Receipt<'_>| it.expires() < expiry(head) || it.head() <= head;
        for (earlier, offset) in unpack(&old).take_while(|it| is_earlier(it.0)) {
            (start, end) = (if earlier.head() == head { end } else { offset }, offset);
        }
        let mut new = Vec::with_capacity(old.len() + receipt.map_or(0, |it| it.bytes().len() + 10));
        new.extend_from_slice(&old[..start]);
        receipt.into_iter().for_each(|receipt| pack(receipt, &mut new));
        new.extend_from_slice(&old[end..]);
        self.replace(name, &new);
    }

    /// Joins the chunk of `head` to the previous one if it has no large output left, and both fit. Otherwise,
    /// each dropped output could leave a chunk with a single key.
    pub(super) fn merge(&mut self, head: Head) {
        let mut chunks = self.summaries.range(..=head).rev().map(|(name, summary)| (*name, *summary));
        if let (Some((name, own)), Some((previous, other))) = (chunks.next(), chunks.next())
            && own.large_bytes == 0
            && (own.bytes + other.bytes) as usize <= CHUNK_BYTES
        {
            let both: Vec<u8> = [self.read(previous), self.read(name)].concat();
            self.put(name, None);
            self.put(previous, Some(&both));
        }
    }

    /// Replaces a chunk with these packed receipts, which can become several chunks, or none.
    pub(super) fn replace(&mut self, name: Option<Head>, mut rest: &[u8]) {
        if let Some(name) = name.filter(|name| unpack(rest).next().is_none_or(|it| it.0.head() != *name)) {
            self.put(name, None);
        }
        while let Some((first, first_end)) = unpack(rest).next() {
            let fitting = || unpack(rest).map(|it| it.1).take_while(|end| *end <= CHUNK_BYTES).last();
            let end = if rest.len() <= SPLIT_BYTES { rest.len() } else { fitting().unwrap_or(first_end) };
            self.put(first.head(), Some(&rest[..end]));
            rest = &rest[end..];
        }
        if self.is_on_disk
            && self.changed.len() > CHANGED_CHUNKS_MAX
            && let Some(store) = &self.store
        {
            store.write(self.changed_records());
            self.forget_changes();
        }
    }

    fn put(&mut self, name: Head, chunk: Option<&[u8]>) {
        self.describe(name, chunk.map(Summary::of));
        if self.changed.last() != Some(&name) {
            self.changed.push(name);
        }
        match chunk {
            Some(chunk) => self.loaded.insert(name, chunk.into()),
            None => self.loaded.remove(&name),
        };
    }

    /// Adds a chunk that a database has already.
    pub(super) fn append(&mut self, name: Head, chunk: &[u8]) {
        self.describe(name, Some(Summary::of(chunk)));
        if !self.is_on_disk {
            self.loaded.insert(name, chunk.into());
        }
    }

    fn describe(&mut self, name: Head, summary: Option<Summary>) {
        let earlier: Option<Summary> = match summary {
            Some(summary) => self.summaries.insert(name, summary),
            None => self.summaries.remove(&name),
        };
        let (old, new) = (earlier.unwrap_or_default(), summary.unwrap_or_default());
        let update = |sum: &mut u64, old: u32, new: u32| *sum = *sum + u64::from(new) - u64::from(old);
        update(&mut self.count, old.receipts, new.receipts);
        update(&mut self.bytes, old.bytes, new.bytes);
        update(&mut self.large_bytes, old.large_bytes, new.large_bytes);
        if name < self.counted.0 {
            update(&mut self.counted.1, old.receipts, new.receipts);
        }
        match (old.large_bytes, new.large_bytes) {
            (0, 1..) => _ = self.large.insert(name),
            (1.., 0) => _ = self.large.remove(&name),
            _ => {}
        }
    }

    pub(super) fn changed_records(&self) -> Vec<RecordChange> {
        let names = BTreeSet::from_iter(&self.changed).into_iter();
        names.map(|name| (record_name(name), self.loaded.get(name).map(|it| it.to_vec()))).collect()
    }

    /// Called once the database has the changes. The next batch probably changes the first and last chunks.
    pub(super) fn forget_changes(&mut self) {
        self.changed.clear();
        if self.is_on_disk {
            let kept = [self.first(), self.summaries.last_key_value().map(|it| *it.0)];
            self.loaded.retain(|name, _| kept.contains(&Some(*name)));
        }
    }

    pub(super) fn report_size(&self, store: &dyn ChunkStore) {
        store.note_size(self.summaries.len() as u64, self.bytes);
    }
}

//! The records that contain the idempotency keys. There can be gigabytes, so nobody reads them at once.

use std::{
    collections::VecDeque,
    fmt,
    ops::Bound,
    panic::RefUnwindSafe,
    sync::{Arc, atomic::Ordering},
};

use parking_lot::{Mutex, MutexGuard};
use raft_actor::{
    internal::{CHUNK_PREFIX, ChunkStore, KEY_PREFIX},
    state_machine::{RecordChange, Records},
};
use redb::{ReadOnlyTable, ReadableTable, WriteTransaction};

use super::{Database, store_records};
use crate::{
    store::{
        cursor::{bounds, read_page},
        error::StoreError,
        health::Health,
        size::{PAGE_BYTES, Size},
    },
    store_format::{RECORDS, Raw, Row, verified_row, verified_value},
};

/// What a database shares with the table of keys.
#[derive(Default)]
pub(super) struct Shared(Mutex<State>);

#[derive(Default)]
pub(super) struct State {
    /// The transaction of the running batch.
    pub(super) lent: Option<Arc<WriteTransaction>>,
    pub(super) size: Size,
}

impl Shared {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Database {
    pub(in crate::store) fn records_without_chunks(&self) -> Result<Records, StoreError> {
        let records = self.read(RECORDS)?;
        self.health.guard(|| {
            let before = records.range(bounds(&[], Some(CHUNK_PREFIX)))?;
            let after = records.range(bounds(KEY_PREFIX, None))?;
            before.chain(after).map(verified_row).collect()
        })
    }

    /// Returns the chunks in ascending order. Later batches do not change them.
    pub(in crate::store) fn frozen_chunks(&self) -> Result<Chunks, StoreError> {
        let (records, health) = (self.read(RECORDS)?, self.health.clone());
        Ok(Chunks { records, health, last: CHUNK_PREFIX.to_vec(), page: VecDeque::new() })
    }

    pub(in crate::store) fn copy_chunk_size(&self, from: &Database) {
        self.chunks.lock().size = from.chunks.lock().size;
    }

    /// Writes records, and counts the pages that their chunks take while a reader keeps the old ones.
    pub(super) fn store(
        &self,
        write: &WriteTransaction,
        changes: Vec<RecordChange>,
    ) -> Result<(), redb::Error> {
        let chunks = changes.iter().filter(|(name, _)| name.starts_with(CHUNK_PREFIX));
        let bytes = chunks.map(|(_, chunk)| PAGE_BYTES.max(chunk.as_ref().map_or(0, Vec::len) as u64));
        self.copied_bytes.fetch_add(bytes.sum(), Ordering::Relaxed);
        store_records(write, changes)
    }

    /// Fails the database and unwinds if `call` fails.
    fn in_batch<T>(&self, call: impl FnOnce(&WriteTransaction) -> Result<T, redb::Error>) -> T {
        let write = self.chunks.lock().lent.clone().expect("only a batch uses the chunks");
        self.health.guard(|| call(&write)).unwrap_or_else(StoreError::raise)
    }
}

impl ChunkStore for Database {
    fn read(&self, name: &[u8]) -> Vec<u8> {
        self.in_batch(|write| {
            let missing = || redb::Error::Corrupted("a chunk of idempotency keys is missing".to_owned());
            verified_value(&write.open_table(RECORDS)?, name)?.ok_or_else(missing)
        })
    }

    fn write(&self, changes: Vec<RecordChange>) {
        self.in_batch(|write| self.store(write, changes));
    }

    fn note_size(&self, chunks: u64, bytes: u64) {
        let average: Size = Size::of_row(CHUNK_PREFIX, (bytes / chunks.max(1)) as usize);
        self.chunks.lock().size = Size { in_snapshot: bytes, in_pages: average.in_pages * chunks };
    }
}

/// A failed access fails all later ones.
impl RefUnwindSafe for Database {}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.health.fmt(f)
    }
}

pub(in crate::store) struct Chunks {
    records: ReadOnlyTable<Raw, Raw>,
    health: Arc<Health>,
    /// The last name that a page has had.
    last: Vec<u8>,
    page: VecDeque<Row>,
}

impl Chunks {
    pub(in crate::store) fn next(&mut self) -> Result<Option<Row>, StoreError> {
        if self.page.is_empty() {
            let rest = (Bound::Excluded(&*self.last), Bound::Excluded(KEY_PREFIX));
            self.page = self.health.guard(|| read_page(self.records.range(rest)?, true, 16))?;
            self.page.back().into_iter().for_each(|(name, _)| self.last.clone_from(name));
        }
        Ok(self.page.pop_front())
    }
}

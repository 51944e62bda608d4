//! The redb database, and its commits.

pub(super) mod chunks;
pub(super) mod lease;
mod pending;

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};
use raft_actor::{
    ReadError,
    state_machine::{RecordChange, Records, StateMachineError},
};
use redb::{Durability, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};

use self::{
    lease::{Commit, Leases},
    pending::Pending,
};
use super::{
    capacities::{CAPACITIES_KEY, Capacities},
    cursor::{Bounds, PageSource, read_page},
    error::StoreError,
    file::StoreFile,
    health::Health,
    size::{Change, Size},
};
use crate::store_format::{
    CAPACITIES, RECORDS, ROWS, Raw, Row, position_record, verified_row, verified_value, with_checksum,
};

/// A commit reads every changed page again, so a transaction must not grow far beyond the cache.
const EVICTED_PAGES_MAX: u64 = 1024;

type BatchWork<'a> = &'a mut dyn FnMut(&WriteTransaction) -> Result<Vec<RecordChange>, StateMachineError>;

pub(super) struct Database {
    /// `None` if the database is closed, or was too damaged to open.
    open: Mutex<Option<Open>>,
    pub(super) health: Arc<Health>,
    handles: Option<Handles>,
    /// Their value after the last batch.
    capacities: Mutex<Arc<Capacities>>,
    /// The version in the membership of the state.
    members_version: AtomicU32,
    /// The sum of [`Change::copied_bytes`] since the start.
    copied_bytes: AtomicU64,
    pub(super) leases: Leases,
    chunks: chunks::Shared,
}

/// The used and the copied bytes of a database at one time.
#[derive(Clone, Copy)]
pub(super) struct Usage(u64, u64);

struct Open {
    pending: Option<Pending>,
    /// The rows for reads while nothing is pending.
    committed: Option<ReadOnlyTable<Raw, Raw>>,
    redb: redb::Database,
    /// Whether a batch is newer than the last commit with an fsync.
    has_changes: bool,
}

pub(super) struct Handles {
    pub(super) file: Arc<StoreFile>,
    /// See `Disk::file_id`.
    pub(super) id: Option<u128>,
}

impl Open {
    fn transaction(&mut self) -> Result<Pending, redb::Error> {
        self.committed = None;
        if let Some(mut pending) = self.pending.take() {
            pending.close_rows();
            return Ok(pending);
        }
        let mut write = self.redb.begin_write()?;
        write.set_durability(Durability::None)?;
        Ok(Pending::new(write, self.redb.cache_stats().evictions()))
    }

    fn commit(&mut self) -> Result<(), redb::Error> {
        Ok(self.pending.take().map_or(Ok(()), |pending| pending.into_write().commit())?)
    }

    fn committed(&mut self) -> Result<&ReadOnlyTable<Raw, Raw>, redb::Error> {
        match &mut self.committed {
            Some(rows) => Ok(rows),
            slot => Ok(slot.insert(self.redb.begin_read()?.open_table(ROWS)?)),
        }
    }

    fn read(&mut self, table: TableDefinition<Raw, Raw>) -> Result<ReadOnlyTable<Raw, Raw>, redb::Error> {
        self.commit()?;
        Ok(self.redb.begin_read()?.open_table(table)?)
    }
}

impl Database {
    pub(super) fn new(redb: redb::Database, health: Arc<Health>, handles: Handles) -> Database {
        handles.file.queue_syncs();
        let open = Mutex::new(Some(Open { pending: None, committed: None, redb, has_changes: false }));
        Database {
            open,
            health,
            handles: Some(handles),
            capacities: Mutex::default(),
            members_version: 1.into(),
            copied_bytes: 0.into(),
            leases: Leases::default(),
            chunks: chunks::Shared::default(),
        }
    }

    /// Returns a database whose every access fails with this error.
    pub(super) fn failed(health: Arc<Health>, error: StoreError) -> Database {
        health.fail_with(error);
        Database {
            open: Mutex::new(None),
            health,
            handles: None,
            capacities: Mutex::default(),
            members_version: 1.into(),
            copied_bytes: 0.into(),
            leases: Leases::default(),
            chunks: chunks::Shared::default(),
        }
    }

    fn handles(&self) -> Result<&Handles, StoreError> {
        self.health.guard(|| self.handles.as_ref().ok_or(redb::Error::DatabaseClosed))
    }

    /// Fails if the database has failed.
    pub(super) fn file(&self) -> Result<&StoreFile, StoreError> {
        Ok(&self.handles()?.file)
    }

    pub(super) fn file_id(&self) -> Option<u128> {
        self.handles.as_ref()?.id
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.file().map_or(0, StoreFile::used_bytes)
    }

    pub(super) fn checked_build(&self) -> u64 {
        self.file().map_or(0, |file| file.facts.build.load(Ordering::Relaxed))
    }

    /// Lets the next flush record that a restart must check the rows again.
    pub(super) fn unmark_if_misfit(&self) -> Result<(), StoreError> {
        if !self.health.misfits.is_empty() || self.health.misfits.wants_pass() {
            self.file()?.facts.build.store(0, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns the size of the rows and the idempotency keys.
    pub(super) fn size(&self) -> Size {
        let mut size: Size = self.file().map(|file| file.facts.size()).unwrap_or_default();
        size += self.chunks.lock().size;
        size
    }

    pub(super) fn usage(&self) -> Usage {
        Usage(self.used_bytes(), self.copied_bytes.load(Ordering::Relaxed))
    }

    /// Estimates by how much the file has grown for a reader, and which part of that is still in the cache.
    pub(super) fn growth_since(&self, start: Usage, cache_bytes: usize) -> (u64, u64) {
        let now: Usage = self.usage();
        let copied: u64 = now.1 - start.1;
        // Half of the cache can hold pages that are not in the file yet.
        let unwritten: u64 = copied.min(cache_bytes as u64 / 2);
        ((now.0.saturating_sub(start.0) + unwritten).min(copied * 2), unwritten)
    }

    pub(super) fn capacities(&self) -> Arc<Capacities> {
        self.capacities.lock().clone()
    }

    pub(super) fn members_version(&self) -> u32 {
        self.members_version.load(Ordering::Relaxed)
    }

    pub(super) fn set_members_version(&self, version: u32) {
        self.members_version.store(version, Ordering::Relaxed);
    }

    /// Reads the capacities of the last commit.
    pub(super) fn load_capacities(&self, has_entries: bool) -> Result<(), StoreError> {
        let stored = self.access(&mut self.lock(), |open| {
            open.commit()?;
            match open.redb.begin_read()?.open_table(CAPACITIES) {
                Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
                table => verified_value(&table?, CAPACITIES_KEY),
            }
        })?;
        let capacities = match stored {
            Some(bytes) => Capacities::decode(&bytes)?,
            None if has_entries => Capacities::default().inherited(),
            None => Capacities::default(),
        };
        *self.capacities.lock() = Arc::new(capacities);
        Ok(())
    }

    /// Called at the end of a batch, in its transaction.
    pub(super) fn end_batch(
        &self,
        write: &WriteTransaction,
        change: Change,
        capacities: &Arc<Capacities>,
    ) -> Result<(), StoreError> {
        let facts = &self.file()?.facts;
        facts.set_size(change.applied_to(facts.size()));
        self.copied_bytes.fetch_add(change.copied_bytes, Ordering::Relaxed);
        if !Arc::ptr_eq(capacities, &self.capacities()) {
            let encoded = capacities.encode()?;
            self.health.guard(|| store_capacities(write, encoded))?;
            *self.capacities.lock() = capacities.clone();
        }
        Ok(())
    }

    /// Adds a batch to the pending transaction. An error or a panic also undoes its earlier batches, so the
    /// node must apply them again from the log.
    pub(super) fn write(&self, batch: BatchWork<'_>) -> Result<(), StateMachineError> {
        self.run_batch(batch, true)
    }

    /// Does the same for a batch that writes nothing, and so needs no flush.
    pub(super) fn read_in_batch(&self, batch: BatchWork<'_>) -> Result<(), StateMachineError> {
        self.run_batch(batch, false)
    }

    fn run_batch(&self, batch: BatchWork<'_>, writes: bool) -> Result<(), StateMachineError> {
        let mut slot = self.lock();
        self.leases.leave_transaction(|| {
            Ok(Commit { rows: self.access(&mut slot, |open| open.read(ROWS))?, usage: self.usage() })
        })?;
        let pending = self.access(&mut slot, Open::transaction)?;
        self.chunks.lock().lent = Some(pending.write().clone());
        let outcome = catch_unwind(AssertUnwindSafe(|| batch(pending.write())));
        self.chunks.lock().lent = None;
        let records = match outcome {
            Ok(Ok(records)) => records,
            failed => {
                // During a panic, redb would leak the pages of the transaction instead of aborting it. The
                // next access reports an error of the abort.
                let _ = self.health.guard(|| Ok(pending.into_write().abort()?));
                drop(slot);
                return failed.unwrap_or_else(|panic| resume_unwind(panic)).map(drop);
            }
        };
        Ok(self.access(&mut slot, |open| {
            if writes {
                self.store(pending.write(), records)?;
            }
            let evictions = open.redb.cache_stats().evictions() - pending.evictions_at_start;
            (open.pending, open.has_changes) = (Some(pending), open.has_changes || writes);
            if evictions > EVICTED_PAGES_MAX { open.commit() } else { Ok(()) }
        })?)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Open>> {
        self.open.lock()
    }

    /// The lock precedes the check of the health: a flush that fails takes the pending batches with it.
    fn access<T>(
        &self,
        slot: &mut Option<Open>,
        call: impl FnOnce(&mut Open) -> Result<T, redb::Error>,
    ) -> Result<T, StoreError> {
        self.health.guard(|| call(slot.as_mut().ok_or(redb::Error::DatabaseClosed)?))
    }

    /// Commits all batches, without an fsync, and opens a table for reading.
    pub(super) fn read(
        &self,
        table: TableDefinition<Raw, Raw>,
    ) -> Result<ReadOnlyTable<Raw, Raw>, StoreError> {
        self.access(&mut self.lock(), |open| open.read(table))
    }

    /// Opens the rows of the last commit for reading.
    pub(super) fn read_committed(&self) -> Result<ReadOnlyTable<Raw, Raw>, StoreError> {
        self.access(&mut self.lock(), |open| Ok(open.redb.begin_read()?.open_table(ROWS)?))
    }

    /// Reads the latest value of a row, without a commit.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.access(&mut self.lock(), |open| match &mut open.pending {
            Some(pending) => pending.read(|rows| verified_value(rows, key)),
            None => verified_value(open.committed()?, key),
        })
    }

    /// Commits all batches, and queues the fsync. Does nothing while the disk is full.
    pub(super) fn begin_flush(&self) -> Result<(), StoreError> {
        let (mut slot, file) = (self.lock(), self.file()?);
        self.access(&mut slot, |open| {
            // Each attempt would add to the backlog.
            if file.lack_of_space().is_none() {
                let mut write = open.transaction()?.into_write();
                write.set_durability(Durability::Immediate)?;
                // After a crash, redb would otherwise read the whole file before it opens it.
                write.set_quick_repair(true);
                write.commit()?;
                open.has_changes = false;
            }
            Ok(())
        })
    }

    /// Commits all batches with an fsync, unless the disk is full. Other threads wait only for the commit.
    pub(super) fn flush(&self) -> Result<(), StoreError> {
        self.begin_flush()?;
        self.drain().map(drop)
    }

    /// Returns whether the backlog of the file is on disk.
    pub(super) fn drain(&self) -> Result<bool, StoreError> {
        let file = self.file()?;
        self.health.guard(|| Ok(file.drain()?))
    }

    /// Returns whether [`Database::finish_sync`] makes all batches durable.
    pub(super) fn begin_sync(&self) -> Result<bool, StoreError> {
        let has_changes = || self.access(&mut self.lock(), |open| Ok(open.has_changes));
        if has_changes()? {
            self.begin_flush()?;
        }
        Ok(!has_changes()?)
    }

    /// The error of a full disk has the kind `StorageFull`, and is not final.
    pub(super) fn finish_sync(&self) -> Result<(), StoreError> {
        let (is_drained, file) = (self.drain()?, self.file()?);
        if is_drained || !file.has_queued_sync() {
            Ok(())
        } else {
            Err(StoreError::no_space(file.lack_of_space()))
        }
    }

    /// Makes all batches durable, with the same errors.
    pub(super) fn sync(&self) -> Result<(), StoreError> {
        match self.begin_sync()? {
            true => self.finish_sync(),
            false => Err(StoreError::no_space(self.file()?.lack_of_space())),
        }
    }

    pub(super) fn records(&self) -> Result<Records, StoreError> {
        let records = self.read(RECORDS)?;
        self.health.guard(|| records.iter()?.map(verified_row).collect())
    }

    pub(super) fn position(&self) -> Result<Records, StoreError> {
        let records = self.read(RECORDS)?;
        self.health.guard(|| position_record(&records))
    }

    /// Flushes and closes the file, even if a backup still reads it. After an error, the next start replays
    /// the log.
    pub(super) fn close(&self) {
        self.leases.end_all(&ReadError::Stopped);
        let mut slot = self.lock();
        let _ = self.access(&mut slot, Open::commit);
        // redb flushes the commit when it closes.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(slot.take())));
        let _ = self.health.guard::<()>(|| Err(redb::Error::DatabaseClosed));
    }
}

impl PageSource for Database {
    /// Reads the latest rows, without a commit.
    fn page(
        &self,
        bounds: Bounds<'_>,
        is_forward: bool,
        rows_max: usize,
    ) -> Result<VecDeque<Row>, StoreError> {
        self.access(&mut self.lock(), |open| match &mut open.pending {
            Some(pending) => pending.read(|rows| read_page(rows.range(bounds)?, is_forward, rows_max)),
            None => read_page(open.committed()?.range(bounds)?, is_forward, rows_max),
        })
    }
}

impl Drop for Database {
    /// A database that nobody has closed was replaced or refused, so it gets no further write.
    fn drop(&mut self) {
        let _ = self.health.guard::<()>(|| Err(redb::Error::DatabaseClosed));
        self.close();
    }
}

pub(super) fn store_capacities(write: &WriteTransaction, encoded: Vec<u8>) -> Result<(), redb::Error> {
    write.open_table(CAPACITIES)?.insert(CAPACITIES_KEY, &*with_checksum(CAPACITIES_KEY, encoded))?;
    Ok(())
}

pub(super) fn store_records(
    write: &WriteTransaction,
    changes: impl IntoIterator<Item = RecordChange>,
) -> Result<(), redb::Error> {
    let mut records = write.open_table(RECORDS)?;
    for (key, value) in changes {
        match value {
            Some(value) => records.insert(&*key, &*with_checksum(&key, value))?,
            None => records.remove(&*key)?,
        };
    }
    Ok(())
}

//! The redb file: its tables, its checksums, its commits and its failures.

use std::{
    fs::{self, File},
    io::ErrorKind,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use crc_fast::{CrcAlgorithm, Digest};
use raft_actor::state_machine::{RecordChange, Records, StateMachineError};
use redb::{
    AccessGuard, Durability, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition,
    WriteTransaction,
};

use super::error::StoreError;

pub(super) type Raw = &'static [u8];
pub(super) type Row = (Vec<u8>, Vec<u8>);

/// The number in the names is the version of the format.
pub(super) const ROWS: TableDefinition<Raw, Raw> = TableDefinition::new("rows-1");
const RECORDS: TableDefinition<Raw, Raw> = TableDefinition::new("records-1");

/// The file next to the database that tells the next start about damage.
pub(super) const DAMAGE_NOTE: &str = "DAMAGED";

/// A commit reads every changed page again, so a transaction must not grow far beyond the cache.
const EVICTED_PAGES_MAX: u64 = 1024;

pub(super) fn is_damage(kind: Option<ErrorKind>) -> bool {
    matches!(kind, Some(ErrorKind::InvalidData | ErrorKind::UnexpectedEof))
}

/// Remembers the first failure of a database. Every later access fails, too.
pub(super) struct Health {
    directory: PathBuf,
    /// Damage in a new file that is not in use yet must not condemn the current one.
    notes_damage: AtomicBool,
    failure: OnceLock<StoreError>,
}

impl Health {
    pub(super) fn new(directory: &Path, notes_damage: bool) -> Arc<Health> {
        Arc::new(Health {
            directory: directory.to_owned(),
            notes_damage: notes_damage.into(),
            failure: OnceLock::new(),
        })
    }

    /// Leaves a note about any damage that later calls find.
    pub(super) fn note_damage(&self) {
        self.notes_damage.store(true, Ordering::Relaxed);
    }

    /// Runs calls of redb, which can panic on a damaged page. They must not include the application's code.
    pub(super) fn guard<T>(&self, call: impl FnOnce() -> Result<T, redb::Error>) -> Result<T, StoreError> {
        if let Some(failure) = self.failure.get() {
            return Err(failure.clone());
        }
        let panicked = |_| Err(redb::Error::Corrupted("redb has panicked".to_owned()));
        catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(panicked).map_err(|error| self.fail(&error))
    }

    fn fail(&self, error: &redb::Error) -> StoreError {
        let io_kind = match error {
            redb::Error::Io(error) => Some(error.kind()),
            redb::Error::Corrupted(_) => Some(ErrorKind::InvalidData),
            _ => None,
        };
        if is_damage(io_kind) && self.notes_damage.load(Ordering::Relaxed) {
            // Without the note, the node finds the damage again.
            let _ = fs::write(self.directory.join(DAMAGE_NOTE), error.to_string());
        }
        let advice = match error {
            redb::Error::DatabaseAlreadyOpen => "stop the other process, or use another data directory",
            redb::Error::DatabaseClosed => "the node has stopped or installed a snapshot, so try again",
            redb::Error::TableDoesNotExist(_) | redb::Error::TableTypeMismatch(_) => {
                "it is not a store of format 1, so start the program that has written it"
            }
            // The node adds advice on skipping the command, which a client may have seen succeed.
            redb::Error::Io(_) | redb::Error::Corrupted(_) => {
                "no command is the cause, so check the disk and its free space, and restart the node"
            }
            _ => "check the disk and its free space, and restart the node",
        };
        let message = format!("cannot use the database in {}: {error}; {advice}", self.directory.display());
        self.fail_with(StoreError { message, io_kind })
    }

    pub(super) fn fail_with(&self, error: StoreError) -> StoreError {
        self.failure.get_or_init(|| error).clone()
    }
}

/// redb copies and hashes each page that a transaction changes. So batches share a transaction, until a scan,
/// a flush or a full cache needs its commit.
struct Pending {
    write: WriteTransaction,
    evictions_at_start: u64,
}

pub(super) struct Database {
    pending: Mutex<Option<Pending>>,
    redb: redb::Database,
    pub(super) health: Arc<Health>,
    /// A descriptor of its own, so that an fsync does not consume an error that redb must see.
    file: File,
}

impl Database {
    pub(super) fn new(redb: redb::Database, health: Arc<Health>, file: File) -> Database {
        Database { pending: Mutex::new(None), redb, health, file }
    }

    /// Adds a batch to the pending transaction. An error or a panic also undoes its earlier batches, so the
    /// node must apply them again from the log.
    pub(super) fn write(
        &self,
        batch: &mut dyn FnMut(&WriteTransaction) -> Result<Vec<RecordChange>, StateMachineError>,
    ) -> Result<(), StateMachineError> {
        let mut slot = self.lock();
        let pending = self.health.guard(|| slot.take().map_or_else(|| self.begin(), Ok))?;
        let records = match catch_unwind(AssertUnwindSafe(|| batch(&pending.write))) {
            Ok(Ok(records)) => records,
            failed => {
                // During a panic, redb would leak the pages of the transaction instead of aborting it. The
                // next access reports an error of the abort.
                let _ = self.health.guard(|| Ok(pending.write.abort()?));
                drop(slot);
                return failed.unwrap_or_else(|panic| resume_unwind(panic)).map(drop);
            }
        };
        Ok(self.health.guard(|| {
            store_records(&pending.write, records)?;
            if self.redb.cache_stats().evictions() - pending.evictions_at_start > EVICTED_PAGES_MAX {
                pending.write.commit()?;
            } else {
                *slot = Some(pending);
            }
            Ok(())
        })?)
    }

    /// Lock before you check the health: a concurrent flush that fails takes the pending batches with it.
    fn lock(&self) -> MutexGuard<'_, Option<Pending>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin(&self) -> Result<Pending, redb::Error> {
        let mut write = self.redb.begin_write()?;
        write.set_durability(Durability::None)?;
        Ok(Pending { write, evictions_at_start: self.redb.cache_stats().evictions() })
    }

    /// Commits all batches, without an fsync, and opens a table for reading.
    pub(super) fn read(
        &self,
        table: TableDefinition<Raw, Raw>,
    ) -> Result<ReadOnlyTable<Raw, Raw>, StoreError> {
        let mut slot = self.lock();
        self.health.guard(|| {
            slot.take().map(|pending| pending.write.commit()).transpose()?;
            Ok(self.redb.begin_read()?.open_table(table)?)
        })
    }

    /// Reads the latest value of a row, without a commit.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let slot = self.lock();
        self.health.guard(|| match &*slot {
            Some(pending) => verified_value(&pending.write.open_table(ROWS)?, key),
            None => verified_value(&self.redb.begin_read()?.open_table(ROWS)?, key),
        })
    }

    /// Drops the pending batches of a replaced file. Their commit could note damage that the new file lacks.
    pub(super) fn discard(&self) {
        self.lock().take();
    }

    /// Makes all batches durable.
    pub(super) fn flush(&self) -> Result<(), StoreError> {
        let mut slot = self.lock();
        self.health.guard(|| {
            let mut write = slot.take().map_or_else(|| self.begin(), Ok)?.write;
            write.set_durability(Durability::Immediate)?;
            // After a crash, redb would otherwise read the whole file before it opens it.
            write.set_quick_repair(true);
            Ok(write.commit()?)
        })
    }

    /// Flushes from another thread. Commands wait only for what the first fsync has left.
    pub(super) fn flush_concurrently(&self) -> Result<(), StoreError> {
        self.health.guard(|| Ok(self.file.sync_data()?))?;
        self.flush()
    }

    pub(super) fn records(&self) -> Result<Records, StoreError> {
        let records = self.read(RECORDS)?;
        self.health.guard(|| records.iter()?.map(verified_row).collect())
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // redb flushes the commit when it closes. After an error, the next start replays the log.
        let _ = self.read(ROWS);
    }
}

pub(super) fn store_records(write: &WriteTransaction, changes: Vec<RecordChange>) -> Result<(), redb::Error> {
    let mut records = write.open_table(RECORDS)?;
    for (key, value) in changes {
        match value {
            Some(value) => records.insert(&*key, &*with_checksum(&key, value))?,
            None => records.remove(&*key)?,
        };
    }
    Ok(())
}

/// redb verifies its own checksums only in a repair. A damaged row would reach `apply`, and other nodes.
fn checksum(key: &[u8], value: &[u8]) -> [u8; 4] {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(key);
    digest.update(value);
    (digest.finalize() as u32).to_le_bytes()
}

pub(super) fn with_checksum(key: &[u8], mut value: Vec<u8>) -> Vec<u8> {
    value.extend(checksum(key, &value));
    value
}

fn verified(key: &[u8], stored: &[u8]) -> Result<Vec<u8>, redb::Error> {
    match stored.split_last_chunk() {
        Some((value, expected)) if checksum(key, value) == *expected => Ok(value.to_vec()),
        _ => Err(redb::Error::Corrupted("a row has a wrong checksum".to_owned())),
    }
}

pub(super) fn verified_value(
    rows: &impl ReadableTable<Raw, Raw>,
    key: &[u8],
) -> Result<Option<Vec<u8>>, redb::Error> {
    rows.get(key)?.map(|stored| verified(key, stored.value())).transpose()
}

pub(super) fn verified_row(
    row: redb::Result<(AccessGuard<'_, Raw>, AccessGuard<'_, Raw>)>,
) -> Result<Row, redb::Error> {
    let (key, value) = row?;
    Ok((key.value().to_vec(), verified(key.value(), value.value())?))
}

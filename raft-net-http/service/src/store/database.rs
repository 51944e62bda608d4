//! The redb file: its tables, its checksums, its flushes and its failures.

use std::{
    fs::{self, File},
    io::ErrorKind,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use crc_fast::{CrcAlgorithm, Digest};
use raft_actor::state_machine::{RecordChange, Records};
use redb::{AccessGuard, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};

use super::error::StoreError;

pub(super) type Raw = &'static [u8];
pub(super) type Row = (Vec<u8>, Vec<u8>);

/// The number in the names is the version of the format.
pub(super) const ROWS: TableDefinition<Raw, Raw> = TableDefinition::new("rows-1");
const RECORDS: TableDefinition<Raw, Raw> = TableDefinition::new("records-1");

/// The file next to the database that tells the next start about damage.
pub(super) const DAMAGE_NOTE: &str = "DAMAGED";

/// Remembers the first failure of a database. Every later access fails, too.
pub(super) struct Health {
    directory: PathBuf,
    /// Damage in a new file that is not in use yet must not condemn the current one.
    notes_damage: bool,
    failure: OnceLock<StoreError>,
}

impl Health {
    pub(super) fn new(directory: &Path, notes_damage: bool) -> Arc<Health> {
        Arc::new(Health { directory: directory.to_owned(), notes_damage, failure: OnceLock::new() })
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
        let is_damage = matches!(io_kind, Some(ErrorKind::InvalidData | ErrorKind::UnexpectedEof));
        if is_damage && self.notes_damage {
            // Without the note, the node finds the damage again.
            let _ = fs::write(self.directory.join(DAMAGE_NOTE), error.to_string());
        }
        let advice = match error {
            redb::Error::DatabaseAlreadyOpen => "stop the other process, or use another data directory",
            redb::Error::DatabaseClosed => "the node has stopped or installed a snapshot, so try again",
            redb::Error::TableDoesNotExist(_) | redb::Error::TableTypeMismatch(_) => {
                "it is not a store of format 1, so start the program that has written it"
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

pub(super) struct Database {
    pub(super) redb: redb::Database,
    pub(super) health: Arc<Health>,
    /// A descriptor of its own, so that an fsync does not consume an error that redb must see.
    pub(super) file: File,
}

impl Database {
    /// Makes all commits durable.
    pub(super) fn flush(&self) -> Result<(), StoreError> {
        self.health.guard(|| {
            let mut write = self.redb.begin_write()?;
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
        self.health.guard(|| self.redb.begin_read()?.open_table(RECORDS)?.iter()?.map(verified_row).collect())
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

pub(super) fn verified(key: &[u8], stored: &[u8]) -> Result<Vec<u8>, redb::Error> {
    match stored.split_last_chunk() {
        Some((value, expected)) if checksum(key, value) == *expected => Ok(value.to_vec()),
        _ => Err(redb::Error::Corrupted("a row has a wrong checksum".to_owned())),
    }
}

pub(super) fn verified_row(
    row: redb::Result<(AccessGuard<'_, Raw>, AccessGuard<'_, Raw>)>,
) -> Result<Row, redb::Error> {
    let (key, value) = row?;
    Ok((key.value().to_vec(), verified(key.value(), value.value())?))
}

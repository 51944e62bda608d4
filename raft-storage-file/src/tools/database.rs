//! Checks the database of the store of `raft-service`, without changing it.

use std::{
    collections::BTreeMap,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use raft_actor::{
    LogId,
    state_machine::{Records, position_in},
};
use redb::{BackendError, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition};

use super::{
    inspect::{Report, Verdict},
    read_only_disk::ReadOnlyDisk,
};
use crate::{
    disk::{Disk, DiskFile, Lock},
    layout::{BLOCK_BYTES, is_foreign},
};

const CACHE_BYTES: usize = 16 << 20;

const ADVICE: &str = "start the node, and it rebuilds the database from its own files or from the leader; if \
                      neither has the state, restore a backup";

/// Returns the path of the database and its verdict, unless the data directory has no store. This function is
/// public only for `raft-storage`.
pub fn check_database(disk: &Arc<dyn Disk>, data: &Path, report: &Report) -> Option<(PathBuf, Verdict)> {
    let may_have_store = disk.mark(&data.join("store")) == Some(1)
        || disk.list(&data.join("store")).is_ok_and(|names| names.iter().all(|it| is_foreign(it)));
    let has_full_snapshot = report.snapshots.iter().any(|it| it.size_bytes > 0);
    let purged = report.logs.iter().find_map(|log| log.content).map(|log| log.purged).unwrap_or_default();
    let (disk, path) = (ReadOnlyDisk::new(disk), data.join("store/state.redb"));
    let damaged = |problem: &str| Verdict::Damaged {
        file: path.clone(),
        offset: 0,
        detail: format!("{problem}; {ADVICE}"),
    };
    let verdict = match (disk.open(&path), disk.lock(&data.join("store/LOCK"))) {
        (Err(error), _)
            if [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory].contains(&error.kind()) =>
        {
            (may_have_store || disk.open(&data.join("HAS-STORE")).is_ok()).then_some(())?;
            damaged("the file is missing; make sure that its volume is mounted")
        }
        (Err(error), _) | (_, Err(error)) => Verdict::Unknown { detail: error.to_string() },
        (_, Ok(Lock::InUse { by })) => {
            Verdict::Unknown { detail: format!("process {by} uses it; stop the node") }
        }
        // redb can panic on a damaged header.
        (Ok(file), Ok(Lock::Held(_lock))) => match catch_unwind(AssertUnwindSafe(|| verify(file))) {
            Ok(Ok(last)) if last.index < purged.index && !has_full_snapshot => {
                damaged(&format!("it ends at entry {last}, but the log begins after {purged}"))
            }
            Ok(Ok(_)) => Verdict::Valid,
            Ok(Err(error @ (redb::Error::TableDoesNotExist(_) | redb::Error::TableTypeMismatch(_)))) => {
                Verdict::Unknown { detail: format!("it is not a store of format 1: {error}") }
            }
            Ok(Err(error)) => damaged(&error.to_string()),
            Err(_) => damaged("redb cannot read it"),
        },
    };
    Some((path, verdict))
}

/// Lets redb verify each page, and then verifies each row and the way to it. Returns the last applied entry.
fn verify(file: Arc<dyn DiskFile>) -> Result<LogId, redb::Error> {
    let (size, corrupted) = (file.size()?, |what: &str| Err(redb::Error::Corrupted(what.to_owned())));
    if size == 0 {
        return corrupted("the file is empty");
    }
    let overlay = Overlay { file, changes: Mutex::new(Changes { size, blocks: BTreeMap::new() }) };
    let mut builder = redb::Builder::new();
    let database =
        builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true).create_with_backend(overlay)?;
    let mut records = Records::new();
    for name in ["records-1", "rows-1"] {
        let table = database.begin_read()?.open_table(TableDefinition::<&[u8], &[u8]>::new(name))?;
        for row in table.iter()? {
            let (key, value) = row?;
            let matches = |(value, expected): (&[u8], &[u8; 4])| {
                let checksum =
                    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &[key.value(), value].concat());
                (checksum as u32).to_le_bytes() == *expected
            };
            if !value.value().split_last_chunk().is_some_and(matches) {
                return corrupted("a row has a wrong checksum");
            }
            if table.get(key.value())?.is_none() {
                return corrupted("the keys are out of order");
            }
            if name == "records-1" {
                records.insert(key.value().to_vec(), value.value()[..value.value().len() - 4].to_vec());
            }
        }
    }
    position_in(&records).map(|it| it.last).or_else(|error| corrupted(&error.to_string()))
}

/// The file with its changes in memory. redb must write to open a database after a crash.
#[derive(Debug)]
struct Overlay {
    file: Arc<dyn DiskFile>,
    changes: Mutex<Changes>,
}

#[derive(Debug)]
struct Changes {
    size: u64,
    /// redb begins each access at a block. Only its header is shorter than one.
    blocks: BTreeMap<u64, Vec<u8>>,
}

impl Overlay {
    fn changes(&self) -> MutexGuard<'_, Changes> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl StorageBackend for Overlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.changes().size)
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> Result<(), BackendError> {
        for (offset, block) in
            (offset..).step_by(BLOCK_BYTES as usize).zip(bytes.chunks_mut(BLOCK_BYTES as usize))
        {
            match self.changes().blocks.get(&offset).and_then(|changed| changed.get(..block.len())) {
                Some(changed) => block.copy_from_slice(changed),
                None => self.file.read_at(offset, block)?,
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
        let blocks = bytes.chunks(BLOCK_BYTES as usize).map(<[u8]>::to_vec);
        self.changes().blocks.extend((offset..).step_by(BLOCK_BYTES as usize).zip(blocks));
        Ok(())
    }

    fn set_len(&self, size: u64) -> Result<(), BackendError> {
        self.changes().size = size;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }
}

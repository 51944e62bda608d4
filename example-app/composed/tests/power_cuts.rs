//! The storages on a simulated disk, which loses unflushed writes.

use std::{path::Path, sync::Arc};

use composed::{
    AnyError,
    storage::{Engine, RedbLog, RedbSnapshots},
};
use raft_actor::{
    LogIndex, Term, TokioRuntime,
    entry::LogWrite,
    runtime::SharedRuntime,
    storage::{StorageError, Storages},
    types::HardState,
};
use raft_actor_testkit::{
    simulation::{Disk as _, DiskFault},
    suite::power_cuts,
};
use raft_storage_file::{
    disk::{Disk, DiskFile},
    simulated_disk::SimulatedDisk,
    simulation::CustomStorage,
};
use redb::{BackendError, Database, StorageBackend};

use crate::storage::OWNER;

#[derive(Debug)]
struct Backend(Arc<dyn DiskFile>);

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.size()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read_at(offset, out)?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write_at(offset, data)?)
    }

    fn set_len(&self, bytes: u64) -> Result<(), BackendError> {
        Ok(self.0.set_size(bytes)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync_data()?)
    }
}

fn open_database(disk: &SimulatedDisk, path: &Path) -> Result<Database, AnyError> {
    let file = disk.open(path).or_else(|_| disk.create(path))?;
    disk.sync_folder(Path::new("/"))?;
    Ok(Database::builder().set_cache_size(0).create_with_backend(Backend(file))?)
}

fn open(disk: &SimulatedDisk, runtime: &SharedRuntime) -> Result<Storages, StorageError> {
    let engine = |name| {
        let database = open_database(disk, Path::new(name)).map_err(StorageError::engine)?;
        Engine::new(database, None, Path::new(name), OWNER, runtime.clone())
    };
    let (log, snapshots) = (RedbLog::new(engine("/log")?), RedbSnapshots::new(engine("/snapshots")?)?);
    Ok(Storages { log: Box::new(log), snapshots: Box::new(snapshots) })
}

#[test]
fn the_storages_survive_power_cuts() {
    power_cuts::check(|_| Arc::new(CustomStorage::new(open)));
}

#[tokio::test]
async fn a_failed_fsync_fails_all_later_calls() {
    let disk = CustomStorage::new(open);
    let mut log = disk.open(OWNER.1, &(Arc::new(TokioRuntime::current()) as SharedRuntime)).unwrap().log;
    let hard_state = Some(HardState { term: Term(1), ..HardState::default() });
    let writes = [LogWrite { hard_state, ..LogWrite::default() }];
    assert!(disk.inject(DiskFault::FlushFailsOnce, 0));
    assert!(log.write(&writes).await.is_err());
    disk.end_faults();
    assert!(matches!(log.write(&writes).await, Err(StorageError::Poisoned { .. })));
    assert!(matches!(log.read(LogIndex(1), LogIndex(1), 1).await, Err(StorageError::Poisoned { .. })));
}

//! The storage of one machine: a disk for each group, and one speed for all of them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use async_trait::async_trait;

use crate::simulation::{Disk, storage::DiskSpeed};
use raft_actor::{
    GroupId, LogId, LogIndex, NodeId,
    entry::{Entries, LogState, LogWrite},
    runtime::SharedRuntime,
    storage::{GroupStorage, LogStorage, Scrubber, StorageError, Storages},
};

pub(super) type NewDisk = Arc<dyn Fn(u64) -> Arc<dyn Disk> + Send + Sync>;

#[derive(Clone)]
pub(super) struct Disks {
    node: NodeId,
    runtime: SharedRuntime,
    new_disk: NewDisk,
    pub(super) speed: DiskSpeed,
    disks: Arc<Mutex<BTreeMap<GroupId, Arc<dyn Disk>>>>,
}

impl Disks {
    pub(super) fn new(node: NodeId, runtime: SharedRuntime, new_disk: NewDisk, speed: DiskSpeed) -> Disks {
        Disks { node, runtime, new_disk, speed, disks: Arc::default() }
    }

    pub(super) fn all(&self) -> Vec<Arc<dyn Disk>> {
        self.lock().values().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Arc<dyn Disk>>> {
        self.disks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl GroupStorage for Disks {
    fn open(&self, group: GroupId) -> Result<Storages, StorageError> {
        let disk: Arc<dyn Disk> =
            self.lock().entry(group).or_insert_with(|| (self.new_disk)(self.runtime.random())).clone();
        let Storages { log, snapshots } = disk.open(self.node, &self.runtime)?;
        let log: SlowLog = SlowLog { log, speed: self.speed.clone(), runtime: self.runtime.clone() };
        Ok(Storages { log: Box::new(log), snapshots })
    }

    fn remove(&self, group: GroupId) -> Result<(), StorageError> {
        self.lock().remove(&group);
        Ok(())
    }
}

struct SlowLog {
    log: Box<dyn LogStorage>,
    speed: DiskSpeed,
    runtime: SharedRuntime,
}

#[async_trait]
impl LogStorage for SlowLog {
    fn scrubber(&self) -> Option<Box<dyn Scrubber>> {
        self.log.scrubber()
    }

    async fn recover(&mut self) -> Result<LogState, StorageError> {
        self.speed.delay(&self.runtime).await;
        self.log.recover().await
    }

    async fn write(&mut self, writes: &[LogWrite]) -> Result<(), StorageError> {
        self.speed.delay(&self.runtime).await;
        self.log.write(writes).await
    }

    async fn read(
        &mut self,
        first: LogIndex,
        last: LogIndex,
        bytes_max: u64,
    ) -> Result<Entries, StorageError> {
        self.speed.delay(&self.runtime).await;
        self.log.read(first, last, bytes_max).await
    }

    async fn record_applied(&mut self, last: LogId) {
        self.log.record_applied(last).await;
    }

    async fn last_applied(&mut self) -> LogId {
        self.log.last_applied().await
    }

    async fn purge(&mut self, through: LogId) -> Result<(), StorageError> {
        self.speed.delay(&self.runtime).await;
        self.log.purge(through).await
    }
}

//! Logs and snapshots in memory, which a test can inspect, replace and unmount.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;

use crate::memory::{MemoryLog, MemorySnapshots};
use raft_actor::{
    GroupId, Unsupported,
    internal::host::{DataDirectory, HostError, NeedsLeader},
    node::Survey,
    runtime::SharedRuntime,
    storage::{GroupDamage, GroupStorage, StorageError, Storages},
};

pub type Replicas = BTreeMap<GroupId, (MemoryLog, MemorySnapshots)>;

/// Clones share their contents.
#[derive(Clone, Default)]
pub struct Volume(Arc<Mutex<Contents>>);

#[derive(Default)]
struct Contents {
    replicas: Replicas,
    /// The groups whose files can't be opened.
    unusable: Vec<GroupId>,
    /// Draws the incarnation of each new log. Without it, the incarnation is 0.
    incarnations: Option<SharedRuntime>,
}

impl Volume {
    /// Returns an empty volume whose logs the peers can tell from earlier ones.
    pub fn with_incarnations(random: SharedRuntime) -> Volume {
        Volume(Arc::new(Mutex::new(Contents { incarnations: Some(random), ..Contents::default() })))
    }

    /// Creates the replica if it is missing.
    pub fn replica(&self, group: GroupId) -> (MemoryLog, MemorySnapshots) {
        let Contents { replicas, incarnations, .. } = &mut *self.0.lock();
        let new = || {
            let incarnation = incarnations.as_ref().map_or(0, |runtime| runtime.random() | 1);
            (MemoryLog::new().with_incarnation(incarnation), MemorySnapshots::new())
        };
        replicas.entry(group).or_insert_with(new).clone()
    }

    /// Returns the log of group 0.
    pub fn log(&self) -> MemoryLog {
        self.replica(GroupId(0)).0
    }

    /// Returns the snapshots of group 0.
    pub fn snapshots(&self) -> MemorySnapshots {
        self.replica(GroupId(0)).1
    }

    pub fn insert(&self, group: GroupId, log: MemoryLog, snapshots: MemorySnapshots) {
        self.0.lock().replicas.insert(group, (log, snapshots));
    }

    /// Gives group 0 this log, and no snapshots.
    pub fn replace_log(&self, log: MemoryLog) {
        self.insert(GroupId(0), log, MemorySnapshots::new());
    }

    /// Returns the previous replicas.
    pub fn replace(&self, replicas: Replicas) -> Replicas {
        std::mem::replace(&mut self.0.lock().replicas, replicas)
    }

    pub fn groups(&self) -> Vec<GroupId> {
        self.0.lock().replicas.keys().copied().collect()
    }

    pub fn set_unusable(&self, groups: &[u32]) {
        self.0.lock().unusable = groups.iter().copied().map(GroupId).collect();
    }
}

impl GroupStorage for Volume {
    fn open(&self, group: GroupId) -> Result<Storages, StorageError> {
        if self.0.lock().unusable.contains(&group) {
            return Err(StorageError::Waiting("the volume is missing".to_owned()));
        }
        let (log, snapshots) = self.replica(group);
        Ok(Storages { log: Box::new(log), snapshots: Box::new(snapshots) })
    }

    fn stored_groups(&self) -> Result<Vec<GroupId>, StorageError> {
        Ok(self.groups())
    }

    fn remove(&self, group: GroupId) -> Result<(), StorageError> {
        self.0.lock().replicas.remove(&group);
        Ok(())
    }

    fn protect_replicas(&self, _: &[GroupId]) -> Result<(), Unsupported> {
        Err(Unsupported)
    }

    fn damage(&self, _: GroupId) -> Result<Option<GroupDamage>, Unsupported> {
        Err(Unsupported)
    }

    fn repair(&self, _: GroupId, _: Duration) -> Result<(), StorageError> {
        Err(StorageError::Unsupported)
    }
}

/// A data directory without files to check or repair. A host with one group uses the storages of group 0.
pub(super) struct InMemory(pub(super) Arc<dyn GroupStorage>);

#[async_trait]
impl DataDirectory for InMemory {
    fn check(&self) -> Result<(), HostError> {
        Ok(())
    }

    async fn repair(&mut self, _: &Survey) -> Result<Option<String>, StorageError> {
        Ok(None)
    }

    async fn await_leader(&mut self, _: &Survey, state: NeedsLeader) -> Result<(), StorageError> {
        Err(StorageError::Waiting(state.problem))
    }

    fn open(&mut self) -> Result<Storages, HostError> {
        Ok(self.0.open(GroupId(0))?)
    }

    fn open_groups(&mut self) -> Result<Arc<dyn GroupStorage>, HostError> {
        Ok(self.0.clone())
    }
}

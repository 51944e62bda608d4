//! The storage of one machine: one disk for all groups if it can hold several, or else a disk for each.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use crate::simulation::{
    Disk, DiskFault,
    storage::{NewDisk, NodeContext},
};
use parking_lot::Mutex;
use raft_actor::{
    GroupId, NodeId, Unsupported,
    runtime::SharedRuntime,
    storage::{GroupDamage, GroupStorage, StorageError, Storages},
};

#[derive(Clone)]
pub(super) struct Disks {
    whole: Arc<dyn Disk>,
    new_disk: NewDisk,
    /// Empty if `whole` holds the groups.
    separate: Arc<Mutex<BTreeMap<GroupId, Arc<dyn Disk>>>>,
}

impl Disks {
    pub(super) fn new(new_disk: NewDisk, seed: u64) -> Disks {
        Disks { whole: new_disk(seed), new_disk, separate: Arc::default() }
    }

    fn all(&self) -> Vec<Arc<dyn Disk>> {
        let separate: Vec<_> = self.separate.lock().values().cloned().collect();
        if separate.is_empty() { vec![self.whole.clone()] } else { separate }
    }
}

impl Disk for Disks {
    fn open(&self, node: NodeId, runtime: &SharedRuntime) -> Result<Storages, StorageError> {
        self.whole.open(node, runtime)
    }

    fn open_groups(&self, node: NodeId, runtime: &SharedRuntime) -> Option<Arc<dyn GroupStorage>> {
        let separate = Separate { disks: self.clone(), node, runtime: runtime.clone() };
        self.whole.open_groups(node, runtime).or(Some(Arc::new(separate)))
    }

    fn cut_power(&self, chance: u64) {
        self.all().iter().for_each(|disk| disk.cut_power(chance));
    }

    /// Breaks the disk of one group, or those of all groups. Space is always short for all.
    fn inject(&self, fault: DiskFault, chance: u64) -> bool {
        let all = self.all();
        match all.get(chance as usize % (all.len() + 1)) {
            Some(one) if fault != DiskFault::NoSpace => one.inject(fault, chance),
            _ => all.iter().filter(|disk| disk.inject(fault, chance)).count() > 0,
        }
    }

    fn end_faults(&self) {
        self.all().iter().for_each(|disk| disk.end_faults());
    }
}

struct Separate {
    disks: Disks,
    node: NodeId,
    runtime: SharedRuntime,
}

impl GroupStorage for Separate {
    fn open(&self, group: GroupId) -> Result<Storages, StorageError> {
        let new = || (self.disks.new_disk)(self.runtime.random());
        let disk = self.disks.separate.lock().entry(group).or_insert_with(new).clone();
        disk.open(self.node, &self.runtime)
    }

    fn remove(&self, group: GroupId) -> Result<(), StorageError> {
        self.disks.separate.lock().remove(&group);
        Ok(())
    }

    fn stored_groups(&self) -> Result<Vec<GroupId>, StorageError> {
        Ok(self.disks.separate.lock().keys().copied().collect())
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

/// Reports the calls of each group to the monitor of that group.
pub(in crate::simulation) struct MonitoredGroups(pub Arc<dyn GroupStorage>, pub NodeContext);

impl GroupStorage for MonitoredGroups {
    fn open(&self, group: GroupId) -> Result<Storages, StorageError> {
        Ok(self.1.of_group(group).watch(self.0.open(group)?))
    }

    fn remove(&self, group: GroupId) -> Result<(), StorageError> {
        self.0.remove(group)
    }

    fn stored_groups(&self) -> Result<Vec<GroupId>, StorageError> {
        self.0.stored_groups()
    }

    fn protect_replicas(&self, unused: &[GroupId]) -> Result<(), Unsupported> {
        self.0.protect_replicas(unused)
    }

    fn damage(&self, group: GroupId) -> Result<Option<GroupDamage>, Unsupported> {
        self.0.damage(group)
    }

    fn repair(&self, group: GroupId, unix_time: Duration) -> Result<(), StorageError> {
        self.0.repair(group, unix_time)
    }
}

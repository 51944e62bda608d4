//! Opens the data directory of a stopped node without changing it. This is public only for `raft-service`.

use std::{path::Path, sync::Arc};

use raft_actor::{
    storage::{GroupStorage, LogStorage, SnapshotStorage, StorageError},
    types::GroupId,
};

use super::read_only_disk::ReadOnlyDisk;
use crate::{
    FileLog, FileSnapshots, Identity, Options, SharedGroupStorage,
    disk::{Disk, RealDisk},
    error::io_error,
    identity::Meta,
    layout::{GroupLayout, Layout},
};

/// The storages of one group, which discard every change.
#[allow(missing_docs, reason = "the type is no part of the stable API")]
pub struct StoppedGroup {
    /// `None` if the node has a single group.
    pub group: Option<GroupId>,
    pub owner: Identity,
    pub log: Box<dyn LogStorage>,
    pub snapshots: Option<Box<dyn SnapshotStorage>>,
}

/// Opens the groups in the data directory of a `Service` or a `ShardedService`. Fails if the node is running.
pub fn open_stopped(folder: &Path) -> Result<Vec<StoppedGroup>, StorageError> {
    let disk: Arc<dyn Disk> = Arc::new(ReadOnlyDisk::new(&(Arc::new(RealDisk) as Arc<dyn Disk>)));
    let owner_of =
        |log: &Path| Meta::read_from(&*disk, &Layout::of(log).meta()).map(|it| it.map(|it| it.identity));
    let names = disk.list(folder).map_err(io_error("list", folder))?;
    let (log, snapshots) = (folder.join("raft"), folder.join("snapshots"));
    if let Some(owner) = owner_of(&log)? {
        let log = Box::new(FileLog::open_on(disk.clone(), log, owner, Options::for_tools())?);
        let snapshots = disk.list(&snapshots).ok().map(|_| FileSnapshots::open_on(disk, snapshots, owner));
        let snapshots = snapshots.transpose()?.map(|it| Box::new(it) as Box<dyn SnapshotStorage>);
        return Ok(vec![StoppedGroup { group: None, owner, log, snapshots }]);
    }
    let layout = GroupLayout::of(folder);
    let Some(owner) = owner_of(&layout.log(GroupId(0)))? else {
        let problem = format!("{} contains no log; name the data directory of a node", folder.display());
        return Err(StorageError::Refused(problem));
    };
    let storage = SharedGroupStorage::new(folder, owner).with_options(Options::for_tools()).with_disk(disk);
    let mut groups = Vec::from_iter(names.iter().filter_map(|name| GroupLayout::parse(name)));
    groups.sort_unstable();
    let open = |group: GroupId| {
        let opened = storage.open(group)?;
        Ok(StoppedGroup { group: Some(group), owner, log: opened.log, snapshots: Some(opened.snapshots) })
    };
    groups.into_iter().map(open).collect()
}

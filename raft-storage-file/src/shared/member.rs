//! The META of a group whose entries are in the shared log.

use std::path::Path;

use raft_actor::{storage::StorageError, types::GroupId};

use super::record::Key;
use crate::{
    disk::Disk,
    error::{io_error, space_error},
    identity::{Contents, Meta},
    layout::{GroupLayout, Layout},
};

#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) key: Key,
    pub(crate) meta: Meta,
    /// The directory `groupN/raft`.
    pub(crate) layout: Layout,
}

impl Member {
    /// Returns `None` if `meta` belongs to a log of its own.
    pub(crate) fn of(meta: Meta, layout: Layout) -> Option<Member> {
        let Contents::Member(group) = meta.contents else { return None };
        Some(Member::new(group, meta, layout))
    }

    /// Returns the member that takes the place of `meta`.
    pub(crate) fn new(group: GroupId, meta: Meta, layout: Layout) -> Member {
        let key: Key = Key { group, incarnation: meta.short_incarnation() };
        Member { key, meta: Meta { contents: Contents::Member(group), ..meta }, layout }
    }

    /// Reads the META in `folder`, and changes nothing.
    pub(crate) fn read(disk: &dyn Disk, folder: &Path) -> Result<Option<Member>, StorageError> {
        let layout: Layout = Layout::of(folder);
        Ok(Meta::read_from(disk, &layout.meta())?.and_then(|meta| Member::of(meta, layout)))
    }

    /// Returns the data directory around the group. Fails if the directory of the group was renamed or moved.
    pub(crate) fn data(&self) -> Result<GroupLayout, StorageError> {
        let (data, folder): (GroupLayout, &Path) =
            (self.meta.data_around(self.layout.folder()), self.layout.folder());
        let expected = data.log(self.key.group);
        if expected == folder
            || expected.canonicalize().is_ok_and(|it| folder.canonicalize().ok() == Some(it))
        {
            return Ok(data);
        }
        Err(StorageError::Refused(format!(
            "{} belongs to a group whose entries are in a shared log; move it back to group{}/raft in the \
             data directory of its node",
            folder.display(),
            self.key.group
        )))
    }

    /// Records in META that the group has retired, so that no repair brings it back.
    pub(super) fn note_retirement(&self, disk: &dyn Disk) -> Result<(), StorageError> {
        match Member::read(disk, self.layout.folder())? {
            Some(mut member) if member.key == self.key && !member.meta.is_mixed => {
                member.meta.is_mixed = true;
                member.write(disk)
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn write(&self, disk: &dyn Disk) -> Result<(), StorageError> {
        self.meta.write(disk, &self.layout)?;
        let (path, folder) = (self.layout.shared(), self.layout.folder());
        disk.create(&path).map_err(space_error("create", &path))?;
        disk.sync_folder(folder).map_err(io_error("flush directory", folder))
    }
}

/// Lists the groups that have a directory.
pub(crate) fn groups_in(disk: &dyn Disk, layout: &GroupLayout) -> Result<Vec<GroupId>, StorageError> {
    let names: Vec<String> = disk.list(layout.folder()).map_err(io_error("list", layout.folder()))?;
    let mut groups: Vec<GroupId> = names.iter().filter_map(|name| GroupLayout::parse(name)).collect();
    groups.sort_unstable();
    Ok(groups)
}

//! Finds and opens a shared log for the tools.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use raft_actor::storage::StorageError;

use super::read_only_disk::{ReadOnlyDisk, disk_for};
use crate::{
    Options,
    disk::Disk,
    identity::{Contents, Meta},
    layout::{GroupLayout, Layout},
    shared::{
        member::Member,
        store::{SharedStore, lacks},
    },
};

/// Returns whether `log` is the directory of a shared log, or of one of its groups.
pub(super) fn is_part(disk: &Arc<dyn Disk>, log: &Path) -> bool {
    matches!(meta_in(disk, log), Ok(Some(meta)) if meta.contents != Contents::Own)
}

fn meta_in(disk: &Arc<dyn Disk>, folder: &Path) -> Result<Option<Meta>, StorageError> {
    Meta::read_from(&ReadOnlyDisk::new(disk), &Layout::of(folder).meta())
}

/// Separates the groups of a shared log from the directories that have segments. The latter then include that
/// shared log.
pub(super) fn split(disk: &Arc<dyn Disk>, found: Vec<PathBuf>) -> (Vec<Member>, Vec<PathBuf>) {
    let (mut members, mut logs): (Vec<Member>, Vec<PathBuf>) = (Vec::new(), Vec::new());
    for log in found {
        match Member::read(&ReadOnlyDisk::new(disk), &log) {
            Ok(Some(member)) => members.push(member),
            _ => logs.push(log),
        }
    }
    if let Some(shared) = members.first().and_then(|member| member.data().ok()).map(|data| data.shared())
        && !logs.contains(&shared)
        && disk.list(&shared).is_ok()
    {
        logs.insert(0, shared);
    }
    (members, logs)
}

/// Opens the shared log of a group, and never creates it. Unless `really` is true, no file changes.
pub(super) fn open_around(
    disk: &Arc<dyn Disk>,
    member: &Member,
    really: bool,
) -> Result<SharedStore, StorageError> {
    let data: GroupLayout = member.data()?;
    if !meta_in(disk, &data.shared())?.is_some_and(|meta| meta.is_complete) {
        return Err(lacks(&data, member));
    }
    SharedStore::open(disk_for(disk, really), data, member.meta.identity, Options::for_tools())
}

//! Finds the logs and snapshots in the directory that an operator has named.

use std::path::{Path, PathBuf};

use raft_actor::storage::StorageError;

use crate::{
    disk::Disk,
    error::io_error,
    layout::{GroupLayout, is_foreign},
};

/// The logs and snapshots in a directory.
#[derive(Default)]
pub(crate) struct DataFolder {
    pub(crate) logs: Vec<PathBuf>,
    pub(crate) snapshots: Vec<PathBuf>,
}

impl DataFolder {
    pub(crate) fn find(disk: &dyn Disk, folder: &Path) -> Result<DataFolder, StorageError> {
        let mut found = DataFolder::default();
        let names = disk.list(folder).map_err(io_error("list", folder))?;
        found.add(folder, &names);
        // A program can keep its log in a hidden directory, so those are the last resort.
        for is_hidden in [false, true] {
            if !found.logs.is_empty() {
                break;
            }
            for name in names.iter().filter(|name| is_foreign(name) == is_hidden && *name != "lost+found") {
                let below = folder.join(name);
                // A path that cannot be listed is a file.
                if let Ok(names) = disk.list(&below) {
                    found.add(&below, &names);
                }
            }
        }
        let groups: GroupLayout = GroupLayout::of(folder);
        let mut ids: Vec<_> = names.iter().filter_map(|name| GroupLayout::parse(name)).collect();
        ids.sort_unstable();
        for below in ids.into_iter().flat_map(|group| [groups.log(group), groups.snapshots(group)]) {
            found.add(&below, &disk.list(&below).unwrap_or_default());
        }
        if found.logs.is_empty() && found.snapshots.is_empty() {
            return Err(StorageError::Refused(format!(
                "{} contains neither a log nor snapshots; name the data directory of a node, or the \
                 directory of its log or snapshots",
                folder.display()
            )));
        }
        Ok(found)
    }

    fn add(&mut self, folder: &Path, names: &[String]) {
        if names.iter().any(|name| ["META", "HARDSTATE", "SHARED", "SET-ASIDE"].contains(&name.as_str())) {
            self.logs.push(folder.to_owned());
        }
        let own = names.iter().filter(|name| !is_foreign(name));
        let snapshots = own.filter(|name| name.ends_with(".snap") || name.ends_with(".part"));
        self.snapshots.extend(snapshots.map(|name| folder.join(name)));
    }
}

/// Returns the files in the directory `snapshots` next to a directory `raft`, or `None` if it does not exist.
pub(crate) fn snapshots_next_to(disk: &dyn Disk, log: &Path) -> Option<Vec<PathBuf>> {
    let folder: PathBuf = log.with_file_name("snapshots");
    let names: Vec<String> = disk.list(&folder).ok().filter(|_| log.ends_with("raft"))?;
    Some(names.iter().filter(|name| !is_foreign(name)).map(|name| folder.join(name)).collect())
}

/// Returns whether the directory `snapshots` next to a log must contain its snapshots. A `GroupStorage`
/// creates that directory even if the program stores them elsewhere.
pub(crate) fn has_all_snapshots(disk: &dyn Disk, log: &Path) -> bool {
    let is_group = |log: &Path| {
        log.parent().and_then(Path::file_name).and_then(|name| GroupLayout::parse(name.to_str()?)).is_some()
    };
    // A relative path can lack the name of the group.
    !is_group(log)
        && !log.canonicalize().is_ok_and(|it| is_group(&it))
        && snapshots_next_to(disk, log).is_some()
}

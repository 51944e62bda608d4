//! Keeps a copy of a log whose applied entries the cluster has lost, because the next start drops them.

use std::{
    io,
    path::{Path, PathBuf},
};

use raft_actor::types::{GroupId, LogIndex};

use super::{applied::AppliedFile, store::Store};
use crate::{
    disk::Disk,
    layout::{GroupLayout, LOCK_FILE, Layout, LogName},
};

/// The name of a copy is this, and the last applied index.
const PREFIX: &str = "lost-";

impl Store {
    /// Call this before the record is removed. `group` owns the record, if this log is shared.
    pub(crate) fn keep_lost_entries(&self, applied: &AppliedFile, group: Option<(GroupId, &Layout)>) {
        let (disk, own) = (&*self.folder.disk, &self.folder.layout);
        let index: LogIndex = applied.index();
        if index == LogIndex(0) {
            return;
        }
        let taken: Vec<String> = disk.list(own.folder()).unwrap_or_default();
        let mut names = (0..).map(|again| format!("{PREFIX}{index}{}", "-again".repeat(again)));
        let to: PathBuf = own.folder().join(names.find(|name| !taken.contains(name)).unwrap_or_default());
        // `raft-storage dump` finds a shared log only beside the directory of its group.
        let copies: Vec<(&Layout, PathBuf)> = match group {
            None => vec![(own, to.clone())],
            Some((id, member)) => {
                vec![(own, GroupLayout::of(&to).shared()), (member, GroupLayout::of(&to).log(id))]
            }
        };
        let mut written: Vec<PathBuf> = Vec::new();
        let copied: io::Result<()> =
            copies.iter().try_for_each(|(from, to)| copy_log(disk, from, to, &mut written));
        if let Err(error) = copied {
            // The node needs the space. The empty directory still fails its health.
            written.iter().for_each(|path| drop(disk.remove(path)));
            tracing::error!(path = %to.display(), %error, "cannot copy the log; copy its directory yourself");
        }
    }

    /// Returns a warning for as long as a copy exists.
    pub(crate) fn lost_entries(&self) -> Option<String> {
        let folder: &Path = self.folder.layout.folder();
        let name: String =
            self.folder.disk.list(folder).ok()?.into_iter().find(|it| it.starts_with(PREFIX))?;
        Some(format!(
            "the cluster has lost entries that this node had applied, so acknowledged writes may be gone; \
             `raft-storage dump {}` shows them; write them again, and delete that directory",
            folder.join(name).display()
        ))
    }
}

fn copy_log(disk: &dyn Disk, from: &Layout, to: &Path, written: &mut Vec<PathBuf>) -> io::Result<()> {
    let target: Layout = Layout::of(to);
    let is_wanted = |name: &str| {
        matches!(LogName::parse(name), LogName::Segment { .. })
            || ["META", "HARDSTATE", "SHARED", "APPLIED", LOCK_FILE].contains(&name)
    };
    for (from, to) in [(from.folder(), target.folder()), (&from.log(), &target.log())] {
        // A group of a shared log has no segments.
        let names: Vec<String> = match disk.list(from) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            names => names?,
        };
        disk.create_folder(to)?;
        for name in names.iter().filter(|name| is_wanted(name)) {
            written.push(to.join(name));
            copy_file(disk, &from.join(name), &to.join(name))?;
        }
        disk.sync_folder(to)?;
    }
    Ok(())
}

fn copy_file(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    let (from, to, mut buffer) = (disk.open_read_only(from)?, disk.create(to)?, vec![0; 1 << 20]);
    let size: u64 = from.size()?;
    for offset in (0..size).step_by(buffer.len()) {
        buffer.truncate((size - offset) as usize);
        from.read_at(offset, &mut buffer)?;
        to.write_at(offset, &buffer)?;
    }
    to.sync_data()
}

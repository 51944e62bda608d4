//! Finds the directories whose volume may not be mounted. The node waits for them even if a leader responds.
//!
//! A node that healed into a mount point would look healthy, so a rolling restart would do the same to all
//! nodes. The volumes would then hide every current copy.

use std::{io::ErrorKind, path::Path};

use raft_actor::{storage::StorageError, types::LogIndex};

use super::plan::{Directory, waiting};
use crate::{
    layout::{GroupLayout, Layout, is_foreign},
    snapshots::has_covered,
    tools::inspect::{LogReport, Report, Verdict},
};

impl Directory {
    pub(super) fn check_volumes(&self, report: &Report) -> Result<(), StorageError> {
        self.check_access()?;
        self.check_log_exists(report)?;
        report.logs.iter().try_for_each(|log| self.check_segments_exist(log))?;
        self.check_snapshot_exists(report)
    }

    /// Finds wrong permissions, and symbolic links into a missing volume.
    fn check_access(&self) -> Result<(), StorageError> {
        let (log, groups) = (self.main_log(), GroupLayout::of(&self.path));
        let is_listed = |path: &Path| {
            let names = path.parent().and_then(|parent| self.disk.list(parent).ok());
            names.is_some_and(|names| names.iter().any(|name| path.ends_with(name)))
        };
        let folders = [log.with_file_name("snapshots"), log.with_file_name(""), log.clone(), groups.shared()];
        let folders =
            folders.into_iter().filter(|it| is_listed(it)).map(|it| (self.disk.list(&it).err(), it));
        let files = self.snapshot_files(&log).into_iter().map(|it| (self.disk.open_read_only(&it).err(), it));
        folders.chain(files).try_for_each(|(error, path)| match error {
            Some(error) if [ErrorKind::NotFound, ErrorKind::PermissionDenied].contains(&error.kind()) => {
                Err(waiting(&format!("{} is unreadable: {error}", path.display())))
            }
            _ => Ok(()),
        })
    }

    fn check_segments_exist(&self, log: &LogReport) -> Result<(), StorageError> {
        let folder = Layout::of(&log.folder).log();
        let is_empty = || self.disk.list(&folder).is_ok_and(|names| names.iter().all(|it| is_foreign(it)));
        if matches!(log.verdict, Verdict::Damaged { .. }) && is_empty() && self.disk.mark(&folder) == Some(0)
        {
            return Err(waiting(&format!("{} has no log", folder.display())));
        }
        Ok(())
    }

    fn check_log_exists(&self, report: &Report) -> Result<(), StorageError> {
        let (log, shared) = (self.main_log(), GroupLayout::of(&self.path).shared());
        if self.is_member(&log) && self.disk.open_read_only(&Layout::of(&shared).meta()).is_err() {
            return Err(waiting(&format!("{} has no log that this node can open", shared.display())));
        }
        // A node creates the directory of group 0's log before its first record.
        let has_records = |it: &LogReport| it.content.is_some_and(|it| it.last.index > LogIndex(0));
        let is_mount_point = |group: &Path| self.disk.list(group).is_ok() && self.disk.list(&log).is_err();
        if self.is_sharded && report.logs.iter().any(has_records) && log.parent().is_some_and(is_mount_point)
        {
            return Err(waiting(&format!("{} has no log", log.display())));
        }
        let has_log = report.logs.iter().any(|it| it.folder == log || !self.is_sharded);
        match has_log || self.snapshots(&log).is_empty() {
            true => Ok(()),
            false => Err(waiting(&format!("there are snapshots, but {} has no log", log.display()))),
        }
    }

    fn check_snapshot_exists(&self, report: &Report) -> Result<(), StorageError> {
        let log = self.main_log();
        let folder = log.with_file_name("snapshots");
        let content = report
            .logs
            .iter()
            .find(|it| it.folder == log && (self.has_database || log != self.path))
            .and_then(|it| it.content);
        let mut files = report.snapshots.iter().filter(|it| it.verdict != Verdict::Unfinished);
        let has_snapshot = files.any(|it| !self.is_sharded || it.file.starts_with(&folder))
            || !self.snapshot_files(&log).is_empty();
        if !has_snapshot && content.is_some_and(|it| !has_covered(&*self.disk, &folder, it.purged.index)) {
            return Err(waiting(&format!("the log is compacted, but {} has no snapshot", folder.display())));
        }
        Ok(())
    }
}

//! Finds out what an unattended repair would do, and which groups it needs a leader of. Changes no file.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use raft_actor::{
    entry::SnapshotMeta,
    internal::{ReplicaContents, StoredReplica},
    storage::StorageError,
    types::{GroupId, LogIndex},
};

use super::{
    refuse, repair_with,
    watched_disk::{Failures, WatchedDisk},
};
use crate::{
    Identity,
    disk::Disk,
    identity::{Contents, Meta},
    layout::{GroupLayout, Layout},
    snapshots::snapshot_file::SnapshotFile,
    tools::{
        data_folder::snapshots_next_to,
        inspect::{LogReport, Report, Verdict, inspect},
        read_only_disk::ReadOnlyDisk,
    },
};

#[derive(PartialEq)]
pub(super) struct Plan {
    pub(super) problem: String,
    pub(super) step: Step,
    /// The replicas whose groups need a current leader first.
    pub(super) replicas: Vec<StoredReplica>,
}

#[derive(PartialEq)]
pub(super) enum Step {
    /// Runs [`repair`](super::repair).
    Repair,
    /// Empties a log whose snapshot is missing, where the tool can't know that.
    Empty { log: PathBuf },
    /// Drops a restored state that has never served, if the cluster does not continue from that backup.
    DropBackup { log: PathBuf, snapshot: PathBuf, genesis: u64 },
}

/// The directory of a node, or of its log.
#[derive(Clone, Debug)]
pub(super) struct Directory {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
    pub(super) owner: Identity,
    pub(super) is_sharded: bool,
    /// Whether `path` is a log that needs a snapshot next to it, although that file's state may be damaged.
    pub(super) has_database: bool,
}

pub(super) fn waiting(problem: &str) -> StorageError {
    StorageError::Waiting(format!(
        "{problem}; this node changes nothing, and waits for its files; check the volumes and the \
         permissions; if the files are lost and the other voters are a quorum, empty the data directory"
    ))
}

impl Directory {
    /// Fails with [`StorageError::Waiting`] if only the return of a file helps. Other errors need an
    /// operator.
    pub(super) fn plan(&self) -> Result<Option<Plan>, StorageError> {
        let failures = Arc::<Failures>::default();
        let disk: Arc<dyn Disk> =
            Arc::new(WatchedDisk { disk: self.disk.clone(), failures: failures.clone() });
        // The node itself reports all other problems, such as a directory that is in use or has another
        // owner.
        let report = inspect(&disk, &self.path).unwrap_or_default();
        if report.logs.iter().any(|log| log.owner.is_some_and(|owner| owner != self.owner.into())) {
            return Ok(None);
        }
        if let Some(problem) = failures.list.get() {
            return Err(waiting(problem));
        }
        self.check_volumes(&report)?;
        match (report.verdict(), failures.open.get()) {
            (Verdict::Damaged { .. } | Verdict::Unknown { .. }, Some(problem)) => Err(waiting(problem)),
            (Verdict::Unknown { .. }, _) => failures.read.get().map_or(Ok(None), |it| Err(waiting(it))),
            (Verdict::Damaged { file, .. }, _) => {
                let absence = failures.read.get().cloned().or_else(|| self.missing_file(&report));
                self.plan_repair(&report, &file, absence)
            }
            _ => Ok(report.logs.iter().find_map(|log| self.plan_for_intact(log, &report))),
        }
    }

    /// A node with a database needs only the header of its snapshot. If that is damaged, the repair covers
    /// the snapshots, as it does for any other node.
    pub(super) fn with_needed_snapshots(&self) -> Directory {
        let is_damaged = |path: &PathBuf| {
            matches!(SnapshotFile::open(&*self.disk, path, None), Err(StorageError::Corrupt { .. }))
        };
        match self.path.parent() {
            Some(data) if self.has_database && self.snapshot_files(&self.path).iter().any(is_damaged) => {
                Directory { path: data.to_owned(), has_database: false, ..self.clone() }
            }
            _ => self.clone(),
        }
    }

    /// Returns the usual directory of the only log, or of that of the shard map.
    pub(super) fn main_log(&self) -> PathBuf {
        match self.is_sharded {
            true => GroupLayout::of(&self.path).log(GroupId(0)),
            false if self.path.ends_with("raft") => self.path.clone(),
            false => self.path.join("raft"),
        }
    }

    pub(super) fn snapshot_files(&self, log: &Path) -> Vec<PathBuf> {
        let mut files = snapshots_next_to(&*self.disk, log).unwrap_or_default();
        files.retain(|file| file.extension().is_some_and(|it| it == "snap"));
        files
    }

    /// Returns this node's snapshots next to a log, if their headers are readable.
    pub(super) fn snapshots(&self, log: &Path) -> Vec<(PathBuf, SnapshotMeta)> {
        let open =
            |path: PathBuf| SnapshotFile::describe(&*self.disk, &path, self.owner).map(|it| (path, it));
        self.snapshot_files(log).into_iter().filter_map(open).collect()
    }

    fn missing_file(&self, report: &Report) -> Option<String> {
        report.logs.iter().find_map(|log| match &log.verdict {
            Verdict::Damaged { file, .. } if self.disk.list(file).is_ok() => {
                Some(format!("a file is missing in {}", file.display()))
            }
            Verdict::Damaged { file, .. } if self.disk.open_read_only(file).is_err() => {
                Some(format!("{} is missing", file.display()))
            }
            _ => None,
        })
    }

    /// `absence` describes a file that is missing or unreadable.
    fn plan_repair(
        &self,
        report: &Report,
        file: &Path,
        absence: Option<String>,
    ) -> Result<Option<Plan>, StorageError> {
        // An application can have files of its own with the extension of a snapshot.
        let is_foreign = |file: &&PathBuf| {
            file.extension().is_some_and(|it| it == "snap")
                && !file.parent().is_some_and(|it| it.ends_with("snapshots"))
        };
        if let Some(other) = report.snapshots.iter().map(|snapshot| &snapshot.file).find(is_foreign) {
            let (node, other) = (self.owner.node_id, other.display());
            tracing::warn!(%node, "self-repair: repairs nothing, because it would rename {other}");
            return Ok(None);
        }
        let problem = absence.clone().unwrap_or_else(|| format!("{} is damaged", file.display()));
        let losses = match repair_with(&self.disk, &self.path, false, true) {
            Ok(done) => done.losses,
            Err(_) if absence.is_some() => return Err(waiting(&problem)),
            Err(error) => return refuse(format!("{problem}: {error}")),
        };
        let mut replicas = Vec::new();
        for loss in losses.iter().filter(|loss| loss.is_new) {
            let log = report.logs.iter().find(|log| log.folder.starts_with(&loss.folder));
            let has_entries = loss.last_known > LogIndex(1);
            let contents = if has_entries { ReplicaContents::History } else { ReplicaContents::NoEntries };
            let replica = log.and_then(|log| self.replica(&log.folder, contents));
            replicas.push(replica.ok_or_else(|| waiting(&format!("{} has no log", loss.folder.display())))?);
        }
        if absence.is_some() || !replicas.is_empty() {
            if self.is_left_to_groups(report) {
                return Ok(None);
            }
            // The first group identifies the cluster. A file that may return needs a leader even without a
            // loss.
            if self.is_sharded || replicas.is_empty() {
                let first =
                    report.logs.iter().find_map(|it| self.replica(&it.folder, ReplicaContents::History));
                replicas.push(first.ok_or_else(|| waiting(&problem))?);
            }
        }
        Ok(Some(Plan { problem, step: Step::Repair, replicas }))
    }

    /// Returns whether only snapshots of data groups are damaged. The running node repairs these, because
    /// nodes with damage in different groups would otherwise wait for each other.
    fn is_left_to_groups(&self, report: &Report) -> bool {
        let is_damaged = |verdict: &Verdict| matches!(verdict, Verdict::Damaged { .. });
        let damaged = report.snapshots.iter().filter(|it| is_damaged(&it.verdict));
        let mut logs = damaged.filter_map(|it| Some(it.file.parent()?.with_file_name("raft")));
        self.is_sharded
            && !report.logs.iter().any(|it| is_damaged(&it.verdict))
            && logs.all(|log| log != self.main_log() && self.is_member(&log))
    }

    fn plan_for_intact(&self, of_log: &LogReport, report: &Report) -> Option<Plan> {
        let (content, log) = (of_log.content?, of_log.folder.clone());
        let snapshots = self.snapshots(&log);
        if let [(file, snapshot)] = &snapshots[..]
            && snapshot.is_backup_before_skip()
            && content.last <= snapshot.last
        {
            return Some(Plan {
                problem: "its restored state has never served, and its cluster runs with other data"
                    .to_owned(),
                replicas: vec![self.replica(&log, ReplicaContents::Backup)?],
                step: Step::DropBackup {
                    log,
                    snapshot: file.clone(),
                    genesis: snapshot.membership.genesis(),
                },
            });
        }
        let covered = snapshots.iter().map(|(_, it)| it.last.index).max().unwrap_or_default();
        let are_all = self.is_sharded
            || (self.has_database && self.snapshot_files(&log).is_empty())
            || (log != self.path && report.snapshots.is_empty());
        if !are_all || log != self.main_log() || content.purged.index <= covered {
            return None;
        }
        Some(Plan {
            problem: format!("a file is missing in {}", log.with_file_name("snapshots").display()),
            replicas: vec![self.replica(&log, ReplicaContents::History)?],
            step: Step::Empty { log },
        })
    }

    fn meta(&self, log: &Path) -> Option<Meta> {
        Meta::read_from(&ReadOnlyDisk::new(&self.disk), &Layout::of(log).meta()).ok()?
    }

    pub(super) fn is_member(&self, log: &Path) -> bool {
        self.meta(log).is_some_and(|it| matches!(it.contents, Contents::Member(_)))
    }

    /// Returns `None` unless `log` is the directory of one group's log.
    pub(super) fn replica(&self, log: &Path, contents: ReplicaContents) -> Option<StoredReplica> {
        let meta = self.meta(log).filter(|it| it.contents != Contents::Records)?;
        let group = log.ancestors().take(2).find_map(|it| GroupLayout::parse(it.file_name()?.to_str()?));
        Some(StoredReplica::new(group.unwrap_or_default(), meta.short_incarnation(), contents))
    }
}

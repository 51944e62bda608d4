//! Checks the snapshots of one group, and decides where its repaired log starts.

use std::path::{Path, PathBuf};

use raft_actor::{
    entry::SnapshotMeta,
    storage::StorageError,
    types::{HardState, LogId, LogIndex},
};

use super::{Loss, is_fenced, refuse};
use crate::{
    disk::Disk,
    snapshots::snapshot_file::SnapshotFile,
    tools::data_folder::{has_all_snapshots, snapshots_next_to},
};

#[derive(Default)]
pub(super) struct Snapshots {
    /// The newest intact snapshot.
    pub(super) newest: Option<SnapshotMeta>,
    pub(super) damaged: Vec<PathBuf>,
    /// Whether these are all snapshots of the log. A program can keep them where the tool does not look.
    are_all: bool,
}

/// A part of a log without a gap: the entries after `purged`, up to `last`.
#[derive(Clone, Copy)]
pub(super) struct Kept {
    pub(super) purged: LogId,
    pub(super) last: LogId,
}

impl Snapshots {
    pub(super) fn check(disk: &dyn Disk, files: &[PathBuf]) -> Result<Snapshots, StorageError> {
        let mut found = Snapshots::default();
        for path in files.iter().filter(|path| path.extension().is_some_and(|it| it == "snap")) {
            let file = SnapshotFile::open(disk, path, None);
            match file.and_then(|file| file.verify().map(|()| file.snapshot)) {
                Ok(snapshot) if snapshot.last.index < found.covered().index => {}
                Ok(snapshot) => found.newest = Some(snapshot),
                Err(StorageError::Corrupt { .. }) => found.damaged.push(path.clone()),
                Err(error) => return refuse(error.to_string()),
            }
        }
        Ok(found)
    }

    /// Describes a log that has no other snapshots than these, and can use none of them.
    pub(super) fn unusable(files: Vec<PathBuf>) -> Snapshots {
        Snapshots { damaged: files, are_all: true, ..Snapshots::default() }
    }

    /// Adds the knowledge that `log` has no other snapshots, if its usual directory for them exists.
    pub(super) fn of_log(self, disk: &dyn Disk, log: &Path) -> Snapshots {
        Snapshots { are_all: has_all_snapshots(disk, log), ..self }
    }

    /// Checks the directory `snapshots` next to the directory `raft`, even if the operator has not named it.
    pub(super) fn next_to(disk: &dyn Disk, log: &Path) -> Result<Snapshots, StorageError> {
        let files: Vec<PathBuf> = snapshots_next_to(disk, log).unwrap_or_default();
        Ok(Snapshots::check(disk, &files)?.of_log(disk, log))
    }

    /// Returns the last entry that an intact snapshot covers.
    pub(super) fn covered(&self) -> LogId {
        self.newest.as_ref().map_or(LogId::ZERO, |snapshot| snapshot.last)
    }

    /// Returns whether a log that starts after `purged` depends on a damaged or missing snapshot.
    pub(super) fn lack(&self, purged: LogId) -> bool {
        (self.are_all || !self.damaged.is_empty()) && self.covered().index < purged.index
    }

    /// Chooses what to keep of a log that had the entries after `purged`, up to `last`. `reach` returns the
    /// last entry that follows a given one without a gap, including purged entries that are still in the
    /// files.
    pub(super) fn choose(&self, purged: LogId, last: LogIndex, reach: impl Fn(LogId) -> LogId) -> Kept {
        let covered = self.covered();
        let after_snapshot = Kept { purged: covered, last: reach(covered) };
        if self.lack(purged) {
            // A shorter part could end before a recovery, and would then belong to the old cluster.
            let replaces_snapshot = after_snapshot.last.index >= purged.index;
            return if replaces_snapshot { after_snapshot } else { Kept { purged: covered, last: covered } };
        }
        let whole = Kept { purged, last: reach(purged) };
        let is_useful = after_snapshot.last != covered || last <= covered.index;
        let is_longer = covered.index > purged.index && after_snapshot.last.index > whole.last.index;
        if is_useful && is_longer { after_snapshot } else { whole }
    }

    /// Returns whether the snapshot makes up for the entries between `purged` and the kept ones. That of a
    /// witness does not, because a lagging voter may need them.
    pub(super) fn replace(&self, purged: LogId, kept: Kept) -> bool {
        kept.purged.index <= purged.index || self.newest.as_ref().is_some_and(|it| !it.without_state)
    }

    /// Returns the last entry that a log has had at least. It has had `last`, and the node had applied
    /// `applied`. That entry has an older term than the kept ones if the cluster was recovered since.
    pub(super) fn last_known(&self, kept: Kept, last: LogIndex, applied: LogId) -> LogIndex {
        if applied > kept.last.max(self.covered()) { last.max(applied.index) } else { last }
    }

    /// Describes the loss of a log in `folder`, which had the entries up to `last` or more.
    pub(super) fn loss(&self, folder: &Path, kept: Kept, last: LogIndex, is_new: bool) -> Loss {
        let kept = kept.last.index.max(self.covered().index);
        Loss { folder: folder.to_owned(), kept, last_known: last.max(kept), is_new }
    }

    /// Describes the loss of an intact log that ends with `last`, if it has a fence already. A repair adds
    /// nothing to that loss.
    pub(super) fn earlier_loss(&self, folder: &Path, hard_state: HardState, last: LogId) -> Option<Loss> {
        is_fenced(hard_state).then(|| self.loss(folder, Kept { purged: last, last }, last.index, false))
    }
}

//! Verifies the newest snapshot, a few chunks at a time, and deletes a damaged one once it is replaced.

use std::{
    collections::BTreeMap,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::MutexGuard;
use raft_actor::{
    backup::CHUNK_BYTES,
    entry::SnapshotMeta,
    storage::{Findings, Scrubber, StorageError},
};

use super::{Folder, name_of};
use crate::{
    error::{SCRUB_ADVICE, io_error, scrub_warning},
    log::live_files::check_in_place,
    removal::remove_file,
};

/// What the storage knows about its files.
#[derive(Debug, Default)]
pub(super) struct Condition {
    newest: Option<SnapshotMeta>,
    /// The warning for each damaged file.
    damaged: BTreeMap<PathBuf, String>,
    /// The error of the last `write`.
    pub(super) write_failure: Option<String>,
}

impl Folder {
    pub(super) fn condition(&self) -> MutexGuard<'_, Condition> {
        self.condition.lock()
    }

    /// Records a durable snapshot, and deletes the damaged ones that it replaces. `retain` can keep a damaged
    /// snapshot that ends at the same entry, and the next start could choose that one.
    pub(super) fn stored(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError> {
        let mut condition = self.condition();
        if condition.newest.as_ref().is_some_and(|newest| newest.last.index > snapshot.last.index) {
            return Ok(());
        }
        condition.newest = Some(snapshot.clone());
        self.disk.set_mark(&self.path, snapshot.last.index.0);
        let own = self.path.join(name_of(snapshot));
        for path in std::mem::take(&mut condition.damaged).keys().filter(|path| **path != own) {
            remove_file(&*self.disk, path)?;
            self.disk.sync_folder(&self.path).map_err(io_error("flush directory", &self.path))?;
        }
        Ok(())
    }

    /// Reads a part of a snapshot, and records damage. Returns `None` if the file no longer exists.
    pub(super) fn read_part(
        &self,
        path: &Path,
        offset: u64,
        bytes_max: u64,
    ) -> Result<Option<Bytes>, StorageError> {
        match self.open_file(path).and_then(|file| file.read(offset, bytes_max)) {
            Err(StorageError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(None),
            Err(error @ (StorageError::Corrupt { .. } | StorageError::Refused(_))) => {
                self.condition().damaged.insert(path.to_owned(), scrub_warning(&error));
                Err(error)
            }
            read => read.map(Some),
        }
    }
}

pub(super) struct SnapshotScrubber {
    folder: Arc<Folder>,
    /// The file in progress, and the next offset in it. The offset is `None` after its last chunk.
    cursor: (PathBuf, Option<u64>),
}

impl Scrubber for SnapshotScrubber {
    fn check(&mut self, bytes_max: u64) -> Result<Findings, StorageError> {
        let Folder { disk, path, .. } = &*self.folder.clone();
        check_in_place(&**disk, path, None)?;
        let mut findings = Findings::default();
        let newest = self.folder.condition().newest.clone();
        // An error such as "too many open files" says nothing about the data, and must not stop the node.
        let failure = newest.as_ref().and_then(|newest| self.verify(newest, bytes_max, &mut findings).err());
        findings.free_bytes = disk.free_bytes(path);
        findings.warning = failure
            .map(|failure| format!("cannot verify the snapshot ({failure}); fix the cause"))
            .or_else(|| {
                let error = self.folder.condition().write_failure.clone()?;
                Some(format!(
                    "the last snapshot failed ({error}); fix the cause, and run `raftctl snapshot`, with \
                     `--group` if there are several"
                ))
            });
        Ok(findings)
    }
}

impl SnapshotScrubber {
    pub(super) fn new(folder: Arc<Folder>) -> SnapshotScrubber {
        SnapshotScrubber { folder, cursor: Default::default() }
    }

    fn verify(
        &mut self,
        newest: &SnapshotMeta,
        bytes_max: u64,
        findings: &mut Findings,
    ) -> Result<(), StorageError> {
        // Several snapshots can end at the same entry, and the node may use any of them.
        let names = self.folder.names()?.into_iter().filter(|(index, ..)| *index >= newest.last.index);
        let paths: Vec<PathBuf> = names.map(|(_, _, name)| self.folder.path.join(name)).collect();
        while findings.bytes_read < bytes_max && !findings.is_pass_complete {
            self.verify_chunk(&paths, findings)?;
        }
        let condition = self.folder.condition();
        findings.damage = paths.iter().find_map(|path| condition.damaged.get(path)).cloned();
        // A listing can miss both files while one snapshot replaces another.
        if paths.is_empty() && condition.newest.as_ref() == Some(newest) {
            let path = self.folder.path.join(name_of(newest));
            findings.damage = Some(format!("{} was deleted or moved; {SCRUB_ADVICE}", path.display()));
        }
        Ok(())
    }

    /// Verifies the next chunk, moves to the next file, or ends the pass.
    fn verify_chunk(&mut self, paths: &[PathBuf], findings: &mut Findings) -> Result<(), StorageError> {
        let (path, offset) = &mut self.cursor;
        let Some(start) = offset.filter(|_| paths.contains(path)) else {
            let next = paths.iter().find(|next| *next > path);
            findings.is_pass_complete = next.is_none();
            self.cursor = next.map(|next| (next.clone(), Some(0))).unwrap_or_default();
            return Ok(());
        };
        let bytes = match self.folder.read_part(path, start, CHUNK_BYTES as u64) {
            Ok(Some(data)) => data.len(),
            Err(error @ StorageError::Io { .. }) => return Err(error),
            // The file is gone, or `read_part` has recorded its damage.
            Ok(None) | Err(_) => 0,
        };
        findings.bytes_read += bytes as u64;
        *offset = (bytes == CHUNK_BYTES).then_some(start + bytes as u64);
        Ok(())
    }
}

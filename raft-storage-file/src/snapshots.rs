//! The snapshots of a node, each in a separate file. The name of a file shows its state:
//!
//! * `*.snap` is complete, and this node has written or restored it.
//! * `write-*.part` is being written.
//! * `receive-*.part` is being received.
//! * `received-*.part` has been fully received, but not restored yet.
//!
//! Before a file gets one of the names for complete snapshots, it is flushed and read back.

mod scrub;
pub(crate) mod snapshot_file;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use raft_actor::{
    entry::{SnapshotMeta, SnapshotView},
    error::SnapshotError,
    storage::{Scrubber, SnapshotStorage, StorageError},
    types::LogIndex,
};
use tokio::sync::oneshot;

use self::{
    scrub::{Condition, SnapshotScrubber},
    snapshot_file::{SnapshotFile, SnapshotReader, UnfinishedSnapshot},
};
use crate::{
    disk::{Disk, RealDisk},
    error::{io_error, space_error},
    identity::Identity,
    removal::remove_file,
};

/// The snapshots of one node, in a separate directory. Don't use the directory of the log.
///
/// `FileSnapshots` follows the contract of [`SnapshotStorage`]. Each call works on a new thread, so the
/// caller's thread never waits for the disk. This type does not lock the directory. Open the
/// [`FileLog`](crate::FileLog) of the node first, because its lock keeps other processes out.
#[derive(Clone, Debug)]
pub struct FileSnapshots(Arc<Folder>);

#[derive(Debug)]
struct Folder {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    identity: Identity,
    /// Whether each call runs on a new thread instead of the caller's thread.
    on_threads: bool,
    /// The snapshot that is being received.
    receiving: Mutex<Option<UnfinishedSnapshot>>,
    condition: Mutex<Condition>,
}

impl FileSnapshots {
    /// Opens the snapshots in `folder`. Creates the directory if it is missing.
    ///
    /// # Errors
    ///
    /// [`StorageError::Io`] if the directory cannot be created.
    pub fn open(folder: impl AsRef<Path>, identity: Identity) -> Result<FileSnapshots, StorageError> {
        FileSnapshots::open_on(Arc::new(RealDisk), folder, identity)
    }

    /// Like [`FileSnapshots::open`], but uses your own implementation of [`Disk`].
    pub fn open_on(
        disk: Arc<dyn Disk>,
        folder: impl AsRef<Path>,
        identity: Identity,
    ) -> Result<FileSnapshots, StorageError> {
        FileSnapshots::open_in_mode(disk, folder.as_ref(), identity, true)
    }

    /// Like [`FileSnapshots::open_on`], but without threads, for simulators. See
    /// [`FileLog::open_simulated`](crate::FileLog::open_simulated).
    pub fn open_simulated(
        disk: Arc<dyn Disk>,
        folder: impl AsRef<Path>,
        identity: Identity,
    ) -> Result<FileSnapshots, StorageError> {
        FileSnapshots::open_in_mode(disk, folder.as_ref(), identity, false)
    }

    fn open_in_mode(
        disk: Arc<dyn Disk>,
        folder: &Path,
        identity: Identity,
        on_threads: bool,
    ) -> Result<FileSnapshots, StorageError> {
        let path = folder.to_owned();
        disk.create_folder(&path).map_err(space_error("create directory", &path))?;
        let (receiving, condition) = (Mutex::new(None), Mutex::default());
        Ok(FileSnapshots(Arc::new(Folder { disk, path, identity, on_threads, receiving, condition })))
    }

    /// Runs `work` on a new thread, or on the thread of the caller.
    async fn work<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Folder) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let folder = self.0.clone();
        if !folder.on_threads {
            let done = work(&folder);
            if let Some(settled) = folder.disk.settled() {
                settled.await;
            }
            return done;
        }
        let (reply, answer) = oneshot::channel();
        let run = move || {
            // If the caller has stopped waiting, the work is still completed.
            let _ = reply.send(work(&folder));
        };
        let thread = std::thread::Builder::new().name("raft-snapshot".to_owned()).spawn(run);
        drop(thread.map_err(io_error("start a thread for", &self.0.path))?);
        let panicked = || StorageError::Poisoned { first: "a snapshot thread has panicked".to_owned() };
        answer.await.map_err(|_| panicked())?
    }
}

#[async_trait]
impl SnapshotStorage for FileSnapshots {
    async fn recover(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        self.work(Folder::recover).await
    }

    async fn write(&self, snapshot: SnapshotMeta, view: SnapshotView) -> Result<SnapshotMeta, StorageError> {
        self.work(move |folder| {
            let written = folder.write(snapshot, view);
            folder.condition().write_failure = match &written {
                // The disk works, and the node reports the application's error.
                Err(StorageError::Io { source, .. }) if SnapshotError::of_view(source).is_some() => None,
                written => written.as_ref().err().map(StorageError::to_string),
            };
            written
        })
        .await
    }

    async fn read_chunk(&self, id: u64, offset: u64, bytes_max: u64) -> Result<Option<Bytes>, StorageError> {
        self.work(move |folder| match folder.find(id)? {
            Some(path) => folder.read_part(&path, offset, bytes_max),
            None => Ok(None),
        })
        .await
    }

    async fn receive_chunk(
        &self,
        snapshot: &SnapshotMeta,
        offset: u64,
        data: Bytes,
    ) -> Result<u64, StorageError> {
        let snapshot = snapshot.clone();
        self.work(move |folder| folder.drop_part_if_full(&snapshot, folder.receive(&snapshot, offset, &data)))
            .await
    }

    async fn finish_receive(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError> {
        let snapshot = snapshot.clone();
        self.work(move |folder| folder.drop_part_if_full(&snapshot, folder.finish(&snapshot))).await
    }

    async fn adopt_received(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError> {
        let snapshot = snapshot.clone();
        self.work(move |folder| folder.adopt(&snapshot)).await
    }

    async fn discard_received(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError> {
        let id = snapshot.id;
        self.work(move |folder| match folder.find_received(id)? {
            Some(path) => folder.disk.remove(&path).map_err(io_error("remove", &path)),
            None => Ok(()),
        })
        .await
    }

    async fn open(&self, id: u64) -> Result<Box<dyn io::Read + Send>, StorageError> {
        self.work(move |folder| {
            let path = folder.find_any(id)?.ok_or_else(|| no_such(id))?;
            let reader: Box<dyn io::Read + Send> = Box::new(SnapshotReader::new(folder.open_file(&path)?));
            Ok(reader)
        })
        .await
    }

    async fn retain(&self, ids: &[u64]) -> Result<(), StorageError> {
        let ids = ids.to_vec();
        self.work(move |folder| folder.retain(&ids)).await
    }

    async fn erase(&self) -> Result<(), StorageError> {
        self.work(Folder::remove_abandoned).await
    }

    fn scrubber(&self) -> Option<Box<dyn Scrubber>> {
        Some(Box::new(SnapshotScrubber::new(self.0.clone())))
    }
}

/// Returns whether this very directory may have held a snapshot that covers `index`. The empty mount point of
/// its volume has not.
pub(crate) fn has_covered(disk: &dyn Disk, folder: &Path, index: LogIndex) -> bool {
    disk.mark(folder).is_none_or(|mark| mark >= index.0)
}

fn no_such(id: u64) -> StorageError {
    StorageError::Contract(format!("snapshot {id:016x} does not exist"))
}

/// The file name of a snapshot: the last index that it covers, and its id.
fn name_of(snapshot: &SnapshotMeta) -> String {
    format!("{:020}-{:016x}.snap", snapshot.last.index.0, snapshot.id)
}

/// The file name of a snapshot that was received from another node, but not adopted yet.
fn received_name(id: u64) -> String {
    format!("received-{id:016x}.part")
}

/// Reads index and id from a file name. Returns `None` if it is not the name of a snapshot.
fn parse(name: &str) -> Option<(LogIndex, u64)> {
    let (index, id) = name.strip_suffix(".snap")?.split_once('-')?;
    Some((LogIndex(index.parse().ok()?), u64::from_str_radix(id, 16).ok()?))
}

impl Folder {
    /// Lists all complete snapshots, sorted by the last index that they cover.
    fn names(&self) -> Result<Vec<(LogIndex, u64, String)>, StorageError> {
        let names = self.disk.list(&self.path).map_err(io_error("list", &self.path))?;
        let mut known: Vec<_> =
            names.into_iter().filter_map(|name| parse(&name).map(|(index, id)| (index, id, name))).collect();
        known.sort_unstable();
        Ok(known)
    }

    fn find(&self, id: u64) -> Result<Option<PathBuf>, StorageError> {
        let names = self.names()?.into_iter();
        Ok(names.into_iter().find(|(_, other, _)| *other == id).map(|(_, _, name)| self.path.join(name)))
    }

    /// Finds a snapshot that was received completely, but not adopted yet.
    fn find_received(&self, id: u64) -> Result<Option<PathBuf>, StorageError> {
        let name = received_name(id);
        let names = self.disk.list(&self.path).map_err(io_error("list", &self.path))?;
        Ok(names.contains(&name).then(|| self.path.join(name)))
    }

    /// Prefers a received copy, because it replaces the other one.
    fn find_any(&self, id: u64) -> Result<Option<PathBuf>, StorageError> {
        let received = self.find_received(id)?;
        if received.is_some() { Ok(received) } else { self.find(id) }
    }

    fn open_file(&self, path: &Path) -> Result<SnapshotFile, StorageError> {
        SnapshotFile::open(&*self.disk, path, Some(self.identity))
    }

    /// Deletes unfinished snapshots, and returns the newest complete one. Flushes the directory first: the
    /// node will delete the log entries that this snapshot covers, so the snapshot must survive a crash.
    fn recover(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        // This comes first, so that a directory of an unknown format stays unchanged.
        let newest =
            self.names()?.pop().map(|(_, _, name)| self.open_file(&self.path.join(name))).transpose()?;
        let names = self.disk.list(&self.path).map_err(io_error("list", &self.path))?;
        for name in names.iter().filter(|name| name.starts_with("write-") && name.ends_with(".part")) {
            let path = self.path.join(name);
            self.disk.remove(&path).map_err(io_error("remove", &path))?;
        }
        self.disk.sync_folder(&self.path).map_err(io_error("flush directory", &self.path))?;
        newest.iter().try_for_each(|file| self.stored(&file.snapshot))?;
        Ok(newest.map(|file| file.snapshot))
    }

    fn write(&self, snapshot: SnapshotMeta, view: SnapshotView) -> Result<SnapshotMeta, StorageError> {
        let path = self.path.join(format!("write-{:016x}.part", snapshot.id));
        let written = (|| {
            let mut part = UnfinishedSnapshot::create(&*self.disk, &path, self.identity, snapshot)?;
            view(&mut part).map_err(space_error("write a snapshot to", &path))?;
            let snapshot = part.complete()?;
            self.keep(&path, &name_of(&snapshot)).map(|()| snapshot)
        })();
        match written {
            Ok(snapshot) => self.stored(&snapshot).map(|()| snapshot),
            Err(error) => {
                // If this fails, the next start deletes the file.
                let _ = self.disk.remove(&path);
                Err(error)
            }
        }
    }

    /// Checks a complete file, and gives it its final name.
    fn keep(&self, path: &Path, name: &str) -> Result<(), StorageError> {
        self.open_file(path)?.verify()?;
        self.rename(path, name)
    }

    fn rename(&self, path: &Path, name: &str) -> Result<(), StorageError> {
        self.disk.rename(path, &self.path.join(name)).map_err(space_error("rename", path))?;
        self.disk.sync_folder(&self.path).map_err(io_error("flush directory", &self.path))
    }

    /// Turns a received snapshot into a normal snapshot of this node.
    fn adopt(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError> {
        match self.find_received(snapshot.id)? {
            Some(path) => self.rename(&path, &name_of(snapshot)).and_then(|()| self.stored(snapshot)),
            None if self.find(snapshot.id)?.is_some() => Ok(()),
            None => Err(no_such(snapshot.id)),
        }
    }

    fn part_path(&self, id: u64) -> PathBuf {
        self.path.join(format!("receive-{id:016x}.part"))
    }

    /// Deletes the received part of a snapshot that does not fit. The log or another group needs the space.
    fn drop_part_if_full<T>(
        &self,
        snapshot: &SnapshotMeta,
        result: Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if result.as_ref().is_err_and(StorageError::is_no_space) {
            *self.receiving.lock() = None;
            remove_file(&*self.disk, &self.part_path(snapshot.id))?;
        }
        result
    }

    /// An adopted copy of the snapshot does not count. Its damage may be why the node asks again.
    fn receive(&self, snapshot: &SnapshotMeta, offset: u64, data: &[u8]) -> Result<u64, StorageError> {
        if self.find_received(snapshot.id)?.is_some() {
            return Ok(snapshot.size_bytes);
        }
        // If a thread panics while it holds this lock, the caller gets an error and the node stops. So the
        // content is not used again.
        let mut receiving = self.receiving.lock();
        if receiving.as_ref().is_none_or(|part| part.snapshot != *snapshot) {
            *receiving = Some(self.part_of(snapshot)?);
        }
        let Some(part) = receiving.as_mut() else { return Ok(0) };
        let have = part.bytes();
        let end = offset.saturating_add(data.len() as u64);
        if offset <= have && end > have && end <= snapshot.size_bytes {
            part.append(&data[(have - offset) as usize..]).map_err(space_error("write", &part.path))?;
        }
        Ok(part.bytes())
    }

    /// Continues with the part that an earlier run has received, or creates a new one. Deletes all other
    /// parts.
    fn part_of(&self, snapshot: &SnapshotMeta) -> Result<UnfinishedSnapshot, StorageError> {
        let path = self.part_path(snapshot.id);
        let names = self.disk.list(&self.path).map_err(io_error("list", &self.path))?;
        let mut found = None;
        for name in names.iter().filter(|name| name.starts_with("receive") && name.ends_with(".part")) {
            let other = self.path.join(name);
            if other == path {
                found = UnfinishedSnapshot::resume(&*self.disk, &path, self.identity, snapshot)?;
            } else {
                self.disk.remove(&other).map_err(io_error("remove", &other))?;
            }
        }
        match found {
            Some(part) => Ok(part),
            None => UnfinishedSnapshot::create(&*self.disk, &path, self.identity, snapshot.clone()),
        }
    }

    fn finish(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError> {
        let mut receiving = self.receiving.lock();
        let is_whole =
            |part: &mut UnfinishedSnapshot| part.snapshot == *snapshot && part.bytes() == snapshot.size_bytes;
        let Some(part) = receiving.take_if(is_whole) else {
            if self.find_any(snapshot.id)?.is_some() {
                return Ok(());
            }
            let sentence = format!("the snapshot up to {} has not been received completely", snapshot.last);
            return Err(StorageError::Contract(sentence));
        };
        let path = part.path.clone();
        part.complete()?;
        self.keep(&path, &received_name(snapshot.id))
    }

    /// Deletes what a transfer has left, unless the node can still use it. `retain` has deleted the rest.
    fn remove_abandoned(&self) -> Result<(), StorageError> {
        let newest = self.names()?.pop().map_or(LogIndex(0), |(index, ..)| index);
        let mut receiving = self.receiving.lock();
        receiving.take_if(|part| part.snapshot.last.index <= newest);
        let names = self.disk.list(&self.path).map_err(io_error("list", &self.path))?;
        for name in names.iter().filter(|name| name.starts_with("receive") && name.ends_with(".part")) {
            let path = self.path.join(name);
            let is_needed = match name.starts_with("received-") {
                true => self.open_file(&path)?.snapshot.last.index > newest,
                false => receiving.as_ref().is_some_and(|part| part.path == path),
            };
            if !is_needed {
                remove_file(&*self.disk, &path)?;
            }
        }
        self.disk.sync_folder(&self.path).map_err(io_error("flush directory", &self.path))
    }

    fn retain(&self, ids: &[u64]) -> Result<(), StorageError> {
        let mut names = self.names()?;
        names.pop();
        for (_, _, name) in names.into_iter().filter(|(_, id, _)| !ids.contains(id)) {
            remove_file(&*self.disk, &self.path.join(name))?;
        }
        Ok(())
    }
}

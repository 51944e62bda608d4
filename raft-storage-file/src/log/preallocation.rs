//! Prepares the file of the next segment in the background, before it is needed.
//!
//! The file is filled with zeros, so that its blocks are allocated on the disk. Flushes are then faster. If
//! possible, this reuses the file of a purged segment, so a log that is purged regularly needs no new space.
//!
//! If little space is free, no file is prepared or kept, and new segments are smaller. A snapshot may need
//! the space.

use std::{
    io,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use raft_actor::storage::StorageError;

use crate::{
    disk::{Disk, DiskFile},
    error::{if_space, io_error, space_error},
    layout::{BLOCK_BYTES, Layout},
};

/// A new file takes at most one part in this many of the free space. So the node sees the space shrink in
/// small steps, and can compact its log while a snapshot still fits.
const FREE_SHARE: u64 = 8;

/// The size of each write of zeros with direct I/O. The disk does nothing else during such a write, so a
/// write to the log may have to wait for it.
const DIRECT_BYTES: u64 = 256 << 10;

const CACHED_BYTES: u64 = 1 << 20;

/// How many bytes of zeros to write to the page cache between two flushes. A flush of the log may have to
/// wait for this many bytes, but not for the whole file.
const CACHED_FLUSHED_BYTES: u64 = 4 << 20;

/// While the log has enough room, zeros are written in pieces of this size, with this pause after each.
/// At full speed, they delay the fsyncs of the log.
const PACED_BYTES: u64 = 64 << 10;
const PAUSE: Duration = Duration::from_millis(2);

/// How the log controls the thread that writes zeros.
#[derive(Debug, Default)]
struct Control {
    is_cancelled: AtomicBool,
    is_paced: AtomicBool,
}

/// A file for a future segment.
#[derive(Debug)]
pub(crate) struct PreparedSegment {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) capacity: u64,
    /// Whether the file was filled with zeros. If not, it only has its size and its space.
    pub(crate) is_zeroed: bool,
}

impl PreparedSegment {
    /// Creates a file of zeros, and returns when it is flushed.
    pub(crate) fn create(disk: &dyn Disk, path: &Path, capacity: u64) -> Result<Self, StorageError> {
        PreparedSegment::prepare(disk, path, capacity, true, &Control::default())
    }

    /// Fills a new file or an existing one with zeros, and returns when it is flushed.
    fn prepare(
        disk: &dyn Disk,
        path: &Path,
        capacity: u64,
        is_new: bool,
        control: &Control,
    ) -> Result<Self, StorageError> {
        let file = match is_new {
            true => disk.create(path).map_err(space_error("create", path))?,
            false => disk.open(path).map_err(io_error("open", path))?,
        };
        let prepared = PreparedSegment { path: path.to_owned(), file, capacity, is_zeroed: true };
        prepared.write_zeros(disk, control)?;
        Ok(prepared)
    }

    /// Creates a file without writing to it. This is fast, but writes to the file are slower.
    fn allocate(disk: &dyn Disk, path: &Path, capacity: u64) -> Result<Self, StorageError> {
        let file = disk.create(path).map_err(space_error("create", path))?;
        file.allocate(capacity).map_err(space_error("extend", path))?;
        Ok(PreparedSegment { path: path.to_owned(), file, capacity, is_zeroed: false })
    }

    /// Fills the file with zeros and flushes it. Uses direct I/O if possible, because a flush of the log then
    /// never has to wait for cached zeros.
    fn write_zeros(&self, disk: &dyn Disk, control: &Control) -> Result<(), StorageError> {
        let error = |source| space_error("write zeros to", &self.path)(source);
        if let Some(direct) = disk.open_direct(&self.path).map_err(io_error("open", &self.path))? {
            match write_zeros(&*direct, self.capacity, DIRECT_BYTES, self.capacity, control) {
                // The blocks of the disk are larger than ours.
                Err(source) if source.kind() == io::ErrorKind::InvalidInput => {}
                written => return written.map_err(error),
            }
        }
        write_zeros(&*self.file, self.capacity, CACHED_BYTES, CACHED_FLUSHED_BYTES, control).map_err(error)
    }
}

/// Writes `bytes` zeros in pieces of `piece_bytes`. Flushes after every `flushed_bytes`, and at the end.
fn write_zeros(
    file: &dyn DiskFile,
    bytes: u64,
    piece_bytes: u64,
    flushed_bytes: u64,
    control: &Control,
) -> io::Result<()> {
    // Direct I/O needs memory that starts at a multiple of the block size. An allocation with a given
    // alignment would need unsafe code, so this takes the aligned part of a larger one.
    let block_bytes = BLOCK_BYTES as usize;
    let zero_bytes = piece_bytes.min(bytes) as usize;
    let memory = vec![0; zero_bytes + block_bytes];
    let zeros = &memory[memory.as_ptr().align_offset(block_bytes)..][..zero_bytes];
    let mut offset = 0;
    while offset < bytes && !control.is_cancelled.load(Ordering::Relaxed) {
        let is_paced = control.is_paced.load(Ordering::Relaxed);
        let piece_bytes = if is_paced { PACED_BYTES } else { piece_bytes };
        let length = (bytes - offset).min(piece_bytes - offset % piece_bytes);
        file.write_at(offset, &zeros[..length as usize])?;
        offset += length;
        if offset.is_multiple_of(flushed_bytes) || offset == bytes {
            // A failed flush must not pass for a full disk.
            file.sync_data().map_err(io::Error::other)?;
        } else if is_paced {
            thread::sleep(PAUSE);
        }
    }
    Ok(())
}

/// Deletes a file for a future segment if it did not fit, because the next attempt creates another one.
pub(crate) fn discard_if_full<T>(
    disk: &dyn Disk,
    path: &Path,
    result: Result<T, StorageError>,
) -> Result<T, StorageError> {
    if result.as_ref().is_err_and(StorageError::is_no_space) {
        // If this fails, the next start deletes the file.
        let _ = disk.remove(path);
    }
    result
}

/// Prepares one file at a time.
#[derive(Debug)]
pub(crate) struct Preallocator {
    disk: Arc<dyn Disk>,
    layout: Layout,
    is_in_background: bool,
    /// The number in the name of the last file.
    number: u64,
    next: Next,
    /// The file of a purged segment, and its size. It is not zeroed yet.
    purged: Option<(PathBuf, u64)>,
    control: Arc<Control>,
    /// Why the last attempt that has ended failed.
    failure: Option<String>,
}

/// The file for the next segment.
#[derive(Debug, Default)]
enum Next {
    #[default]
    NotStarted,
    InProgress(JoinHandle<Result<PreparedSegment, StorageError>>),
    Ready(PreparedSegment),
    /// For example, because the disk is full. The next attempt comes with the next segment, or a retry.
    Failed,
}

impl Preallocator {
    pub(crate) fn new(disk: Arc<dyn Disk>, layout: Layout, is_in_background: bool) -> Preallocator {
        let (next, control) = (Next::NotStarted, Arc::default());
        Preallocator { disk, layout, is_in_background, number: 0, next, purged: None, control, failure: None }
    }

    fn new_path(&mut self) -> PathBuf {
        self.number += 1;
        self.layout.spare(self.number)
    }

    fn free_bytes(&self) -> u64 {
        self.disk.free_bytes(&self.layout.log()).unwrap_or(u64::MAX)
    }

    /// Returns whether the disk can spare a file of this size before it is needed.
    fn can_spare(&self, bytes: u64) -> bool {
        self.free_bytes() / FREE_SHARE >= bytes
    }

    /// Keeps the file of a purged segment for reuse. Deletes it if its size is not `wanted`, if another file
    /// is already waiting, or if little space is free. The caller must flush the directory.
    pub(crate) fn recycle(&mut self, path: &Path, bytes: u64, wanted: u64) -> Result<(), StorageError> {
        if self.purged.is_some() || bytes != wanted || !self.can_spare(bytes) {
            return self.disk.remove(path).map_err(io_error("remove", path));
        }
        let spare = self.new_path();
        if if_space(self.disk.rename(path, &spare).map_err(space_error("rename", path)))?.is_none() {
            return self.disk.remove(path).map_err(io_error("remove", path));
        }
        self.purged = Some((spare, bytes));
        Ok(())
    }

    /// Deletes the file that waits for reuse. Returns whether another one is still being overwritten.
    pub(crate) fn discard_purged(&mut self) -> Result<bool, StorageError> {
        if let Some((path, _)) = self.purged.take() {
            self.disk.remove(&path).map_err(io_error("remove", &path))?;
        }
        self.is_ready();
        Ok(matches!(self.next, Next::InProgress(_)))
    }

    /// Sets whether the background thread may take its time.
    pub(crate) fn set_paced(&self, is_paced: bool) {
        self.control.is_paced.store(is_paced && self.is_in_background, Ordering::Relaxed);
    }

    /// Starts to prepare a file in the background, unless this has already happened.
    pub(crate) fn start(&mut self, capacity: u64) {
        if !self.is_in_background || !matches!(self.next, Next::NotStarted) {
            return;
        }
        if self.purged.is_none() && !self.can_spare(capacity) {
            (self.next, self.failure) = (Next::Failed, None);
            return;
        }
        let (path, is_new) = self.next_file(capacity);
        let (disk, control) = (self.disk.clone(), self.control.clone());
        let prepare = move || {
            let prepared = PreparedSegment::prepare(&*disk, &path, capacity, is_new, &control);
            prepared.inspect_err(|error| {
                tracing::warn!(
                    %error,
                    "cannot prepare the next segment"
                );
                // Free the space. If this fails, the next start deletes the file.
                let _ = disk.remove(&path);
            })
        };
        self.next = match thread::Builder::new().name("raft-log-zeros".to_owned()).spawn(prepare) {
            Ok(thread) => Next::InProgress(thread),
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot start the thread that prepares the next segment"
                );
                Next::Failed
            }
        };
    }

    /// Returns why the last file could not be prepared.
    pub(crate) fn failure(&mut self) -> Option<&str> {
        self.is_ready();
        self.failure.as_deref()
    }

    /// Repeats a failed attempt.
    pub(crate) fn retry(&mut self, capacity: u64) {
        if self.failure().is_some() && !matches!(self.next, Next::InProgress(_)) {
            self.next = Next::NotStarted;
            self.start(capacity);
        }
    }

    /// Returns whether a file of zeros is ready.
    pub(crate) fn is_ready(&mut self) -> bool {
        if matches!(&self.next, Next::InProgress(thread) if thread.is_finished())
            && let Next::InProgress(thread) = std::mem::take(&mut self.next)
        {
            (self.next, self.failure) = match thread.join() {
                Ok(Ok(prepared)) => (Next::Ready(prepared), None),
                Ok(Err(error)) => (Next::Failed, Some(error.to_string())),
                Err(_) => (Next::Failed, None),
            };
        }
        matches!(self.next, Next::Ready(_))
    }

    /// Returns the prepared file if it has at least `needed` bytes. Otherwise, creates the largest of `sizes`
    /// that the disk can afford, and leaves `kept` bytes free.
    pub(crate) fn take(
        &mut self,
        needed: u64,
        sizes: RangeInclusive<u64>,
        kept: u64,
    ) -> Result<PreparedSegment, StorageError> {
        self.is_ready();
        match std::mem::take(&mut self.next) {
            Next::Ready(prepared) if prepared.capacity >= needed => return Ok(prepared),
            Next::Ready(too_small) => {
                // Free the space. If this fails, the next start deletes the file.
                let _ = self.disk.remove(&too_small.path);
            }
            in_progress @ Next::InProgress(_) => self.next = in_progress,
            Next::NotStarted | Next::Failed => {}
        }
        let (smallest, capacity) = sizes.into_inner();
        let affordable =
            capacity.min(self.free_bytes().saturating_sub(kept) / FREE_SHARE / BLOCK_BYTES * BLOCK_BYTES);
        // The free space does not show a quota, for example.
        if affordable >= smallest
            && let Some(prepared) = if_space(self.create(affordable))?
        {
            return Ok(prepared);
        }
        self.discard_purged()?;
        if (smallest..smallest + kept).contains(&self.free_bytes()) {
            let cause = "No space left on device, except for what a snapshot may need";
            let source = io::Error::new(io::ErrorKind::StorageFull, cause);
            return Err(StorageError::no_space("extend", self.layout.log(), source));
        }
        self.create(smallest)
    }

    /// If files are prepared in the background, the new file has no zeros, so that no write has to wait for
    /// them.
    fn create(&mut self, capacity: u64) -> Result<PreparedSegment, StorageError> {
        let (path, is_new) =
            if self.is_in_background { (self.new_path(), true) } else { self.next_file(capacity) };
        let created = match self.is_in_background {
            true => PreparedSegment::allocate(&*self.disk, &path, capacity),
            false => PreparedSegment::prepare(&*self.disk, &path, capacity, is_new, &self.control),
        };
        discard_if_full(&*self.disk, &path, created)
    }

    /// Returns the path of the next file to fill with zeros, and whether it must be created first.
    fn next_file(&mut self, capacity: u64) -> (PathBuf, bool) {
        match self.purged.take_if(|(_, bytes)| *bytes == capacity) {
            Some((path, _)) => (path, false),
            None => (self.new_path(), true),
        }
    }
}

impl Drop for Preallocator {
    fn drop(&mut self) {
        self.control.is_cancelled.store(true, Ordering::Relaxed);
        if let Next::InProgress(thread) = std::mem::take(&mut self.next) {
            // The file contains no data, and the next start deletes it. But the thread must end first: it
            // could otherwise write zeros to a new file with the same name.
            let _ = thread.join();
        }
    }
}

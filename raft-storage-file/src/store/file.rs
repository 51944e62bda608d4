//! The storage under redb. It verifies each page that redb reads, and hides a full disk and the
//! time of an fsync from it.

mod backlog;
mod checksums;
mod lock;
mod pages;

use std::{
    io,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use redb::{BackendError, StorageBackend};

use self::{
    backlog::{Backlog, Step},
    checksums::PAGE_BYTES,
    pages::{Pages, page_at},
};
pub(super) use self::{checksums::Facts, lock::FileLock};
use super::{
    error::{failed_flush, is_no_space},
    health::Health,
};
use crate::disk::DiskFile;

/// Commands wait for a disk that is further behind than this.
const BACKLOG_PAGES_MAX: usize = (64 << 20) / PAGE_BYTES;

#[derive(Debug)]
pub(super) struct StoreFile {
    content: RwLock<Content>,
    /// The error of the full disk, until the backlog is empty. The actors read it, so it has its own lock.
    lack_of_space: Mutex<Option<String>>,
    queues_syncs: AtomicBool,
    /// Locked by the thread that carries out the backlog.
    draining: Mutex<()>,
    pub(super) facts: Facts,
    health: Arc<Health>,
}

#[derive(Debug)]
struct Content {
    disk: Pages,
    backlog: Backlog,
}

impl StoreFile {
    /// Without `trusts`, redb must verify the file even if the checksums seem to fit it.
    pub(super) fn open(
        [database, checksums]: [Arc<dyn DiskFile>; 2],
        trusts: bool,
        health: Arc<Health>,
    ) -> io::Result<Arc<StoreFile>> {
        let (disk, facts) = Pages::open(database, checksums, trusts)?;
        let content = RwLock::new(Content { disk, backlog: Backlog::default() });
        let (lack_of_space, queues_syncs, draining) = Default::default();
        Ok(Arc::new(StoreFile { content, lack_of_space, queues_syncs, draining, facts, health }))
    }

    /// Returns whether redb must verify the whole file when it opens it. [`StoreFile::save`] must follow.
    pub(super) fn needs_verification(&self) -> bool {
        self.shared().disk.is_learning()
    }

    /// Saves the checksums and the facts.
    pub(super) fn save(&self) -> io::Result<()> {
        self.exclusive().disk.end_learning();
        self.change(|disk| disk.sync(&self.facts), Backlog::sync)
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.shared().disk.used_bytes()
    }

    pub(super) fn lack_of_space(&self) -> Option<String> {
        self.lack_of_space.lock().clone()
    }

    /// From now on, redb's fsyncs only join the backlog. So a commit is durable after [`StoreFile::drain`].
    pub(super) fn queue_syncs(&self) {
        self.queues_syncs.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_queued_sync(&self) -> bool {
        self.shared().backlog.has_sync()
    }

    pub(super) fn is_backlog_long(&self) -> bool {
        self.shared().backlog.pages() > BACKLOG_PAGES_MAX && self.lack_of_space().is_none()
    }

    /// Writes as much of the backlog as fits, and returns whether that was all. redb can continue meanwhile.
    pub(super) fn drain(&self) -> io::Result<bool> {
        let _guard = self.draining.lock();
        loop {
            let step = self.health.io(|| {
                let Content { disk, backlog } = &mut *self.exclusive();
                match backlog.step(disk, &self.facts) {
                    Err(error) if is_no_space(error.kind()) => {
                        self.note_full_disk(&error);
                        Ok(None)
                    }
                    Ok(Step::Empty) => {
                        self.set_lack_of_space(None);
                        Ok(Some(Step::Empty))
                    }
                    step => step.map(Some),
                }
            })?;
            match step {
                None => return Ok(false),
                Some(Step::Empty) => return Ok(true),
                // The lock is not fair.
                Some(Step::Written) => thread::yield_now(),
                Some(Step::NeedsSync(file)) => self.health.io(|| file.sync_data().map_err(failed_flush))?,
            }
        }
    }

    /// Verifies the pages on disk from `offset` on, and advances it, at the end to 0. Returns the bytes that
    /// it has read. An error is no failure of the database: the page may be free, or intact in the cache.
    pub(super) fn scrub(&self, offset: &mut u64, bytes_max: u64) -> io::Result<u64> {
        let mut bytes = 0;
        while bytes < bytes_max {
            let disk = &self.shared().disk;
            bytes += u64::from(disk.scrub(page_at(*offset))?) * PAGE_BYTES as u64;
            *offset += PAGE_BYTES as u64;
            if *offset >= disk.used_bytes() {
                *offset = 0;
                break;
            }
        }
        Ok(bytes)
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let Content { disk, backlog } = &*self.shared();
        if let Some(range) = range_in_header(offset, bytes) {
            bytes.copy_from_slice(&backlog.page(0).unwrap_or(disk.header())[range]);
            return Ok(());
        }
        check_alignment(offset, bytes)?;
        if backlog.is_empty() {
            return disk.read(offset, bytes);
        }
        for (number, page) in (page_at(offset)..).zip(bytes.chunks_mut(PAGE_BYTES)) {
            match backlog.page(number) {
                Some(waiting) => page.copy_from_slice(waiting),
                None => disk.read((number * PAGE_BYTES) as u64, page)?,
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let Some(range) = range_in_header(offset, bytes) else {
            self.health.io(|| check_alignment(offset, bytes))?;
            return self.write_pages(offset, bytes);
        };
        let mut header = [0; PAGE_BYTES];
        self.read(0, &mut header)?;
        header[range].copy_from_slice(bytes);
        self.write_pages(0, &header)
    }

    fn write_pages(&self, offset: u64, pages: &[u8]) -> io::Result<()> {
        self.change(|disk| disk.write(offset, pages), |backlog| backlog.write(offset, pages))
    }

    /// Makes a change on disk, or else adds it to the backlog.
    fn change(
        &self,
        on_disk: impl FnOnce(&mut Pages) -> io::Result<()>,
        in_backlog: impl FnOnce(&mut Backlog),
    ) -> io::Result<()> {
        self.health.io(|| {
            let Content { disk, backlog } = &mut *self.exclusive();
            if backlog.is_empty() {
                match on_disk(disk) {
                    Err(error) if is_no_space(error.kind()) => self.note_full_disk(&error),
                    done => return done,
                }
            }
            in_backlog(backlog);
            Ok(())
        })
    }

    fn note_full_disk(&self, error: &io::Error) {
        self.set_lack_of_space(Some(format!("{}: {error}", self.health.directory.display())));
    }

    fn set_lack_of_space(&self, error: Option<String>) {
        *self.lack_of_space.lock() = error;
    }

    fn shared(&self) -> RwLockReadGuard<'_, Content> {
        self.content.read()
    }

    fn exclusive(&self) -> RwLockWriteGuard<'_, Content> {
        self.content.write()
    }
}

fn range_in_header(offset: u64, bytes: &[u8]) -> Option<Range<usize>> {
    let start = usize::try_from(offset).ok()?;
    Some(start..start.checked_add(bytes.len())?).filter(|range| range.end <= PAGE_BYTES)
}

/// The checksums need whole pages, which redb does not promise. The error must not count as damage, or every
/// node would discard an intact database.
fn check_alignment(offset: u64, bytes: &[u8]) -> io::Result<()> {
    if offset > 0 && offset.is_multiple_of(PAGE_BYTES as u64) && bytes.len().is_multiple_of(PAGE_BYTES) {
        return Ok(());
    }
    let message = format!(
        "redb accesses {} bytes at offset {offset}, but the store needs whole pages; build the program with \
         redb 5.0",
        bytes.len()
    );
    Err(io::Error::new(io::ErrorKind::Unsupported, message))
}

/// The file as redb sees it, and its lock, unless no other program can open it.
#[derive(Debug)]
pub(super) struct Backend(pub(super) Arc<StoreFile>, pub(super) Option<FileLock>);

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        let Content { disk, backlog } = &*self.0.shared();
        Ok(self.0.health.io(|| backlog.size().map_or_else(|| disk.size(), Ok))?)
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.health.io(|| self.0.read(offset, bytes))?)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write(offset, bytes)?)
    }

    fn set_len(&self, bytes: u64) -> Result<(), BackendError> {
        Ok(self.0.change(|disk| disk.set_size(bytes), |backlog| backlog.set_size(bytes))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        if self.0.queues_syncs.load(Ordering::Relaxed) {
            return Ok(self.0.health.io(|| Ok(())).map(|()| self.0.exclusive().backlog.sync())?);
        }
        Ok(self.0.change(|disk| disk.sync(&self.0.facts), Backlog::sync)?)
    }

    fn close(&self) -> Result<(), BackendError> {
        // After an error, the next start replays the log.
        let _ = self.0.drain();
        self.1.as_ref().map_or(Ok(()), FileLock::release)
    }
}

#[cfg(test)]
mod tests {
    use raft_actor::internal::DatabaseFailure;

    use super::*;
    use crate::disk::{Disk, RealDisk};

    fn backend() -> Backend {
        let directory = tempfile::tempdir().unwrap();
        let files = ["database", "checksums"].map(|it| RealDisk.create(&directory.path().join(it)).unwrap());
        Backend(StoreFile::open(files, false, Health::new(directory.path())).unwrap(), None)
    }

    #[test]
    fn a_write_to_a_part_of_the_header_keeps_the_rest() {
        let (backend, mut read) = (backend(), [0; 4]);
        for (offset, bytes) in [(0, "abcde"), (0, "AB"), (3, "D")] {
            backend.write(offset, bytes.as_bytes()).unwrap();
        }
        backend.read(1, &mut read).unwrap();
        assert_eq!(&read, b"BcDe");
    }

    #[test]
    fn an_access_to_a_part_of_another_page_fails_but_is_no_damage() {
        for (offset, bytes) in [(4096, 100), (4097, 4096), (0, 8192)] {
            let (reader, writer, mut bytes) = (backend(), backend(), vec![0; bytes]);
            assert!(reader.read(offset, &mut bytes).is_err() && writer.write(offset, &bytes).is_err());
            for failure in [reader, writer].map(|it| it.0.health.failure()) {
                assert!(matches!(failure, Some(DatabaseFailure::Broken(text)) if text.ends_with("redb 5.0")));
            }
        }
    }
}

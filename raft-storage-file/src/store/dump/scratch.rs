//! A disk whose files have no names, so they disappear with the process.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::{Mutex, MutexGuard};

use crate::disk::{Disk, DiskFile, Lock, RealDisk};

type Files = BTreeMap<PathBuf, Arc<dyn DiskFile>>;

#[derive(Debug)]
pub(super) struct ScratchDisk {
    /// The real directory that provides the space.
    folder: PathBuf,
    files: Mutex<Files>,
}

impl ScratchDisk {
    pub(super) fn new(folder: &Path) -> ScratchDisk {
        ScratchDisk { folder: folder.to_owned(), files: Mutex::default() }
    }

    fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock()
    }

    fn take(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.files().remove(path).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Disk for ScratchDisk {
    fn create_folder(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<String>> {
        let files = self.files();
        let names = files.keys().filter_map(|path| path.strip_prefix(folder).ok()?.to_str());
        Ok(names.map(str::to_owned).collect())
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.files().get(path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = Arc::new(Unsynced(RealDisk.open(tempfile::NamedTempFile::new_in(&self.folder)?.path())?));
        self.files().insert(path.to_owned(), file.clone());
        Ok(file)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.take(from).map(|file| drop(self.files().insert(to.to_owned(), file)))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.take(path).map(drop)
    }

    fn sync_folder(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, _: &Path) -> io::Result<Lock> {
        Ok(Lock::Held(Box::new(())))
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<u128>> {
        self.open(path).map(|_| None)
    }

    fn free_bytes(&self, _: &Path) -> Option<u64> {
        RealDisk.free_bytes(&self.folder)
    }
}

/// No crash leaves the file behind, so an fsync would only cost time.
#[derive(Debug)]
struct Unsynced(Arc<dyn DiskFile>);

impl DiskFile for Unsynced {
    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_size(&self, bytes: u64) -> io::Result<()> {
        self.0.set_size(bytes)
    }
}

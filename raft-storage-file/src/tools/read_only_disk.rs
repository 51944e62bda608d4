//! A disk that discards all changes, but remembers what they would have been.
//!
//! So the code that opens a directory can also check a directory, without changing it.

use std::{io, path::Path, sync::Arc};

use parking_lot::Mutex;

use crate::disk::{Disk, DiskFile, Lock};

/// Returns a disk that discards all changes, unless `really` is true.
pub(crate) fn disk_for(disk: &Arc<dyn Disk>, really: bool) -> Arc<dyn Disk> {
    if really { disk.clone() } else { Arc::new(ReadOnlyDisk::new(disk)) }
}

/// A disk whose files never change. Clones share the list of discarded changes.
#[derive(Clone, Debug)]
pub(crate) struct ReadOnlyDisk {
    disk: Arc<dyn Disk>,
    /// In order and without duplicates.
    changes: Arc<Mutex<Vec<String>>>,
    ignores_locks: bool,
}

impl ReadOnlyDisk {
    pub(crate) fn new(disk: &Arc<dyn Disk>) -> ReadOnlyDisk {
        ReadOnlyDisk { disk: disk.clone(), changes: Arc::default(), ignores_locks: false }
    }

    /// The files of a running node can look damaged for a moment.
    pub(crate) fn beside_node(disk: &Arc<dyn Disk>) -> ReadOnlyDisk {
        ReadOnlyDisk { ignores_locks: true, ..ReadOnlyDisk::new(disk) }
    }

    /// Describes the discarded changes, for example "remove spare-1".
    pub(crate) fn changes(&self) -> Vec<String> {
        self.changes.lock().clone()
    }

    fn discard(&self, change: String) {
        let mut changes = self.changes.lock();
        if !changes.contains(&change) {
            changes.push(change);
        }
    }
}

impl Disk for ReadOnlyDisk {
    fn create_folder(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<String>> {
        self.disk.list(folder)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = Some(self.disk.open_read_only(path)?);
        Ok(Arc::new(ReadOnlyFile { file, name: name_of(path), disk: self.clone() }))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(ReadOnlyFile { file: None, name: name_of(path), disk: self.clone() }))
    }

    fn rename(&self, _: &Path, to: &Path) -> io::Result<()> {
        self.discard(format!("replace {}", name_of(to)));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.discard(format!("remove {}", name_of(path)));
        Ok(())
    }

    fn sync_folder(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Lock> {
        if self.ignores_locks {
            return Ok(Lock::Held(Box::new(())));
        }
        // In a copy of a directory, the lock file can be missing. Then nothing holds the lock.
        match self.disk.lock_read_only(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Lock::Held(Box::new(()))),
            locked => locked,
        }
    }
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or(path.as_os_str()).to_string_lossy().into_owned()
}

/// An open file, or a file that the disk only pretends to have created.
#[derive(Debug)]
struct ReadOnlyFile {
    file: Option<Arc<dyn DiskFile>>,
    name: String,
    disk: ReadOnlyDisk,
}

impl DiskFile for ReadOnlyFile {
    fn size(&self) -> io::Result<u64> {
        self.file.as_ref().map_or(Ok(0), |file| file.size())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        match &self.file {
            Some(file) => file.read_at(offset, buffer),
            None => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        if self.file.is_some() {
            self.disk.discard(format!("write to {}", self.name));
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_size(&self, _: u64) -> io::Result<()> {
        Ok(())
    }
}

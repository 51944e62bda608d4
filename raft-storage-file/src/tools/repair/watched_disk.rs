//! A read-only disk that notes what it can't read. The checks of a directory report that as damage or skip
//! it, but the data may be intact.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use crate::{
    disk::{Disk, DiskFile, Lock},
    layout::GroupLayout,
};

/// The first failure of each kind.
#[derive(Debug, Default)]
pub(super) struct Failures {
    pub(super) list: OnceLock<String>,
    pub(super) open: OnceLock<String>,
    pub(super) read: OnceLock<String>,
}

fn note<T>(failure: &OnceLock<String>, path: &Path, result: io::Result<T>) -> io::Result<T> {
    use ErrorKind::{NotADirectory, NotFound, UnexpectedEof};
    result.inspect_err(|error| {
        if ![NotFound, NotADirectory, UnexpectedEof].contains(&error.kind()) {
            failure.get_or_init(|| format!("{} is unreadable: {error}", path.display()));
        }
    })
}

fn read_only<T>() -> io::Result<T> {
    Err(ErrorKind::ReadOnlyFilesystem.into())
}

#[derive(Debug)]
pub(super) struct WatchedDisk {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) failures: Arc<Failures>,
}

impl Disk for WatchedDisk {
    fn list(&self, folder: &Path) -> io::Result<Vec<String>> {
        let name = folder.file_name().unwrap_or_default().to_string_lossy();
        // The other directories belong to the application or to the operator.
        match ["raft", "wal", "snapshots"].contains(&&*name) || GroupLayout::parse(&name).is_some() {
            true => note(&self.failures.list, folder, self.disk.list(folder)),
            false if name == "log" => note(&self.failures.open, folder, self.disk.list(folder)),
            false => self.disk.list(folder),
        }
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = note(&self.failures.open, path, self.disk.open_read_only(path))?;
        Ok(Arc::new(WatchedFile { file, path: path.to_owned(), failures: self.failures.clone() }))
    }

    fn lock(&self, path: &Path) -> io::Result<Lock> {
        self.disk.lock_read_only(path)
    }

    fn create_folder(&self, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn create(&self, _: &Path) -> io::Result<Arc<dyn DiskFile>> {
        read_only()
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn sync_folder(&self, _: &Path) -> io::Result<()> {
        read_only()
    }
}

#[derive(Debug)]
struct WatchedFile {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    failures: Arc<Failures>,
}

impl DiskFile for WatchedFile {
    fn size(&self) -> io::Result<u64> {
        note(&self.failures.read, &self.path, self.file.size())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        note(&self.failures.read, &self.path, self.file.read_at(offset, buffer))
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        read_only()
    }

    fn sync_data(&self) -> io::Result<()> {
        read_only()
    }

    fn set_size(&self, _: u64) -> io::Result<()> {
        read_only()
    }
}

//! File access, as a trait. Tests replace it with a disk in memory.
//!
//! [`RealDisk`] uses ordinary system calls (`pwrite`, `fdatasync`, `fsync` of directories, `rename`), so
//! tests can also inject faults from outside the process.

use std::{
    any::Any,
    fmt,
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt},
    path::Path,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use raft_actor::runtime::BoxFuture;

/// Directories and the files in them.
///
/// # Contract
///
/// * A new, renamed or removed file survives a crash only after `sync_folder` of its directory has returned.
/// * Written data survives a crash only after `sync_data` of its file has returned. Until then, each sector
///   may survive or not, regardless of the order of the writes.
/// * All handles to a file see the same content. `sync_data` on one handle flushes what was written through
///   any of them.
pub trait Disk: fmt::Debug + Send + Sync + 'static {
    /// Creates a directory and its parents durably. Does nothing if the directory exists.
    fn create_folder(&self, folder: &Path) -> io::Result<()>;
    /// Lists the names in a directory, in ascending order.
    fn list(&self, folder: &Path) -> io::Result<Vec<String>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens an existing file for reading, also on a read-only volume. The default calls [`Disk::open`].
    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path)
    }
    /// Creates an empty file. Truncates it if it exists.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens an existing file for direct I/O (`O_DIRECT`), which bypasses the page cache. Returns `None` if
    /// the disk does not support this, which is the default.
    ///
    /// The log fills new segments with zeros in this way. Each write consists of whole blocks, and its memory
    /// starts at a multiple of the block size. If the blocks of the disk are larger, `write_at` must return
    /// [`io::ErrorKind::InvalidInput`]. The log then writes through the page cache.
    fn open_direct(&self, path: &Path) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let _ = path;
        Ok(None)
    }
    /// Renames a file within its directory, atomically. Replaces an existing file with the new name.
    ///
    /// The tools and [`SharedGroupStorage`](crate::SharedGroupStorage) also rename directories.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Deletes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes new, renamed and removed files in a directory durable.
    fn sync_folder(&self, folder: &Path) -> io::Result<()>;
    /// Locks a file against all other users, in this process and in others. Creates it if it is missing.
    fn lock(&self, path: &Path) -> io::Result<Lock>;
    /// Locks an existing file against [`Disk::lock`] without writing, so it also works on a read-only or full
    /// volume. Fails with [`io::ErrorKind::NotFound`] if the file is missing. The default calls `lock`.
    fn lock_read_only(&self, path: &Path) -> io::Result<Lock> {
        self.open_read_only(path).and_then(|_| self.lock(path))
    }
    /// Returns a future that waits until all earlier calls have taken effect. Simulated disks need this,
    /// because their calls return immediately. Returns `None` if there is nothing to wait for, which is the
    /// default.
    fn settled(&self) -> Option<BoxFuture<'static, ()>> {
        None
    }
    /// Returns a number that identifies the file or directory at `path` while it is open, such as its device
    /// and inode. Fails with [`io::ErrorKind::NotFound`] if there is none. With the default, `None`, the log
    /// does not notice deleted files.
    fn file_id(&self, path: &Path) -> io::Result<Option<u128>> {
        let _ = path;
        Ok(None)
    }
    /// Returns the space that is left for files in a directory, or `None` if it is unknown, which is the
    /// default.
    fn free_bytes(&self, folder: &Path) -> Option<u64> {
        let _ = folder;
        None
    }
    /// Returns the Unix time of a file's last change. With the default, `None`, unattended repairs have no
    /// daily limit.
    fn modified(&self, path: &Path) -> Option<Duration> {
        let _ = path;
        None
    }
    /// Sets the time that [`Disk::modified`] returns, durably. Default: does nothing.
    fn set_modified(&self, path: &Path, unix_time: Duration) -> io::Result<()> {
        let _ = (path, unix_time);
        Ok(())
    }
    /// Returns the number that [`Disk::set_mark`] has attached to a directory, or 0. With the default,
    /// `None`, self-repair can't tell an unmounted volume from deleted files, and relies on the leader alone.
    fn mark(&self, folder: &Path) -> Option<u64> {
        let _ = folder;
        None
    }
    /// Attaches a number to a directory itself, so that it outlives the files in it. A disk may lose it.
    fn set_mark(&self, folder: &Path, mark: u64) {
        let _ = (folder, mark);
    }
}

/// An open file.
pub trait DiskFile: fmt::Debug + Send + Sync + 'static {
    /// The size in bytes.
    fn size(&self) -> io::Result<u64>;
    /// Fills `buffer` with the bytes that start at `offset`. Returns an error if the file ends before
    /// `buffer` is full.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    /// Writes all of `bytes`, starting at `offset`.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes the content and the size of the file durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Sets the size of the file. Added bytes read as zeros, but the disk need not reserve space for them.
    fn set_size(&self, bytes: u64) -> io::Result<()>;
    /// Extends the file to this size, and reserves the space if the disk can. Default: calls `set_size`.
    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.set_size(bytes)
    }
}

/// The result of locking a file.
#[derive(Debug)]
pub enum Lock {
    /// The lock is held until this value is dropped.
    Held(Box<dyn Any + Send>),
    /// Another process, or another part of this process, holds the lock.
    InUse {
        /// The process id of the holder, as written in the file, or "raft-storage" if the holder only reads.
        by: String,
    },
}

/// The file system of this machine. New files and directories are private to their owner.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

#[cfg(any(target_os = "linux", target_os = "macos"))]
const MARK: &str = "user.raft-actor.mark";

impl Disk for RealDisk {
    fn create_folder(&self, folder: &Path) -> io::Result<()> {
        if folder.is_dir() {
            return Ok(());
        }
        let parent = folder.parent().filter(|parent| !parent.as_os_str().is_empty());
        if let Some(parent) = parent {
            self.create_folder(parent)?;
        }
        match DirBuilder::new().mode(0o700).create(folder) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        // A failed flush must not pass for a full disk.
        self.sync_folder(parent.unwrap_or(Path::new("."))).map_err(io::Error::other)
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(folder)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RealFile(OpenOptions::new().read(true).write(true).open(path)?)))
    }

    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RealFile(File::open(path)?)))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = private_file().truncate(true).open(path)?;
        Ok(Arc::new(RealFile(file)))
    }

    #[cfg(target_os = "linux")]
    fn open_direct(&self, path: &Path) -> io::Result<Option<Arc<dyn DiskFile>>> {
        match OpenOptions::new()
            .write(true)
            .custom_flags(rustix::fs::OFlags::DIRECT.bits().cast_signed())
            .open(path)
        {
            Ok(file) => Ok(Some(Arc::new(RealFile(file)))),
            // The file system does not support direct I/O.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        File::open(folder)?.sync_all()
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<u128>> {
        let metadata = fs::metadata(path)?;
        Ok(Some(u128::from(metadata.dev()) << 64 | u128::from(metadata.ino())))
    }

    fn free_bytes(&self, folder: &Path) -> Option<u64> {
        // Some file systems report no size at all.
        let space = rustix::fs::statvfs(folder).ok().filter(|space| space.f_blocks > 0)?;
        Some(space.f_bavail.saturating_mul(space.f_frsize))
    }

    #[cfg(any(target_os = "linux", target_os = "macos"))]
    fn mark(&self, folder: &Path) -> Option<u64> {
        let mut bytes = [0; 8];
        let read = rustix::fs::getxattr(folder, MARK, &mut bytes[..]);
        (read != Err(rustix::io::Errno::NOTSUP)).then_some(u64::from_le_bytes(bytes))
    }

    #[cfg(any(target_os = "linux", target_os = "macos"))]
    fn set_mark(&self, folder: &Path, mark: u64) {
        // Some file systems have no extended attributes.
        let _ = rustix::fs::setxattr(folder, MARK, &mark.to_le_bytes(), rustix::fs::XattrFlags::empty());
    }

    fn lock(&self, path: &Path) -> io::Result<Lock> {
        let mut file = private_file().truncate(false).open(path)?;
        match file.try_lock() {
            Ok(()) => {
                // Only the holder writes to the file, so this is always the process id of the holder.
                // It only serves error messages, and a node must be able to start on a full disk.
                let _ = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
                Ok(Lock::Held(Box::new(Held(file))))
            }
            // Readers leave the process id of an earlier holder in the file.
            Err(TryLockError::WouldBlock) if file.try_lock_shared().is_ok() => {
                drop(Held(file));
                Ok(Lock::InUse { by: "raft-storage".to_owned() })
            }
            Err(TryLockError::WouldBlock) => holder_of(file),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn lock_read_only(&self, path: &Path) -> io::Result<Lock> {
        let file = File::open(path)?;
        match file.try_lock_shared() {
            Ok(()) => Ok(Lock::Held(Box::new(Held(file)))),
            Err(TryLockError::WouldBlock) => holder_of(file),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn modified(&self, path: &Path) -> Option<Duration> {
        fs::metadata(path).and_then(|file| file.modified()).ok()?.duration_since(UNIX_EPOCH).ok()
    }

    fn set_modified(&self, path: &Path, unix_time: Duration) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(path)?;
        file.set_modified(UNIX_EPOCH + unix_time)?;
        file.sync_all()
    }
}

fn holder_of(mut file: File) -> io::Result<Lock> {
    let mut by = String::new();
    file.read_to_string(&mut by)?;
    Ok(Lock::InUse { by: by.trim().to_owned() })
}

/// Creates a missing file with mode 0600. An existing file keeps its mode.
fn private_file() -> OpenOptions {
    let mut options: OpenOptions = OpenOptions::new();
    options.read(true).write(true).create(true).mode(0o600);
    options
}

/// Unlocks the file explicitly when dropped. Closing it would not be enough: a child process that is just
/// being started may have inherited the open file.
struct Held(File);

impl Drop for Held {
    fn drop(&mut self) {
        // If this fails, closing the file unlocks it.
        let _ = self.0.unlock();
    }
}

#[derive(Debug)]
struct RealFile(File);

impl DiskFile for RealFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn set_size(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, bytes: u64) -> io::Result<()> {
        use rustix::{fs::FallocateFlags, io::Errno};
        match rustix::fs::fallocate(&self.0, FallocateFlags::empty(), 0, bytes) {
            // tmpfs undoes an interrupted call, so a retry might never end.
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INTR) => self.set_size(bytes),
            allocated => Ok(allocated?),
        }
    }
}

//! Backups in a directory.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind, Read, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use raft_actor::internal::sync_shared_directory;

use super::folder::{Folder, Pages, Pieces};
use crate::common::disk_reserve::disk_reserve;

/// How much to write between two fsyncs. If a log uses the same disk, a large fsync would delay its writes.
const SYNC_BYTES: usize = 8 << 20;

/// How many names a page of a listing has.
const PAGE_NAMES: usize = 1000;

pub(crate) struct Directory {
    path: PathBuf,
    /// The unfinished file. Its name is fixed, so the next attempt removes what a crash has left.
    part: PathBuf,
    /// The bytes that must stay free for other files.
    room: u64,
    /// Whether the directory gets the permissions of its parent, which nodes of several users may share.
    is_nested: bool,
}

impl Directory {
    pub(crate) fn new(path: &Path, writer: &str) -> Directory {
        let part: PathBuf = path.join(format!(".{writer}.part"));
        Directory { path: path.to_owned(), part, room: 0, is_nested: false }
    }

    pub(crate) fn nested(self) -> Directory {
        Directory { is_nested: true, ..self }
    }

    pub(crate) fn leaving(self, room: u64) -> Directory {
        Directory { room, ..self }
    }

    fn create(&self) -> io::Result<()> {
        let is_new: bool = !self.path.exists();
        create(&self.path)?;
        if let Some(parent) = self.path.parent().filter(|_| is_new && self.is_nested) {
            // Some shares have fixed permissions.
            let _ = fs::metadata(parent).and_then(|it| fs::set_permissions(&self.path, it.permissions()));
        }
        Ok(())
    }

    fn write_part(&self, pieces: Pieces<'_>) -> io::Result<()> {
        let mut file: File = File::options().write(true).create_new(true).mode(0o600).open(&self.part)?;
        let (mut unsynced, mut written): (usize, usize) = (0, 0);
        for piece in pieces {
            let piece = piece?;
            written += piece.len();
            check_space(&file, (piece.len() + written) as u64 + self.room)?;
            file.write_all(&piece)?;
            unsynced += piece.len();
            if unsynced >= SYNC_BYTES {
                unsynced = 0;
                file.sync_data()?;
            }
        }
        file.sync_all()
    }

    /// Some network file systems have neither hard links nor `RENAME_NOREPLACE`. A plain rename is enough,
    /// because no other process chooses this name.
    fn publish(&self, file: &Path) -> io::Result<()> {
        if file.symlink_metadata().is_ok() {
            return Err(io::Error::new(ErrorKind::AlreadyExists, format!("{} exists", file.display())));
        }
        fs::rename(&self.part, file)?;
        sync_shared_directory(&self.path)
    }
}

impl Folder for Directory {
    fn list(&self, prefix: &str, _: &str, pages: Pages<'_>) -> io::Result<()> {
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        let mut page: Vec<String> = Vec::new();
        for entry in entries {
            let entry = entry?;
            let name: Option<String> =
                entry.file_name().into_string().ok().filter(|it| it.starts_with(prefix));
            page.extend(name.filter(|_| entry.file_type().is_ok_and(|kind| kind.is_file())));
            if page.len() == PAGE_NAMES {
                pages(std::mem::take(&mut page))?;
            }
        }
        pages(page)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        let file = File::open(self.path.join(name))?;
        // A verification must read what the disk has stored. Not every file system takes this advice.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        Ok(Box::new(file))
    }

    fn size(&self, name: &str) -> io::Result<u64> {
        Ok(fs::metadata(self.path.join(name))?.len())
    }

    fn check_writable(&self, _: &str) -> io::Result<()> {
        self.create()?;
        remove(&self.part)?;
        // A backup that must leave room needs as much again itself, and should fail before its copy.
        let probe =
            Directory { path: self.path.clone(), part: self.part.clone(), room: 2 * self.room, ..*self };
        probe.write_part(&mut [Ok("probe".into())].into_iter()).and(remove(&self.part))
    }

    fn save(&self, name: &str, pieces: Pieces<'_>) -> io::Result<()> {
        self.create()?;
        remove(&self.part)?;
        let saved = self.write_part(pieces).and_then(|()| self.publish(&self.path.join(name)));
        saved.inspect_err(|_| _ = remove(&self.part))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        remove(&self.path.join(name))
    }
}

/// Returns whether two directories are on one file system. A missing one is on that of its closest ancestor.
pub(super) fn share_disk(one: &Path, other: &Path) -> bool {
    let device = |path: &Path| {
        std::path::absolute(path).ok()?.ancestors().find_map(|it| Some(fs::metadata(it).ok()?.dev()))
    };
    device(one).is_some_and(|own| Some(own) == device(other))
}

/// A node may share the file system. So a backup leaves room for its log, and for a snapshot of the same
/// size.
fn check_space(file: &File, bytes: u64) -> io::Result<()> {
    let Ok(disk) = rustix::fs::fstatvfs(file) else { return Ok(()) };
    let [free, size] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
    let reserve: u64 = disk_reserve(size);
    if free.saturating_sub(bytes) >= reserve {
        return Ok(());
    }
    let problem = format!(
        "the disk is too full, because {} MiB of it must stay free, and room for a snapshot or backup",
        reserve >> 20
    );
    Err(io::Error::new(ErrorKind::StorageFull, problem))
}

/// Creates the missing part of the path durably, and only for its owner.
fn create(path: &Path) -> io::Result<()> {
    let missing: usize = path.ancestors().take_while(|it| *it != Path::new("") && !it.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    path.ancestors().skip(1).take(missing).try_for_each(sync_shared_directory)
}

fn remove(file: &Path) -> io::Result<()> {
    fs::remove_file(file)
        .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_name_appears_only_for_a_complete_file_and_is_never_overwritten() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("a/b");
        let directory = Directory::new(&path, "writer");
        let broken = [Ok("half".into()), Err(io::Error::other("broken"))];
        assert_eq!(directory.save("file", &mut broken.into_iter()).unwrap_err().to_string(), "broken");
        let names = || Vec::from_iter(fs::read_dir(&path).unwrap().map(|it| it.unwrap().file_name()));
        assert_eq!(names(), [""; 0]);

        fs::write(&directory.part, "from a crash").unwrap();
        directory.save("file", &mut [Ok("one".into())].into_iter()).unwrap();
        let again = directory.save("file", &mut [Ok("two".into())].into_iter());
        assert_eq!(again.unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(names(), ["file"]);
        assert_eq!(fs::read(path.join("file")).unwrap(), b"one");
        assert_eq!(fs::metadata(path.join("file")).unwrap().permissions().mode() & 0o777, 0o600);
    }
}

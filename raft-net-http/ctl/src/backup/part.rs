//! An unfinished backup, which disappears even if the process is killed.

use std::{
    fs::File,
    io,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rustix::fs::{AtFlags, CWD, linkat};
use tempfile::{Builder, TempPath};

/// Only its owner can read the file.
pub(super) struct Part {
    pub(super) file: File,
    name: Name,
}

enum Name {
    /// The file has no name. This path in /proc leads to it.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux has `O_TMPFILE`"))]
    Missing(PathBuf),
    /// For file systems without `O_TMPFILE`, such as NFS and those of macOS.
    Temporary { path: TempPath, _remover: Option<Remover> },
}

impl Part {
    pub(super) fn create(folder: &Path) -> io::Result<Part> {
        Part::without_name(folder).map_or_else(|| Part::with_name(folder), Ok)
    }

    #[cfg(target_os = "linux")]
    fn without_name(folder: &Path) -> Option<Part> {
        use std::os::fd::AsRawFd;

        use rustix::fs::{Mode, OFlags, open};

        let flags: OFlags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file: File = open(folder, flags, Mode::RUSR | Mode::WUSR).ok()?.into();
        let link: PathBuf = format!("/proc/self/fd/{}", file.as_raw_fd()).into();
        link.exists().then_some(Part { file, name: Name::Missing(link) })
    }

    #[cfg(not(target_os = "linux"))]
    fn without_name(_: &Path) -> Option<Part> {
        None
    }

    fn with_name(folder: &Path) -> io::Result<Part> {
        let (file, path): (File, TempPath) = temporary().tempfile_in(folder)?.into_parts();
        Ok(Part { file, name: Name::Temporary { _remover: Remover::start(&path), path } })
    }

    /// Gives the file its name in `folder`, and replaces an earlier file atomically.
    pub(super) fn persist(self, folder: &Path, target: &Path) -> io::Result<()> {
        let link: PathBuf = match self.name {
            Name::Temporary { path, _remover } => return Ok(path.persist(target)?),
            Name::Missing(link) => link,
        };
        let name = |path: &Path| Ok(linkat(CWD, &link, CWD, path, AtFlags::SYMLINK_FOLLOW)?);
        match name(target) {
            // Only a rename can replace a file.
            Err(error) if io::Error::kind(&error) == io::ErrorKind::AlreadyExists => {
                Ok(temporary().make_in(folder, name)?.into_temp_path().persist(target)?)
            }
            named => named,
        }
    }
}

fn temporary() -> Builder<'static, 'static> {
    let mut builder: Builder = Builder::new();
    builder.prefix("raftctl-").suffix(".part");
    builder
}

/// A process that deletes a file when its standard input closes. Unlike a signal handler, it also covers
/// SIGKILL, and it leaves the signals of a program that includes these commands alone.
struct Remover(Child);

impl Remover {
    /// Returns `None` if the system has no shell.
    fn start(path: &Path) -> Option<Remover> {
        let mut shell: Command = Command::new("/bin/sh");
        shell.args(["-c", r#"trap '' HUP INT TERM; read -r _; rm -f -- "$0""#]).arg(path).process_group(0);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok().map(Remover)
    }
}

impl Drop for Remover {
    fn drop(&mut self) {
        // `wait` closes the standard input first.
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, io::Write};

    use super::*;

    #[test]
    fn a_part_with_a_name_is_renamed_or_disappears_without_its_destructor() {
        let folder = tempfile::tempdir().unwrap();
        let (count, target) = (|| fs::read_dir(&folder).unwrap().count(), folder.path().join("backup"));
        let Name::Temporary { path, _remover } = Part::with_name(folder.path()).unwrap().name else {
            panic!("the part has a name")
        };
        // The end of the process only closes the pipe.
        std::mem::forget(path);
        assert_eq!(count(), 1);
        drop(_remover);
        assert_eq!(count(), 0);

        let mut part = Part::with_name(folder.path()).unwrap();
        part.file.write_all(b"state").unwrap();
        part.persist(folder.path(), &target).unwrap();
        assert_eq!((count(), fs::read(target).unwrap()), (1, b"state".to_vec()));
    }
}

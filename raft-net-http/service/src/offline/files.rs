//! Inputs that show their progress, and outputs that appear only when they are complete.

use std::{
    fs::{self, File, Permissions},
    io::{self, BufWriter, IsTerminal, Read, Seek, Write},
    os::{fd::AsRawFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use raft_actor::internal::sync_shared_directory;
use rustix::fs::{AtFlags, CWD, linkat};
use tempfile::NamedTempFile;

use super::Result;

const PROGRESS_EVERY: Duration = Duration::from_millis(200);

/// A line on the terminal, which disappears at the end.
pub(crate) struct Progress {
    verb: &'static str,
    /// `None` without a terminal.
    next: Option<Instant>,
    is_shown: bool,
}

impl Progress {
    pub(crate) fn new(verb: &'static str, is_wanted: bool) -> Progress {
        Progress { verb, next: (is_wanted && io::stderr().is_terminal()).then(Instant::now), is_shown: false }
    }

    pub(crate) fn show(&mut self, done: u64, total: u64) {
        self.show_step(self.verb, done, total.max(1));
    }

    /// A total of 0 is unknown.
    pub(crate) fn show_step(&mut self, verb: &str, done: u64, total: u64) {
        if self.next.is_some_and(|next| next <= Instant::now()) {
            (self.next, self.is_shown) = (Some(Instant::now() + PROGRESS_EVERY), true);
            let _ = match (u128::from(done.min(total)) * 100).checked_div(total.into()) {
                Some(percent) => write!(io::stderr(), "\r{verb}: {percent}%\x1b[K"),
                None => write!(io::stderr(), "\r{verb}: {done}\x1b[K"),
            };
        }
    }

    pub(crate) fn end(&mut self) {
        self.next = None;
        if std::mem::take(&mut self.is_shown) {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.end();
    }
}

/// A file that can be read several times.
pub(crate) struct Input(File);

impl Input {
    /// Copies a pipe to a temporary file. `-` is standard input.
    pub(crate) fn open(path: &Path) -> Result<Input> {
        let open = || -> io::Result<File> {
            let mut pipe: Box<dyn Read> = match path == "-" {
                true => Box::new(io::stdin()),
                false if fs::metadata(path)?.is_file() => return File::open(path),
                false => Box::new(File::open(path)?),
            };
            let mut copy = tempfile::tempfile()?;
            io::copy(&mut pipe, &mut copy).map(|_| copy)
        };
        Ok(Input(open().map_err(|error| format!("cannot read {}: {error}", path.display()))?))
    }

    pub(crate) fn reader(&self, progress: Progress) -> io::Result<Reading> {
        let mut file = self.0.try_clone()?;
        file.rewind()?;
        Ok(Reading { total: file.metadata()?.len(), file, done: 0, progress })
    }
}

pub(crate) struct Reading {
    file: File,
    done: u64,
    total: u64,
    progress: Progress,
}

impl Read for Reading {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.progress.show(self.done, self.total);
        self.file.read(buffer).inspect(|count| self.done += *count as u64)
    }
}

/// A new file. It has no name until it is published, so even a killed process leaves nothing behind.
pub(crate) struct Output {
    file: File,
    path: PathBuf,
}

impl Output {
    pub(crate) fn create(path: &Path) -> Result<Output> {
        if path.symlink_metadata().is_ok() || path.file_name().is_none() || path == "-" {
            return Err(format!("{} is not a new file; choose another name", path.display()).into());
        }
        let file = tempfile::tempfile_in(folder_of(path)).map_err(cannot_write(path))?;
        // The file contains all data of the application.
        let _ = file.set_permissions(Permissions::from_mode(0o600));
        Ok(Output { file, path: path.to_owned() })
    }

    pub(crate) fn write(&mut self, write: impl FnOnce(&mut dyn Write) -> Result<()>) -> Result<()> {
        let mut writer = BufWriter::with_capacity(1 << 16, Named(&self.file, &self.path));
        write(&mut writer)?;
        Ok(writer.flush()?)
    }

    pub(crate) fn as_input(&self) -> io::Result<Input> {
        self.file.try_clone().map(Input)
    }

    pub(crate) fn publish(mut self) -> Result<()> {
        let (path, folder) = (&self.path, folder_of(&self.path));
        let mut publish = || -> io::Result<()> {
            self.file.sync_all()?;
            let unnamed = format!("/proc/self/fd/{}", self.file.as_raw_fd());
            // Only Linux can give such a file a name, and not on every file system.
            if linkat(CWD, unnamed, CWD, path, AtFlags::SYMLINK_FOLLOW).is_err() {
                let mut copy = NamedTempFile::new_in(folder)?;
                self.file.rewind()?;
                io::copy(&mut self.file, &mut copy)?;
                copy.as_file().sync_all()?;
                copy.persist_noclobber(path)?;
            }
            sync_shared_directory(folder)
        };
        Ok(publish().map_err(cannot_write(path))?)
    }
}

/// Adds the name of the file to errors.
struct Named<'a>(&'a File, &'a Path);

impl Write for Named<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).map_err(cannot_write(self.1))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|it| !it.is_empty()).unwrap_or(Path::new("."))
}

fn cannot_write(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("cannot write {}: {error}", path.display()))
}

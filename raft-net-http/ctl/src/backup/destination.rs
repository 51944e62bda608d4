//! Where `backup save` writes: a file, the target of a link, a pipe, or standard output.

use std::{
    fs::{self, File, Metadata},
    io::{self, IsTerminal, Seek, SeekFrom},
    os::{
        fd::AsFd,
        unix::fs::{FileTypeExt, MetadataExt},
    },
    path::{Path, PathBuf},
};

use super::part::Part;

/// Linux follows this many links in a path.
const LINKS_MAX: usize = 40;

pub(super) enum Destination {
    /// A regular file, which appears under `path` when it is complete.
    Named {
        part: Part,
        path: PathBuf,
    },
    Stream(Stream),
}

/// A destination that can't be replaced by name, so it receives the backup as it arrives.
pub(super) struct Stream {
    file: File,
    is_stdout: bool,
    /// The length to which a regular file returns if the backup fails.
    truncate_to: Option<u64>,
}

impl Destination {
    /// Changes no existing file. For a named pipe, waits until it has a reader.
    pub(super) fn open(path: &Path) -> io::Result<Destination> {
        let stdout = || io::stdout().as_fd().try_clone_to_owned().map(File::from);
        if path.as_os_str() == "-" {
            return Stream::of(stdout()?, true);
        }
        let existing: Metadata = match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Destination::named(follow(path)),
            found => found?,
        };
        let is_existing = |other: Metadata| is_same(&other, &existing);
        let (kind, target) = (existing.file_type(), follow(path));
        if stdout().and_then(|stdout| stdout.metadata()).is_ok_and(is_existing) {
            Stream::of(stdout()?, true)
        } else if kind.is_file() && target.symlink_metadata().is_ok_and(is_existing) {
            Destination::named(target)
        } else if kind.is_file() || kind.is_fifo() || kind.is_char_device() {
            // A link such as /dev/fd/3 can lead to a regular file without a name.
            Stream::of(File::options().write(true).append(kind.is_file()).open(path)?, false)
        } else {
            Err(io::Error::other("it is not a regular file"))
        }
    }

    fn named(path: PathBuf) -> io::Result<Destination> {
        Ok(Destination::Named { part: Part::create(folder_of(&path))?, path })
    }

    pub(super) fn file(&self) -> &File {
        match self {
            Destination::Named { part, .. } => &part.file,
            Destination::Stream(stream) => &stream.file,
        }
    }

    pub(super) fn is_stdout(&self) -> bool {
        matches!(self, Destination::Stream(stream) if stream.is_stdout)
    }

    /// Flushes a regular file to the disk.
    pub(super) fn sync(&self) -> io::Result<()> {
        if self.file().metadata()?.is_file() { self.file().sync_data() } else { Ok(()) }
    }
}

impl Stream {
    fn of(file: File, is_stdout: bool) -> io::Result<Destination> {
        if file.is_terminal() {
            return Err(io::Error::other("it is a terminal; redirect the output, or name a file"));
        }
        let (own, stderr): (Metadata, File) =
            (file.metadata()?, io::stderr().as_fd().try_clone_to_owned()?.into());
        if !own.file_type().is_char_device() && stderr.metadata().is_ok_and(|it| is_same(&it, &own)) {
            return Err(io::Error::other(
                "it is also standard error, so messages would damage the backup; redirect them with `2>`",
            ));
        }
        let truncate_to: Option<u64> = Some(own).filter(Metadata::is_file).map(|it| it.len());
        Ok(Destination::Stream(Stream { file, is_stdout, truncate_to }))
    }

    pub(super) fn keep(mut self) {
        self.truncate_to = None;
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        // The command already reports a failure. The offset is shared with the shell, which may write more.
        if let Some(length) = self.truncate_to {
            let _ = self.file.set_len(length).and_then(|()| self.file.seek(SeekFrom::Start(length)));
        }
    }
}

fn is_same(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

/// Returns the end of a chain of links, which need not exist.
fn follow(path: &Path) -> PathBuf {
    let mut path: PathBuf = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(target) = fs::read_link(&path) else { break };
        path = folder_of(&path).join(target);
    }
    path
}

pub(super) fn folder_of(file: &Path) -> &Path {
    file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

//! Reads the backup that an operator has named for a restore: a file, or a URL.

use std::{
    fs,
    io::{self, ErrorKind, Read},
    iter,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::SystemTime,
};

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, checksum};
use raft_actor::{
    backup::{BackupReader, CHUNK_BYTES, Header},
    internal::backups::{ARCHIVE, Files, Name, Overview},
};

use super::{
    directory::Directory,
    folder::{Folder, UNAVAILABLE, runtime},
    location::Location,
    place::Place,
};
use crate::common::temporary::MAY_SUCCEED_LATER;

/// The name of a downloaded backup begins with this. The storage ignores hidden files.
const COPY_PREFIX: &str = ".restore-";

/// Returns where [`download`] stores a URL.
pub(crate) fn copy_of(url: &str, data: &Path) -> PathBuf {
    data.join(format!("{COPY_PREFIX}{:08x}.backup", checksum(CrcAlgorithm::Crc32Iscsi, url.as_bytes())))
}

pub(crate) fn download(url: &str, data: &Path) -> Result<(), String> {
    read_url(url, &|source| {
        tracing::info!(url, "downloading the backup for a restore");
        let directory = Directory::new(data, &format!("{}download", &COPY_PREFIX[1..]));
        let mut pieces = iter::from_fn(|| {
            let mut piece: Vec<u8> = Vec::new();
            let count = (&mut *source).take(CHUNK_BYTES as u64).read_to_end(&mut piece);
            count.map(|count| (count > 0).then(|| Bytes::from(piece))).transpose()
        });
        let name: String = format!("{COPY_PREFIX}download.backup");
        directory.delete(&name).and_then(|()| directory.save(&name, &mut pieces))?;
        fs::rename(data.join(name), copy_of(url, data))?;
        fs::File::open(data)?.sync_all()
    })
}

#[cfg(feature = "settings")]
pub(crate) fn is_copy(name: &str) -> bool {
    let rest = name.strip_prefix(COPY_PREFIX).and_then(|rest| rest.split_once('.'));
    rest.is_some_and(|(id, extension)| {
        ["backup", "part"].contains(&extension) && (id == "download" || u32::from_str_radix(id, 16).is_ok())
    })
}

/// Returns the header of a backup, and its number of shards, or `None` for one group.
pub(crate) fn read_header(backup: &Path) -> Result<(Header, Option<u32>), String> {
    if let Some(url) = as_url(backup) {
        return read_url(url, &|source| {
            BackupReader::new(source).map(|it| (it.header().clone(), it.shards()))
        });
    }
    BackupReader::open(backup).map(|it| (it.header().clone(), it.shards())).map_err(|error| {
        newest_in(&Location::Directory(backup.to_owned()))
            .unwrap_or_else(|| format!("cannot restore the backup {}: {error}", backup.display()))
    })
}

/// Reads and checks a whole backup.
#[cfg(feature = "settings")]
pub(crate) fn verify(backup: &Path) -> Result<u64, String> {
    match as_url(backup) {
        Some(url) => read_url(url, &|source| BackupReader::new(source)?.verify()),
        None => (BackupReader::open(backup).and_then(BackupReader::verify))
            .map_err(|error| format!("cannot restore the backup {}: {error}", backup.display())),
    }
}

pub(crate) fn as_url(restore: &Path) -> Option<&str> {
    restore.to_str().filter(|text| Location::is_url(text))
}

fn read_url<T: Send>(url: &str, read: &(dyn Fn(&mut dyn Read) -> io::Result<T> + Sync)) -> Result<T, String> {
    let location: Location = Location::parse(url)?;
    let url: String = location.to_string();
    let parent = url.rsplit_once('/').and_then(|(parent, name)| Some((Location::parse(parent).ok()?, name)));
    let result: io::Result<T> = match parent {
        Some((parent, name)) => on_thread(|| read(&mut parent.open()?.open(name)?)),
        None => Err(io::Error::new(ErrorKind::NotFound, "the URL names only a bucket")),
    };
    result.map_err(|error| {
        let may_be_prefix: bool = [ErrorKind::NotFound, ErrorKind::PermissionDenied].contains(&error.kind());
        let advice: Option<String> = may_be_prefix.then(|| newest_in(&location)).flatten();
        let is_temporary: bool = [UNAVAILABLE, ErrorKind::StorageFull].contains(&error.kind());
        let outlook: &str = if is_temporary { MAY_SUCCEED_LATER } else { "" };
        advice.unwrap_or_else(|| format!("cannot restore the backup {url}: {error}{outlook}"))
    })
}

/// If `location` holds scheduled backups, returns an error text that names the newest one of each history.
pub(crate) fn newest_in(location: &Location) -> Option<String> {
    let files = Files::new(Arc::new(Place::new(location.clone())));
    let overview: Overview =
        on_thread(|| runtime()?.block_on(Overview::read(&files, false, unix_seconds()))).ok()?;
    overview.newest_in(location.to_string().trim_end_matches('/'))
}

pub(super) fn unix_seconds() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Returns the files in `place` if that is a value of `backup_to`, and no data directory. An empty directory
/// may be the mount point of a share.
///
/// # Errors
///
/// The URL is invalid, or `place` is the directory of the log archive.
pub fn backup_files(place: &Path) -> Result<Option<Files>, String> {
    let is_backup = |entry: fs::DirEntry| Name::parse(&entry.file_name().to_string_lossy()).is_some();
    let has_backups = || place.read_dir().is_ok_and(|entries| entries.flatten().any(is_backup));
    let is_empty = || place.read_dir().is_ok_and(|mut entries| entries.next().is_none());
    let has_log: bool = ["raft", "group0"].iter().any(|log| place.join(log).exists());
    let location: Location = match as_url(place) {
        Some(url) => Location::parse(url)?,
        None if !has_log && (place.join(ARCHIVE).is_dir() || has_backups() || is_empty()) => {
            Location::Directory(place.to_owned())
        }
        None if !has_log && place.ends_with(ARCHIVE) && place.is_dir() => {
            return Err(format!("{} is only the log archive; name the directory above it", place.display()));
        }
        None => return Ok(None),
    };
    Ok(Some(Files::new(Arc::new(Place::new(location)))))
}

/// A bucket has a runtime of its own, which can't run on a thread of the caller's runtime.
pub(crate) fn on_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let joined = thread::Builder::new().spawn_scoped(scope, work)?.join();
        joined.unwrap_or_else(|_| {
            Err(io::Error::other("the S3 client has panicked; check the variables AWS_*"))
        })
    })
}

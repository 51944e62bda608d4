//! Reads the backup that an operator has named for a restore: a file, or a URL.

use std::{
    cmp::Reverse,
    fs,
    io::{self, ErrorKind, Read},
    iter,
    path::{Path, PathBuf},
    thread,
    time::SystemTime,
};

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, checksum};
use raft_actor::backup::{BackupReader, CHUNK_BYTES, Header};

use super::{
    LOG_TARGET,
    destination::{Destination, UNAVAILABLE},
    directory::Directory,
    lineage::lineages,
    location::Location,
    name::Name,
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
        tracing::info!(target: LOG_TARGET, url, "downloading the backup for a restore");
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
        Some((parent, name)) => on_thread(|| read(&mut parent.open("")?.open(name)?)),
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

/// If `location` holds scheduled backups, returns an error text that names the newest one of each cluster.
pub(crate) fn newest_in(location: &Location) -> Option<String> {
    let place: String = location.to_string();
    on_thread(|| describe_backups(&*location.open("")?, place.trim_end_matches('/'))).ok()?
}

fn describe_backups(destination: &dyn Destination, place: &str) -> io::Result<Option<String>> {
    let mut names = Vec::from_iter(destination.list()?.iter().filter_map(|file| Name::parse(file)));
    names.sort_by_key(|name| (name.cluster, Reverse(*name)));
    let now: u64 = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let (mut newest, mut warnings): (String, String) = Default::default();
    for with_id in names.chunk_by(|one, other| one.cluster == other.cluster) {
        let (clusters, unreadable) = lineages(destination, with_id);
        // The log needs no clock. With shards, many backups have the same index.
        let order = |name: &Name| (name.index, name.seconds <= now, name.seconds);
        let choices = Vec::from_iter(clusters.iter().filter_map(|all| all.iter().copied().max_by_key(order)));
        let future = with_id.iter().filter(|name| name.seconds > now).count();
        if future > 0 {
            warnings += &format!("{future} file(s) have a future date, so a clock is or was wrong; ");
        }
        if choices.len() > 1 {
            let size =
                |name: &Name| Ok(format!("{name} has {} bytes", destination.metadata(&name.to_string())?.0));
            warnings += &format!(
                "{} clusters have had the id {}, so one may have started again empty, or replaced all its \
                 disks: {}; ",
                choices.len(),
                with_id[0].cluster.0,
                choices.iter().map(size).collect::<io::Result<Vec<String>>>()?.join(", and ")
            );
        }
        if let Some(name) = unreadable.first() {
            let count: usize = unreadable.len();
            warnings +=
                &format!("this omits {count} damaged or unreadable file(s), the newest being {name}; ");
        }
        newest.extend(choices.iter().map(|name| format!(" {place}/{name}")));
    }
    let newest: &str = if newest.is_empty() { " none" } else { &newest };
    Ok((!names.is_empty()).then(|| {
        format!(
            "{place} holds backups, so name one of them; {warnings}the newest of each cluster is:{newest}"
        )
    }))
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

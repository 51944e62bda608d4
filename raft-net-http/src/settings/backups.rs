//! Reads and checks `backup_to`, and fetches a `restore` that is a URL.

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
use config::{Value, ValueKind};
use crc_fast::{CrcAlgorithm, checksum};
use raft_actor::backup::{BackupReader, CHUNK_BYTES};
use raft_actor_protocol::{is_blank, parse_path};

use super::{Settings, Values};
use crate::{
    backups::{
        LOG_TARGET,
        destination::{Destination, UNAVAILABLE},
        directory::Directory,
        lineage::lineages,
        location::Location,
        name::Name,
    },
    compat::MAY_SUCCEED_LATER,
};

/// The settings that can be a URL.
const URL_SETTINGS: [&str; 2] = ["backup_to", "restore"];

/// The name of a downloaded backup begins with this. The storage ignores hidden files.
const COPY_PREFIX: &str = ".restore-";

/// Returns a path or a URL. Unlike [`Values::path`], it never repeats an invalid URL.
pub(super) fn read_location(values: &mut Values, name: &str) -> Option<PathBuf> {
    let Some(url) = values.take_text_if(name, |text| Location::is_url(unquoted(text))) else {
        return values.path(name);
    };
    parse_location(values, name, &url).map(PathBuf::from)
}

/// Reads `backup_to` without touching its directory.
pub(super) fn read_destination(values: &mut Values, name: &str) -> Option<String> {
    let is_text = |text: &str| !is_blank(text) && !text.contains(char::REPLACEMENT_CHARACTER);
    let Some(text) = values.take_text_if(name, is_text) else {
        return values.path(name).map(|path| path.display().to_string());
    };
    if Location::is_off(unquoted(&text)) {
        return None;
    }
    let location: String = parse_location(values, name, &text)?;
    let path = parse_path(location).map_err(|error| values.report(format!("{name}: {error}")));
    path.ok().map(|path| path.display().to_string())
}

fn parse_location(values: &mut Values, name: &str, text: &str) -> Option<String> {
    let location = Location::parse(unquoted(text)).map_err(|it| values.report(format!("{name}: {it}")));
    location.ok().map(|location| location.to_string())
}

fn unquoted(text: &str) -> &str {
    text.trim_matches(|it: char| it.is_whitespace() || "\"'\u{feff}".contains(it))
}

/// Returns the value of a setting without credentials. A URL that had some is still invalid.
pub(super) fn printable_value(name: &str, value: &Value) -> Value {
    let is_secret = |text: &str| Location::is_url(unquoted(text)) && Location::may_have_secret(text);
    match &value.kind {
        ValueKind::String(text) if URL_SETTINGS.contains(&name) && is_secret(text) => "s3://[hidden]@".into(),
        _ => value.clone(),
    }
}

impl Settings {
    /// Checks what a node needs to start. A destination that is unavailable must not keep it from serving.
    pub(super) fn check_backup_to(&self) -> Result<Option<Location>, String> {
        let Some(text) = self.raft.backup_to.as_ref().filter(|_| !self.raft.drill) else { return Ok(None) };
        let location: Location = Location::parse(text)?;
        if let Location::Directory(path) = &location
            && let (Ok(path), Ok(data)) = (std::path::absolute(path), std::path::absolute(&self.data))
            && path.starts_with(data)
        {
            return Err(format!(
                "{location} is in the data directory, and would be lost with it; use another one"
            ));
        }
        on_thread(|| location.open("").map(drop)).map_err(|error| error.to_string())?;
        Ok(Some(location))
    }

    /// Returns the local file for the value of `restore`. Downloads a URL into the data directory, where the
    /// copy stays until a start without the setting, because a sharded node reads it after its start.
    pub(super) fn fetch_restore(
        &self,
        restore: Option<PathBuf>,
        has_data: bool,
        is_sharded: bool,
    ) -> Result<Option<PathBuf>, String> {
        let Some(restore) = restore else {
            let files = fs::read_dir(&self.data).into_iter().flatten().flatten();
            for copy in files.filter(|it| is_copy(&it.file_name().to_string_lossy())) {
                let (file, reason) = (copy.path().display().to_string(), "the setting `restore` is gone");
                if fs::remove_file(&file).is_ok() {
                    tracing::info!(target: LOG_TARGET, file, reason, "deleted a downloaded backup");
                }
            }
            return Ok(None);
        };
        let Some(url) = as_url(&restore) else {
            return match (!has_data).then(|| newest_in(&Location::Directory(restore.clone()))).flatten() {
                Some(advice) if self.raft.self_repair => {
                    tracing::warn!(target: LOG_TARGET, "restore: {advice}");
                    Ok(Some(restore))
                }
                Some(advice) => Err(format!("restore: {advice}")),
                None => Ok(Some(restore)),
            };
        };
        let name = format!("{COPY_PREFIX}{:08x}.backup", checksum(CrcAlgorithm::Crc32Iscsi, url.as_bytes()));
        let copy: PathBuf = self.data.join(&name);
        // A sharded node has data before it has copied all shards.
        if !has_data || (is_sharded && !copy.exists()) {
            match read_url(url, &|source| self.download(url, source, &copy)) {
                // With `self_repair`, the node needs no backup if its cluster runs.
                Err(error) if !has_data && !copy.exists() && !self.raft.self_repair => {
                    return Err(format!("restore: {error}"));
                }
                Err(error) => tracing::warn!(target: LOG_TARGET, error, "continuing without a new download"),
                Ok(()) => {}
            }
        }
        Ok(Some(copy))
    }

    fn download(&self, url: &str, source: &mut dyn Read, copy: &Path) -> io::Result<()> {
        tracing::info!(target: LOG_TARGET, url, "downloading the backup in `restore`");
        let data = Directory::new(&self.data, &format!("{}download", &COPY_PREFIX[1..]));
        let mut pieces = iter::from_fn(|| {
            let mut piece: Vec<u8> = Vec::new();
            let count = (&mut *source).take(CHUNK_BYTES as u64).read_to_end(&mut piece);
            count.map(|count| (count > 0).then(|| Bytes::from(piece))).transpose()
        });
        let name: String = format!("{COPY_PREFIX}download.backup");
        data.delete(&name).and_then(|()| data.save(&name, &mut pieces))?;
        fs::rename(self.data.join(name), copy)?;
        fs::File::open(&self.data)?.sync_all()
    }
}

fn is_copy(name: &str) -> bool {
    let rest = name.strip_prefix(COPY_PREFIX).and_then(|rest| rest.split_once('.'));
    rest.is_some_and(|(id, extension)| {
        ["backup", "part"].contains(&extension) && (id == "download" || u32::from_str_radix(id, 16).is_ok())
    })
}

/// Returns the number of shards in the backup that `restore` names, or `None` for one group.
pub(super) fn shards_in(restore: &Path) -> Result<Option<u32>, String> {
    if let Some(url) = as_url(restore) {
        return read_url(url, &|source| Ok(BackupReader::new(source)?.shards()));
    }
    BackupReader::open(restore).map(|backup| backup.shards()).map_err(|error| {
        newest_in(&Location::Directory(restore.to_owned()))
            .unwrap_or_else(|| format!("cannot restore the backup {}: {error}", restore.display()))
    })
}

pub(super) fn as_url(restore: &Path) -> Option<&str> {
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
fn newest_in(location: &Location) -> Option<String> {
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
            let size = |name: &Name| Ok(format!("{name} has {} bytes", destination.size(&name.to_string())?));
            warnings += &format!(
                "{} clusters have had the id {}, so one may have started again empty: {}; ",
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
fn on_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let joined = thread::Builder::new().spawn_scoped(scope, work)?.join();
        joined.unwrap_or_else(|_| {
            Err(io::Error::other("the S3 client has panicked; check the variables AWS_*"))
        })
    })
}

//! The commands `backup save`, `backup verify` and `backup show`.

mod destination;
mod missing;
mod part;

use std::{
    fs::{self, File},
    io::{self, BufReader, IsTerminal, Read, Seek, Write},
    os::fd::AsFd,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use clap::{Arg, ArgMatches, Command};
use raft_actor::{
    backup::{BackupReader, CHUNK_BYTES, Header},
    entry::SnapshotMeta,
    internal::sync_shared_directory,
    types::{ClusterId, LogId, NodeId},
};
use raft_actor_client::{Operator, Reason, internal::BackupBody};
use serde::Serialize;

use self::{
    destination::{Destination, folder_of},
    missing::{ByGroup, Logs, Missing, warn_of_skipped},
    part::Part,
};
use crate::{
    Failure, Printable,
    flags::{group, parent, switch},
    meter::Meter,
    status::{divergences, print_json},
    terminal::note,
};

/// How much to write between two flushes. If a node uses the same disk, a large flush would delay its writes.
const SYNC_BYTES: u64 = 8 << 20;

/// A node closes the connection of a client that does not read for this long.
const STALL_MAX: Duration = Duration::from_secs(10);

pub(crate) fn command() -> Command {
    let file = || Arg::new("file").required(true).value_parser(crate::flags::path());
    parent("backup", "Save the state of the cluster in a file, or check such a file")
        .subcommand(
            Command::new("save")
                .about(
                    "Copy the state of the cluster to a file. The cluster continues to work in the meantime",
                )
                .arg(file().help(
                    "File or pipe to write, or - for standard output. Only a complete backup replaces a file",
                ))
                .arg(switch(
                    "stale",
                    "Save what the node has, even if there is no leader. The latest writes can be missing",
                )),
        )
        .subcommand(
            Command::new("verify")
                .about("Check that a backup is complete and not damaged")
                .arg(file().help("Backup, or - for standard input")),
        )
        .subcommand(
            Command::new("show")
                .about("Show where a backup comes from")
                .arg(file().help("Backup, or - for standard input")),
        )
}

pub(crate) fn run(
    operator: impl FnOnce() -> Result<Operator, Failure>,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let Some((command, flags)) = flags.subcommand() else { return Ok(()) };
    let file = flags.get_one::<PathBuf>("file").cloned().unwrap_or_default();
    if command == "save" {
        return run_save(&operator()?, flags, &file, json, out);
    }
    let backup = open(&file).and_then(read).map_err(|error| unusable(&file, &error))?;
    let saved: Saved = match command {
        "verify" => verify(backup).map_err(|error| unusable(&file, &error))?,
        _ => Saved::of(&backup),
    };
    match command {
        _ if json => print_json(&saved, out),
        "verify" => Ok(writeln!(out, "{} is complete: {saved}", file.display())?),
        _ => Ok(writeln!(out, "{saved}")?),
    }
}

fn run_save(
    operator: &Operator,
    flags: &ArgMatches,
    file: &Path,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let destination: Destination = Destination::open(file).map_err(|error| unwritable(file, &error))?;
    let mut stderr = Printable::new(io::stderr());
    let out: &mut dyn Write = if destination.is_stdout() { &mut stderr } else { out };
    let stale: bool = flags.get_flag("stale");
    // The backup matters more than the count, so it is saved even if the statuses are unavailable.
    let logs: Option<Logs> = stale.then(|| Logs::of(operator, group(flags)).ok()).flatten();
    let mut saved: Saved = save(operator, stale, destination, file, json)?;
    // The backup is saved, so neither a failed request nor a closed standard error is a failure.
    for divergence in divergences(operator).unwrap_or_default() {
        let _ = writeln!(
            Printable::new(io::stderr()),
            "warning: replicas have diverged, so this backup may have a wrong state. {divergence}"
        );
    }
    if let Some(logs) = logs {
        saved.missing = match saved.shards {
            Some(_) => Missing::of_shards(&logs),
            None => Missing::after(&logs, saved.node_id, saved.last.index),
        };
    }
    if json {
        return print_json(&saved, out);
    }
    writeln!(out, "saved {}: {saved}", file.display())?;
    if saved.replaced == Some(true) {
        writeln!(out, "this backup has replaced the earlier file {}", file.display())?;
    }
    if stale && saved.shards.is_some() {
        warn_of_skipped(saved.skipped_by_group.as_ref(), out)?;
    }
    if stale {
        saved.missing.warn(out)?;
    }
    Ok(())
}

/// What a backup contains.
#[derive(Serialize)]
struct Saved {
    cluster_id: ClusterId,
    node_id: NodeId,
    last: LogId,
    voters: Vec<NodeId>,
    /// The number of shards, if the cluster is sharded. `last` and `voters` then belong to group 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    shards: Option<u32>,
    /// The size of the state, if the whole file was read.
    #[serde(skip_serializing_if = "Option::is_none")]
    size_bytes: Option<u64>,
    /// After `save`: whether the file existed before.
    #[serde(skip_serializing_if = "Option::is_none")]
    replaced: Option<bool>,
    /// After `save --stale` with shards, unless the node does not say.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped_by_group: Option<ByGroup>,
    /// Empty except after `save --stale`.
    #[serde(flatten)]
    missing: Missing,
}

impl Saved {
    fn of(backup: &BackupReader<impl Read>) -> Saved {
        let Header { cluster_id, node_id, snapshot: SnapshotMeta { last, membership, .. } } = backup.header();
        let voters = membership.voters().into_iter().collect();
        let (cluster_id, node_id, last, shards) = (*cluster_id, *node_id, *last, backup.shards());
        Saved {
            cluster_id,
            node_id,
            last,
            voters,
            shards,
            size_bytes: None,
            replaced: None,
            skipped_by_group: None,
            missing: Missing::default(),
        }
    }
}

impl std::fmt::Display for Saved {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Saved { cluster_id, node_id, last, .. } = self;
        match self.shards {
            Some(1) => write!(f, "the only shard of cluster {cluster_id}")?,
            Some(shards) => write!(f, "all {shards} shards of cluster {cluster_id}")?,
            None => write!(f, "the state of cluster {cluster_id} up to entry {}", last.index)?,
        }
        write!(f, ", from node {node_id}")?;
        self.size_bytes.map_or(Ok(()), |bytes| write!(f, ", {bytes} bytes"))
    }
}

/// Receives a backup, and checks it. A regular file gets its name only after that.
fn save(
    operator: &Operator,
    stale: bool,
    destination: Destination,
    file: &Path,
    json: bool,
) -> Result<Saved, Failure> {
    let failed = |error: io::Error| unwritable(file, &error);
    let incomplete = |error: io::Error, has_stalled: bool| {
        let is_permanent: bool = Reason::of(&error.to_string()) == Some(Reason::SnapshotFailed);
        let advice: &str = match (is_permanent, has_stalled) {
            (true, _) => "fix the application first",
            (_, true) => {
                "the destination took no data for 10 s, which is a node's limit; save to a file first"
            }
            _ => "try again",
        };
        Failure::Refused(format!("the backup is incomplete ({error}), so it was not saved; {advice}"))
    };
    let source = BackupBody::open(operator, stale)?;
    let mut copy =
        Tee { source, destination: &destination, unsynced: 0, has_stalled: false, write_error: None };
    let received: io::Result<Saved> = receive(&mut copy, &mut Meter::new(json));
    copy.write_error.map_or(Ok(()), Err).map_err(failed)?;
    let mut saved: Saved = received.map_err(|error| incomplete(error, copy.has_stalled))?;
    if stale && saved.shards.is_some() {
        saved.skipped_by_group = copy.source.skipped_members();
    }
    destination.sync().map_err(failed)?;
    let (mut part, path): (Part, PathBuf) = match destination {
        Destination::Named { part, path } => (part, path),
        Destination::Stream(stream) => {
            stream.keep();
            return Ok(Saved { replaced: Some(false), ..saved });
        }
    };
    let backup =
        part.file.rewind().and_then(|()| read(&part.file)).map_err(|error| unusable(file, &error))?;
    let header: Header = backup.header().clone();
    verify(backup).map_err(|error| unusable(file, &error))?;
    let (folder, replaced): (&Path, bool) = (folder_of(&path), path.exists());
    keep_unless_superseded(&path, &header, json).map_err(failed)?;
    part.persist(folder, &path).map_err(failed)?;
    sync_shared_directory(folder)
        .map_err(|error| failed(error).after("the backup has its name, but a power failure can undo that"))?;
    Ok(Saved { replaced: Some(replaced), ..saved })
}

/// Gives the backup at `path` another name if it is newer than `new`, or of another cluster.
fn keep_unless_superseded(path: &Path, new: &Header, json: bool) -> io::Result<()> {
    let Ok(old) = File::open(path).and_then(read).map(|it| it.header().clone()) else { return Ok(()) };
    let (theirs, ours) = (&old.snapshot.membership, &new.snapshot.membership);
    // Clusters can have the same id and members, but they share no data directory.
    let known = Vec::from_iter(theirs.nodes().filter(|it| theirs.incarnation(*it) != 0));
    let is_related =
        known.is_empty() || known.iter().any(|it| theirs.incarnation(*it) == ours.incarnation(*it));
    let what: &str =
        match is_related && old.cluster_id == new.cluster_id && theirs.genesis() == ours.genesis() {
            true if old.snapshot.last.index <= new.snapshot.last.index => return Ok(()),
            true => "a newer backup",
            false => "a backup of another cluster or group",
        };
    let mut names = (1..u32::MAX).map(|number| path.with_added_extension(format!("kept-{number}")));
    let kept: PathBuf = names.find(|it| !it.exists()).ok_or(io::ErrorKind::AlreadyExists)?;
    // A hard link keeps the replacement atomic, but some file systems have none.
    fs::hard_link(path, &kept).or_else(|_| fs::rename(path, &kept))?;
    note(&format!("warning: {} held {what}, which stays as {}", path.display(), kept.display()), json);
    Ok(())
}

/// Reads a backup to its end.
fn receive(source: impl Read, progress: &mut Meter) -> io::Result<Saved> {
    let mut backup = BackupReader::new(source)?;
    let (shards, mut bytes): (u32, u64) = (backup.shards().unwrap_or(0), 0);
    while let Some(saved) = backup.next_shard()? {
        bytes += saved.data.len() as u64;
        progress.show(&format!("saved {} of {shards} shards, {} MiB", saved.shard.0 + 1, bytes >> 20));
    }
    while let count @ 1.. = io::copy(&mut backup.by_ref().take(1 << 20), &mut io::sink())? {
        bytes += count;
        progress.show(&format!("saved {} MiB", bytes >> 20));
    }
    verify(backup)
}

/// Writes everything to the destination that is read from the source.
struct Tee<'a, R> {
    source: R,
    destination: &'a Destination,
    unsynced: u64,
    has_stalled: bool,
    /// Tells a problem of the destination from a problem of the source.
    write_error: Option<io::Error>,
}

impl<R> Tee<'_, R> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.destination.file().write_all(bytes)?;
        self.unsynced += bytes.len() as u64;
        if self.unsynced >= SYNC_BYTES {
            self.unsynced = 0;
            self.destination.sync()?;
        }
        Ok(())
    }
}

impl<R: Read> Read for Tee<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count: usize = self.source.read(buffer)?;
        let began: Instant = Instant::now();
        self.write(&buffer[..count]).map_err(|error| self.write_error.insert(error).kind())?;
        self.has_stalled |= began.elapsed() >= STALL_MAX;
        Ok(count)
    }
}

/// Opens a file, or standard input for `-`.
pub(crate) fn open(file: &Path) -> io::Result<File> {
    if file.as_os_str() != "-" {
        return File::open(file);
    }
    if io::stdin().is_terminal() {
        return Err(io::Error::other("it is a terminal; redirect the input, or name a file"));
    }
    io::stdin().as_fd().try_clone_to_owned().map(File::from)
}

pub(crate) fn read<R: Read>(file: R) -> io::Result<BackupReader<BufReader<R>>> {
    BackupReader::new(BufReader::with_capacity(CHUNK_BYTES, file))
}

fn verify(backup: BackupReader<impl Read>) -> io::Result<Saved> {
    let saved: Saved = Saved::of(&backup);
    Ok(Saved { size_bytes: Some(backup.verify()?), ..saved })
}

pub(crate) fn unusable(file: &Path, error: &io::Error) -> Failure {
    Failure::Refused(format!("cannot use {}: {error}", file.display()))
}

fn unwritable(file: &Path, error: &io::Error) -> Failure {
    Failure::Refused(format!("cannot write {}: {error}", file.display()))
}

//! The commands `backup save`, `backup verify` and `backup show`.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use clap::{Arg, ArgMatches, Command};
use raft_actor::{
    backup::{BackupReader, Header},
    entry::SnapshotMeta,
    types::{ClusterId, LogId, NodeId},
};
use raft_actor_client::{Operator, Reason};
use serde::Serialize;

use crate::{Failure, flags::switch, meter::Meter, status::print_json};

/// How much to write between two flushes. If a node uses the same disk, a large flush would delay its writes.
const SYNC_BYTES: u64 = 8 << 20;

pub(crate) fn command() -> Command {
    let file = || Arg::new("file").required(true).value_parser(crate::flags::path());
    Command::new("backup")
        .about("Save the state of the cluster in a file, or check such a file")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(
            Command::new("save")
                .about(
                    "Copy the state of the cluster to a file. The cluster continues to work in the meantime",
                )
                .arg(file().help("File to write. It is replaced only when the new backup is complete"))
                .arg(switch(
                    "stale",
                    "Save what the node has, even if there is no leader. The latest writes can be missing",
                )),
        )
        .subcommand(
            Command::new("verify")
                .about("Check that a backup is complete and not damaged")
                .arg(file().help("Backup")),
        )
        .subcommand(Command::new("show").about("Show where a backup comes from").arg(file().help("Backup")))
}

pub(crate) fn run(
    operator: impl FnOnce() -> Result<Operator, Failure>,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let Some((command, flags)) = flags.subcommand() else { return Ok(()) };
    let file = flags.get_one::<PathBuf>("file").cloned().unwrap_or_default();
    let saved = match command {
        "save" => save(&operator()?, flags.get_flag("stale"), &file, json)?,
        "verify" => verify(&file)?,
        _ => Saved::of(&open(&file)?),
    };
    if json {
        return print_json(&saved, out);
    }
    match command {
        "save" => writeln!(out, "saved {}: {saved}", file.display())?,
        "verify" => writeln!(out, "{} is complete: {saved}", file.display())?,
        _ => writeln!(out, "{saved}")?,
    }
    if saved.replaced == Some(true) {
        writeln!(out, "this backup has replaced the earlier file {}", file.display())?;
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
}

impl Saved {
    fn of(backup: &BackupReader<impl Read>) -> Saved {
        let Header { cluster_id, node_id, snapshot: SnapshotMeta { last, membership, .. } } = backup.header();
        let voters = membership.voters().into_iter().collect();
        let (cluster_id, node_id, last, shards) = (*cluster_id, *node_id, *last, backup.shards());
        Saved { cluster_id, node_id, last, voters, shards, size_bytes: None, replaced: None }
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

/// Writes a backup to a temporary file, checks it, and gives it its name.
fn save(operator: &Operator, stale: bool, file: &Path, json: bool) -> Result<Saved, Failure> {
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let failed = |error: io::Error| Failure::Refused(format!("cannot write {}: {error}", file.display()));
    let incomplete = |error: io::Error| {
        let is_permanent: bool = Reason::of(&error.to_string()) == Some(Reason::SnapshotFailed);
        let advice: &str = if is_permanent { "fix the application first" } else { "try again" };
        Failure::Refused(format!("the backup is incomplete ({error}), so it was not saved; {advice}"))
    };
    // Renaming would replace a device such as /dev/null, instead of writing to it.
    if fs::metadata(file).is_ok_and(|existing| !existing.is_file()) {
        return Err(failed(io::Error::other("it is not a regular file")));
    }
    let backup = operator.backup(stale)?;
    // tempfile creates the file with mode 0600.
    let part = tempfile::Builder::new().prefix("raftctl-").suffix(".part").tempfile_in(folder);
    let (writer, part) = part.map_err(failed)?.into_parts();
    let mut copy = Tee { source: backup, file: writer, unsynced: 0, write_error: None };
    let received: io::Result<()> = receive(&mut copy, &mut Meter::new(json));
    copy.write_error.map_or(Ok(()), Err).map_err(failed)?;
    received.map_err(incomplete)?;
    copy.file.sync_all().map_err(failed)?;
    let saved: Saved = Saved { replaced: Some(file.symlink_metadata().is_ok()), ..verify(&part)? };
    part.persist(file).map_err(|error| failed(error.error))?;
    File::open(folder)
        .and_then(|folder| folder.sync_all())
        .map_err(|error| failed(error).after("the backup has its name, but a power failure can undo that"))?;
    Ok(saved)
}

/// Reads a backup to its end.
fn receive(source: impl Read, progress: &mut Meter) -> io::Result<()> {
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
    Ok(())
}

/// Writes everything to a file that is read from the source.
struct Tee<R> {
    source: R,
    file: File,
    unsynced: u64,
    /// Tells a problem of the file from a problem of the source.
    write_error: Option<io::Error>,
}

impl<R> Tee<R> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.unsynced += bytes.len() as u64;
        if self.unsynced >= SYNC_BYTES {
            self.unsynced = 0;
            self.file.sync_data()?;
        }
        Ok(())
    }
}

impl<R: Read> Read for Tee<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count: usize = self.source.read(buffer)?;
        self.write(&buffer[..count]).map_err(|error| self.write_error.insert(error).kind())?;
        Ok(count)
    }
}

pub(crate) fn open(file: &Path) -> Result<BackupReader<io::BufReader<File>>, Failure> {
    BackupReader::open(file).map_err(|error| unusable(file, &error))
}

fn verify(file: &Path) -> Result<Saved, Failure> {
    let backup = open(file)?;
    let saved: Saved = Saved::of(&backup);
    let bytes = backup.verify().map_err(|error| unusable(file, &error))?;
    Ok(Saved { size_bytes: Some(bytes), ..saved })
}

pub(crate) fn unusable(file: &Path, error: &io::Error) -> Failure {
    Failure::Refused(format!("cannot use {}: {error}", file.display()))
}

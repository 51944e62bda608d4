//! The layout of the data directory.

use std::{
    error::Error,
    fs,
    path::{Path, PathBuf},
};

use raft_actor::{
    GroupId, StateMachineError,
    node::Survey,
    runtime::BoxFuture,
    storage::{GroupStorage, StorageError},
};
use raft_net_http::{Settings, settings::SettingsError};
use raft_storage_file::{
    FileLog, FileSnapshots, Identity, SharedGroupStorage,
    internal::{NeedsLeader, is_foreign},
    repair::SelfRepair,
};

use crate::parts::Parts;

/// The log of the shard map, which every sharded node has.
const MAP_LOG: &str = "group0/raft";

/// Runs the checks of `--check-config`: those of every node, and those of [`open_log`].
pub(crate) fn check(settings: &Settings) -> Result<(), SettingsError> {
    let is_new: bool = FileLog::is_new(settings.data.join("raft"));
    all_problems(settings.check_one_group(is_new), check_log(settings))
}

/// Refuses the data directory of another node, or of another kind of program.
pub(crate) fn check_log(settings: &Settings) -> Result<(), Box<dyn Error>> {
    Ok(identity(settings).check_folder(log_directory(settings)?)?)
}

/// Does the same as [`check`] for a sharded node. Without `uses_files`, it leaves out [`group_storage`].
pub(crate) fn check_sharded(settings: &Settings, uses_files: bool) -> Result<(), SettingsError> {
    let is_new: bool = FileLog::is_new(settings.data.join(MAP_LOG));
    // Only an open log knows its groups, and this check changes nothing.
    let may_have_records = || settings.data.join("wal").exists();
    let data = if uses_files { check_map(settings, may_have_records) } else { Ok(()) };
    all_problems(settings.check_sharded(is_new), data)
}

fn all_problems(
    settings: Result<(), SettingsError>,
    data: Result<(), Box<dyn Error>>,
) -> Result<(), SettingsError> {
    let mut problems: Vec<String> = settings.err().map(|error| error.problems).unwrap_or_default();
    problems.extend(data.err().map(|error| format!("data: {error}")));
    if problems.is_empty() { Ok(()) } else { Err(SettingsError { problems }) }
}

/// The files that have their default storage, and that the node can't start without.
#[derive(Clone, Copy)]
pub(crate) enum Files {
    /// A database may start without its snapshot, and a program may keep its snapshots elsewhere.
    Log,
    /// The store needs only the header of its snapshot.
    Store,
    LogAndSnapshots,
    Shards,
}

/// Repairs the files if `self_repair` is on. Without the box, every application would compile the future
/// again.
pub(crate) fn repair<'a>(
    settings: &'a Settings,
    parts: &'a Parts,
    files: Files,
) -> BoxFuture<'a, Result<Option<String>, StorageError>> {
    Box::pin(async move {
        if !settings.raft.self_repair {
            return Ok(None);
        }
        self_repair(settings, files).run(&survey(settings, parts)?).await
    })
}

fn self_repair(settings: &Settings, files: Files) -> SelfRepair {
    match files {
        Files::Log => SelfRepair::new(settings.data.join("raft"), identity(settings)),
        Files::Store => self_repair(settings, Files::Log).with_database(),
        Files::LogAndSnapshots => SelfRepair::new(&settings.data, identity(settings)),
        Files::Shards => SelfRepair::new(&settings.data, identity(settings)).with_shards(),
    }
}

fn survey(settings: &Settings, parts: &Parts) -> Result<Survey, StorageError> {
    let path = settings.data.clone();
    parts.survey(settings).map_err(|source| StorageError::Io {
        operation: "start a thread for",
        path,
        source,
    })
}

/// Waits for a leader if `error` is a [`NeedsLeader`], and returns any other error.
pub(crate) fn await_leader<'a>(
    settings: &'a Settings,
    parts: &'a Parts,
    error: StateMachineError,
) -> BoxFuture<'a, Result<(), StateMachineError>> {
    Box::pin(async move {
        let NeedsLeader { problem, contents } = *error.downcast()?;
        Ok(self_repair(settings, Files::Log)
            .await_leader(&survey(settings, parts)?, contents, &problem)
            .await?)
    })
}

pub(crate) fn open_log(settings: &Settings, parts: &Parts) -> Result<FileLog, Box<dyn Error>> {
    Ok(FileLog::open_with(log_directory(settings)?, identity(settings), parts.log_options.clone())?)
}

/// Returns the directory `raft`.
///
/// Refuses a new one if the data directory has a log of this node in another place. The node would otherwise
/// start empty, and could form a second cluster.
fn log_directory(settings: &Settings) -> Result<PathBuf, Box<dyn Error>> {
    let directory: PathBuf = settings.data.join("raft");
    if let Some(other) = logs_next_to(&directory, settings).first() {
        // This error has better advice if the other log is that of a sharded node.
        identity(settings).check_folder(&directory)?;
        return Err(format!(
            "{} contains a log, but this program keeps its log in {}; move the log there if the earlier \
             program used `Sessions` and one Raft group, and otherwise move it out of the data directory",
            other.display(),
            directory.display()
        )
        .into());
    }
    Ok(directory)
}

/// Returns the storage of a sharded node.
pub(crate) fn group_storage(
    settings: &Settings,
    parts: &Parts,
) -> Result<SharedGroupStorage, Box<dyn Error>> {
    let storage =
        SharedGroupStorage::new(&settings.data, identity(settings)).with_options(parts.log_options.clone());
    check_map(settings, || {
        storage.protect_replicas(&[]).is_ok() && matches!(storage.damage(GroupId(0)), Ok(Some(_)))
    })?;
    Ok(storage)
}

/// Like [`log_directory`], refuses to create a shard map next to another log. If the shared log `has_records`
/// of an earlier map, `self_repair` asks a leader first.
fn check_map(settings: &Settings, has_records: impl Fn() -> bool) -> Result<(), Box<dyn Error>> {
    let directory: PathBuf = settings.data.join(MAP_LOG);
    identity(settings).check_folder(&directory)?;
    let is_of_group = |log: &Path| {
        let name: Option<&str> = log.strip_prefix(&settings.data).ok().and_then(Path::to_str);
        name.is_some_and(|name| name.starts_with("group") && name.ends_with("/raft"))
    };
    // A node that has lost only its copy of the map gets a new one from the cluster.
    let logs = logs_next_to(&directory, settings);
    let joins = settings.join || (settings.raft.self_repair && !logs.is_empty() && has_records());
    match logs.iter().find(|log| !(joins && is_of_group(log))) {
        None => Ok(()),
        Some(other) => Err(format!(
            "{} contains a log, but {} has no shard map; if this sharded node has lost that directory, set \
             `join` and replace the node, and otherwise use an empty data directory",
            other.display(),
            directory.display()
        )
        .into()),
    }
}

/// If the log in `directory` would be new, returns the logs of this node in the data directory, its
/// subdirectories, and the directories of groups.
fn logs_next_to(directory: &Path, settings: &Settings) -> Vec<PathBuf> {
    if !entries(directory).all(|path| is_foreign(&path.file_name().unwrap_or_default().to_string_lossy())) {
        return Vec::new();
    }
    // An earlier program may have kept its log in a hidden directory.
    let is_other = |name: &str| ["snapshots", "lost+found"].contains(&name) || name.contains(".set-aside-");
    let below = entries(&settings.data)
        .filter(|path| !is_other(&path.file_name().unwrap_or_default().to_string_lossy()));
    let places = below.flat_map(|path| [path.join("raft"), path]).chain([settings.data.clone()]);
    places.filter(|path| identity(settings).has_log_in(path)).collect()
}

/// Returns nothing if the directory is missing.
fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

pub(crate) fn open_snapshots(settings: &Settings) -> Result<FileSnapshots, Box<dyn Error>> {
    Ok(FileSnapshots::open(settings.data.join("snapshots"), identity(settings))?)
}

fn identity(settings: &Settings) -> Identity {
    Identity { cluster_id: settings.cluster_id, node_id: settings.node_id }
}

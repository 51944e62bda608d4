//! The data directory: its layout, and how a start checks, repairs and opens it.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use raft_actor::{
    GroupId,
    internal::host::{DataDirectory, HostError, NeedsLeader, RequiredFiles},
    node::Survey,
    storage::{GroupStorage, LogStorage, SnapshotStorage, StorageError, Storages},
};
use raft_net_http::{Settings, settings::SettingsError};
use raft_storage_file::{
    FileLog, FileSnapshots, Identity, Options, SharedGroupStorage, internal::is_foreign, repair::SelfRepair,
};

use crate::form;

/// The log of the shard map, which every sharded node has.
const MAP_LOG: &str = "group0/raft";

/// Runs the checks of `--check-config`: those of every node, and those of [`open_log`].
pub(crate) fn check(settings: &Settings) -> Result<(), SettingsError> {
    let is_new: bool = FileLog::is_new(settings.data.join("raft"));
    all_problems(settings.check_one_group(is_new), check_log(settings))
}

/// Refuses the data directory of another node, or of another kind of program.
pub(crate) fn check_log(settings: &Settings) -> Result<(), HostError> {
    Ok(identity(settings).check_folder(log_directory(settings)?)?)
}

/// Does the same as [`check`] for a sharded node. Without `uses_files`, it leaves out [`check_map`].
pub(crate) fn check_sharded(settings: &Settings, uses_files: bool) -> Result<(), SettingsError> {
    let is_new: bool = FileLog::is_new(settings.data.join(MAP_LOG));
    // Only an open log knows its groups, and this check changes nothing.
    let may_have_records = || settings.data.join("wal").exists();
    let data = if uses_files { check_map(settings, may_have_records) } else { Ok(()) };
    all_problems(settings.check_sharded(is_new), data)
}

fn all_problems(
    settings: Result<(), SettingsError>,
    data: Result<(), HostError>,
) -> Result<(), SettingsError> {
    let mut problems: Vec<String> = settings.err().map(|error| error.problems).unwrap_or_default();
    problems.extend(data.err().map(|error| format!("data: {error}")));
    if problems.is_empty() { Ok(()) } else { Err(SettingsError { problems }) }
}

/// What a data directory holds beside the log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contents {
    /// The snapshots of a state that is not a store.
    Snapshots,
    Store,
    Shards,
    /// The snapshots of a witness, which are the same in a cluster of any form.
    Witness,
}

/// The storages that replace the default files.
#[derive(Default)]
pub(crate) struct OwnStorage {
    pub(crate) log: Option<Box<dyn LogStorage>>,
    pub(crate) snapshots: Option<Box<dyn SnapshotStorage>>,
    pub(crate) groups: Option<Arc<dyn GroupStorage>>,
}

impl OwnStorage {
    pub(crate) fn has_log(&self) -> bool {
        self.log.is_some() || self.groups.is_some()
    }
}

/// The data directory of a service or a witness.
pub(crate) struct Directory {
    pub(crate) settings: Settings,
    pub(crate) contents: Contents,
    pub(crate) files: RequiredFiles,
    pub(crate) log_options: Options,
    pub(crate) own: OwnStorage,
}

#[async_trait]
impl DataDirectory for Directory {
    fn check(&self) -> Result<(), HostError> {
        let (settings, has_store) = (&self.settings, self.contents == Contents::Store);
        match self.contents {
            Contents::Snapshots if self.own.has_log() => Ok(()),
            Contents::Snapshots | Contents::Store => {
                check_log(settings).and_then(|()| form::check(settings, has_store))
            }
            Contents::Witness => check_log(settings),
            // The check of the shard map reads the shared log, so it follows the repair.
            Contents::Shards => Ok(()),
        }
    }

    async fn repair(&mut self, survey: &Survey) -> Result<Option<String>, StorageError> {
        if self.own.has_log() {
            return Ok(None);
        }
        SelfRepair::of(self.files, &self.settings.data, identity(&self.settings)).run(survey).await
    }

    async fn await_leader(&mut self, survey: &Survey, state: NeedsLeader) -> Result<(), StorageError> {
        let repair = SelfRepair::of(RequiredFiles::Log, &self.settings.data, identity(&self.settings));
        repair.await_leader(survey, state).await
    }

    fn open(&mut self) -> Result<Storages, HostError> {
        let settings = &self.settings;
        let log = match self.own.log.take() {
            Some(own) => own,
            None => Box::new(open_log(settings, self.log_options.clone())?),
        };
        let snapshots = match self.own.snapshots.take() {
            Some(own) => own,
            None => Box::new(FileSnapshots::open(settings.data.join("snapshots"), identity(settings))?),
        };
        Ok(Storages { log, snapshots })
    }

    fn open_groups(&mut self) -> Result<Arc<dyn GroupStorage>, HostError> {
        if let Some(own) = self.own.groups.take() {
            return Ok(own);
        }
        let storage = SharedGroupStorage::new(&self.settings.data, identity(&self.settings))
            .with_options(self.log_options.clone());
        check_map(&self.settings, || {
            storage.protect_replicas(&[]).is_ok() && matches!(storage.damage(GroupId(0)), Ok(Some(_)))
        })?;
        Ok(Arc::new(storage))
    }
}

pub(crate) fn open_log(settings: &Settings, options: Options) -> Result<FileLog, HostError> {
    Ok(FileLog::open_with(log_directory(settings)?, identity(settings), options)?)
}

/// Returns the directory `raft`.
///
/// Refuses a new one if the data directory has a log of this node in another place. The node would otherwise
/// start empty, and could form a second cluster.
fn log_directory(settings: &Settings) -> Result<PathBuf, HostError> {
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

/// Like [`log_directory`], refuses to create a shard map next to another log. If the shared log `has_records`
/// of an earlier map, `self_repair` asks a leader first.
fn check_map(settings: &Settings, has_records: impl Fn() -> bool) -> Result<(), HostError> {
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

fn identity(settings: &Settings) -> Identity {
    Identity { cluster_id: settings.cluster_id, node_id: settings.node_id }
}

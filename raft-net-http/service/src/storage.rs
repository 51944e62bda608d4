//! The layout of the data directory.

use std::{
    error::Error,
    fs,
    path::{Path, PathBuf},
};

use raft_net_http::{Settings, settings::SettingsError};
use raft_storage_file::{FileLog, FileSnapshots, Identity, layout::is_foreign};

/// Runs the checks of `--check-config`: those of every node, and those of [`open_log`].
pub(crate) fn check(settings: &Settings) -> Result<(), SettingsError> {
    let is_new: bool = FileLog::is_new(settings.data.join("raft"));
    let mut problems: Vec<String> =
        settings.check_one_group(is_new).err().map(|error| error.problems).unwrap_or_default();
    let checked: Result<(), Box<dyn Error>> =
        log_directory(settings).and_then(|directory| Ok(identity(settings).check_folder(directory)?));
    problems.extend(checked.err().map(|error| format!("data: {error}")));
    if problems.is_empty() { Ok(()) } else { Err(SettingsError { problems }) }
}

pub(crate) fn open_log(settings: &Settings) -> Result<FileLog, Box<dyn Error>> {
    Ok(FileLog::open(log_directory(settings)?, identity(settings))?)
}

/// Returns the directory `raft`.
///
/// Refuses a new one if the data directory has a log of this node in another place. The node would otherwise
/// start empty, and could form a second cluster.
fn log_directory(settings: &Settings) -> Result<PathBuf, Box<dyn Error>> {
    let directory: PathBuf = settings.data.join("raft");
    let is_new: bool =
        entries(&directory).all(|path| is_foreign(&path.file_name().unwrap_or_default().to_string_lossy()));
    if is_new && let Some(other) = find_log(settings) {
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

/// Looks for a log of this node in the data directory, its subdirectories, and the directories of groups.
fn find_log(settings: &Settings) -> Option<PathBuf> {
    // An earlier program may have kept its log in a hidden directory.
    let is_other = |name: &str| ["snapshots", "lost+found"].contains(&name) || name.contains(".set-aside-");
    let below = entries(&settings.data)
        .filter(|path| !is_other(&path.file_name().unwrap_or_default().to_string_lossy()));
    let mut places = below.flat_map(|path| [path.join("raft"), path]).chain([settings.data.clone()]);
    places.find(|path| match Identity::of_folder(path) {
        Ok(owner) => owner.is_some_and(|owner| owner.node_id == settings.node_id),
        // A damaged log is still a log. Any other file or directory may be unreadable.
        Err(_) => path.join("META").exists(),
    })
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

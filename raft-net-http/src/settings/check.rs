//! Finds out whether a node could start on this machine, and changes nothing.

use std::{
    fs,
    net::ToSocketAddrs,
    path::{Path, PathBuf},
};

use raft_actor::{
    internal::backups::ARCHIVE,
    membership::{Membership, MembershipError},
};
use raft_actor_protocol::Address;
use rustix::{
    fs::{Access, access},
    io::Errno,
};

use super::{Settings, SettingsError};
use crate::backups::{fetch::read_header, location::Location};

/// The deepest files that identify data are `group7/raft/META` and `group7/snapshots/*.snap`.
const DEPTH_MAX: usize = 3;

impl Settings {
    /// Runs the checks of a node's start that have no side effects: who could reach the addresses, whether
    /// the paths are usable, and whether a new cluster can form. It binds no port and reads no log, so you
    /// can call it while the node runs. It blocks while it resolves the node's own host names,
    /// and while it reads the header of a URL in `restore`.
    ///
    /// This method does not know the storage of the program. So it checks `restore` and `members` until the
    /// data directory has a snapshot, and accepts the backups of groups, `<restore>.<group>`.
    /// [`Settings::check_one_group`] and [`Settings::check_sharded`] are more precise.
    ///
    /// # Errors
    ///
    /// The error lists every problem.
    pub fn check(&self) -> Result<(), SettingsError> {
        self.check_start(!has_snapshot(&self.data), None)
    }

    /// Does the same as [`Settings::check`], for a program with one Raft group. `is_new` says that the node
    /// has stored nothing yet, as `FileLog::is_new` does.
    ///
    /// # Errors
    ///
    /// The error lists every problem.
    pub fn check_one_group(&self, is_new: bool) -> Result<(), SettingsError> {
        self.check_start(is_new, Some(false))
    }

    /// Does the same as [`Settings::check_one_group`], for a sharded program. It also reports the settings
    /// that [`Settings::configure_sharded`] refuses. `is_new` refers to the log of group 0.
    ///
    /// # Errors
    ///
    /// The error lists every problem.
    pub fn check_sharded(&self, is_new: bool) -> Result<(), SettingsError> {
        self.check_start(is_new, Some(true))
    }

    pub(super) fn unsupported_by_shards(&self) -> Vec<String> {
        let unsupported: [(&str, bool); 4] = [
            ("trace", self.trace.is_some()),
            ("witness", self.witness),
            ("witnesses", !self.witnesses.is_empty()),
            ("priorities", !self.priorities.is_empty()),
        ];
        let refuse = |(name, is_set): (&str, bool)| {
            is_set.then(|| format!("a sharded node does not support the setting `{name}`; remove it"))
        };
        unsupported.into_iter().filter_map(refuse).collect()
    }

    /// `is_sharded` is `None` for an unknown kind of program.
    fn check_start(&self, is_new: bool, is_sharded: Option<bool>) -> Result<(), SettingsError> {
        // A node with data needs neither the backup nor the initial members.
        let skips_backup = self.join && self.raft.self_repair;
        let backup: Option<&Path> = self.restore.as_deref().filter(|_| is_new && !skips_backup);
        let members = if is_new { self.check_members() } else { Ok(()) };
        let results: [(&str, Result<(), String>); 8] = [
            ("trust_loopback", self.check_proxies()),
            ("address", self.check_exposure(&self.address)),
            ("peer_address", self.peer_address.as_deref().map_or(Ok(()), |it| self.check_exposure(it))),
            ("data", check_data(&self.data)),
            ("trace", self.trace.as_deref().map_or(Ok(()), check_trace)),
            ("restore", backup.map_or(Ok(()), |it| self.check_backup(it, is_sharded))),
            ("backup_to", self.check_backup_directory()),
            ("members", members.map_err(|error| error.to_string())),
        ];
        let problem = |(name, result): (&str, Result<(), String>)| Some(format!("{name}: {}", result.err()?));
        let mut problems = if is_sharded == Some(true) { self.unsupported_by_shards() } else { Vec::new() };
        problems.extend(results.into_iter().filter_map(problem));
        if problems.is_empty() { Ok(()) } else { Err(SettingsError { problems }) }
    }

    pub(super) fn check_proxies(&self) -> Result<(), String> {
        self.addresses_to_listen_on().check_proxies().map_err(|error| error.to_string())
    }

    pub(super) fn check_exposure(&self, address: &str) -> Result<(), String> {
        // A name that does not resolve yet proves nothing.
        let is_exposed = || {
            let resolve = |address: Address| (address.host(), 0).to_socket_addrs().ok()?.next();
            let first = Address::parse(address).ok().and_then(resolve);
            first.is_some_and(|first| !first.ip().to_canonical().is_loopback())
        };
        if self.tls.is_some() || self.insecure || !is_exposed() {
            return Ok(());
        }
        Err(format!(
            "other machines can reach {address}, but this node has no certificate, so everyone there could \
             read and change all data; set `certs`, listen on 127.0.0.1, or set `insecure` if you trust the \
             network"
        ))
    }

    fn check_backup(&self, file: &Path, is_sharded: Option<bool>) -> Result<(), String> {
        if self.join {
            return Err("a node that joins a cluster receives its data from there; remove `restore`, and \
                        create a new cluster with `raftctl init --restore`"
                .to_owned());
        }
        // In a program with several groups, group 7 restores `<file>.7`.
        let is_of_group = |name: PathBuf| {
            let group: Option<&str> = name.extension().and_then(|extension| extension.to_str());
            name.file_stem() == file.file_name() && group.is_some_and(|group| group.parse::<u32>().is_ok())
        };
        match read_header(file).map(|(_, shards)| shards) {
            Err(problem) if !(is_sharded.is_none() && entries(parent(file)).any(is_of_group)) => Err(problem),
            Ok(shards) if is_sharded == Some(shards.is_none()) => {
                let kind: &str = if shards.is_some() { "a sharded cluster" } else { "one Raft group" };
                Err(format!("{} is the backup of {kind}, which this program cannot restore", file.display()))
            }
            _ => Ok(()),
        }
    }

    /// Contacts no bucket, so that its outage fails no check before a restart.
    fn check_backup_directory(&self) -> Result<(), String> {
        match self.check_backup_to()? {
            Some(Location::Directory(path)) if !self.witness => {
                check_new_directory(&path)?;
                if self.raft.log_archive { check_new_directory(&path.join(ARCHIVE)) } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }

    fn check_members(&self) -> Result<(), MembershipError> {
        if self.join { Ok(()) } else { self.initial_members().map(drop) }
    }

    pub(super) fn initial_members(&self) -> Result<Membership, MembershipError> {
        let mut members: Membership = Membership::new(self.members.clone())?;
        for (node, priority) in &self.priorities {
            members = members.with_priority(*node, *priority)?;
        }
        self.witnesses.iter().try_fold(members, |members, node| members.with_witness(*node))
    }
}

/// Returns whether a node has created a log in this data directory.
pub(super) fn has_log(data: &Path) -> bool {
    contains(data, DEPTH_MAX, &|name| name == Path::new("META"))
}

pub(super) fn has_snapshot(data: &Path) -> bool {
    contains(data, DEPTH_MAX, &|name| name.extension().is_some_and(|extension| extension == "snap"))
}

fn contains(directory: &Path, depth: usize, is_wanted: &dyn Fn(&Path) -> bool) -> bool {
    // A repair keeps damaged data in such a directory.
    let is_in_use = |name: &PathBuf| !name.to_string_lossy().contains(".set-aside-");
    let mut names = entries(directory).filter(is_in_use);
    names.any(|name| is_wanted(&name) || (depth > 1 && contains(&directory.join(name), depth - 1, is_wanted)))
}

/// The node creates the missing part of the path.
fn check_new_directory(directory: &Path) -> Result<(), String> {
    let existing: Option<&Path> = directory.ancestors().find(|path| path.symlink_metadata().is_ok());
    check_directory(existing.unwrap_or(Path::new(".")))
}

pub(super) fn check_data(data: &Path) -> Result<(), String> {
    check_new_directory(data)?;
    // Other entries belong to the application or to the operator.
    let is_storage = |name: &str| {
        let is_group: bool = name.strip_prefix("group").is_some_and(|id| id.parse::<u32>().is_ok());
        is_group
            || ["raft", "snapshots", "wal"].contains(&name)
            || (name == "store" && data.join("HAS-STORE").exists())
    };
    let mut names = entries(data).filter(|name| name.to_str().is_some_and(is_storage));
    names.try_for_each(|name| check_access(&data.join(name), DEPTH_MAX))
}

/// Finds a file or a directory that the node can't open, such as one from a start as root.
fn check_access(path: &Path, depth: usize) -> Result<(), String> {
    let needed: Access = match path.extension() {
        _ if path.is_dir() => Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK,
        Some(extension) if extension == "snap" => Access::READ_OK,
        _ => Access::READ_OK | Access::WRITE_OK,
    };
    // A running node can delete a file at any time.
    if let Some(error) = access(path, needed).err().filter(|error| *error != Errno::NOENT) {
        return Err(format!(
            "cannot use {}: {error}; give the data directory to the user that runs the node, with `chown -R`",
            path.display()
        ));
    }
    // The node ignores copies, such as `META.bak`, and the files that a repair has set aside.
    let is_used = |name: &str| match name.split_once('.') {
        Some(("META", "tmp")) => true,
        Some((stem, "part")) => stem.starts_with("receive"),
        Some((stem, extension)) => !stem.is_empty() && ["seg", "snap", "redb"].contains(&extension),
        None => name != "lost+found",
    };
    let mut names = entries(path).filter(|name| depth > 0 && is_used(&name.to_string_lossy()));
    names.try_for_each(|name| check_access(&path.join(name), depth - 1))
}

pub(super) fn check_trace(file: &Path) -> Result<(), String> {
    match fs::metadata(file) {
        Ok(metadata) if metadata.is_dir() => Err(format!("{} is a directory; name a file", file.display())),
        Ok(_) => check_writable(file),
        Err(_) => check_directory(parent(file)),
    }
}

fn check_directory(path: &Path) -> Result<(), String> {
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => check_writable(path),
        Ok(_) => Err(format!("{} is not a directory", path.display())),
        Err(error) => Err(format!("cannot use the directory {}: {error}", path.display())),
    }
}

fn check_writable(path: &Path) -> Result<(), String> {
    access(path, Access::WRITE_OK).map_err(|error| format!("cannot write to {}: {error}", path.display()))
}

fn parent(file: &Path) -> &Path {
    file.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."))
}

/// Returns the names in a directory, or nothing if it is missing.
fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.file_name().into())
}

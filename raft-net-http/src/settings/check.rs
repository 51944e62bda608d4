//! Finds out whether a node could start on this machine, and changes nothing.

use std::{
    fs,
    net::ToSocketAddrs,
    path::{Path, PathBuf},
};

use raft_actor::{
    backup::BackupReader,
    membership::{Membership, MembershipError},
};
use raft_actor_protocol::Address;
use rustix::fs::{Access, access};

use super::{Settings, SettingsError};

impl Settings {
    /// Runs the checks of a node's start that have no side effects: who could reach the addresses, whether
    /// the paths are usable, and whether a new cluster can form. It binds no port and reads no log, so you
    /// can call it while the node runs. It blocks while it resolves the node's own host names.
    ///
    /// # Errors
    ///
    /// The error lists every problem.
    pub fn check(&self) -> Result<(), SettingsError> {
        let is_foreign = |name: &str| name == "lost+found" || name.starts_with('.');
        let is_new: bool = entries(&self.data).all(|name| is_foreign(&name.to_string_lossy()));
        let results: [(&str, Result<(), String>); 7] = [
            ("address", self.check_exposure(&self.address)),
            ("peer_address", self.peer_address.as_deref().map_or(Ok(()), |it| self.check_exposure(it))),
            ("peer_address", self.check_ports()),
            ("data", check_data(&self.data)),
            ("trace", self.trace.as_deref().map_or(Ok(()), check_trace)),
            // A node with data needs neither the backup nor the initial members.
            (
                "restore",
                self.restore.as_deref().filter(|_| is_new).map_or(Ok(()), |it| self.check_backup(it)),
            ),
            (
                "members",
                if is_new { self.check_members().map_err(|error| error.to_string()) } else { Ok(()) },
            ),
        ];
        let problem = |(name, result): (&str, Result<(), String>)| Some(format!("{name}: {}", result.err()?));
        let problems: Vec<String> = results.into_iter().filter_map(problem).collect();
        if problems.is_empty() { Ok(()) } else { Err(SettingsError { problems }) }
    }

    fn check_exposure(&self, address: &str) -> Result<(), String> {
        // A name that does not resolve yet proves nothing.
        let is_exposed = || {
            let first = address.to_socket_addrs().ok().and_then(|mut resolved| resolved.next());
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

    fn check_ports(&self) -> Result<(), String> {
        let peers: Option<Address> = self.peer_address.as_deref().and_then(|it| Address::parse(it).ok());
        let (Ok(clients), Some(peers)) = (Address::parse(&self.address), peers) else { return Ok(()) };
        let is_same_family: bool = clients.host().contains(':') == peers.host().contains(':');
        let has_wildcard: bool = is_same_family && (clients.is_wildcard() || peers.is_wildcard());
        let overlaps: bool = clients.is_same(&peers) || (has_wildcard && clients.port() == peers.port());
        if overlaps && peers.port() != Some(0) {
            return Err("`address` already uses this port; choose another one, or remove the setting".into());
        }
        Ok(())
    }

    fn check_backup(&self, file: &Path) -> Result<(), String> {
        if self.join {
            return Err("a node that joins a cluster receives its data from there; remove one of `restore` \
                        and `join`"
                .to_owned());
        }
        // In a program with several groups, group 7 restores `<file>.7`.
        let is_of_group = |name: PathBuf| {
            let group: Option<&str> = name.extension().and_then(|extension| extension.to_str());
            name.file_stem() == file.file_name() && group.is_some_and(|group| group.parse::<u32>().is_ok())
        };
        match BackupReader::open(file) {
            Err(error) if !entries(parent(file)).any(is_of_group) => {
                Err(format!("cannot restore the backup {}: {error}", file.display()))
            }
            _ => Ok(()),
        }
    }

    fn check_members(&self) -> Result<(), MembershipError> {
        if self.join {
            return Ok(());
        }
        let mut members: Membership = Membership::new(self.members.clone())?;
        for (node, priority) in &self.priorities {
            members = members.with_priority(*node, *priority)?;
        }
        self.witnesses.iter().try_fold(members, |members, node| members.with_witness(*node)).map(drop)
    }
}

/// The node creates the missing part of the path.
fn check_data(data: &Path) -> Result<(), String> {
    let existing: Option<&Path> = data.ancestors().find(|path| path.symlink_metadata().is_ok());
    check_directory(existing.unwrap_or(Path::new(".")))
}

fn check_trace(file: &Path) -> Result<(), String> {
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

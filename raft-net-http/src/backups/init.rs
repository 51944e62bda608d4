//! What the settings and the backups say about the creation of a cluster.
//!
//! These types are public only for the admin route of `raftctl init`. Methods that read backups block.

#![allow(missing_docs, reason = "these types are no part of the stable API")]

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    time::SystemTime,
};

use raft_actor::{
    backup::BackupReader,
    entry::SnapshotMeta,
    membership::Membership,
    types::{ClusterId, LogIndex},
};
use serde::{Deserialize, Serialize};

use super::{
    archive::{archived_lineage, last_command},
    fetch::{as_url, copy_of, download, on_thread, read_header},
    lineage::Lineage,
    location::{Location, unless_foreign},
    name::Name,
};

/// The settings of a node that matter for a new cluster.
#[derive(Clone, Debug)]
pub struct InitSettings {
    /// The initial members, or why the settings have none.
    pub members: Result<Membership, String>,
    pub join: bool,
    pub witness: bool,
    pub has_restore: bool,
    pub(crate) backup_to: Option<String>,
    pub(crate) has_archive: bool,
    pub(crate) data: PathBuf,
}

/// The backup that an operator wants to restore.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Chosen {
    pub cluster: ClusterId,
    pub snapshot: SnapshotMeta,
    is_sharded: bool,
}

/// The scheduled backup that any cluster has saved last.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LastSaved {
    pub name: String,
    /// The destination dates the file, because the date in its name may come from a wrong clock.
    saved: SystemTime,
    /// `None` if the file is damaged or unreadable.
    snapshot: Option<SnapshotMeta>,
    /// The highest index of any backup with the same cluster id. A copy of the files changes their order.
    index_max: LogIndex,
    /// The last command in the log archive that follows the backup, or 0.
    #[serde(default)]
    archived: LogIndex,
    /// The disks that the archive links to the backup. They can have replaced all of its own.
    #[serde(default)]
    lineage: Option<Lineage>,
}

impl InitSettings {
    /// A bare name of a scheduled backup refers to `backup_to`.
    fn locate(&self, backup: &str) -> Result<PathBuf, String> {
        Ok(match self.backup_to.as_ref().filter(|_| Name::parse(backup).is_some()) {
            Some(place) => Path::new(&Location::parse(place)?.to_string()).join(backup),
            None => backup.into(),
        })
    }

    pub fn read(&self, backup: &str) -> Result<Chosen, String> {
        let (header, shards) = read_header(&self.locate(backup)?)?;
        Ok(Chosen { cluster: header.cluster_id, snapshot: header.snapshot, is_sharded: shards.is_some() })
    }

    /// Returns a local file with the backup, and whether it is a download, which the caller must delete.
    pub fn fetch(&self, backup: &str) -> Result<(PathBuf, bool), String> {
        let backup: PathBuf = self.locate(backup)?;
        match as_url(&backup) {
            Some(url) => download(url, &self.data).map(|()| (copy_of(url, &self.data), true)),
            None => Ok((backup, false)),
        }
    }

    pub fn last_saved(&self) -> Result<Option<LastSaved>, String> {
        let Some(place) = &self.backup_to else { return Ok(None) };
        let location: Location = Location::parse(place)?;
        on_thread(|| last_saved(&location, self.has_archive))
            .map_err(|error| format!("cannot look for earlier backups in {location}: {error}"))
    }
}

fn last_saved(location: &Location, has_archive: bool) -> io::Result<Option<LastSaved>> {
    let destination = location.open("")?;
    let mut names: Vec<(SystemTime, u64, Name)> = Vec::new();
    for name in destination.list()?.iter().filter_map(|file| Name::parse(file)) {
        match destination.metadata(&name.to_string()) {
            // Another cluster may be deleting its old backups.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            metadata => names.push((metadata?.1, name.seconds, name)),
        }
    }
    let Some(&(saved, _, last)) = names.iter().max() else { return Ok(None) };
    let reader = destination.open(&last.to_string()).and_then(BackupReader::new);
    let snapshot: Option<SnapshotMeta> = reader.ok().map(|it| it.header().snapshot.clone());
    let indexes = names.iter().filter(|it| it.2.cluster == last.cluster).map(|it| it.2.index);
    let index_max: LogIndex = indexes.fold(last.index, LogIndex::max);
    let (archived, lineage) = match snapshot.as_ref().map(|it| &it.membership) {
        Some(members) => {
            let archive = location.open_archive("", 0)?;
            let linked = archived_lineage(&*archive, last.cluster, members).map(Some);
            let command = last_command(&*archive, &last, members);
            (unless_foreign(command, has_archive)?, unless_foreign(linked, has_archive)?)
        }
        None => (LogIndex(0), None),
    };
    Ok(Some(LastSaved { name: last.to_string(), saved, snapshot, index_max, archived, lineage }))
}

impl LastSaved {
    /// Combines the results of two nodes, which may save to different directories.
    pub fn or_later(self, other: LastSaved) -> LastSaved {
        let (index_max, archived) = (self.index_max.max(other.index_max), self.archived.max(other.archived));
        let is_later: bool = (other.saved, &other.name) > (self.saved, &self.name);
        LastSaved { index_max, archived, ..if is_later { other } else { self } }
    }

    /// Returns the last archived command, if no backup has it.
    pub fn archived_command(&self) -> Option<LogIndex> {
        Some(self.archived).filter(|archived| *archived > self.index_max)
    }

    /// Returns whether `chosen` provably contains all that the backups and the archive do. The index of a
    /// sharded backup is that of its map, so it says nothing about the data.
    pub fn is_covered_by(&self, chosen: &Chosen) -> bool {
        self.snapshot.as_ref().is_some_and(|last| {
            let lineage: Lineage = self.lineage.clone().unwrap_or_else(|| Lineage::of(&last.membership));
            Lineage::of(&chosen.snapshot.membership).admit(&lineage)
                && self.index_max.max(self.archived) <= chosen.snapshot.last.index
                && (!chosen.is_sharded || last.id == chosen.snapshot.id)
        })
    }
}

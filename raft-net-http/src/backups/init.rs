//! What the settings and the backups say about the creation of a cluster.
//!
//! These types are public only for the admin route of `raftctl init`.

#![allow(missing_docs, reason = "these types are no part of the stable API")]

use std::{
    path::{self, Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use raft_actor::{
    internal::backups::{Chosen, Files, Name, Overview},
    membership::Membership,
};

use super::{
    fetch::{as_url, copy_of, download, read_header, unix_seconds},
    location::Location,
    place::Place,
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

impl InitSettings {
    /// A bare name of a scheduled backup refers to `backup_to`.
    fn locate(&self, backup: &str) -> Result<PathBuf, String> {
        Ok(match self.backup_to.as_ref().filter(|_| Name::parse(backup).is_some()) {
            Some(place) => Path::new(&Location::parse(place)?.to_string()).join(backup),
            None => backup.into(),
        })
    }

    /// This blocks, and so does the next method.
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

    /// Fails if `backup_to` does not respond for `timeout`. The whole listing can take far longer.
    pub async fn histories(&self, timeout: Duration) -> Result<Overview, String> {
        let Some(place) = &self.backup_to else { return Ok(Overview::default()) };
        let location: Location = match Location::parse(place)? {
            // The operator's shell has another working directory.
            Location::Directory(path) => Location::Directory(path::absolute(&path).unwrap_or(path)),
            bucket => bucket,
        };
        let files = Files::new(Arc::new(Place::new(location.clone()).with_timeout(timeout)));
        let overview = Overview::read(&files, self.has_archive, unix_seconds()).await;
        overview.map_err(|error| format!("cannot look for earlier backups in {location}: {error}"))
    }
}

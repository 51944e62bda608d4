//! Saves a backup and verifies it, and deletes old ones.

use std::{collections::BTreeSet, io};

use super::{
    archive::state::Wanted,
    catalog::{Catalog, History, Saved, list_backups, unless_foreign},
    destination::{Content, Files},
    lineage::Lineage,
    name::Name,
    retention::{Others, Retention},
};
use crate::{
    codec::backup_file::{BackupReader, Header},
    model::{
        membership::Membership,
        types::{ClusterId, LogIndex, NodeId},
    },
};

/// The backups at one destination, at one moment.
pub(super) struct Attempt<'a> {
    pub(super) files: &'a Files,
    pub(super) cluster: ClusterId,
    /// The wall clock, in seconds since 1970.
    pub(super) now: u64,
    pub(super) interval_seconds: u64,
    pub(super) keep: u64,
    /// Set if the log archive needs a recent backup.
    pub(super) wanted: Option<Wanted>,
    pub(super) has_archive: bool,
    pub(super) memory: &'a mut Memory,
    /// Publishes an event.
    pub(super) report: &'a (dyn Fn(String) + Sync),
}

/// What a node remembers between its attempts.
#[derive(Default)]
pub(super) struct Memory {
    /// A backup of this node that may exist, but has not passed the verification.
    unverified: Option<Name>,
    /// The backups that have existed before their interval, so they are older than their dates.
    postdated: BTreeSet<Name>,
    pub(super) others: Others,
}

impl Attempt<'_> {
    /// Returns the newest intact backup of the current interval, or `None` if a backup is due. Its writer may
    /// have stopped before it has verified the file.
    pub(super) async fn current(&mut self, members: &Membership) -> io::Result<Option<Name>> {
        self.discard_unverified().await?;
        let all: Vec<Name> = list_backups(self.files, Some(self.cluster)).await?;
        let is_postdated = |name: &Name| !self.has_begun(name) || self.memory.postdated.contains(name);
        let (postdated, mut names): (Vec<Name>, Vec<Name>) = all.into_iter().partition(is_postdated);
        self.memory.postdated = BTreeSet::from_iter(postdated);
        names.retain(|name| self.interval_of(name.seconds) == self.interval_of(self.now));
        let Wanted { index, seconds } = self.wanted.unwrap_or_default();
        names.retain(|name| name.index >= index && name.seconds >= seconds);
        let mut catalog = Catalog::default();
        catalog.add_backups(self.files, &names).await?;
        for Saved { name, .. } in catalog.take(self.cluster, members).backups.into_iter().rev() {
            match self.verify(&name).await {
                Ok(_) => return Ok(Some(name)),
                Err(error) => tracing::warn!(to = self.to(), %error, "ignoring a backup"),
            }
        }
        Ok(None)
    }

    fn to(&self) -> String {
        self.files.destination.to_string()
    }

    /// Returns the id of a backup's snapshot, and its size.
    async fn verify(&self, name: &Name) -> io::Result<(u64, u64)> {
        let verify = |source: &mut dyn io::Read| {
            BackupReader::new(source).and_then(|reader| Ok((reader.header().snapshot.id, reader.verify()?)))
        };
        let verified = self.files.read(&name.to_string(), verify).await;
        verified.map_err(|error| io::Error::new(error.kind(), format!("cannot verify {name}: {error}")))
    }

    /// Only the backup of the next interval lets old files expire, so a further one in this interval must
    /// leave room for it.
    pub(super) async fn room_for_next(&self) -> io::Result<u64> {
        if self.wanted.is_none() {
            return Ok(0);
        }
        match self.list().await?.pop().filter(|it| self.interval_of(it.seconds) == self.interval_of(self.now))
        {
            Some(name) => Ok(2 * self.files.destination.size(&name.to_string()).await?),
            None => Ok(0),
        }
    }

    /// `content` is the whole file, which begins with `header`.
    pub(super) async fn save(&mut self, header: &Header, content: Content, room: u64) -> io::Result<Name> {
        let (cluster, index) = (self.cluster, header.snapshot.last.index);
        let name = Name { cluster, seconds: self.now, index, node: header.node_id };
        let file: String = name.to_string();
        if self.list().await?.contains(&name) {
            return Err(io::Error::other(format!("{file} exists")));
        }
        // An upload can succeed although its last response is lost.
        self.memory.unverified = Some(name);
        let verified: io::Result<u64> = match self.files.destination.save(&file, content, room).await {
            Ok(()) => self.verify(&name).await.and_then(|(id, bytes)| match id == header.snapshot.id {
                true => Ok(bytes),
                false => {
                    Err(io::Error::other(format!("another cluster with the same id has written {file}")))
                }
            }),
            Err(error) => {
                self.memory.unverified.take_if(|_| error.kind() == io::ErrorKind::AlreadyExists);
                Err(error)
            }
        };
        if verified.is_err() {
            let _ = self.discard_unverified().await;
        }
        let bytes: u64 = verified?;
        self.memory.unverified = None;
        let reason: &str = match self.wanted {
            Some(_) => "the log archive needs one to continue from",
            None => "the destination had no backup of the current backup_interval",
        };
        let to: String = self.to();
        tracing::info!(to, file, bytes, reason, "saved and verified a backup");
        (self.report)(format!("saves the backup {file}, because {reason}"));
        Ok(name)
    }

    /// Omits the backups of future intervals, which must neither expire nor make others expire.
    async fn list(&self) -> io::Result<Vec<Name>> {
        let all: Vec<Name> = list_backups(self.files, Some(self.cluster)).await?;
        Ok(all.into_iter().filter(|name| self.has_begun(name)).collect())
    }

    fn has_begun(&self, name: &Name) -> bool {
        self.interval_of(name.seconds) <= self.interval_of(self.now)
    }

    fn interval_of(&self, seconds: u64) -> u64 {
        seconds / self.interval_seconds
    }

    /// Call this only when the current interval has a verified backup. Fails if an old file stays. With a
    /// `writer`, it covers only the backups of that node. The archive expires also without `log_archive`.
    pub(super) async fn delete_old(
        &self,
        (node, members): (NodeId, &Membership),
        writer: Option<NodeId>,
    ) -> io::Result<()> {
        // Only the archive links a backup to this cluster if all disks have changed since.
        let mut catalog = Catalog::default();
        let linked: io::Result<()> = catalog.add_archive(self.files, self.cluster, members).await;
        let archived: Lineage = catalog.clone().take(self.cluster, members).lineage;
        catalog.add_backups(self.files, &self.list().await?).await?;
        let mut history: History = catalog.take(self.cluster, members);
        let unreadable = Vec::from_iter(catalog.unreadable.iter().map(|(name, _)| *name));
        let deleted = self.delete_backups(&mut history.backups, (&archived, &unreadable), writer).await;
        // Backups expire even if the archive is unreadable, but its own files then stay.
        let oldest = history
            .backups
            .first()
            .map(|it| unreadable.iter().fold(it.name.index, |all, it| all.min(it.index)));
        let expired: io::Result<()> = match (linked, oldest) {
            (Ok(()), Some(oldest)) => self.delete_files(&history, oldest, node).await,
            (linked, _) => unless_foreign(linked, self.has_archive),
        };
        deleted.and(expired)
    }

    async fn delete_backups(
        &self,
        remaining: &mut Vec<Saved>,
        (archived, unreadable): (&Lineage, &[Name]),
        writer: Option<NodeId>,
    ) -> io::Result<()> {
        let is_covered = |name: &Name| writer.is_none_or(|writer| name.node == writer);
        let count_linked = |backups: &[Saved], without: Option<Name>| {
            let (mut lineage, others) =
                (archived.clone(), backups.iter().filter(|it| Some(it.name) != without));
            others.rev().filter(|it| lineage.admit(&it.lineage)).count()
        };
        let own = Vec::from_iter(remaining.iter().map(|it| it.name));
        // Oldest first, because a newer backup may be the only link between an older one and this cluster.
        for name in self.split(own.clone()).1.into_iter().rev() {
            if !is_covered(&name) {
                continue;
            } else if count_linked(remaining, Some(name)) + 1 < count_linked(remaining, None) {
                // The node that has written the older one must delete that first.
                break;
            }
            let failed = |error| io::Error::other(format!("cannot delete {name}: {error}"));
            self.delete(&name, "backup_keep newer intervals have a backup").await.map_err(failed)?;
            remaining.retain(|other| other.name != name);
        }
        let (kept, expired) = self.split([&own[..], unreadable].concat());
        let oldest_kept: u64 = kept.last().map_or(0, |name| self.interval_of(name.seconds));
        // A node of another user deletes its own files later in this interval.
        let is_overdue =
            |name: &Name| unreadable.contains(name) && self.interval_of(name.seconds) + 1 < oldest_kept;
        expired.into_iter().filter(is_covered).rfind(is_overdue).map_or(Ok(()), |oldest| {
            Err(io::Error::other(format!(
                "cannot tell whether {oldest} is of this cluster, because it is damaged or unreadable"
            )))
        })
    }

    /// Deletes the archive files that end before an entry. Another user's files stay.
    async fn delete_files(&self, history: &History, oldest: LogIndex, node: NodeId) -> io::Result<()> {
        let mut files: u64 = 0;
        for name in history.files.iter() {
            if name.last >= oldest {
                continue;
            }
            match self.files.destination.delete(&name.to_string()).await {
                Ok(()) => files += 1,
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied && name.writer.node != node => {
                }
                Err(error) => return Err(io::Error::other(format!("cannot delete {name}: {error}"))),
            }
        }
        if files > 0 {
            let reason = "they end before the oldest backup";
            tracing::info!(files, reason, "deleted files of the log archive");
        }
        Ok(())
    }

    /// Returns the backups to keep and the expired ones, newest first.
    fn split(&self, mut names: Vec<Name>) -> (Vec<Name>, Vec<Name>) {
        names.sort_by(|one, other| other.cmp(one));
        let own = Retention { interval_seconds: self.interval_seconds, keep: self.keep };
        let others = self.memory.others.known.values().map(|it| it.count_kept(&names));
        let expired: Vec<Name> = names.split_off(others.fold(own.count_kept(&names), usize::max));
        (names, expired)
    }

    /// Deletes that backup only if it is damaged, because other nodes may have verified it in the meantime.
    /// A read error fails the attempts of its interval, so that retries don't fill the destination.
    async fn discard_unverified(&mut self) -> io::Result<()> {
        let Some(name) = self.memory.unverified else { return Ok(()) };
        if list_backups(self.files, Some(self.cluster)).await?.contains(&name)
            && let Err(error) = self.verify(&name).await
        {
            if error.kind() != io::ErrorKind::InvalidData {
                if self.interval_of(name.seconds) == self.interval_of(self.now) {
                    return Err(error);
                }
                tracing::warn!(to = self.to(), %error, "leaving a backup unverified");
                self.memory.unverified = None;
                return Ok(());
            }
            let failed = |error| io::Error::other(format!("cannot delete the unverified {name}: {error}"));
            self.delete(&name, "it has not passed the verification").await.map_err(failed)?;
        }
        self.memory.unverified = None;
        Ok(())
    }

    async fn delete(&self, name: &Name, reason: &str) -> io::Result<()> {
        let file: String = name.to_string();
        self.files.destination.delete(&file).await?;
        tracing::info!(to = self.to(), file, reason, "deleted a backup");
        (self.report)(format!("deletes the backup {file}, because {reason}"));
        Ok(())
    }
}

#[cfg(test)]
mod tests;

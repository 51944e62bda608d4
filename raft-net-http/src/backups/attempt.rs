//! Saves a backup and verifies it, and deletes old ones.

use std::{collections::BTreeSet, io, iter};

use raft_actor::{
    backup::{BackupReader, Header},
    membership::Membership,
    types::{ClusterId, LogIndex, NodeId},
};

use super::{
    LOG_TARGET,
    archive::state::Wanted,
    destination::{Destination, Pieces},
    lineage::{Lineage, Selection},
    name::Name,
    retention::{Others, Retention},
};

/// The backups at one destination, at one moment.
pub(super) struct Attempt<'a> {
    pub(super) destination: &'a dyn Destination,
    /// The destination, for the log.
    pub(super) to: &'a str,
    pub(super) cluster: ClusterId,
    /// The wall clock, in seconds since 1970.
    pub(super) now: u64,
    pub(super) interval_seconds: u64,
    pub(super) keep: u64,
    /// Set if the log archive needs a recent backup.
    pub(super) wanted: Option<Wanted>,
    /// Only the log archive links a backup to this cluster if all disks have changed since.
    pub(super) archived: Option<Lineage>,
    pub(super) memory: &'a mut Memory,
    /// Publishes an event.
    pub(super) report: &'a dyn Fn(String),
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
    pub(super) fn current(&mut self, members: &Membership) -> io::Result<Option<Name>> {
        self.discard_unverified()?;
        let is_postdated = |name: &Name| !self.has_begun(name) || self.memory.postdated.contains(name);
        let (postdated, mut names): (Vec<Name>, Vec<Name>) =
            self.list_all()?.into_iter().partition(is_postdated);
        self.memory.postdated = BTreeSet::from_iter(postdated);
        names.retain(|name| self.interval_of(name.seconds) == self.interval_of(self.now));
        let Wanted { index, seconds } = self.wanted.unwrap_or_default();
        names.retain(|name| name.index >= index && name.seconds >= seconds);
        for name in self.lineage(members).select(self.destination, names)?.own {
            match self.verify(&name) {
                Ok(_) => return Ok(Some(name)),
                Err(error) => tracing::warn!(target: LOG_TARGET, to = self.to, %error, "ignoring a backup"),
            }
        }
        Ok(None)
    }

    fn lineage(&self, members: &Membership) -> Lineage {
        let mut lineage = Lineage::of(members);
        if let Some(archived) = &self.archived {
            lineage.admit(archived);
        }
        lineage
    }

    /// Returns the header and the size of a backup.
    fn verify(&self, name: &Name) -> io::Result<(Header, u64)> {
        let reader = self.destination.open(&name.to_string()).and_then(BackupReader::new);
        let verified = reader.and_then(|reader| Ok((reader.header().clone(), reader.verify()?)));
        verified.map_err(|error| io::Error::new(error.kind(), format!("cannot verify {name}: {error}")))
    }

    /// `pieces` is the whole file, which begins with `header`.
    pub(super) fn save(&mut self, header: &Header, pieces: Pieces<'_>) -> io::Result<Name> {
        let (cluster, index) = (self.cluster, header.snapshot.last.index);
        let name = Name { cluster, seconds: self.now, index, node: header.node_id };
        let file: String = name.to_string();
        if self.list()?.contains(&name) {
            return Err(io::Error::other(format!("{file} exists")));
        }
        // An upload can succeed although its last response is lost.
        self.memory.unverified = Some(name);
        let saved = self.destination.save(&file, pieces).inspect_err(|error| {
            self.memory.unverified.take_if(|_| error.kind() == io::ErrorKind::AlreadyExists);
        });
        let verified = saved.and_then(|()| match self.verify(&name)? {
            (stored, bytes) if stored.snapshot.id == header.snapshot.id => Ok(bytes),
            _ => Err(io::Error::other(format!("another cluster with the same id has written {file}"))),
        });
        let bytes: u64 = verified.inspect_err(|_| _ = self.discard_unverified())?;
        self.memory.unverified = None;
        let reason: &str = match self.wanted {
            Some(_) => "the log archive needs one to continue from",
            None => "the destination had no backup of the current backup_interval",
        };
        tracing::info!(target: LOG_TARGET, to = self.to, file, bytes, reason, "saved and verified a backup");
        (self.report)(format!("saves the backup {file}, because {reason}"));
        Ok(name)
    }

    fn list_all(&self) -> io::Result<Vec<Name>> {
        let names = self.destination.list()?.into_iter().filter_map(|name| Name::parse(&name));
        Ok(names.filter(|name| name.cluster == self.cluster).collect())
    }

    /// Omits the backups of future intervals, which must neither expire nor make others expire.
    fn list(&self) -> io::Result<Vec<Name>> {
        Ok(self.list_all()?.into_iter().filter(|name| self.has_begun(name)).collect())
    }

    fn has_begun(&self, name: &Name) -> bool {
        self.interval_of(name.seconds) <= self.interval_of(self.now)
    }

    fn interval_of(&self, seconds: u64) -> u64 {
        seconds / self.interval_seconds
    }

    /// Call this only when the current interval has a verified backup. Fails if an old one stays. With a
    /// `writer`, it covers only the backups of that node.
    pub(super) fn delete_old(&self, members: &Membership, writer: Option<NodeId>) -> io::Result<()> {
        let Selection { own, unreadable } = self.lineage(members).select(self.destination, self.list()?)?;
        let is_covered = |name: &&Name| writer.is_none_or(|writer| name.node == writer);
        // Oldest first, because a newer backup may be the only link between an older one and this cluster.
        let (mut remaining, expired) = (own.clone(), self.split(own.clone()).1);
        for name in expired.iter().rev().filter(is_covered) {
            remaining.retain(|other| other != name);
            if remaining.iter().any(|other| other < name)
                && self.lineage(members).select(self.destination, remaining.clone())?.own.len()
                    < remaining.len()
            {
                // The node that has written the older one must delete that first.
                break;
            }
            let failed = |error| io::Error::other(format!("cannot delete {name}: {error}"));
            self.delete(name, "backup_keep newer intervals have a backup").map_err(failed)?;
        }
        let (kept, expired) = self.split([&own[..], &unreadable].concat());
        let oldest_kept: u64 = kept.last().map_or(0, |name| self.interval_of(name.seconds));
        // A node of another user deletes its own files later in this interval.
        let is_overdue =
            |name: &&Name| unreadable.contains(name) && self.interval_of(name.seconds) + 1 < oldest_kept;
        expired.iter().filter(is_covered).rfind(is_overdue).map_or(Ok(()), |oldest| {
            Err(io::Error::other(format!(
                "cannot tell whether {oldest} is of this cluster, because it is damaged or unreadable"
            )))
        })
    }

    /// Returns the lowest index of a backup that may be of this cluster.
    pub(super) fn oldest_index(&self, members: &Membership) -> io::Result<Option<LogIndex>> {
        let Selection { own, unreadable } = self.lineage(members).select(self.destination, self.list()?)?;
        Ok(own.iter().chain(&unreadable).map(|name| name.index).min().filter(|_| !own.is_empty()))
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
    fn discard_unverified(&mut self) -> io::Result<()> {
        let Some(name) = self.memory.unverified else { return Ok(()) };
        let exists: bool = self.destination.list()?.contains(&name.to_string());
        if let Some(error) = exists.then(|| self.verify(&name).err()).flatten() {
            if error.kind() != io::ErrorKind::InvalidData {
                if self.interval_of(name.seconds) == self.interval_of(self.now) {
                    return Err(error);
                }
                tracing::warn!(target: LOG_TARGET, to = self.to, %error, "leaving a backup unverified");
                self.memory.unverified = None;
                return Ok(());
            }
            let failed = |error| io::Error::other(format!("cannot delete the unverified {name}: {error}"));
            self.delete(&name, "it has not passed the verification").map_err(failed)?;
        }
        self.memory.unverified = None;
        Ok(())
    }

    fn delete(&self, name: &Name, reason: &str) -> io::Result<()> {
        let file: String = name.to_string();
        self.destination.delete(&file)?;
        tracing::info!(target: LOG_TARGET, to = self.to, file, reason, "deleted a backup");
        (self.report)(format!("deletes the backup {file}, because {reason}"));
        Ok(())
    }
}

/// Returns the header of a backup, and all its pieces. The first piece must contain the header.
pub(super) fn with_header(
    mut pieces: impl Iterator<Item = io::Result<bytes::Bytes>>,
) -> io::Result<(Header, impl Iterator<Item = io::Result<bytes::Bytes>>)> {
    let first = pieces.next().transpose()?.unwrap_or_default();
    let header: Header = BackupReader::new(&*first)?.header().clone();
    Ok((header, iter::once(Ok(first)).chain(pieces)))
}

#[cfg(test)]
mod tests;

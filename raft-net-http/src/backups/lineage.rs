//! Tells the backups of this cluster from those of another cluster with the same id.
//!
//! Such a cluster may share the destination, or may have been restored with the old id. It may also have lost
//! all its disks and started again empty. Its backups must not replace those of the real data.

use std::{
    collections::BTreeSet,
    io::{self, ErrorKind},
};

use raft_actor::{backup::BackupReader, membership::Membership};

use super::{destination::Destination, name::Name};

pub(super) struct Lineage {
    /// A recovery keeps the data directory, but changes this.
    genesis: u64,
    /// The random incarnations of the data directories that the cluster has had, if its storage has any.
    incarnations: BTreeSet<u64>,
}

impl Lineage {
    pub(super) fn of(members: &Membership) -> Lineage {
        let incarnations = members.nodes().map(|it| members.incarnation(it)).filter(|it| *it != 0).collect();
        Lineage { genesis: members.genesis(), incarnations }
    }

    /// Returns the backups of this cluster, newest first. A backup belongs to it if it shares a data
    /// directory with the cluster or with a newer backup, so all machines can be replaced over time.
    pub(super) fn select(
        mut self,
        destination: &dyn Destination,
        mut names: Vec<Name>,
    ) -> io::Result<Vec<Name>> {
        names.sort_by(|one, other| other.cmp(one));
        let mut own: Vec<Name> = Vec::new();
        for name in names {
            let other: Lineage = match destination.open(&name.to_string()).and_then(BackupReader::new) {
                Ok(backup) => Lineage::of(&backup.header().snapshot.membership),
                Err(error) if is_foreign(&error) => continue,
                Err(error) => return Err(error),
            };
            let (ours, theirs) = (&self.incarnations, &other.incarnations);
            if self.genesis == other.genesis && (ours == theirs || !ours.is_disjoint(theirs)) {
                self.incarnations.extend(other.incarnations);
                own.push(name);
            }
        }
        Ok(own)
    }
}

pub(super) fn has_incarnations(members: &Membership) -> bool {
    members.nodes().any(|node| members.incarnation(node) != 0)
}

/// Whether the file is no backup, belongs to another user, or has just been deleted.
fn is_foreign(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::PermissionDenied | ErrorKind::NotFound)
}

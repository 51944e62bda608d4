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

/// The random incarnations of the data directories that a cluster has had.
pub(super) struct Lineage(BTreeSet<u64>);

impl Lineage {
    /// Falls back on the genesis for a storage without incarnations.
    pub(super) fn of(members: &Membership) -> Lineage {
        match has_incarnations(members) {
            true => {
                Lineage(members.nodes().map(|it| members.incarnation(it)).filter(|it| *it != 0).collect())
            }
            false => Lineage([members.genesis()].into()),
        }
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
            if !self.0.is_disjoint(&other.0) {
                self.0.extend(other.0);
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

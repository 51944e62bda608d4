//! Tells the backups of this cluster from those of another cluster with the same id.
//!
//! Such a cluster may share the destination, or may have been restored with the old id. It may also have lost
//! all its disks and started again empty. Its backups must not replace those of the real data.

use std::{
    collections::BTreeSet,
    io::{self, ErrorKind},
};

use raft_actor::{backup::BackupReader, membership::Membership};
use serde::{Deserialize, Serialize};

use super::{destination::Destination, name::Name};

#[derive(Clone, Debug, Serialize, Deserialize)]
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

    pub(super) fn of_disk(genesis: u64, incarnation: u64) -> Lineage {
        Lineage { genesis, incarnations: Some(incarnation).filter(|it| *it != 0).into_iter().collect() }
    }

    /// Adds the disks of a membership that is known to be of this cluster.
    pub(super) fn extend(&mut self, members: Option<&Membership>) {
        self.incarnations.extend(members.into_iter().flat_map(|members| Lineage::of(members).incarnations));
    }

    /// Returns `None` if the file has just been deleted.
    fn read(destination: &dyn Destination, name: &Name) -> io::Result<Option<Lineage>> {
        match destination.open(&name.to_string()).and_then(BackupReader::new) {
            Ok(backup) => Ok(Some(Lineage::of(&backup.header().snapshot.membership))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// An older backup belongs to a cluster if it shares a data directory with it or with a newer backup, so
    /// all machines can be replaced over time.
    pub(super) fn admit(&mut self, older: &Lineage) -> bool {
        let (ours, theirs) = (&self.incarnations, &older.incarnations);
        let belongs = self.genesis == older.genesis && (ours == theirs || !ours.is_disjoint(theirs));
        if belongs {
            self.incarnations.extend(theirs);
        }
        belongs
    }

    pub(super) fn select(
        mut self,
        destination: &dyn Destination,
        mut names: Vec<Name>,
    ) -> io::Result<Selection> {
        names.sort_by(|one, other| other.cmp(one));
        let mut selection = Selection::default();
        for name in names {
            match Lineage::read(destination, &name) {
                Ok(Some(older)) if self.admit(&older) => selection.own.push(name),
                Ok(_) => {}
                Err(error)
                    if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::PermissionDenied) =>
                {
                    selection.unreadable.push(name);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(selection)
    }
}

/// Some of the backups with one cluster id, newest first.
#[derive(Default)]
pub(super) struct Selection {
    pub(super) own: Vec<Name>,
    /// These are damaged, are archived, or belong to another user. They may be of any cluster.
    pub(super) unreadable: Vec<Name>,
}

/// Sorts backups with one cluster id into their clusters, newest first. Also returns the unreadable ones.
pub(super) fn lineages(destination: &dyn Destination, newest_first: &[Name]) -> (Vec<Vec<Name>>, Vec<Name>) {
    let (mut clusters, mut unreadable): (Vec<(Lineage, Vec<Name>)>, Vec<Name>) = Default::default();
    for name in newest_first {
        let Ok(Some(lineage)) = Lineage::read(destination, name) else {
            unreadable.push(*name);
            continue;
        };
        match clusters.iter_mut().find_map(|(newer, names)| newer.admit(&lineage).then_some(names)) {
            Some(names) => names.push(*name),
            None => clusters.push((lineage, vec![*name])),
        }
    }
    (clusters.into_iter().map(|(_, names)| names).collect(), unreadable)
}

pub(super) fn has_incarnations(members: &Membership) -> bool {
    members.nodes().any(|node| members.incarnation(node) != 0)
}

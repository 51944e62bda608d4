//! Tells the backups of this cluster from those of another cluster with the same id.
//!
//! Such a cluster may share the destination, or may have been restored with the old id. It may also have lost
//! all its disks and started again empty. Its backups must not replace those of the real data.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::model::{membership::Membership, status::Status};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Lineage {
    /// A recovery keeps the data directory, but changes this.
    pub(super) genesis: u64,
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

    pub(super) fn has_disk(&self, genesis: u64, incarnation: u64) -> bool {
        self.genesis == genesis && (incarnation == 0 || self.incarnations.contains(&incarnation))
    }

    /// Adds the disks of a membership that is known to be of this cluster.
    pub(super) fn extend(&mut self, members: &Membership) {
        self.incarnations.extend(Lineage::of(members).incarnations);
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
}

/// Whether the incarnations are still missing, without which a cluster can't recognize its files.
pub(super) fn is_unrecorded(own: &Status, members: &Membership) -> bool {
    own.incarnation != 0 && members.nodes().all(|node| members.incarnation(node) == 0)
}

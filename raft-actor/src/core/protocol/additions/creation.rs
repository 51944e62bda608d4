//! Creating a cluster on request, from nodes that are empty and wait to join one.
//!
//! One of them, the *founder*, stores the first entry or the first snapshot. Its membership already records
//! the [incarnations](super::identity) of all initial members. The rest is ordinary Raft: the founder has the
//! longest log, so the empty members elect it, and receive that log.
//!
//! So a creation has a single step that a crash can't divide, and it is valid only for these disks. A member
//! that loses its disk later has no vote, as in any other cluster.

use super::state::{Protocol, ReceivedSnapshot};
use crate::model::{
    entry::{Entry, Payload, SnapshotMeta},
    membership::Membership,
    types::{LogId, LogIndex, Term},
};

impl Protocol {
    /// Returns whether this node has no entries, has lost none, and follows no leader.
    pub(crate) fn can_found_cluster(&self) -> bool {
        self.log.last() == LogId::ZERO
            && !self.is_fenced()
            && self.leader.is_none()
            && self.snapshots.receiving.is_none()
            && self.snapshots.restoring.is_none()
    }

    /// Empty nodes [abstain](super::bootstrap) if a candidate has only an entry of term 1, because any node
    /// can write that by itself. So this entry has a later term.
    pub(super) fn found_cluster(&mut self, members: Box<Membership>) {
        if let Some(term) = self.enter_first_term(Term(2)) {
            let first = Entry::new(LogId::new(term, LogIndex(1)), Payload::Membership(members));
            self.log.append(vec![first].into());
        }
    }

    /// The storage has received `snapshot`, as if from a leader.
    pub(super) fn found_cluster_from(&mut self, snapshot: SnapshotMeta) {
        if self.enter_first_term(snapshot.last.term).is_some() {
            self.identity.first_snapshot = Some(snapshot.id);
            let next_offset: u64 = snapshot.size_bytes;
            self.snapshots.receiving = Some(ReceivedSnapshot { snapshot, next_offset, is_finishing: true });
        }
    }

    /// Called when the term is on disk. A snapshot with an older term beside it would look like a lost log.
    pub(super) fn restore_first_snapshot(&mut self) {
        if let Some(id) = self.identity.first_snapshot.take() {
            self.snapshot_received(id);
        }
    }

    fn enter_first_term(&mut self, least: Term) -> Option<Term> {
        let term: Term = self.term().next().filter(|_| self.can_found_cluster())?.max(least);
        self.become_follower(term, None);
        Some(term)
    }
}

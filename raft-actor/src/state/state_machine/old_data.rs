//! Which entries and snapshots need the old members of [`StateMachine`](crate::StateMachine).

use crate::{
    model::{
        entry::{Entry, Payload, SnapshotMeta},
        membership::Membership,
        snapshot_meta::{ENTRIES_SKIPPED, LOWER_HALF, TERMS_SKIPPED, genesis_of},
        types::{LogId, LogIndex, Term},
    },
    state::state_machine::Position,
};

/// Which release has written an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Layout {
    First,
    /// The entry that ends the first layout. It has no command.
    EndOfFirst,
    #[default]
    Second,
}

impl Layout {
    /// Returns the layout of an entry that follows `membership`.
    #[inline]
    pub(crate) fn of(entry: &Entry, membership: &Membership) -> Layout {
        match &entry.payload {
            _ if !membership.is_first_layout() => Layout::Second,
            Payload::Membership(next) if !next.is_first_layout() => Layout::EndOfFirst,
            _ => Layout::First,
        }
    }
}

impl Position {
    /// Returns whether the first release of raft-actor wrote this entry. See
    /// `StateMachine::decode_first_layout`.
    #[doc(hidden)]
    #[deprecated(since = "0.1.3", note = "only for the data of release 0.1.0")]
    pub fn is_first_layout(&self) -> bool {
        self.layout == Layout::First
    }
}

impl SnapshotMeta {
    /// Returns whether this snapshot is the backup from which release 0.1.1 has started the cluster.
    pub(crate) fn is_from_backup(&self) -> bool {
        let term = self.last.term.0.checked_sub(TERMS_SKIPPED).map(Term);
        let index = self.last.index.0.checked_sub(ENTRIES_SKIPPED).map(LogIndex);
        let genesis = term.zip(index).map(|(term, index)| genesis_of(self.id, LogId::new(term, index)));
        self.membership_log_id == self.last && genesis == Some(self.membership.genesis() & !LOWER_HALF)
    }
}

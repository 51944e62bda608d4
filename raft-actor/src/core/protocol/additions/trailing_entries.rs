//! The trailing entries: those that stay in the log although a snapshot covers them.
//!
//! They spare a follower that is slightly behind the transfer of a snapshot. Their number and their size are
//! limited, and they give way if the disk is short of space.

use std::collections::VecDeque;

use super::state::Protocol;
use crate::model::types::LogIndex;

/// The size of the trailing entries can exceed its limit by one part in this many.
const MARKS_PER_LIMIT: u64 = 16;
const MARK_BYTES_MIN: u64 = 4 << 10;

/// The core does not know the size of each entry, so it notes the total size at some of them.
#[derive(Clone, Debug, Default)]
pub(super) struct Trailing {
    /// An index, and the size of all entries that the state machine has received up to it. Oldest first.
    marks: VecDeque<(LogIndex, u64)>,
    /// The total size at which the next mark is due.
    next_bytes: u64,
    /// The entries up to this one exceed the limit in bytes, or an operator wants them gone.
    excess_through: LogIndex,
}

impl Protocol {
    /// Called before the state machine receives more entries.
    pub(super) fn mark_log_size(&mut self) {
        let bytes = self.snapshots.dispatched_bytes;
        if bytes >= self.trailing.next_bytes {
            let step = (self.config.snapshot_bytes / MARKS_PER_LIMIT).max(MARK_BYTES_MIN);
            self.trailing.marks.push_back((self.dispatched_index, bytes));
            self.trailing.next_bytes = bytes.saturating_add(step);
        }
    }

    /// Called after a snapshot. A large one takes long, which gives the followers time to pass its last
    /// entry.
    pub(super) fn limit_trailing_bytes(&mut self) {
        let Some(excess) = self.snapshots.taken_bytes.checked_sub(self.config.snapshot_bytes) else { return };
        while let Some((index, _)) = self.trailing.marks.pop_front_if(|(_, bytes)| *bytes <= excess) {
            self.drop_trailing(index);
        }
    }

    pub(super) fn purge_requested(&mut self, through: LogIndex) {
        self.drop_trailing(through);
        self.release_archived(through);
    }

    fn drop_trailing(&mut self, through: LogIndex) {
        self.trailing.excess_through = self.trailing.excess_through.max(through);
    }

    /// Returns the entry before the trailing entries of the snapshot that ends at `last`.
    pub(super) fn before_trailing(&self, last: LogIndex) -> LogIndex {
        let by_count = LogIndex(last.0.saturating_sub(self.config.trailing_entries));
        let usual = by_count.max(self.trailing.excess_through.min(last));
        if !self.space.is_short {
            return usual;
        }
        // A follower would need even more space for a snapshot than for the entries that it lacks.
        let peers = self.leadership().into_iter().flat_map(|leadership| leadership.peers.values());
        let timeout = self.config.election_timeout_max;
        let responding = peers.filter(|peer| peer.has_responded_within(timeout, self.now));
        usual.max(responding.map(|peer| peer.match_index()).fold(last, LogIndex::min))
    }
}

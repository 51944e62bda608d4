//! When entries are committed (Raft §5.3, §5.4.2), and when the state machine receives them.

use super::state::{Applying, Protocol};
use crate::{
    core::{Effect, LogReader},
    model::{
        config::Config,
        entry::Entries,
        types::{LogIndex, Term},
    },
};

impl Protocol {
    /// Commits the entries that a quorum has flushed, if the last of them is from the leader's own term.
    /// Entries of earlier terms are committed only together with such an entry (Raft §5.4.2, Figure 8).
    ///
    /// The quorum need not include the leader's own disk (thesis §10.2.1).
    pub(super) fn advance_commit(&mut self) {
        let Some(leadership) = self.leadership() else { return };
        if self.commit_index == self.log.last().index {
            // All entries are already committed. Under low load, this is true for most batches.
            return;
        }
        // ANCHOR: commit
        let reached = self.membership().quorum_index(|node| {
            if node == self.id {
                // The leader's disk counts like any other.
                self.log.flushed()
            } else {
                leadership.peers.get(&node).map_or(LogIndex(0), |peer| peer.match_index())
            }
        });
        if reached >= leadership.term_start {
            self.commit_index = self.commit_index.max(reached);
        }
        // ANCHOR_END: commit
        if !self.config.skips_panics() {
            self.leader_first.cleared = self.commit_index;
        }
    }

    /// Raises the commit index to an entry that [every node may apply](super::leader_first). It never
    /// decreases.
    pub(super) fn commit_to(&mut self, index: LogIndex) {
        self.commit_index = self.commit_index.max(index);
        self.leader_first.cleared = self.leader_first.cleared.max(index);
    }

    /// Returns whether this leader knows the commit index. A new leader does not know it until it has
    /// committed an entry of its own term (thesis §6.4). An entry that a skip will discard does not count.
    pub(super) fn has_committed_in_term(&self) -> bool {
        self.is_term_start_committed() && self.skip.is_none()
    }

    pub(super) fn is_term_start_committed(&self) -> bool {
        self.leadership().is_some_and(|leadership| self.commit_index >= leadership.term_start)
    }

    /// Returns the term of this leader once the state machine has applied the first entry of the term. The
    /// state then contains everything that earlier leaders have committed. Returns `None` on all other nodes.
    pub(crate) fn leading_term(&self) -> Option<Term> {
        let leadership = self.leadership()?;
        (self.applied_index >= leadership.term_start && self.skip.is_none()).then(|| self.term())
    }

    /// Sends committed entries to the state machine, as long as it has room for them. Sends each entry once,
    /// in order, unless the state machine fails and drops it.
    pub(super) fn apply_committed(&mut self) {
        self.take_first_snapshot();
        // Unlike in Figure 2, an entry must also be on this node's own disk. Otherwise, a crash could leave
        // the state machine ahead of the log.
        let last = self.commit_index.min(self.log.flushed());
        if self.dispatched_index >= last {
            return;
        }
        let last = last.min(self.last_applicable());
        // Raft §7: if a snapshot is being restored, the next entries must be applied to its state.
        while self.dispatched_index < last
            && self.snapshots.restoring.is_none()
            && !self.failures.is_rebuilding
            && !self.awaits_first_snapshot()
            && self.applying.has_room(&self.config)
            && !self.awaits_receipt()
        {
            let (first, bytes_max) = (self.dispatched_index.next(), self.config.append_bytes_max);
            let Some(entries) = self.read_log(LogReader::Applier, first, last, bytes_max) else { return };
            // A hold can have arrived while the disk was reading.
            let entries = entries.slice(0, entries.len().min((last.0 - self.dispatched_index.0) as usize));
            let entries = entries.slice(0, self.count_before_held(&entries));
            match self.count_before_first_snapshot(&entries) {
                Some(count) => {
                    self.dispatch(entries.slice(0, count));
                    self.take_first_snapshot();
                }
                None => self.dispatch(entries),
            }
        }
    }

    #[inline]
    fn dispatch(&mut self, entries: Entries) {
        if entries.is_empty() {
            return;
        }
        let bytes = entries.size_bytes();
        self.mark_log_size();
        self.dispatched_index = LogIndex(self.dispatched_index.0 + entries.len() as u64);
        self.applying.batches.push_back((self.dispatched_index, bytes));
        self.applying.bytes += bytes;
        self.snapshots.dispatched_bytes += bytes;
        self.snapshots.dispatched_entries += entries.len() as u64;
        self.effects.push(Effect::Apply(entries));
    }

    /// Called when the state machine has applied all entries up to `index`.
    pub(super) fn applied(&mut self, index: LogIndex) {
        self.applied_index = self.applied_index.max(index.min(self.dispatched_index));
        let applied = self.applied_index;
        self.commit_to(applied);
        while let Some((_, bytes)) = self.applying.batches.pop_front_if(|(last, _)| *last <= applied) {
            self.applying.bytes -= bytes;
        }
        self.take_snapshot_if_due();
    }
}

impl Applying {
    fn has_room(&self, config: &Config) -> bool {
        (self.batches.len() as u64) < config.inflight_max && self.bytes < config.inflight_bytes_max
    }
}

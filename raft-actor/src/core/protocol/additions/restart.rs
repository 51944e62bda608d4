//! A restarted node returns to the last entry that it had applied, without a leader.
//!
//! Raft keeps the commit index in memory (Figure 2), which leaves a restarted node with its snapshot until a
//! leader confirms the log. So the node also stores its last applied entry, and commits it at the start. That
//! is safe, because a committed entry stays committed. For the same reason, the record may lag.
//!
//! Without a record, the node may have applied its whole log, and only a leader can confirm that.

use super::state::Protocol;
use crate::model::types::{LogId, LogIndex, NodeId};

/// What keeps a node from returning to the state that it had before its restart.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Obstacle {
    NoRecord,
    LostEntries,
    OlderBuild,
    FailedCommand,
    NoReceipt,
}

/// The proof that the cluster has lost a committed entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Contradiction {
    pub(crate) leader: NodeId,
    /// The leader's entry at an index at which this node has committed another one.
    pub(crate) entry: LogId,
}

impl Protocol {
    /// Commits the entry that the node had applied before its restart. From then on, the core reports a
    /// [`Contradiction`] instead of panicking, so that the node can reset the record before it stops.
    pub(crate) fn with_last_applied(mut self, record: LogId) -> Protocol {
        if self.log.holds(record) {
            self.commit_to(record.index);
        }
        // A release that ignores the record may have run in the meantime.
        let is_outdated: bool = record == LogId::ZERO || record < self.log.purged();
        self.lacks_record = is_outdated && !self.log.has_only_elections();
        self.applied_before_start = Some(if self.lacks_record { self.log.last() } else { record });
        self
    }

    /// Returns whether the record shows that the log has lost entries.
    pub(super) fn has_lost_applied(&self) -> bool {
        !self.lacks_record && self.applied_before_start() > self.log.last()
    }

    pub(crate) fn applied_before_start(&self) -> LogId {
        self.applied_before_start.unwrap_or_default()
    }

    /// Returns whether the node still applies committed entries that it had applied before its restart.
    pub(crate) fn is_replaying(&self) -> bool {
        let last: LogId = self.applied_before_start();
        self.applied_index < last.index
            && self.applied_index < self.last_applicable()
            && self.is_committed(last)
            && !self.lacks_receipt()
    }

    /// Returns why the node can't return to the entry that it had applied before its restart. A state with an
    /// entry of a later term counts as newer, because a recovered cluster continues there.
    pub(crate) fn replay_obstacle(&self) -> Option<Obstacle> {
        let last: LogId = self.applied_before_start();
        if self.has_lost_state {
            // No snapshot from the leader helps a build that can't restore it.
            (!self.is_new_enough()).then_some(Obstacle::OlderBuild)
        } else if self.applied_index >= last.index
            || self.log_id_at(self.applied_index).max(self.log.purged()) >= last
        {
            None
        } else if !self.is_committed(last) {
            Some(if self.lacks_record { Obstacle::NoRecord } else { Obstacle::LostEntries })
        } else if self.last_undisputed() < last.index {
            Some(Obstacle::FailedCommand)
        } else if self.lacks_receipt() {
            Some(Obstacle::NoReceipt)
        } else {
            (self.last_applicable() < last.index).then_some(Obstacle::OlderBuild)
        }
    }

    fn is_committed(&self, entry: LogId) -> bool {
        entry.index <= self.commit_index && self.log.holds(entry)
    }

    /// Returns the last entry that the state machine has received, or only the last one that it has applied.
    /// Returns `None` if an earlier run has got further.
    pub(crate) fn last_applied(&self, includes_pending: bool) -> Option<LogId> {
        let last = self.log_id_at(if includes_pending { self.dispatched_index } else { self.applied_index });
        (last >= self.applied_before_start()).then_some(last)
    }

    pub(super) fn log_id_at(&self, index: LogIndex) -> LogId {
        self.term_at(index).map_or(LogId::ZERO, |term| LogId::new(term, index))
    }

    /// Returns whether the leader's `entry` differs from a committed one. The state may contain that entry,
    /// so the caller must ignore the message, and the node must stop.
    pub(super) fn is_contradicted_by(&mut self, entry: LogId) -> bool {
        let differs: bool = match self.term_at(entry.index) {
            Some(term) => entry.index <= self.commit_index && term != entry.term,
            // Terms never decrease in a log.
            None => {
                let purged: LogId = self.log.purged();
                entry.index < purged.index && entry.term > purged.term && !self.has_skipped_over(entry)
            }
        };
        let Some(leader) = self.leader.filter(|_| differs && self.applied_before_start.is_some()) else {
            return false;
        };
        self.contradiction = Some(Contradiction { leader, entry });
        true
    }

    pub(crate) fn contradiction(&self) -> Option<Contradiction> {
        self.contradiction
    }
}

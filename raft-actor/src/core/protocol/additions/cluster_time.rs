//! The time of the cluster: how long it has had a leader.
//!
//! The leader writes the time into each entry, so all nodes see the same time when they apply the entry. A
//! new leader continues from the time of its last entry. So the time never goes back, and it stands still
//! while there is no leader.
//!
//! If the state machine waits for a time, the leader makes sure that an entry with this time exists. Until
//! then, it also writes an entry every [`TIME_LOST_MAX`], so that a change of leader loses little time.

use std::time::Duration;

use super::state::Protocol;
use crate::{
    entry::Payload,
    receipt::Recorder,
    types::{ClusterTime, Time},
};

/// The maximum time that the cluster forgets if the leader fails while the state machine waits for a time.
const TIME_LOST_MAX: Duration = Duration::from_secs(1);

/// The clock of a leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClusterClock {
    start: ClusterTime,
    /// The time that has passed since then.
    elapsed: Duration,
}

impl ClusterClock {
    pub(super) fn starting_at(start: ClusterTime) -> ClusterClock {
        ClusterClock { start, elapsed: Duration::ZERO }
    }

    fn now(&self) -> ClusterTime {
        self.start.after(self.elapsed)
    }
}

impl Protocol {
    /// Returns the time for new entries. On a node that does not lead, this is the time of the last entry.
    pub(crate) fn cluster_time(&self) -> ClusterTime {
        self.leadership().map_or_else(|| self.log.last_time(), |leadership| leadership.clock.now())
    }

    pub(crate) fn last_log_time(&self) -> ClusterTime {
        self.log.last_time()
    }

    /// Advances the clock of a leader. A long pause counts only as one election timeout: if the machine was
    /// suspended, the other nodes have probably elected another leader.
    pub(super) fn advance_cluster_time(&mut self, elapsed: Duration) {
        if self.waits_for_skip() {
            // No client can renew a lease in this time.
            return;
        }
        let elapsed = elapsed.min(self.config.election_timeout_min);
        if let Some(leadership) = self.leadership_mut() {
            leadership.clock.elapsed += elapsed;
        }
    }

    /// Returns the time at which the leader must append an entry for the state machine. Returns `None` if the
    /// state machine waits for nothing, or if the log already has an entry with the awaited time.
    fn next_time_entry(&self) -> Option<ClusterTime> {
        let deadline = self.applying.deadline?;
        let last = self.log.last_time();
        let awaited = Some(deadline).filter(|deadline| *deadline > last)?;
        (self.accepts_proposals().is_ok() && !self.is_log_full())
            .then(|| awaited.min(last.after(TIME_LOST_MAX)))
    }

    /// Appends an entry without a command if the state machine waits for the current time.
    pub(super) fn write_due_time(&mut self) {
        if self.next_time_entry().is_some_and(|due| due <= self.cluster_time()) {
            if self.recorder().is_some_and(Recorder::has_rows) {
                self.precede_with_receipt();
            }
            self.append_own(Payload::Noop);
        }
    }

    /// Returns when [`Protocol::write_due_time`] has something to do.
    pub(super) fn time_entry_due(&self) -> Option<Time> {
        let due = self.next_time_entry().filter(|_| !self.waits_for_skip())?;
        Some(self.now.after(due.since(self.cluster_time())))
    }
}

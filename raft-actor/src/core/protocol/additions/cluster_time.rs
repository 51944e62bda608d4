//! The time of the cluster: how long it has had a leader.
//!
//! The leader writes the time into each entry, so all nodes see the same time when they apply the entry.
//! While it appends nothing, it sends its [`IdleTime`] with a heartbeat. A new leader continues from that
//! time, or from its last entry. So the time never goes back, and it stands still while there is no leader.
//!
//! If the state machine waits for a time, the leader makes sure that an entry with this time exists. Until
//! then, it also writes an entry every [`TIME_LOST_MAX`], which even a crash of all nodes preserves.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::state::Protocol;
use crate::{
    core::Effect,
    model::{
        entry::Payload,
        extensions::{Extensions, Tagged, tag},
        message::Message,
        receipt::Recorder,
        types::{ClusterTime, NodeId, Term, Time},
    },
};

/// How much time the cluster forgets if the leader fails.
const TIME_LOST_MAX: Duration = Duration::from_secs(1);

/// A time that the leader of `term` has reached. Voters pass it to candidates, and a stop stores it.
///
/// It counts only while the log ends in that term. A later leader may have continued from an earlier time,
/// and a jump would shorten the leases that it has granted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct IdleTime {
    term: Term,
    time: ClusterTime,
}

impl Tagged for IdleTime {
    const TAG: u32 = tag::IDLE_TIME;
}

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

    /// Returns what [`Protocol::cluster_time`] would be in a step at `now`.
    pub(crate) fn cluster_time_at(&self, now: Time) -> ClusterTime {
        let Some(ClusterClock { start, elapsed }) = self.leadership().map(|it| it.clock) else {
            return self.cluster_time();
        };
        start.after(elapsed + self.counted(now.since(self.now)))
    }

    pub(crate) fn last_log_time(&self) -> ClusterTime {
        self.log.last_time()
    }

    pub(super) fn idle_time(&self) -> Option<&IdleTime> {
        Some(&self.idle_time).filter(|it| it.term == self.log.last().term && it.time > self.log.last_time())
    }

    /// Returns the time from which this node would continue as the leader.
    pub(super) fn known_time(&self) -> ClusterTime {
        self.idle_time().map_or(self.log.last_time(), |it| it.time)
    }

    /// Returns the earliest and the latest time for a read. The latest one stands still without a leader.
    pub(crate) fn read_times(&self) -> (ClusterTime, ClusterTime) {
        let (known, is_current) = (self.known_time(), self.applied_index == self.log.last().index);
        let latest: ClusterTime = known.after(TIME_LOST_MAX).after(self.config.election_timeout_min);
        (if is_current { known } else { ClusterTime(0) }, latest)
    }

    pub(super) fn learn_time(&mut self, extensions: &Extensions) {
        let is_valid = |it: &IdleTime| it.term == self.log.last().term && it.time <= ClusterTime::MAX;
        if let Some(received) = extensions.get().filter(is_valid) {
            self.idle_time = self.idle_time.max(received);
        }
    }

    /// Called on the leader when a heartbeat is due.
    pub(super) fn share_time(&mut self) {
        let time: ClusterTime = self.cluster_time();
        if self.receipts.is_in_node && time.since(self.known_time()) >= TIME_LOST_MAX {
            self.idle_time = IdleTime { term: self.term(), time };
            let peers = self.peers.addresses.keys().copied().filter(|peer| self.is_in_contact(*peer));
            Vec::from_iter(peers).into_iter().for_each(|peer| self.send_time(peer));
        }
    }

    pub(super) fn send_time(&mut self, to: NodeId) {
        if let Some(extensions) = self.idle_time().map(Extensions::of) {
            self.effects.push(Effect::Send { to, message: Message::Extension(extensions) });
        }
    }

    /// Returns how much of this time a leader counts. A long pause counts only as one election timeout: if
    /// the machine was suspended, the other nodes have probably elected another leader.
    fn counted(&self, elapsed: Duration) -> Duration {
        // Before the skip, no client can renew a lease.
        if self.waits_for_skip() { Duration::ZERO } else { elapsed.min(self.config.election_timeout_min) }
    }

    pub(super) fn advance_cluster_time(&mut self, elapsed: Duration) {
        let elapsed: Duration = self.counted(elapsed);
        if let Some(leadership) = self.leadership_mut() {
            leadership.clock.elapsed += elapsed;
        }
    }

    /// Returns the time at which the leader must append an entry for the state machine. Returns `None` if the
    /// state machine waits for nothing, or if the log already has an entry with the awaited time.
    fn next_time_entry(&self) -> Option<ClusterTime> {
        // A run has its own entries for that.
        let deadline = self.applying.deadline.filter(|_| !self.runs_requests())?;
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

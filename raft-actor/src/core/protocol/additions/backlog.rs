//! Whether a node is *behind*: it works, but has so much to apply that it could not serve a request now.
//!
//! Health, readiness and the choice of the next leader all use this. The number of entries says little,
//! because a command can take a microsecond or seconds. So the node measures how long its entries wait. After
//! a time without a leader it has no such measure, and is behind until it has applied what it has missed.
//!
//! For the leadership, this is only a preference. The only complete log can be on such a node, and a leader
//! that stops or has a full disk may have no other successor.

use std::time::Duration;

use super::{
    progress::Progress,
    state::{Applying, Protocol},
};
use crate::model::types::{LogIndex, Time};

impl Protocol {
    pub(crate) fn is_behind(&self, now: Time) -> bool {
        let Applying { timed, was_late, missed, .. } = self.applying;
        let is_late = timed.is_some_and(|(index, since)| {
            (was_late || now.since(since) >= self.config.request_timeout) && self.has_backlog_through(index)
        });
        (is_late || self.has_backlog_through(missed) || self.is_replaying()) && !self.is_log_full()
    }

    /// The same for a peer. It can't see the entries that still wait for the link.
    pub(super) fn is_peer_behind(&self, peer: &Progress) -> bool {
        peer.is_behind
            || peer.oldest_sent().is_some_and(|at| self.now.since(at) >= self.config.request_timeout)
    }

    /// Times the last committed entry, and then the one that is last by then.
    #[inline]
    pub(super) fn watch_backlog(&mut self) {
        let (applied, last) = (self.applied_index, self.commit_index.min(self.log.flushed()));
        if applied >= last {
            (self.applying.timed, self.applying.was_late) = (None, false);
            return;
        }
        if let Some((_, since)) = self.applying.timed.take_if(|(index, _)| *index <= applied) {
            self.applying.was_late = self.now.since(since) >= self.config.request_timeout;
        }
        self.applying.timed.get_or_insert((last, self.now));
    }

    /// The next AppendEntries message says how much this node has missed.
    pub(super) fn expect_backlog(&mut self) {
        self.applying.missed = LogIndex(u64::MAX);
    }

    /// Returns whether this node has won an election although it is behind, and still keeps its clients
    /// waiting. That does not count if the previous leader has chosen it, perhaps for an operator. But a
    /// leader that has stopped since may only have lacked a better choice at that moment.
    pub(crate) fn leads_from_behind(&self) -> bool {
        self.leadership().is_some_and(|leadership| {
            self.applied_index < leadership.term_start.min(self.leader_first.cleared)
                && !self.elections.chosen_by.is_some_and(|previous| self.is_in_contact(previous))
                && self.now.since(leadership.elected_at) >= self.config.election_timeout_min
                && self.is_behind(self.now)
        })
    }

    /// Returns the age of the latest read index, if the log has its entries, and only work that should end
    /// within `request_timeout` can delay such a read.
    pub(super) fn read_confirmed_ago(&self, now: Time) -> Option<Duration> {
        let (requested, index) = self.latest_read_index?;
        let will_serve = index <= self.log.last().index.min(self.last_applicable())
            && self.leader.is_some()
            && self.can_serve()
            && !(self.is_behind(now) || self.is_group_waiting() || self.applying.is_housekeeping)
            && !self.is_log_full();
        will_serve.then(|| now.since(requested))
    }
}

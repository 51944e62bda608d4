//! State machines that hang.
//!
//! A node whose state machine hangs cannot serve, so it works like a witness (see `readiness.rs`): it accepts
//! no proposals, transfers leadership, and is the last to start an election.
//!
//! A follower declines leadership after half of the time after which a leader gives it up. So if one command
//! is slow on every node, the leader finds no successor, and stays. That does not hold if it
//! [applies first](super::leader_first), because the followers have not begun the command. But each
//! node applies that command in the end, and then doubles the time that it would wait as the leader.
//! Otherwise, a leader task that writes such a command would move the leadership without end.

use std::time::Duration;

use super::state::Protocol;
use crate::model::types::{LogIndex, Time};

/// How long a hang that has ended makes a leader wait longer.
const HANG_MEMORY: Duration = Duration::from_secs(600);

impl Protocol {
    pub(crate) fn election_timeout_min(&self) -> Duration {
        self.config.election_timeout_min
    }

    /// Returns how long the state machine has been hanging, or `None` if it works. It hangs if it has work,
    /// and makes no progress for `request_timeout`.
    pub(crate) fn apply_stalled_for(&self, now: Time) -> Option<Duration> {
        let silence = now.since(self.applying.blocked_since?);
        (silence >= self.config.request_timeout).then_some(silence)
    }

    /// Returns whether the state machine hangs at a command that a successor would have to begin anew, and
    /// recent hangs have ended after a similar time.
    pub(super) fn awaits_slow_command(&self) -> bool {
        self.apply_stalled_for(self.now).is_some_and(|it| it < self.hang_limit())
            && (self.is_applying_first() || self.logs_rows())
            && self.has_usable_state()
    }

    fn hang_limit(&self) -> Duration {
        let (limit, until) = self.applying.hang_limit;
        if self.now < until { limit } else { self.config.request_timeout }
    }

    pub(super) fn apply_resumed(&mut self) {
        if let Some(length) = self.apply_stalled_for(self.now) {
            // The cause may be on this machine, so one long hang must not cause a long wait.
            let limit = length.min(self.hang_limit()).saturating_mul(2).max(self.hang_limit());
            self.applying.hang_limit = (limit, self.now.after(HANG_MEMORY));
        }
        self.applying.blocked_since = None;
        self.applying.backlog_end = self.applicable_index();
    }

    /// Returns the last committed entry that the state machine can apply.
    pub(crate) fn applicable_index(&self) -> LogIndex {
        self.commit_index.min(self.last_applicable())
    }

    /// Returns whether the state machine still works on the entries through `last`. A failed entry ends that.
    pub(crate) fn has_backlog_through(&self, last: LogIndex) -> bool {
        self.applied_index < last && self.applied_index < self.last_applicable()
    }

    /// Returns whether the state machine is blocked, or still applies the entries that were committed in the
    /// meantime. Without the second part, a series of slow commands would move leadership after each one.
    pub(super) fn declines_leadership(&self) -> bool {
        self.applying.blocked_since.is_some() || self.has_backlog_through(self.applying.backlog_end)
    }
}

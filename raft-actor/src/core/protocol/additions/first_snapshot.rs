//! The initial state as a stored fact.
//!
//! A replica that applies the log from its first entry begins with the initial state of its own build, so
//! another build can give acknowledged commands other results. So a node takes a snapshot when it reaches the
//! first command, and then compacts the first entry. A new replica then needs that snapshot.
//!
//! A log without commands stays whole, because it must still count as [empty](super::bootstrap).

use super::state::Protocol;
use crate::{
    core::Effect,
    model::{
        entry::{Entry, Payload},
        types::{LogIndex, Time},
    },
};

/// Returns the command of the application in a command of the log, if there is one.
pub(crate) type ApplicationPart = fn(&[u8]) -> Option<&[u8]>;

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum FirstSnapshot {
    /// A bare core has no state.
    #[default]
    Off,
    Unneeded,
    AwaitsCommand(ApplicationPart, fn(&[u8]) -> bool),
    /// The first command waits for the snapshot, at most until this time.
    Due(Time),
}

impl Protocol {
    /// Call this once the core knows what the state contains. `needs_creation` recognizes a command that has
    /// no effect until another one has created the state.
    pub(crate) fn with_first_snapshot(
        mut self,
        part: ApplicationPart,
        needs_creation: fn(&[u8]) -> bool,
    ) -> Protocol {
        self.first_snapshot = match self.snapshots.enabled {
            false => FirstSnapshot::Unneeded,
            // A database has applied its commands in an earlier run.
            true if self.dispatched_index.0 > 0 && !self.log.has_only_elections() => {
                FirstSnapshot::Due(Time(0))
            }
            true => FirstSnapshot::AwaitsCommand(part, needs_creation),
        };
        self
    }

    /// If the next entries contain the first command, returns how many of them precede the snapshot. A
    /// command of the framework does, because the first one of a data group creates its shards.
    pub(super) fn count_before_first_snapshot(&mut self, entries: &[Entry]) -> Option<usize> {
        let FirstSnapshot::AwaitsCommand(part, needs_creation) = self.first_snapshot else { return None };
        for (position, entry) in entries.iter().enumerate() {
            if let Payload::Command(command) = &entry.payload
                && !self.is_receipt(entry)
                && (self.snapshots.latest.is_some() || !needs_creation(command))
            {
                self.first_snapshot = FirstSnapshot::Due(self.now.after(self.config.request_timeout / 4));
                return Some(position + usize::from(part(command).is_none()));
            }
        }
        None
    }

    /// The applier takes the snapshot after the entries that it has received so far.
    #[inline]
    pub(super) fn take_first_snapshot(&mut self) {
        if !matches!(self.first_snapshot, FirstSnapshot::Due(_)) {
            return;
        }
        if self.snapshots.latest.is_some() || self.snapshots.is_unsupported {
            self.first_snapshot = FirstSnapshot::Unneeded;
        } else if self.can_take_snapshot()
            && self.snapshots.failure.is_none()
            && self.dispatched_index.0 > 0
            && !self.log.is_first_layout_after(self.dispatched_index)
            && !(self.has_lost_state || self.failures.is_rebuilding)
        {
            self.take_snapshot(Effect::TakeSnapshot);
        }
    }

    /// A large state, or one whose snapshot fails, must not stop the cluster.
    #[inline]
    pub(super) fn awaits_first_snapshot(&self) -> bool {
        matches!(self.first_snapshot, FirstSnapshot::Due(until) if self.now < until)
            && self.snapshots.is_taking
            && !self.snapshots.is_waiting
    }

    /// Returns the entry that must leave the log once a snapshot covers it, or 0.
    pub(super) fn obsolete_first_entry(&self) -> LogIndex {
        let is_whole: bool =
            !matches!(self.first_snapshot, FirstSnapshot::Off) && self.log.purged().index.0 == 0;
        LogIndex(u64::from(is_whole && !self.log.has_only_elections()))
    }
}

//! Replaces damaged data. The state machine still has everything that a damaged snapshot or an applied entry
//! contains, so a new snapshot makes both unnecessary. A node that can't read the entry that it must apply
//! next asks the leader for that snapshot.

use std::{collections::BTreeMap, time::Duration};

use super::state::Protocol;
use crate::{
    core::{Effect, LogReader},
    model::types::{LogIndex, Time},
};

/// The minimum time between two attempts. A failing disk can damage every new snapshot.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The time between two reads of an unreadable entry. The disk may recover.
const READ_AGAIN_AFTER: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default)]
pub(super) struct Damage {
    /// Whether the latest snapshot is damaged or missing.
    pub(super) in_snapshot: bool,
    /// The log is intact again when it is purged through this entry.
    through: LogIndex,
    /// The entries whose last read has failed, and when to read them again.
    pub(super) unreadable: BTreeMap<LogIndex, Time>,
    retry_at: Time,
}

impl Damage {
    /// Returns the last damaged entry that a snapshot through `last` replaces, or 0.
    pub(super) fn last_within(&self, last: LogIndex) -> LogIndex {
        let damaged = self.unreadable.keys().copied().chain([self.through]);
        damaged.filter(|index| *index <= last).max().unwrap_or_default()
    }
}

impl Protocol {
    pub(super) fn snapshot_damaged(&mut self) {
        self.snapshots.damage.in_snapshot = self.snapshots.latest.is_some();
        self.heal();
    }

    pub(super) fn log_damaged(&mut self, through: LogIndex) {
        self.snapshots.damage.through = through;
        self.heal();
    }

    pub(super) fn log_unreadable(&mut self, reader: LogReader, index: LogIndex) {
        self.log_reads.remove(&reader);
        self.snapshots.damage.unreadable.insert(index, self.now.after(READ_AGAIN_AFTER));
    }

    pub(super) fn follow_unreadable(&mut self) {
        let purged = self.log.purged().index;
        self.snapshots.damage.unreadable.retain(|index, _| *index > purged);
        self.heal();
    }

    pub(crate) fn has_unreadable_entries(&self) -> bool {
        !self.snapshots.damage.unreadable.is_empty()
    }

    /// Returns the entry that the state machine needs next, if it is unreadable.
    pub(super) fn unreadable_next(&self) -> Option<LogIndex> {
        self.snapshots.damage.unreadable.keys().copied().find(|it| *it == self.next_to_read())
    }

    /// Returns whether a snapshot of this node or of a peer can replace an entry. If not, a node that needs
    /// the entry must stop, so that another one leads.
    pub(crate) fn can_replace(&self, index: LogIndex) -> bool {
        let members = self.membership();
        let has_peer = members.nodes().any(|node| node != self.id && members.can_lead(node));
        let has_snapshots = self.snapshots.enabled && !self.snapshots.is_unsupported && !self.is_witness();
        has_snapshots && index <= if has_peer { self.commit_index } else { self.dispatched_index }
    }

    /// Returns whether a snapshot of the current state would replace damaged data.
    pub(crate) fn can_heal(&self) -> bool {
        let damage = &self.snapshots.damage;
        let covered = self.snapshots.latest.as_ref().map_or(LogIndex(0), |latest| latest.last.index);
        (damage.in_snapshot || covered < damage.last_within(self.applied_index)) && !self.has_lost_state
    }

    pub(super) fn heal(&mut self) {
        let retry_at = self.snapshots.damage.retry_at.max(self.snapshots.full_refused_until);
        if self.now >= retry_at && self.can_heal() && self.can_take_snapshot() {
            self.snapshots.damage.retry_at = self.now.after(RETRY_AFTER);
            self.take_snapshot(Effect::TakeSnapshot);
        }
    }
}

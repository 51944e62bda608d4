//! The entries that stay in the log until the archive has them.
//!
//! The archive must never fill the disk. So the hold ends for entries that take too much space, on a disk
//! that is short of space, and at an operator's purge. The archive then has a gap.

use super::state::Protocol;
use crate::model::{
    entry::TermMap,
    membership::Membership,
    types::{LogId, LogIndex},
};

/// The held entries may take this many times `snapshot_bytes` on the disk, and at least [`HELD_BYTES_MIN`].
const HELD_SNAPSHOTS: u64 = 4;
const HELD_BYTES_MIN: u64 = 64 << 20;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ArchiveHold {
    /// The entries after this one stay.
    released: LogIndex,
    /// Whether the storage reports the size of its files.
    is_measured: bool,
}

/// The applied entries that a node can archive.
#[derive(Clone)]
pub(crate) struct Unarchived {
    terms: TermMap,
    pub(crate) last: LogIndex,
    /// The newest membership.
    pub(crate) members: Membership,
    /// The index of each decision to skip a command, and a membership with it.
    pub(crate) skips: Vec<(LogIndex, Membership)>,
    /// Whether log compaction waits for the archive.
    pub(crate) is_awaited: bool,
}

impl Unarchived {
    /// Returns the entry `after`, or a later one if the log has been compacted. `None` unless it is applied.
    pub(crate) fn previous(&self, after: LogIndex) -> Option<LogId> {
        let index: LogIndex = after.max(self.terms.purged().index);
        (index <= self.last).then_some(LogId::new(self.terms.term_at(index)?, index))
    }
}

impl Protocol {
    /// The hold begins before the archive has said what it needs.
    pub(crate) fn with_archive(mut self, has_archive: bool) -> Protocol {
        self.archive = has_archive.then(ArchiveHold::default);
        self
    }

    pub(crate) fn has_archive(&self) -> bool {
        self.archive.is_some()
    }

    pub(super) fn release_archived(&mut self, through: LogIndex) {
        self.archive.iter_mut().for_each(|hold| hold.released = hold.released.max(through));
    }

    /// Returns the last entry that the archive lets the node purge.
    pub(super) fn archive_limit(&self) -> LogIndex {
        self.archive.filter(|_| !self.space.is_short).map_or(LogIndex(u64::MAX), |hold| hold.released)
    }

    /// Returns the last of the entries that only the hold keeps, and their number.
    fn held(&self) -> (LogIndex, u64) {
        let latest = self.snapshots.latest.as_ref();
        let last = latest.map_or(LogIndex(0), |it| self.before_trailing(it.last.index));
        (last, last.0.saturating_sub(self.archive_limit().max(self.log.purged().index).0))
    }

    /// The files include the padding of each write, which can be far larger than its entries.
    pub(super) fn log_measured(&mut self, bytes: u64) {
        self.archive.iter_mut().for_each(|hold| hold.is_measured |= bytes > 0);
        self.limit_hold(bytes, self.log.last().index.0 - self.log.purged().index.0);
    }

    /// Called after a snapshot, for a storage that reports no size.
    pub(super) fn limit_unmeasured_hold(&mut self) {
        if self.archive.is_some_and(|hold| !hold.is_measured) {
            self.limit_hold(self.snapshots.dispatched_bytes, self.snapshots.dispatched_entries);
        }
    }

    /// Takes `bytes / entries` as the size of an entry.
    fn limit_hold(&mut self, bytes: u64, entries: u64) {
        let (last, count) = self.held();
        let limit: u64 = self.config.snapshot_bytes.saturating_mul(HELD_SNAPSHOTS).max(HELD_BYTES_MIN);
        if (bytes / entries.max(1)).saturating_mul(count) > limit {
            self.release_archived(last);
        }
    }

    /// A restored or recovered cluster has nothing to archive until it has raised its counters, because no
    /// entry records that. After a stop, the applier still finishes and acknowledges the entries that it has.
    pub(crate) fn unarchived(&self, has_stopped: bool) -> Option<Unarchived> {
        let may_fail: bool = self.is_applying_first() || self.halt().is_some() || self.failures.is_rebuilding;
        let members: &Membership = self.membership();
        let skips = self.rebuild_sources().1.into_iter();
        self.skip.is_none().then(|| Unarchived {
            terms: self.log.terms().clone(),
            last: match has_stopped {
                true if !self.is_log_full() && may_fail => self.applied_index,
                true if !self.is_log_full() => self.dispatched_index,
                _ => self.applied_index.min(self.log.flushed()),
            },
            members: members.clone(),
            skips: skips.map(|it| (it.at, members.clone().with_decision(Some(&it)))).collect(),
            is_awaited: self.held().1 > 0,
        })
    }
}

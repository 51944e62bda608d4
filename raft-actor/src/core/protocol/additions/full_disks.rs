//! Full disks.
//!
//! All replicas hold the same data, so their disks fill up together. A node therefore waits for space instead
//! of stopping.
//!
//! While its log is full, a node holds its unflushed entries in memory, as with a slow disk. It acknowledges
//! none of them, but answers heartbeats, so the leader keeps its quorum and reads work. A leader whose log is
//! full accepts no commands. It transfers leadership if a quorum gets ahead of it (see `slow_disks.rs`).
//!
//! A node needs space for a snapshot before it can free any. So it compacts its log early if the space for
//! the next snapshot is about to run out.

use std::time::Duration;

use super::state::{Protocol, Snapshots};
use crate::{
    core::{Effect, Input},
    model::types::{LogId, Time},
};

/// The log takes space in whole files. This many bytes, or half of the free space, may go at any time.
const ALLOCATION_BYTES_MAX: u64 = 128 << 20;

/// How long a snapshot that did not fit waits after the free space has grown.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// How often failed retries can double [`RETRY_AFTER`]. The attempts of other groups can look like new space.
const RETRY_DOUBLINGS_MAX: u32 = 6;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Space {
    log_full_since: Option<Time>,
    /// The last entry of a purge that the storage has not finished. Later writes wait for it.
    pub(super) purging: Option<LogId>,
    /// The latest report.
    free_bytes: u64,
    log_bytes: u64,
    /// Whether the log grows into the space that the next snapshot needs.
    pub(super) is_short: bool,
    /// Whether the last snapshot from the leader did not fit.
    has_refused_snapshot: bool,
    /// Whether the last snapshot for a peer, or to replace damaged data, has failed.
    pub(super) has_failed_optional: bool,
    /// A retry needs clearly more free space than this.
    failed_with: u64,
    /// Whether the next report shows the space with which the last attempt has failed.
    has_just_failed: bool,
    /// Whether more space has shortened the current backoff, and how many such retries have failed.
    retries_early: bool,
    failed_retries: u32,
    /// Whether the state machine stores its state itself, so that its snapshots are nearly empty.
    has_database: bool,
}

impl Space {
    fn count_failure(&mut self, is_repeated: bool) {
        let was_early = std::mem::take(&mut self.retries_early);
        self.failed_retries = RETRY_DOUBLINGS_MAX.min(self.failed_retries + u32::from(was_early));
        if !is_repeated {
            (self.failed_with, self.failed_retries) = (0, 0);
        }
    }
}

impl Protocol {
    pub(crate) fn with_database(mut self, has_database: bool) -> Protocol {
        self.space.has_database = has_database;
        self
    }

    pub(crate) fn has_database(&self) -> bool {
        self.space.has_database
    }

    pub(super) fn set_log_full(&mut self, is_full: bool) {
        // The free space of the log's disk says nothing about that of a database.
        if !is_full && self.space.has_database && self.snapshot_lacks_space() {
            let soon = self.now.after(RETRY_AFTER);
            self.snapshots.full_refused_until = self.snapshots.full_refused_until.min(soon);
        }
        self.space.log_full_since = is_full.then(|| self.space.log_full_since.unwrap_or(self.now));
        // The time without space does not count as a stall.
        self.disk.busy_since = self.disk.busy_since.map(|_| self.now);
    }

    pub(crate) fn is_log_full(&self) -> bool {
        self.space.log_full_since.is_some()
    }

    /// Returns whether the log has been full for longer than a transfer of leadership takes.
    pub(crate) fn stays_full(&self, now: Time) -> bool {
        let is_transferring = self.leadership().is_some_and(|leadership| leadership.transfer.is_some());
        let full_for = self.space.log_full_since.map(|since| now.since(since));
        full_for >= Some(self.config.election_timeout_max.saturating_mul(2)) && !is_transferring
    }

    /// Estimates the size of the next snapshot: the state rarely grows by more than the size of its commands.
    /// Returns `None` while a snapshot is being written, because the free space then says little.
    pub(crate) fn next_snapshot_bytes(&self) -> Option<u64> {
        let snapshots = &self.snapshots;
        let covered = match (snapshots.is_taking, snapshots.is_waiting) {
            (false, _) => snapshots.taken_bytes,
            (true, true) => snapshots.taken_before_full.1,
            (true, false) => return None,
        };
        let grown = snapshots.dispatched_bytes - covered;
        Some(self.last_state_bytes().map_or(0, |bytes| bytes.saturating_add(grown)))
    }

    /// Returns the size of the last snapshot, or `None` if the next one has no state.
    fn last_state_bytes(&self) -> Option<u64> {
        let Snapshots { enabled, is_unsupported, latest, .. } = &self.snapshots;
        let has_state = *enabled && !is_unsupported && !self.space.has_database && !self.is_witness();
        has_state.then(|| latest.as_ref().map_or(0, |latest| latest.size_bytes))
    }

    /// Returns whether the log grows into the space that a snapshot of `needed` bytes takes.
    fn is_short(needed: u64, free_bytes: u64, log_bytes: u64) -> bool {
        // The reports come at intervals, so the log must be able to grow by half in the meantime.
        let margin = (free_bytes / 2).min(ALLOCATION_BYTES_MAX).saturating_add(log_bytes / 2);
        log_bytes > 0 && free_bytes < needed.saturating_add(margin)
    }

    /// Returns the input for the space on the disks, if it can have any effect. Others would only fill the
    /// traces.
    pub(crate) fn space_report(
        &self,
        log_disk: (u64, u64),
        free_for_snapshots: Option<u64>,
    ) -> Option<Input> {
        let (free_bytes, log_bytes) = log_disk;
        let is_short = self
            .next_snapshot_bytes()
            .is_some_and(|needed| Protocol::is_short(needed, free_bytes, log_bytes));
        // A copy of a database waits for the volume of the snapshots. Two reports of one disk differ little.
        let other =
            free_for_snapshots.filter(|it| self.space.has_database && !is_short && *it < free_bytes / 2);
        // A purge would free nothing there.
        let (free_bytes, log_bytes) = other.map_or(log_disk, |free_bytes| (free_bytes, 0));
        (is_short || self.space.is_short || self.awaits_space())
            .then_some(Input::FreeSpace { free_bytes, log_bytes })
    }

    pub(super) fn space_reported(&mut self, free_bytes: u64, log_bytes: u64) {
        let Some(needed) = self.next_snapshot_bytes() else { return };
        let (before, is_short) = (self.space, Protocol::is_short(needed, free_bytes, log_bytes));
        self.space = Space { free_bytes, log_bytes, is_short, ..before };
        if self.awaits_space() {
            self.retry_if_grown();
        }
        // A snapshot may free nothing, because other groups or a peer need the files. So each new file of the
        // log causes at most one. The log can also shrink and fill up again between two reports.
        if is_short && (!before.is_short || log_bytes > before.log_bytes || self.is_log_full()) {
            self.compact_early();
        }
    }

    fn compact_early(&mut self) {
        let snapshots = &self.snapshots;
        if self.applied_index > snapshots.taken_index
            && self.space.free_bytes > self.last_state_bytes().unwrap_or(0)
            && snapshots.failure.as_ref().is_none_or(|failure| failure.is_full)
            && self.can_take_snapshot()
            && !self.has_lost_state
        {
            self.take_snapshot(Effect::TakeSnapshot);
        }
    }

    /// Returns whether a snapshot waits for its next attempt, because it did not fit.
    fn awaits_space(&self) -> bool {
        self.snapshot_lacks_space()
            || (self.space.has_failed_optional && self.now < self.snapshots.full_refused_until)
            || (self.space.has_refused_snapshot && self.snapshots.failures > 0)
    }

    /// The pause after this failure is long, so more free space must end it. The first report causes another
    /// attempt, because the space may have returned since the failure.
    pub(super) fn optional_snapshot_failed(&mut self) {
        let is_repeated = std::mem::replace(&mut self.space.has_failed_optional, true);
        self.space.count_failure(is_repeated);
        self.full_snapshot_failed();
    }

    /// Called before a failure for lack of space is recorded.
    pub(super) fn snapshot_did_not_fit(&mut self) {
        self.space.count_failure(self.awaits_space());
        self.space.has_just_failed = true;
    }

    /// Shortens the backoff if there is clearly more space than in the failed attempts. Space that has come
    /// and gone does not count, because no attempt may have had it.
    fn retry_if_grown(&mut self) {
        let Space { free_bytes, failed_with, .. } = self.space;
        if std::mem::take(&mut self.space.has_just_failed) {
            self.space.failed_with = failed_with.max(free_bytes);
        } else if free_bytes < failed_with / 2 {
            self.space.failed_with = free_bytes;
        } else if free_bytes > failed_with.saturating_add(failed_with / 4) {
            self.space.failed_with = free_bytes;
            let soon = self.now.after(RETRY_AFTER * (1 << self.space.failed_retries));
            self.space.retries_early = true;
            self.snapshots.full_refused_until = self.snapshots.full_refused_until.min(soon);
            self.snapshots.refused_until = self.snapshots.refused_until.min(soon);
        }
    }

    /// Returns whether the last snapshot of this node's own state did not fit.
    pub(super) fn snapshot_lacks_space(&self) -> bool {
        self.snapshots.failure.as_ref().is_some_and(|failure| failure.reason.is_none())
    }

    /// Gives up a snapshot from the leader that does not fit. The leader keeps offering it.
    pub(super) fn snapshot_not_stored(&mut self, id: u64) {
        if self.snapshots.receiving.take_if(|receiving| receiving.snapshot.id == id).is_some() {
            self.snapshot_did_not_fit();
            self.space.has_refused_snapshot = true;
            self.refuse_snapshots();
        }
    }
}

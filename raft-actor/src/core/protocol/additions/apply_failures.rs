//! A node whose state machine has failed on a committed entry, and how each node follows the
//! [decisions](super::skip_decisions) about such an entry.
//!
//! The applier rebuilds the state before the entry, and waits there. The node then works like one that has
//! lost its state (see `readiness.rs`). It continues after a committed skip, or with a snapshot from a leader
//! that has applied the entry.
//!
//! After an operator's skip, a node can return that has applied the entry. It recognizes this, also after a
//! restart, because a state stores the newest decision that it has followed. It then discards its state.

use super::state::Protocol;
use crate::{
    core::Effect,
    model::{
        entry::SnapshotMeta,
        membership::{
            Membership,
            decision::{ApplyFailure, Decision, Verdict},
        },
        receipt::{Mismatch, Recorder},
        types::{LogId, LogIndex, Term, Time},
    },
};

#[derive(Clone, Debug, Default)]
pub(super) struct Failures {
    /// The entry before which the state machine waits, and since when.
    pub(super) halt: Option<(ApplyFailure, Time)>,
    /// The first entry with another result than its receipt. The state machine halts there if it can.
    pub(super) mismatch: Option<Mismatch>,
    /// Whether the snapshot of another build has replaced a mismatch. The next one would halt the other nodes
    /// if this build led.
    is_refuted: bool,
    /// Whether the applier reads the latest snapshot and the entries after it.
    pub(super) is_rebuilding: bool,
    /// The node may have applied the entries through this one in an earlier run.
    pub(super) earlier_runs: LogId,
    /// The decisions through this index need no further action.
    followed: LogIndex,
    /// The newest decision that the state had followed when it was loaded.
    loaded: LogIndex,
    /// Set if the state is damaged, or contains a skipped command. A snapshot must cover this entry.
    contradicted: LogIndex,
}

impl Failures {
    pub(super) fn after_start(last: LogId) -> Failures {
        Failures { earlier_runs: last, ..Failures::default() }
    }
}

/// A node that has lost entries may have applied any of the terms through its fence.
pub(super) fn end_of(fence: Term) -> LogId {
    LogId::new(fence, LogIndex(u64::MAX))
}

impl Protocol {
    /// `members` is the membership that the state contains at the start.
    pub(crate) fn with_state_of(mut self, members: &Membership) -> Protocol {
        self.failures.loaded = members.decided_at();
        self.follow_announcement_in(members);
        self
    }

    pub(super) fn apply_failed(&mut self, failure: ApplyFailure) {
        // The applier drops its pending entries, because this node may lose its leadership before the skip.
        self.dispatched_index = failure.entry.index.previous();
        self.applying.batches.clear();
        self.applying.bytes = 0;
        (self.failures.halt, self.failures.is_rebuilding) = (Some((failure, self.now)), true);
        self.state_bounds();
        self.following.ack_due = true;
        if let Some(leadership) = self.leadership_mut() {
            leadership.is_heartbeat_due = true;
        }
    }

    /// A snapshot spares the next rebuild a slow replay. Like one for a peer, it waits for no turn, and may
    /// fail.
    pub(super) fn state_rebuilt(&mut self, was_slow: bool) {
        self.failures.is_rebuilding = false;
        if was_slow && self.can_take_snapshot() && self.now >= self.snapshots.full_refused_until {
            self.take_snapshot(Effect::TakeFullSnapshot);
            self.snapshots.is_of_rebuild = true;
        }
    }

    pub(crate) fn is_saving_rebuild(&self) -> bool {
        self.snapshots.is_taking && self.snapshots.is_of_rebuild
    }

    /// Clients may have seen all applied entries, so the snapshot that replaces the state must cover them.
    pub(super) fn state_lost(&mut self) {
        (self.has_lost_state, self.failures.is_rebuilding) = (true, false);
        self.failures.contradicted = self.failures.contradicted.max(self.applied_index);
        self.applying.batches.clear();
        self.applying.bytes = 0;
        self.following.ack_due = true;
    }

    /// Returns the failure at which the state machine waits, and since when.
    pub(crate) fn halt(&self) -> Option<&(ApplyFailure, Time)> {
        self.failures.halt.as_ref()
    }

    pub(crate) fn mismatch(&self) -> Option<Mismatch> {
        self.failures.mismatch
    }

    /// Returns whether a mismatch keeps this node from leading, and from asking for a snapshot. A snapshot of
    /// the build that has recorded the entry would only hide the mismatch, whichever node leads. But a halted
    /// node compacts no log, so it takes that snapshot before its disk is full.
    pub(super) fn is_blocked_by_mismatch(&self) -> bool {
        let stays = |it: Mismatch| {
            let has_other_leader: bool =
                self.leader_build().is_some() && self.leader_build() != it.recorded_by;
            !(has_other_leader || self.space.is_short || self.logs_rows())
        };
        !self.has_lost_state && self.mismatch().is_some_and(|it| self.halt().is_none() || stays(it))
    }

    fn leader_build(&self) -> Option<Recorder> {
        if self.leadership().is_some() { self.recorder() } else { self.following.leader_build }
    }

    /// Returns whether this node should lead only if no other node can.
    pub(crate) fn is_impaired(&self) -> bool {
        self.has_impairment || (self.failures.is_refuted && !self.logs_rows())
    }

    pub(super) fn halted_at(&self) -> Option<LogIndex> {
        self.halt().map(|(failure, _)| failure.entry.index)
    }

    /// Returns the snapshot from which the applier can rebuild the state, and the skips that it must repeat.
    pub(crate) fn rebuild_sources(&self) -> (Option<SnapshotMeta>, Vec<Decision>) {
        let followed = self.log.decisions().iter().filter(|it| it.at <= self.failures.followed);
        (
            self.snapshots.latest.clone(),
            followed.filter(|it| it.verdict == Verdict::Skipped).cloned().collect(),
        )
    }

    pub(crate) fn decision_at(&self, at: LogIndex) -> Option<&Decision> {
        let decisions = self.log.decisions();
        decisions.get(decisions.binary_search_by_key(&at, |decision| decision.at).ok()?)
    }

    /// Returns the committed decision to skip the entry at `index`.
    pub(super) fn skip_of(&self, index: LogIndex) -> Option<&Decision> {
        let is_skip = |it: &&Decision| it.verdict == Verdict::Skipped && it.at <= self.commit_index;
        self.decisions_after(index).iter().filter(is_skip).find(|it| it.subject() == index)
    }

    pub(super) fn decisions_after(&self, index: LogIndex) -> &[Decision] {
        let decisions = self.log.decisions();
        &decisions[decisions.partition_point(|decision| decision.at <= index)..]
    }

    /// Passes committed skips to the applier, before it gets their entries.
    pub(super) fn follow_decisions(&mut self) {
        while let [decision, later @ ..] = self.decisions_after(self.failures.followed) {
            let (at, subject) = (decision.at, decision.subject());
            let final_at = match decision.verdict {
                Verdict::Held => later.first().map_or(LogIndex(u64::MAX), |next| next.at),
                Verdict::Released | Verdict::Skipped => at,
            };
            // A restart commits the last applied entry, and would apply the command without its decision.
            let durable = self.commit_index.min(self.log.flushed());
            if final_at > durable || self.has_lost_state || self.snapshots.restoring.is_some() {
                return;
            }
            if decision.verdict == Verdict::Skipped && !self.is_witness() {
                if subject > self.dispatched_index {
                    self.effects.push(Effect::SkipCommand { index: subject, decided_at: at });
                    self.failures.halt.take_if(|(failure, _)| failure.entry.index == subject);
                    self.failures.mismatch.take_if(|it| it.entry.index == subject);
                } else if subject > self.applied_index {
                    // The state machine has the entry, and will either apply it or fail.
                    return;
                } else if at > self.failures.loaded {
                    (self.has_lost_state, self.failures.contradicted) = (true, at);
                    return;
                }
            }
            self.failures.followed = at;
        }
    }

    /// Returns the last entry that failures and decisions let the state machine apply.
    pub(super) fn last_undisputed(&self) -> LogIndex {
        let own = self.halted_at().map_or(LogIndex(u64::MAX), LogIndex::previous).min(self.last_cleared());
        let limit = |decision: &Decision| match decision.verdict {
            _ if self.is_witness() => None,
            _ if decision.subject() > self.dispatched_index => Some(decision.subject().previous()),
            // A state that passes the decision could no longer tell that it contains the command.
            Verdict::Skipped => Some(decision.at.previous()),
            Verdict::Held | Verdict::Released => None,
        };
        self.decisions_after(self.failures.followed).iter().filter_map(limit).fold(own, LogIndex::min)
    }

    /// Before a skip, a leader asks only members whether they have applied the command, so no other node may.
    pub(super) fn last_as_member(&self) -> LogIndex {
        let (log_id, members) = self.log.membership();
        match self.config.skips_panics() && !members.contains(self.id) {
            true => log_id.index.max(self.applied_before_start().index),
            false => LogIndex(u64::MAX),
        }
    }

    /// Returns the entry after which no run of this node has applied any, as far as its disk is the same.
    pub(super) fn last_touched(&self) -> LogId {
        let restoring = self.snapshots.restoring.as_ref().map(|snapshot| snapshot.last);
        let in_this_run = self.log_id_at(self.dispatched_index).max(self.log.purged());
        let others = [restoring, self.fence().map(end_of), Some(self.applied_before_start())];
        others.into_iter().flatten().fold(self.failures.earlier_runs.max(in_this_run), LogId::max)
    }

    /// Returns the entry that a snapshot must cover to replace a lost, wrong or halted state.
    pub(super) fn end_of_missing_state(&self) -> Option<LogIndex> {
        let lost = self.has_lost_state.then(|| self.log.purged().index.max(self.failures.contradicted));
        lost.max(self.halted_at())
    }

    /// Called when the applier has restored the leader's snapshot.
    pub(super) fn state_replaced(&mut self, snapshot: &SnapshotMeta) {
        let loaded = snapshot.membership.decided_at();
        let is_refuted: bool =
            self.failures.is_refuted || (self.mismatch().is_some() && self.leader_build() != self.recorder());
        self.failures = Failures { loaded, is_refuted, ..Failures::after_start(self.failures.earlier_runs) };
        self.follow_announcement_in(&snapshot.membership);
    }

    /// Returns the commit index for a peer whose log is known to match through `last`. The peer must have a
    /// decision before it learns that the command is committed.
    pub(super) fn commit_for(&self, last: LogIndex) -> LogIndex {
        let subjects = self.decisions_after(last).iter().map(Decision::subject);
        let cleared = self.leader_first.cleared;
        subjects.filter(|it| *it <= last).map(LogIndex::previous).fold(cleared, LogIndex::min)
    }
}

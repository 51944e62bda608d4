//! Skips the terms and log indexes that a lost cluster may have used.
//!
//! Applications use both as fencing tokens, and sessions use indexes as ids. A cluster that starts from a
//! backup or a survivor cannot know how far the old cluster, or another restore, has counted. Only the wall
//! clock orders them, and the nodes must agree on one reading of it:
//!
//! 1. A candidate for the first election takes its term from its clock. The term of the cluster's first
//!    committed entry is the agreed reading, and determines the index at which the log continues.
//! 2. A leader that has applied this entry stores its state as a snapshot at that index, and continues its
//!    log there. A follower does the same when it sees the leader there, so it needs no transfer. That
//!    matters if a witness leads, which has no state to send.
//!
//! Until step 2, leaders append only the no-op of their term, and no node applies more than the first entry.
//! So all nodes that take step 2 store the same state under the same log ID, and discard only no-ops.
//! Afterwards, the cluster is an ordinary one with high numbers.

use std::time::Duration;

use super::{log::Cut, state::Protocol};
use crate::{
    core::Effect,
    model::{
        entry::{Entry, Payload, SnapshotMeta},
        snapshot_meta::{ENTRIES_SKIPPED, TERMS_SKIPPED},
        types::{LogId, LogIndex, Term},
    },
};

/// The Unix time of term 0: the start of 2025. A late start keeps the terms near `TERM_JUMP_MAX`, which
/// limits how fast an empty node reaches them.
const EPOCH: Duration = Duration::from_secs(1_735_689_600);

/// The clock reserves one term per tick.
pub(crate) const TICK: Duration = Duration::from_millis(100);

/// A million entries per second. Indexes stay below 2^53 until the year 2310.
const ENTRIES_PER_TICK: u64 = 100_000;

/// Quick elections can put a new cluster this many terms ahead of a correct clock.
const TERMS_AHEAD_MAX: u64 = 10;

/// Returns the first term of a cluster that succeeds one whose last known term is `last`. If the clock is
/// evidently wrong, skips a fixed number of terms.
pub(crate) fn first_term(last: Term, unix_time: Duration) -> Term {
    let ticks = u64::try_from(unix_time.saturating_sub(EPOCH).as_millis() / TICK.as_millis()).unwrap_or(0);
    let is_plausible = ticks >= TERMS_SKIPPED.max(last.0.saturating_sub(TERMS_AHEAD_MAX));
    Term(if is_plausible {
        ticks.max(last.0.saturating_add(1))
    } else {
        last.0.saturating_add(TERMS_SKIPPED)
    })
}

/// Returns the log ID after which a cluster with this first entry continues. All releases must agree on it.
fn destination(first: LogId) -> LogId {
    let by_clock = first.term.0.saturating_mul(ENTRIES_PER_TICK);
    let is_plausible = first.index.0 < by_clock && by_clock < u64::MAX / 2;
    let index = if is_plausible { by_clock } else { first.index.0 + ENTRIES_SKIPPED };
    LogId::new(first.term, LogIndex(index))
}

/// Returns the index at which a shard continues that a backup has saved at the index `last`.
pub(crate) fn counter_floor(last: LogIndex, unix_time: Duration) -> LogIndex {
    destination(LogId::new(first_term(Term(0), unix_time), last)).index
}

/// A skip that this node has not made yet.
#[derive(Clone, Debug)]
pub(super) struct Skip {
    /// The index of the new cluster's first entry.
    pub(super) first: LogIndex,
    /// Whether a leader has been seen at the new index.
    is_decided: bool,
}

impl Protocol {
    /// Call this after [`Protocol::with_snapshots`].
    pub(crate) fn with_unix_time(mut self, unix_time: Duration) -> Protocol {
        self.started = Some((self.now, unix_time));
        self.prepare_skip();
        self
    }

    /// Prepares the skip if the log is that of a new cluster from a backup or a survivor.
    pub(super) fn prepare_skip(&mut self) {
        let latest = self.snapshots.latest.as_ref();
        let restored = latest.filter(|it| it.is_backup_before_skip()).map(|it| it.last.index.next());
        let (id, membership) = self.log.membership();
        let is_recovered = id.term.0 >= TERMS_SKIPPED
            && membership.genesis() != self.log.previous_membership().genesis()
            && membership.nodes().eq([self.id])
            && !membership.is_first_layout();
        let first = is_recovered.then_some(id.index).or(restored).filter(|_| self.started.is_some());
        let first = first.filter(|first| self.snapshots.enabled && first.0 <= u64::MAX / 2);
        self.skip = first.map(|first| Skip { first, is_decided: false });
    }

    /// Returns the term for an election that would ordinarily have the term `next`.
    pub(super) fn skip_terms(&self, next: Term) -> Term {
        match (&self.skip, self.started) {
            (Some(Skip { first, .. }), Some((started, unix_time))) if self.log.last().index < *first => {
                next.max(first_term(self.log.last().term, unix_time.saturating_add(self.now.since(started))))
            }
            _ => next,
        }
    }

    /// Called with the entry `prev` of each AppendEntries. If it has the new index, the first entry is
    /// committed, and has the same term. The leader has purged it, but its content is the same in every term.
    pub(super) fn follow_skip(&mut self, prev: LogId) {
        let Some(skip) = &mut self.skip else { return };
        let first = LogId::new(prev.term, skip.first);
        if prev != destination(first) || self.log.purged().index.next() != first.index {
            return;
        }
        skip.is_decided = true;
        if !self.log.holds(first) && first.index > self.commit_index {
            let time = self.log.last_time();
            self.log.truncate(Cut::From(first.index), self.commit_index);
            let members = self.membership().end_of_first_layout();
            let payload = members.map_or(Payload::Noop, |members| Payload::Membership(Box::new(members)));
            self.log.append(vec![Entry::new(first, payload).with_time(time)].into());
        }
        self.commit_to(first.index);
    }

    /// A skip discards no-ops of later terms, so it can lower the last log ID. If only one of two logs has
    /// skipped, returns whether that is the candidate's: it is the more up-to-date one.
    pub(super) fn compare_skips(&self, candidate: LogId) -> Option<bool> {
        let Some(Skip { first, .. }) = self.skip else {
            return (candidate.index < self.log.purged().index).then_some(false);
        };
        let term: Term = self.log.terms().term_at(first)?.min(candidate.term);
        (candidate.index >= destination(LogId::new(term, first)).index).then_some(true)
    }

    /// Returns whether `entry` can be a no-op of a leader that has not skipped yet, unlike this node.
    pub(super) fn has_skipped_over(&self, entry: LogId) -> bool {
        let purged: LogId = self.log.purged();
        purged.term.0 >= TERMS_SKIPPED
            && (destination(LogId::new(purged.term, entry.index)) == purged
                || entry.index.0 < purged.index.0.saturating_sub(ENTRIES_SKIPPED / 2))
    }

    /// Returns whether the log begins at the new index, and has nothing but the leader's no-op and elections.
    pub(super) fn is_just_restored(&self) -> bool {
        let purged: LogId = self.log.purged();
        purged.term.0 >= TERMS_SKIPPED
            && purged.term.0.checked_mul(ENTRIES_PER_TICK) == Some(purged.index.0)
            && self.log.has_only_elections_from(purged.index.next().next())
    }

    /// Returns whether this leader can't commit yet because it or its followers are skipping.
    pub(super) fn waits_for_skip(&self) -> bool {
        let begins_log =
            |first: LogIndex| self.commit_index < first && self.log.purged().index.next() == first;
        self.term().0 >= TERMS_SKIPPED
            && (self.skip.is_some() || self.leadership().is_some_and(|it| begins_log(it.term_start)))
    }

    /// On a node that has applied the first entry, requests the snapshot at the new index.
    pub(super) fn skip_indexes(&mut self) {
        let Some(Skip { first, is_decided, .. }) = self.skip else { return };
        let term_at = |index| self.log.terms().term_at(LogIndex(index));
        // A term has a second entry only if its leader could not skip, for example an older release.
        let is_in_use = (first.0..self.log.last().index.0).any(|index| term_at(index) == term_at(index + 1));
        if is_in_use || self.log.purged().index >= first {
            self.skip = None;
        } else if (is_decided || self.leadership().is_some())
            && self.can_serve()
            && self.applied_index >= first
            && self.snapshots.restoring.is_none()
            && let Some(term) = term_at(first.0)
        {
            let last = destination(LogId::new(term, first));
            // If another node becomes leader, its snapshot must not replace the state in the meantime.
            self.snapshots.receiving = None;
            self.snapshots.restoring = Some(SnapshotMeta { last, ..SnapshotMeta::default() });
            self.effects.push(Effect::SkipIndexes { last });
        }
    }

    /// Continues the log after the snapshot, even if this node no longer leads. Without a snapshot, the log
    /// continues where it is.
    pub(super) fn indexes_skipped(&mut self, snapshot: Option<SnapshotMeta>) {
        (self.skip, self.snapshots.restoring) = (None, None);
        let Some(snapshot) = snapshot else { return };
        let last = snapshot.last;
        // As after a snapshot from the leader, the disk must remove the old log first.
        self.log.truncate(Cut::AllForSnapshot(last.index), self.commit_index);
        self.persist();
        self.effects.push(Effect::Purge { through: last });
        self.log.restart_after(&snapshot);
        self.commit_to(last.index);
        (self.dispatched_index, self.applied_index) = (last.index, last.index);
        self.snapshot_attempted(last.index);
        self.snapshot_taken(snapshot);
        if let Some(leadership) = self.leadership_mut() {
            leadership.term_start = last.index.next();
            self.append_own(Payload::Noop);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_stay_exact_in_json_for_centuries() {
        let term = first_term(Term(7), EPOCH + Duration::from_secs(285 * 365 * 86_400));
        assert!((1 << 52..1 << 53).contains(&destination(LogId::new(term, LogIndex(9))).index.0));
    }

    #[test]
    fn numbers_increase_even_if_the_clock_is_behind() {
        assert_eq!(first_term(Term(7), Duration::ZERO), Term(1_000_007));
        assert_eq!(first_term(Term(900_000_000), EPOCH + TICK * 800_000_000), Term(901_000_000));
        let far = LogId::new(Term(1_000_007), LogIndex(1 << 50));
        assert_eq!(destination(far).index.0, (1 << 50) + 1_000_000_000);
    }
}

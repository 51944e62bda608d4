//! Decides which entries of one group in a damaged shared log belong together.
//!
//! A lost record may have belonged to any group, and may have replaced its entries. Unlike a frame, a record
//! does not name the entry before its first one. So entries from both sides of a lost record can fit by
//! index, although they were never in the same log. A leader would not notice this, because it compares only
//! the last entry.

use raft_actor::{
    membership::Membership,
    types::{LogId, LogIndex, NodeId},
};

use super::snapshots::Snapshots;
use crate::shared::index::{Replica, Run};

/// The intact records of a group.
pub(super) struct Remains<'a> {
    pub(super) replica: &'a Replica,
    /// The records before which others may be lost, in ascending order. They divide the log into *epochs*.
    pub(super) breaks: &'a [LogIndex],
    /// For each record, the last entry that its group had purged at that time.
    pub(super) starts: &'a [LogIndex],
    pub(super) snapshots: &'a Snapshots,
    pub(super) node: NodeId,
}

impl Remains<'_> {
    fn epoch(&self, record: LogIndex) -> usize {
        self.breaks.partition_point(|first| *first <= record)
    }

    /// Returns whether no record is lost after the newest one of the group. Then its vote is known.
    pub(super) fn has_state(&self) -> bool {
        self.replica.newest != LogIndex(0) && self.epoch(self.replica.newest) == self.breaks.len()
    }

    /// Returns the last entry that continues a log after `start`. Also returns whether these entries were
    /// still in the log when the group wrote its newest record.
    pub(super) fn reach(&self, start: LogId) -> (LogId, bool) {
        let (mut runs, mut last): (Vec<Run>, LogId) = (Vec::new(), start);
        for run in self.replica.runs_of(start.index.next(), LogIndex(u64::MAX)) {
            if run.first != last.index.next() || run.term < last.term {
                break;
            }
            last = LogId::new(run.term, run.last());
            runs.push(run);
        }
        if runs.first().is_some_and(|first| self.follows_another(start, first)) {
            return (start, false);
        }
        // Whether a run and the next one were in one log. One leader has written all entries of a term.
        let fits = |run: &Run, next: &Run| {
            self.epoch(run.record) == self.epoch(next.record)
                || run.term == next.term
                || self.is_alone(start, run)
        };
        let mut is_current = vec![false; runs.len()];
        for (number, run) in runs.iter().enumerate().rev() {
            // Only the leader of a later term can replace an entry.
            is_current[number] = self.epoch(run.record) == self.epoch(self.replica.newest)
                || run.term == self.replica.state.hard_state.term
                || self.is_alone(start, run)
                || runs.get(number + 1).is_some_and(|next| is_current[number + 1] && fits(run, next));
        }
        let continues =
            |at: &usize| fits(&runs[*at], &runs[at + 1]) || (is_current[*at] && is_current[at + 1]);
        let Some(end) = (0..runs.len()).find(|at| at + 1 == runs.len() || !continues(at)) else {
            return (start, true);
        };
        (LogId::new(runs[end].term, runs[end].last()), is_current[end])
    }

    /// Returns whether a run continues an entry that `start` has replaced. A run that the group wrote after
    /// it had purged that entry continues `start` itself.
    fn follows_another(&self, start: LogId, run: &Run) -> bool {
        let before: Option<Run> = self.replica.runs_of(start.index, start.index).next();
        before.is_some_and(|it| it.term != start.term && self.epoch(it.record) == self.epoch(run.record))
            && self.starts[run.record.0 as usize - 1] < start.index
    }

    /// Returns whether this node was the only voter at the end of a run. Then nobody can replace the run.
    fn is_alone(&self, start: LogId, run: &Run) -> bool {
        let of_log = self.replica.memberships.range(start.index.next()..=run.last()).next_back();
        let of_snapshot =
            self.snapshots.newest.as_ref().filter(|it| (start.index..=run.last()).contains(&it.last.index));
        let members: Option<&Membership> =
            of_log.map(|(_, (_, it))| it).or(of_snapshot.map(|it| &*it.membership));
        members.is_some_and(|members| members.all_voters().eq([self.node]))
    }
}

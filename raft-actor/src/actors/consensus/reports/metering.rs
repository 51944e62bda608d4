//! Counts what a node does, and measures how long its writes and reads take.
//!
//! This must cost almost nothing. So the counters are plain numbers, and only a few writes per second are
//! measured. The times are those at which the consensus actor handles its messages.

use std::time::Duration;

use crate::{
    core::Raft,
    model::{
        meters::Meters,
        types::{LogIndex, NodeId, Role, Term, Time},
    },
};

/// The minimum time between the beginnings of two writes that are measured.
const WRITES_EVERY: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(crate) struct Metering {
    pub(crate) meters: Meters,
    /// The term of the last leader that was counted.
    leader_term: Term,
    write: Option<TimedWrite>,
    /// When the next write may be measured.
    next_write: Time,
    /// The number of the write to the disk that is being measured, and when it began.
    flush: Option<(u64, Time)>,
    /// When the node began to take a snapshot.
    snapshot_since: Option<Time>,
}

/// The write that is being measured.
struct TimedWrite {
    index: LogIndex,
    since: Time,
    /// Whether the write is flushed, committed and applied.
    reached: [bool; 3],
}

impl Metering {
    /// Called when this node, as the leader, has appended a write.
    pub(crate) fn write_appended(&mut self, index: LogIndex, now: Time) {
        if self.write.is_none() && now >= self.next_write {
            self.next_write = now.after(WRITES_EVERY);
            self.write = Some(TimedWrite { index, since: now, reached: [false; 3] });
        }
    }

    /// Records what the measured write has reached.
    pub(crate) fn follow_write(&mut self, raft: &Raft, now: Time) {
        let Some(write) = &mut self.write else { return };
        let indexes = [raft.flushed_index(), raft.commit_index(), raft.applied_index()];
        let Meters { write_flush, write_commit, write_apply, .. } = &mut self.meters;
        for (stage, histogram) in [write_flush, write_commit, write_apply].into_iter().enumerate() {
            if !write.reached[stage] && indexes[stage] >= write.index {
                write.reached[stage] = true;
                histogram.record(now.since(write.since));
            }
        }
        if write.reached == [true; 3] {
            self.write = None;
        }
    }

    pub(crate) fn flush_begun(&mut self, sequence: u64, now: Time) {
        self.flush.get_or_insert((sequence, now));
    }

    pub(crate) fn flushed(&mut self, sequence: u64, now: Time) {
        if let Some((_, since)) = self.flush.take_if(|(measured, _)| *measured <= sequence) {
            self.meters.disk_flush.record(now.since(since));
        }
    }

    /// Called when the leader has confirmed reads that began `timeout` before their `deadline`.
    pub(crate) fn reads_confirmed(&mut self, deadline: Option<Time>, timeout: Duration, now: Time) {
        if let Some(deadline) = deadline {
            self.meters.read_index.record(timeout.saturating_sub(deadline.since(now)));
        }
    }

    pub(crate) fn snapshot_begun(&mut self, now: Time) {
        self.snapshot_since = Some(now);
    }

    pub(crate) fn snapshot_ended(&mut self, is_taken: bool, now: Time) {
        if let Some(since) = self.snapshot_since.take()
            && is_taken
        {
            self.meters.snapshot.record(now.since(since));
        }
    }

    pub(crate) fn role_changed(&mut self, role: Role, term: Term, leader: Option<NodeId>) {
        // A later leader may replace the entry of the measured write.
        self.write = None;
        self.meters.elections_started += u64::from(role == Role::Candidate);
        if leader.is_some() && term != self.leader_term {
            self.leader_term = term;
            self.meters.leader_changes += 1;
        }
    }
}

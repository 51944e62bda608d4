//! The writes that wait on the leader until its state machine has time for them.
//!
//! They wait before the log, because an entry can't be refused, and delays every read and every later entry.
//! Only the leader judges writes: the backlog of a follower delays no forwarded write.

use std::{collections::VecDeque, time::Duration};

use super::writes::NewWrite;
use crate::{
    actors::overload::{Queue, Work},
    model::{
        error::WriteError,
        types::{LogIndex, Time},
    },
};

/// How much unapplied work the log gets. It covers a commit, so that the state machine stays busy.
const LOG_WORK_MAX: Duration = Duration::from_millis(250);

pub(crate) struct WriteQueue {
    queue: Queue<NewWrite>,
    log_work_max: Duration,
    /// The entries of the refusable writes that this node has appended in its current role, and not applied.
    /// Only these count for the cost, because cheap entries of the framework would lower it.
    unapplied: VecDeque<LogIndex>,
    /// The time that runs have taken since the last measurement.
    run_time: Duration,
    /// The time of the last refusal, and the cost of a write then.
    pub(crate) last_refusal: Option<(Time, Duration)>,
}

impl WriteQueue {
    pub(crate) fn new(request_timeout: Duration) -> WriteQueue {
        WriteQueue {
            queue: Queue::new(request_timeout),
            log_work_max: LOG_WORK_MAX.min(request_timeout / 4),
            unapplied: VecDeque::new(),
            run_time: Duration::ZERO,
            last_refusal: None,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Takes the new writes, and leaves those that may enter the log now. Refuses the excess. `in_runs`
    /// writes have left the queue, but are not in the log yet.
    pub(crate) fn admit(&mut self, writes: &mut Vec<NewWrite>, applied: LogIndex, in_runs: usize, now: Time) {
        if writes.is_empty() && self.queue.is_empty() {
            return;
        }
        // A restored snapshot has no report from the applier.
        self.forget_through(applied);
        let (room, mut begun): (usize, usize) =
            (self.queue.room(self.log_work_max, now), self.unapplied.len() + in_runs);
        if self.queue.is_empty() && begun + writes.len() <= room {
            return;
        }
        for write in std::mem::take(writes) {
            if write.is_refusable { self.queue.push(write, now) } else { writes.push(write) }
        }
        while let Some(write) =
            self.queue.pop_if(|it| it.deadline <= now).or_else(|| self.queue.pop_excess(begun, now))
        {
            self.last_refusal = Some((now, self.queue.cost(now)));
            write.waiter.count_refusal();
            write.waiter.answer(Err(WriteError::Overloaded));
        }
        while let Some(write) = self.queue.pop_if(|_| begun < room) {
            writes.push(write);
            begun += 1;
        }
    }

    /// Removes and returns all writes, because this node can't append them.
    pub(crate) fn take_all(&mut self) -> Vec<NewWrite> {
        self.queue.take_if(|_| true)
    }

    pub(crate) fn appended(&mut self, entries: impl Iterator<Item = LogIndex>) {
        self.unapplied.extend(entries);
    }

    /// Called when the state machine has spent `time` on the entries that end at `last`.
    pub(crate) fn applied(&mut self, last: LogIndex, time: Duration, now: Time) {
        let count: u64 = self.forget_through(last);
        // The time of runs without writes counts for no later write.
        let is_measured: bool = count > 0 || self.unapplied.is_empty();
        let run_time: Duration =
            if is_measured { std::mem::take(&mut self.run_time) } else { Duration::ZERO };
        if count > 0 {
            self.queue.record(Work { count, time: time + run_time }, now);
        }
    }

    pub(crate) fn ran(&mut self, time: Duration) {
        self.run_time += time;
    }

    fn forget_through(&mut self, last: LogIndex) -> u64 {
        let count: usize = self.unapplied.partition_point(|index| *index <= last);
        self.unapplied.drain(..count);
        count as u64
    }

    /// Another leader may replace the entries.
    pub(crate) fn leadership_lost(&mut self) {
        self.unapplied.clear();
    }
}

//! Answers the writes that a leader has run as soon as they are committed.
//!
//! Their rows are then needed only by reads, because the next run finds them among its uncommitted changes.
//! So under load, the entries wait for each other, and a row that all of them change is written once. The
//! followers apply what the leader has applied, and gain the same.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use super::{Applier, Machine};
use crate::{actors::messages::EntryWaiter, model::types::Time};

/// Answered entries that nothing awaits are applied at most this often. So an event can be late by this time.
const MERGE_TIME: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(super) struct EarlyAnswers {
    /// The last entry that has been answered. Each later read must see it.
    last: Arc<AtomicU64>,
    /// Whether nothing awaits the pending entries.
    may_wait: bool,
    next_merge: Time,
}

impl EarlyAnswers {
    /// Answers the clients of a new batch whose outputs are known, and leaves the others in `waiters`.
    pub(super) fn answer(&mut self, machine: &mut Machine, waiters: &mut VecDeque<EntryWaiter>) {
        let count: usize = waiters.len();
        if machine.executes && !machine.is_damaged {
            for _ in 0..count {
                let Some(write) = waiters.pop_front() else { break };
                match machine.state_machine.take_output_of_run(write.id) {
                    Some(output) => {
                        self.last.store(write.id.index.0, Ordering::SeqCst);
                        write.waiter.applied(write.id, output);
                    }
                    None => waiters.push_back(write),
                }
            }
        }
        self.may_wait = count > 0 && waiters.is_empty() && (self.may_wait || !machine.has_entries());
    }

    pub(super) fn hurry(&mut self) {
        self.may_wait = false;
    }

    pub(super) fn entries_begun(&mut self, now: Time) {
        (self.may_wait, self.next_merge) = (false, now.after(MERGE_TIME));
    }
}

impl Applier {
    pub(crate) fn answered(&self) -> Arc<AtomicU64> {
        self.early_answers.last.clone()
    }

    /// Returns when the pending entries are due, if they are the only work, and can wait.
    pub(super) fn resting_until(&self) -> Option<Time> {
        let machine: &Machine = self.machine.as_ref().filter(|_| self.early_answers.may_wait)?;
        let has_reads: bool = machine.has_reads() || !self.watchdog.queue.is_empty();
        (machine.has_entries() && !has_reads).then_some(self.early_answers.next_merge)
    }

    pub(super) fn is_resting(&self, now: impl FnOnce() -> Time) -> bool {
        self.resting_until().is_some_and(|until| now() < until)
    }
}

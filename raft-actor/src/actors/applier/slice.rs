//! One time slice of the state machine: first reads, then entries. Between two slices, the applier answers
//! the clients and takes new messages, so nobody waits for a whole backlog.

use std::{cell::Cell, time::Duration};

use super::{Machine, SLICE, TURN_MAX, Turns, database::read_error, turn::CLOCK_EVERY};
use crate::{
    actors::{messages::Read, overload::Work},
    runtime::{Runtime, actor::Context},
    state_machine::StateMachineError,
    types::Time,
};

/// How the state machine has spent a slice.
#[derive(Clone, Copy, Default)]
pub(super) struct Spent {
    /// The reads of clients.
    pub(super) reads: Work,
    /// The time until the end of the last entry, without the commit.
    entries: Duration,
}

impl Spent {
    /// Returns the cost of the entries in a slice that has taken `whole`. The commit and the wait for a
    /// thread count only if the slice was full. Otherwise, more entries would have shared them.
    pub(super) fn on_entries(self, whole: Duration) -> Duration {
        if self.entries >= SLICE { whole.saturating_sub(self.reads.time) } else { self.entries }
    }
}

impl Machine {
    fn read(&mut self, read: Read) {
        read.run(self.state_machine.state(), self.read_time, &|| read_error(self.database.as_ref()));
        self.progress.set();
    }

    /// Runs a read of a client, and returns whether the slice has time for another one.
    fn read_for_client(&mut self, read: Read, runtime: &dyn Runtime, began: Time) -> bool {
        self.read(read);
        self.spent.reads = Work { count: self.spent.reads.count + 1, time: runtime.now().since(began) };
        self.spent.reads.time < SLICE
    }

    /// Applies entries until the slice ends, or until `limit`. They have begun at `began`.
    fn apply_until(
        &mut self,
        limit: Time,
        since_clock: &mut usize,
        runtime: &dyn Runtime,
        began: Time,
    ) -> Result<(), StateMachineError> {
        let (limit, now): (Time, Cell<Time>) = (limit.min(began.after(SLICE)), Cell::new(began));
        let result = self.apply(since_clock, &|| {
            now.set(runtime.now());
            now.get() >= limit
        });
        self.spent.entries = now.get().since(began);
        result
    }

    /// Works for one slice.
    pub(super) fn run(&mut self, runtime: &dyn Runtime) -> Result<(), StateMachineError> {
        std::mem::take(&mut self.reads).into_iter().for_each(|read| self.read(read));
        let mut began: Time = runtime.now();
        for read in std::mem::take(&mut self.client_reads) {
            if !self.read_for_client(read, runtime, began) {
                break;
            }
        }
        began = began.after(self.spent.reads.time);
        let has_changed: bool = self.has_entries();
        if has_changed {
            self.apply_until(Time(u64::MAX), &mut 0, runtime, began)?;
        }
        self.check_conditions(has_changed);
        Ok(())
    }

    /// Works for one slice, and lets other actors run in between.
    pub(super) async fn run_in_turns<M>(
        &mut self,
        turns: &mut Turns,
        context: &Context<M>,
    ) -> Result<(), StateMachineError> {
        let runtime: &dyn Runtime = &**context.runtime();
        for read in std::mem::take(&mut self.reads) {
            turns.let_others_run(context).await;
            self.read(read);
        }
        let mut began: Time = runtime.now();
        for read in std::mem::take(&mut self.client_reads) {
            turns.let_others_run(context).await;
            if !self.read_for_client(read, runtime, began) {
                break;
            }
        }
        began = began.after(self.spent.reads.time);
        let has_changed: bool = self.has_entries();
        while self.has_entries() && self.spent.entries < SLICE {
            if turns.since_clock >= CLOCK_EVERY || !self.spent.entries.is_zero() {
                turns.let_others_run(context).await;
            }
            self.apply_until(turns.began.after(TURN_MAX), &mut turns.since_clock, runtime, began)?;
        }
        self.check_conditions(has_changed);
        Ok(())
    }
}

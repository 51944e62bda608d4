//! One time slice of the state machine: first reads, then entries. Between two slices, the applier answers
//! the clients and takes new messages, so nobody waits for a whole backlog.

use std::{cell::Cell, sync::Arc, time::Duration};

use super::{
    Machine, SLICE, TURN_MAX, Turns,
    database::read_error,
    long_reads::{Shelf, Worked},
    turn::CLOCK_EVERY,
};
use crate::{
    actors::{
        messages::{Read, Reader},
        overload::Work,
    },
    environment::runtime::{Runtime, actor::Context},
    model::types::Time,
    state::state_machine::StateMachineError,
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
    /// Returns the next read of this slice. Those of clients get a limited time.
    fn next_read(&mut self) -> Option<Read> {
        if self.spent.reads.time >= SLICE {
            self.client_reads.clear();
        }
        self.reads.pop_front().or_else(|| self.client_reads.pop_front())
    }

    fn read(&mut self, read: Read) {
        read.run(self.state_machine.state(), self.read_time, &|| read_error(self.database.as_ref()));
    }

    pub(super) fn count_read(&mut self, reader: Reader, took: Duration) {
        self.progress.set();
        self.deadline_meter.note_read(reader.name, took);
        if reader.is_refusable {
            let Work { count, time } = self.spent.reads;
            self.spent.reads = Work { count: count + 1, time: time + took };
        }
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
    pub(super) fn run(mut self: Box<Self>, runtime: &dyn Runtime, shelf: Option<Arc<Shelf>>) -> Worked {
        let mut now: Time = runtime.now();
        while let Some(read) = self.next_read() {
            let (reader, began): (Reader, Time) = (read.reader, now);
            match shelf.as_ref().and_then(|shelf| Some((shelf, self.view_for(&read)?))) {
                Some((shelf, view)) => (self, now) = shelf.read(self, (read, view), runtime, began)?,
                None => {
                    self.read(read);
                    now = runtime.now();
                }
            }
            self.count_read(reader, now.since(began));
        }
        drop(shelf);
        let result = self.run_entries(runtime, now);
        Some((self, result))
    }

    /// Works for the rest of a slice whose reads have ended at `began`.
    pub(super) fn run_entries(
        &mut self,
        runtime: &dyn Runtime,
        began: Time,
    ) -> Result<(), StateMachineError> {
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
        let mut began: Time = runtime.now();
        while let Some(read) = self.next_read() {
            turns.let_others_run(context).await;
            let (reader, before): (Reader, Time) = (read.reader, began);
            self.read(read);
            began = runtime.now();
            self.count_read(reader, began.since(before));
        }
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

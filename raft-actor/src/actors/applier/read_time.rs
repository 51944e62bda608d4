//! The cluster time that reads see: that of the last applied entry, plus the local time since.

use super::{Applier, Machine, Stop};
use crate::{
    actors::messages::Read,
    model::types::{ClusterTime, Time},
};

impl Applier {
    pub(super) fn add_reads(
        &mut self,
        mut reads: Vec<Read>,
        times: (ClusterTime, ClusterTime),
        now: Time,
    ) -> Result<(), Stop> {
        let machine = self.machine.as_mut().ok_or(Stop::Shutdown)?;
        self.watchdog.queue.add(&mut reads, now);
        machine.reads.extend(reads);
        machine.read_times = times;
        Ok(())
    }
}

impl Machine {
    /// A new leader can continue from a time before the estimate, which then waits for it.
    pub(super) fn advance_read_time(&mut self, now: Time) {
        let ((_, applied), (earliest, latest)) = (self.applied, self.read_times);
        let estimate: ClusterTime = applied.after(now.since(*self.applied_at.get_or_insert(now)));
        self.read_time = estimate.max(self.read_time).max(earliest).min(latest).max(applied);
    }
}

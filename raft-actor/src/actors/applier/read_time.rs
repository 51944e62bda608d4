//! The cluster time that reads see: that of the last applied entry, plus the local time since.

use super::Machine;
use crate::{
    actors::messages::Read,
    types::{ClusterTime, Time},
};

impl Machine {
    pub(super) fn add_reads(&mut self, reads: Vec<Read>, times: (ClusterTime, ClusterTime)) {
        self.reads.extend(reads);
        self.read_times = times;
    }

    /// A new leader can continue from a time before the estimate, which then waits for it.
    pub(super) fn advance_read_time(&mut self, now: Time) {
        let ((_, applied), (earliest, latest)) = (self.applied, self.read_times);
        let estimate: ClusterTime = applied.after(now.since(*self.applied_at.get_or_insert(now)));
        self.read_time = estimate.max(self.read_time).max(earliest).min(latest).max(applied);
    }
}

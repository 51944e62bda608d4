//! The switch, after which a store logs [executed entries](crate::model::executed), and how they enter the
//! log.
//!
//! The leader runs requests before it appends them, so their rows rest on a certain end of the log. It
//! appends them only if the log still ends there. Log matching (Raft §5.3) then gives each entry the same
//! predecessors on every node.

use bytes::Bytes;

use super::{membership_checks::Amendment, progress::Progress, state::Protocol};
use crate::{
    core::Effect,
    model::types::{ClusterTime, LogId, LogIndex, NodeId},
};

impl Protocol {
    /// Call this for a state machine that can log rows.
    pub(crate) fn with_executor(mut self, executes: bool) -> Protocol {
        self.executes = executes;
        self
    }

    pub(crate) fn executes(&self) -> bool {
        self.executes
    }

    pub(super) fn logs_rows(&self) -> bool {
        self.executes && self.membership().logs_rows()
    }

    pub(super) fn logs_rows_at(&self, index: LogIndex) -> bool {
        self.executes && self.log.membership_at(index).logs_rows()
    }

    pub(super) fn lacks_switch(&self) -> bool {
        self.executes && !self.membership().logs_rows()
    }

    /// Returns whether requests go through runs. A new or restored cluster logs no command before its switch.
    pub(crate) fn runs_requests(&self) -> bool {
        self.logs_rows() || (self.executes && (self.is_log_empty() || self.is_just_restored()))
    }

    pub(crate) fn is_log_empty(&self) -> bool {
        self.log.has_only_elections()
    }

    /// Returns whether this node reports that it can follow a switch. `version_max` keeps a downgrade
    /// possible.
    pub(super) fn allows_switch(&self) -> bool {
        (self.executes || self.is_witness()) && self.config.version_max == 0
    }

    /// A cluster that has halted must be able to return to its previous build, so it does not switch.
    #[inline]
    pub(super) fn switch_if_due(&mut self) {
        if !self.lacks_switch() || self.leading_term().is_none() || !self.can_serve() {
            return;
        }
        let is_ready = |peer: &Progress| {
            peer.report.as_ref().is_some_and(|it| it.allows_switch)
                && !peer.has_failed()
                && !peer.has_mismatch()
        };
        let agrees = |node: NodeId| {
            if node == self.id { self.allows_switch() } else { self.peer(node).is_some_and(is_ready) }
        };
        let is_agreed: bool = self.mismatch().is_none() && self.membership().nodes().all(agrees);
        // After a refusal, the next step tries again.
        if (is_agreed || self.runs_requests()) && self.append_membership(Amendment::Switch).is_ok() {
            // The last receipt would otherwise displace a run.
            self.receipt_wanted();
        }
    }

    /// Returns whether the core would append a run that ended now.
    pub(crate) fn accepts_run(&self) -> bool {
        self.logs_rows() && self.accepts_commands().is_ok()
    }

    pub(super) fn append_run(&mut self, after: LogId, time: ClusterTime, entries: Vec<Bytes>) {
        let is_accepted: bool = self.accepts_run() && self.log.last() == after;
        if is_accepted && !entries.is_empty() {
            self.append_commands(entries, time);
        }
        self.effects.push(Effect::RunEnded { is_accepted });
    }
}

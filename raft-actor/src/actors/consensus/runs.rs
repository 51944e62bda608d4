//! How the consensus actor passes [runs](super::clients) between the applier and the core, and what it tells
//! operators about them.

use std::time::Duration;

use super::{Consensus, apply_failures::ALARM_DURATION};
use crate::{
    actors::messages::{RunFailure, ToApplier},
    model::{error::WriteError, types::Time},
    state::state_machine::execution::RunResult,
};

impl Consensus {
    /// Called when the core has no further input, so that the run follows the real end of the log.
    #[inline]
    pub(super) fn begin_run(&mut self, now: Time) {
        let runs = &mut self.clients.runs;
        if !self.raft.executes() || !(self.shutdown.is_running() || runs.has_waiting()) {
            return;
        }
        if let Some(reason) = runs.unfit.clone() {
            runs.take_waiting().for_each(|it| it.reject(WriteError::Unreachable { reason: reason.clone() }));
        }
        if let Some(order) = runs.begin(&self.raft, self.config.inflight_bytes_max, now) {
            self.actors.applier.send(ToApplier::Execute(Box::new(order)));
        }
    }

    pub(super) fn run_returned(
        &mut self,
        result: Result<Box<RunResult>, RunFailure>,
        took: Duration,
        now: Time,
    ) {
        let node = self.raft.id();
        self.clients.queue.ran(took);
        let mut result: RunResult = match result {
            Ok(result) => *result,
            Err(RunFailure::Damaged) => return self.clients.runs.refused(&self.raft),
            Err(RunFailure::Unfit(reason)) => {
                tracing::error!(%node, "this build runs no command: {reason}");
                self.clients.runs.unfit = Some(reason);
                self.report_fitness();
                return self.clients.runs.refused(&self.raft);
            }
        };
        for (index, cause) in result.failures.drain(..) {
            tracing::error!(%node, %index, "a command {cause}; it has changed nothing");
            self.reports.metering.meters.apply_failures += 1;
            self.failed_request =
                Some((now, format!("at index {index} ({cause}); the command has changed nothing")));
        }
        if let Some(problem) = result.problem.as_ref().filter(|_| result.problem != self.clients.runs.problem)
        {
            tracing::error!(%node, "{problem}");
        }
        self.inputs.extend(self.clients.runs.returned(result));
    }

    pub(super) fn run_ended(&mut self, is_accepted: bool, now: Time) {
        if !is_accepted {
            return self.clients.runs.refused(&self.raft);
        }
        if let Some(first) = self.clients.run_accepted() {
            self.reports.metering.write_appended(first, now);
        }
    }

    pub(super) fn recently_failed_request(&self, now: Time) -> Option<String> {
        let (_, description) = self.failed_request.as_ref().filter(|it| now.since(it.0) < ALARM_DURATION)?;
        Some(description.clone())
    }
}

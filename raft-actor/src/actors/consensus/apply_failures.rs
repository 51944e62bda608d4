//! What the consensus actor tells operators and clients about a failure of the state machine.

use std::time::Duration;

use tokio::sync::oneshot;

use super::Consensus;
use crate::{
    actors::messages::ToApplier,
    core::Input,
    model::{
        entry::SnapshotMeta,
        membership::decision::{ApplyFailure, Decision},
        receipt::Mismatch,
        types::{LogIndex, Time},
    },
};

/// How long the status names a failure that the node has overcome.
pub(super) const ALARM_DURATION: Duration = Duration::from_secs(600);

/// The last failure of this node's state machine.
pub(super) struct LastFailure {
    failure: ApplyFailure,
    is_skipped: bool,
    /// When the node last waited at it.
    at: Time,
    /// Set while the applier waits for the sources of its rebuild.
    rebuild: Option<oneshot::Sender<(Option<SnapshotMeta>, Vec<Decision>)>>,
}

impl Consensus {
    pub(super) fn apply_failed(
        &mut self,
        failure: ApplyFailure,
        mismatch: Option<Mismatch>,
        reply: oneshot::Sender<(Option<SnapshotMeta>, Vec<Decision>)>,
        now: Time,
    ) {
        match mismatch {
            Some(mismatch) => self.result_differs(mismatch, true),
            None => tracing::error!("{}", self.raft.describe_halt(&failure)),
        }
        self.reports.metering.meters.apply_failures += 1;
        self.inputs.push(Input::ApplyFailed { failure: failure.clone() });
        self.last_failure = Some(LastFailure { failure, is_skipped: false, at: now, rebuild: Some(reply) });
    }

    pub(super) fn result_differs(&mut self, mismatch: Mismatch, halts: bool) {
        if self.raft.mismatch().is_none() {
            tracing::error!("{}", self.raft.describe_mismatch(mismatch, halts));
            // The core must know this before the applied entries make a snapshot due.
            self.inputs.insert(0, Input::ResultDiffers { mismatch });
        }
    }

    /// A rebuild waits for the snapshot of the previous one. The core purges nothing until it has ended.
    pub(super) fn begin_rebuild(&mut self) {
        let last = self.last_failure.as_mut().filter(|_| !self.raft.snapshot_needs().is_saving_rebuild);
        if let Some(reply) = last.and_then(|last| last.rebuild.take()) {
            // The applier may have stopped.
            let _ = reply.send(self.raft.rebuild_sources());
        }
    }

    pub(super) fn skip_command(&mut self, decided_at: LogIndex) {
        let Some(decision) = self.raft.decision_at(decided_at) else { return };
        let ApplyFailure { entry, .. } = &decision.failure;
        let (node, index) = (self.raft.id(), entry.index);
        tracing::warn!(%node, "skipping the failed command at index {index}");
        if let Some(last) = self.last_failure.as_mut().filter(|last| last.failure.entry == *entry) {
            last.is_skipped = true;
        }
        self.actors.applier.send(ToApplier::Skip(Box::new(decision.clone())));
    }

    /// Once a decision is overdue, gives the waiting clients the reason instead of a timeout.
    pub(super) fn check_halt(&mut self, now: Time) {
        let Some((failure, since)) = self.raft.halt() else { return };
        self.last_failure.iter_mut().for_each(|last| last.at = now);
        if now.since(*since) >= self.config.request_timeout / 2 {
            // The panic can quote the data of other clients.
            let reason = format!(
                "node {} cannot apply the entry at index {}; use another node, or run `raftctl health`",
                self.raft.id(),
                failure.entry.index
            );
            self.clients.fail_after(self.raft.applied_index(), &reason);
        }
    }

    pub(super) fn recent_failure(&self, now: Time) -> Option<String> {
        let is_recent =
            |last: &&LastFailure| now.since(last.at) < ALARM_DURATION && self.raft.halt().is_none();
        let LastFailure { failure, is_skipped, .. } = self.last_failure.as_ref().filter(is_recent)?;
        let outcome = match is_skipped {
            true => "the cluster has skipped the command",
            false => "the leader has applied the entry, and has sent a snapshot",
        };
        Some(format!("at index {} ({}); {outcome}", failure.entry.index, failure.reason))
    }
}

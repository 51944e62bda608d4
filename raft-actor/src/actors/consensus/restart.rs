//! A local read includes what the node had applied before its restart, or fails. For this, the node records
//! its last applied entry, and holds local reads until it has applied that entry again.

use std::time::Duration;

use super::Consensus;
use crate::{
    actors::messages::{Consistency, Read, ToLogStore},
    core::{Contradiction, Input, Obstacle},
    model::{
        error::ReadError,
        receipt::EntryResult,
        types::{LogId, LogIndex, Time},
    },
};

/// How far the record can lag. It is multiplied by the number of groups, which limits the load on a process.
const RECORD_DELAY: Duration = Duration::from_millis(20);
const RECORD_DELAY_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Restart {
    /// The entry that the storage has received last, since the start.
    recorded: LogId,
    /// When to record the next one. `None` until the node applies another entry.
    pub(super) record_at: Option<Time>,
    /// Returns the number of groups in the process.
    count_groups: Option<Box<dyn Fn() -> usize + Send + Sync>>,
    /// Until this time, local reads wait for a leader if the record is missing. Some storages never have one.
    holds_until: Time,
    /// Their timeout begins after the replay, because a long log can take longer than `request_timeout`.
    pub(super) held_reads: Vec<Read>,
}

impl Consensus {
    pub(crate) fn counting_groups(mut self, count: impl Fn() -> usize + Send + Sync + 'static) -> Consensus {
        self.restart.count_groups = Some(Box::new(count));
        self
    }

    pub(super) fn begin_replay(&mut self, now: Time) {
        self.restart.holds_until = now.after(self.config.request_timeout / 2);
        // A missing record is normal after an upgrade, and with some storages.
        if let Some(obstacle @ (Obstacle::LostEntries | Obstacle::OlderBuild)) =
            self.raft.replay().replay_obstacle
        {
            tracing::warn!(node = %self.raft.id(), "{}", self.describe(obstacle));
        }
        if self.raft.replay().is_replaying {
            self.inputs.push(Input::Tick);
            self.step(now);
        }
    }

    /// Returns whether the state is older than it was before the restart.
    pub(super) fn is_behind_restart(&self) -> bool {
        let replay = self.raft.replay();
        replay.is_replaying || replay.replay_obstacle.is_some()
    }

    fn describe(&self, obstacle: Obstacle) -> String {
        const NEXT_STEP: &str = "use another node until this one has caught up with a leader; if the \
                                 majority is gone for good, use a backup or `raft-storage recover`";
        let (node, last) = (self.raft.id(), self.raft.replay().applied_before_start);
        let problem: String = match obstacle {
            Obstacle::NoRecord => {
                format!(
                    "it has no record of how much of its log it had applied before it stopped; {NEXT_STEP}"
                )
            }
            Obstacle::LostEntries => format!(
                "it had applied entry {last} before it stopped, but its log has lost that entry; {NEXT_STEP}"
            ),
            Obstacle::FailedCommand => format!(
                "it may have applied entry {last} before it stopped, but waits for a decision on a failed \
                 command; use another node, or run `raftctl health`"
            ),
            Obstacle::NoReceipt => format!(
                "another build had applied entry {last} before it stopped, and only a leader can confirm \
                 that this build gets the same results; {NEXT_STEP}"
            ),
            Obstacle::OlderBuild => format!(
                "it had applied entry {last} before it stopped, but this build is too old for that entry; \
                 start the newer build"
            ),
        };
        format!("node {node} serves no local reads or stale backups: {problem}")
    }

    pub(super) fn collect_read(&mut self, read: Read) {
        if let Some(refusal) = self.refusal_of(&read) {
            return read.answer(Err(refusal));
        }
        match read.consistency == Consistency::Local && self.is_behind_restart() {
            true => self.restart.held_reads.push(read),
            false => self.clients.new_reads.push(read),
        }
    }

    /// Called after the steps of each batch.
    pub(super) fn follow_applied(&mut self, now: Time) {
        if !self.restart.held_reads.is_empty() {
            self.release_reads(now);
        }
        if let Some(contradiction) = self.raft.contradiction() {
            return self.stop_after(contradiction);
        }
        if self.restart.record_at.take_if(|at| now >= *at).is_some() {
            self.record_applied(false);
        }
    }

    fn release_reads(&mut self, now: Time) {
        let stalled_for: Option<Duration> =
            self.raft.apply_stalled_for(now).max(self.raft.disk_stalled_for(now));
        let error: ReadError = match self.raft.replay().replay_obstacle {
            Some(Obstacle::NoRecord | Obstacle::NoReceipt) if now < self.restart.holds_until => return,
            Some(obstacle) => ReadError::Unreachable { reason: self.describe(obstacle) },
            None if !self.raft.replay().is_replaying => {
                self.clients.new_reads.append(&mut self.restart.held_reads);
                return self.step(now);
            }
            None if stalled_for >= Some(self.config.request_timeout) => ReadError::TimedOut,
            None => return,
        };
        self.restart.held_reads.drain(..).for_each(|read| read.answer(Err(error.clone())));
    }

    /// Informs the core, and schedules the next record.
    pub(super) fn collect_applied(
        &mut self,
        index: LogIndex,
        results: Vec<EntryResult>,
        took: Duration,
        now: Time,
    ) {
        self.clients.queue.applied(index, took, now);
        if !results.is_empty() {
            self.inputs.push(Input::Results { results });
        }
        self.inputs.push(Input::Applied { index });
        if self.restart.record_at.is_none() {
            let groups: usize = self.restart.count_groups.as_ref().map_or(1, |count| count().max(1));
            self.restart.record_at = Some(now.after(RECORD_DELAY_MAX.min(RECORD_DELAY * groups as u32)));
        }
    }

    /// The applier finishes its pending entries before it stops. After a failure, one of them may be the
    /// cause, and would keep the next start from serving what the node has.
    pub(super) fn record_at_stop(&mut self) {
        if self.raft.contradiction().is_none() {
            self.record_applied(self.shutdown.state.failure().is_none() && !self.raft.is_applying_first());
            if let Some(handover) = self.raft.handover() {
                self.actors.log_store.send(ToLogStore::RecordHandover(handover));
            }
        }
    }

    fn record_applied(&mut self, includes_pending: bool) {
        if let Some(last) =
            self.raft.last_applied(includes_pending).filter(|last| *last > self.restart.recorded)
        {
            self.restart.recorded = last;
            self.actors.log_store.send(ToLogStore::RecordApplied(last));
        }
    }

    /// The state can't drop an entry, so the node stops. Without the record, its next start follows the
    /// leader. A storage keeps a copy of its log if it is told to remove a record, so one must exist.
    fn stop_after(&mut self, Contradiction { leader, entry }: Contradiction) {
        self.record_applied(true);
        self.actors.log_store.send(ToLogStore::RecordApplied(LogId::ZERO));
        let (node, index, commit) = (self.raft.id(), entry.index, self.raft.commit_index());
        self.shutdown.fail(format!(
            "the cluster has lost committed entries: the leader, node {leader}, contradicts entry {index}, \
             but node {node} had seen the entries through {commit} committed; this happens if a voter runs \
             with an old copy of its data, or if a disk loses flushed data; node {node} may have the only \
             copy of acknowledged writes, and drops them at its next start; the file storage keeps them in a \
             directory `lost-INDEX`; replace the node if it stops again"
        ));
    }
}

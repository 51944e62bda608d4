//! Starts snapshots, backups and digests. On a large state they pause the state machine, so they wait for
//! this node's [turn](turns).
//!
//! A digest is useful only if another replica pauses at the same entry. So the followers compute theirs
//! together, without a turn. The leader computes its own in its turn, together with the followers of its
//! stand-in.

mod health_check;
mod signals;
mod turns;

use std::{sync::Arc, time::Duration};

use self::health_check::Verdict;
pub(super) use self::health_check::{DigestsRequest, DigestsResponse};
pub(crate) use self::signals::TurnSignals;
pub(super) use self::turns::Turns;
use super::Consensus;
use crate::{
    actors::messages::{DigestReply, IfLarge, Job, ToApplier},
    codec::digest::FieldSums,
    core::Input,
    environment::runtime::Slot,
    model::{
        entry::SnapshotMeta,
        error::{DigestError, SnapshotError},
        extensions::Extensions,
        message::{Housekeeping, Message},
        status::StateDigest,
        types::{LogId, NodeId, Role, Time},
    },
};

/// Turns.
impl Consensus {
    pub(crate) fn turn_signals(&self) -> Arc<TurnSignals> {
        self.turns.signals.clone()
    }

    pub(super) fn publish_leader(&mut self) {
        let leader = self.raft.leader().filter(|_| !self.shutdown.is_stopped());
        if std::mem::replace(&mut self.published_leader, leader) != leader {
            self.turns.signals.leader.set(leader);
        }
    }

    /// Called once per heartbeat interval.
    pub(super) fn check_housekeeping(&mut self, now: Time) {
        let Consensus { raft, turns, peers, reports, clients, inputs, .. } = self;
        turns.waiting.retain(|job| !matches!(job, Job::Backup(reply, _) if reply.is_closed()));
        turns.is_requested = turns.waiting.iter().any(|job| match job {
            Job::Snapshot { .. } => !clients.snapshots.is_empty(),
            Job::Backup(..) => true,
            Job::Digest(replies, _) => !replies.is_empty(),
        });
        turns.report(reports.digests.has_round(), raft, peers, inputs, now);
        if let Some(replies) = reports.digests.due_when_idle(turns.is_paused(), raft, now) {
            self.begin_digest(replies);
        }
        if !self.shutdown.is_running() {
            return;
        }
        if self.turns.request(&self.raft, &mut self.peers, now) {
            self.begin_turn(now);
        }
        let digests = &self.reports.digests.recent;
        if let Some(transfer) = self.turns.transfer(digests, &self.raft, &mut self.peers, now) {
            let node = self.raft.id();
            tracing::info!(%node, "transfers leadership for housekeeping");
            self.reports.metering.meters.planned_transfers += 1;
            self.inputs.push(transfer);
        }
    }

    fn begin_turn(&mut self, now: Time) {
        self.turns.begin(&self.raft, &mut self.inputs);
        for job in std::mem::take(&mut self.turns.waiting) {
            match job {
                Job::Snapshot { with_state, .. } => {
                    self.turns.begin(&self.raft, &mut self.inputs).has_snapshot = true;
                    self.inputs.push(Input::SnapshotResumed);
                    self.take_snapshot(with_state, now);
                }
                Job::Backup(_, ref in_use) => {
                    self.turns
                        .begin(&self.raft, &mut self.inputs)
                        .backups
                        .push((Arc::downgrade(in_use), now));
                    self.send_job(job, IfLarge::HasTurn);
                }
                Job::Digest(replies, _) => self.begin_round(replies, now),
            }
        }
    }

    fn send_job(&mut self, job: Job, if_large: IfLarge) {
        if if_large == IfLarge::HasTurn {
            self.applier_paused();
        }
        self.actors.applier.send(ToApplier::Housekeeping(job, if_large));
    }

    pub(super) fn applier_paused(&mut self) {
        self.reports.digests.is_large = true;
        self.turns.begin(&self.raft, &mut self.inputs).pauses += 1;
    }

    pub(super) fn applier_resumed(&mut self) {
        if let Some(turn) = &mut self.turns.own {
            turn.pauses -= 1;
            turn.backlog_end = self.raft.applicable_index().min(self.raft.flushed_index());
        }
    }

    pub(super) fn job_deferred(&mut self, job: Job, now: Time) {
        match &job {
            // The other groups need the slot in the meantime.
            Job::Snapshot { .. } => {
                self.snapshot_share.iter_mut().for_each(|share| share.snapshot_ended());
                self.inputs.push(Input::SnapshotDeferred);
            }
            Job::Backup(..) => {}
            Job::Digest(replies, _) => {
                self.reports.digests.deferred();
                let is_repeated = self.turns.waiting.iter().any(|job| matches!(job, Job::Digest(..)));
                if replies.is_empty() && (is_repeated || !self.can_compare_in_turn()) {
                    return;
                }
            }
        }
        self.turns.wait(job, now);
        self.withdraw_obsolete_snapshot(now);
    }

    pub(super) fn receive_housekeeping(&mut self, from: NodeId, message: Housekeeping, now: Time) {
        if message == Housekeeping::Busy {
            self.inputs.push(Input::PeerBusy { peer: from });
        }
        if let Housekeeping::Digest(time) = message {
            self.reports.digests.join_round(time, Vec::new(), now);
        } else if let Some(response) = self.turns.receive(from, message, &self.raft, now) {
            self.peers.send(from, Message::Housekeeping(response));
        }
    }
}

/// Digests.
impl Consensus {
    pub(super) fn receive_digests(&mut self, from: NodeId, extensions: &Extensions) {
        if let Some(DigestsRequest { id }) = extensions.get() {
            self.send_digests(from, id);
        }
        self.receive_leaders_digests(from, extensions);
        self.shutdown.digests.receive(from, extensions);
        if let (Some(check), Some(response)) = (&mut self.turns.check, extensions.get()) {
            check.receive(from, response);
        }
    }

    pub(super) fn digest_ended(
        &mut self,
        result: Result<StateDigest, DigestError>,
        sums: Option<FieldSums>,
        took: Duration,
        now: Time,
    ) {
        // A failed database has a report of its own.
        let result =
            result.map_err(|error| if self.database.has_failed() { DigestError::Stopped } else { error });
        let last: Option<LogId> = result.as_ref().ok().map(|it| it.last);
        self.reports.digests.ended(result, took, self.raft.id(), now);
        if let Some(last) = last {
            self.compare_with_leader(last, sums);
        }
    }

    /// Returns whether one peer can lead while this leader compares its state with that of another one.
    fn can_compare_in_turn(&self) -> bool {
        let view = self.raft.turn_view();
        view.has_stand_in && !self.turns.signals.tasks.any() && view.replicas.len() >= 2
    }

    pub(super) fn other_replicas(&self) -> Vec<NodeId> {
        let members = self.raft.membership();
        members.nodes().filter(|node| *node != self.raft.id() && !members.is_witness(*node)).collect()
    }

    /// A leader pauses for a periodic digest only if its members or tasks allow no other way to compare it.
    pub(super) fn begin_digest(&mut self, replies: Vec<DigestReply>) {
        let responsive = self.raft.turn_view().replicas.len();
        let is_lasting = responsive == self.other_replicas().len() || self.turns.signals.tasks.any();
        let is_needed = !replies.is_empty() || (responsive > 0 && is_lasting);
        let has_round = self.turns.own.as_mut().is_some_and(|turn| std::mem::take(&mut turn.leads_round));
        let pauses = match self.raft.role() {
            _ if replies.iter().any(|reply| !reply.in_turn) => true,
            Role::Leader => has_round || (is_needed && !self.can_compare_in_turn()),
            role => role != Role::Candidate,
        };
        let job = Job::Digest(replies, self.compares_builds());
        self.send_job(job, if pauses { IfLarge::Pause } else { IfLarge::Defer });
    }

    /// Asks the other followers for a digest at the same entry as this node's.
    fn begin_round(&mut self, replies: Vec<DigestReply>, now: Time) {
        if self.raft.role() == Role::Leader {
            // No peer has taken over. A periodic digest can wait for the next interval, unless it must show
            // which replica differs, or that none does any more.
            if replies.is_empty() && !matches!(self.turns.verdict(), Verdict::Diverged | Verdict::Uncompared)
            {
                return;
            }
            self.turns.begin(&self.raft, &mut self.inputs).leads_round = true;
        }
        let time = self.raft.last_log_time().after(self.config.election_timeout_min);
        for node in self.other_replicas().into_iter().filter(|node| Some(*node) != self.raft.leader()) {
            self.peers.send(node, Message::Housekeeping(Housekeeping::Digest(time)));
        }
        // On an idle log, the others must begin before the end of this turn appends an entry.
        self.reports.digests.join_round(time, replies, now.after(self.config.election_timeout_min));
    }
}

/// Snapshots.
impl Consensus {
    /// The core expects the view of a snapshot to precede a later restore, so the snapshot can't wait longer.
    pub(super) fn replace_state(&mut self, message: ToApplier, now: Time) {
        self.withdraw_obsolete_snapshot(now);
        self.begin_waiting_snapshot(None, now);
        self.actors.applier.send(message);
    }

    fn withdraw_obsolete_snapshot(&mut self, now: Time) {
        if self.turns.waiting.iter().any(Job::is_snapshot) && self.raft.snapshot_needs().is_replacing_state {
            self.inputs.push(Input::SnapshotWithdrawn);
            self.turns.waiting.retain(|job| !job.is_snapshot());
            self.snapshot_ended(&Err(SnapshotError::Busy), now);
        }
    }

    /// A snapshot waits here, before it has a view. The applier continues in the meantime.
    pub(super) fn take_snapshot(&mut self, with_state: bool, now: Time) {
        if self.snapshot_share.as_mut().is_none_or(|share| share.try_begin(with_state)) {
            self.begin_snapshot(with_state, now);
        } else if self.raft.snapshot_needs().is_saving_rebuild {
            // The next rebuild waits for this snapshot, so its view must precede the next entry.
            self.begin_waiting_snapshot(None, now);
        }
    }

    pub(super) fn begin_waiting_snapshot(&mut self, slot: Option<Slot>, now: Time) {
        if let Some(with_state) = self.snapshot_share.as_mut().and_then(|share| share.stop_waiting(slot)) {
            self.begin_snapshot(with_state, now);
        }
    }

    fn begin_snapshot(&mut self, with_state: bool, now: Time) {
        self.reports.metering.snapshot_begun(now);
        // A node with damaged data must keep running, because it could not start again.
        let is_optional = with_state || self.raft.snapshot_needs().can_heal;
        let if_large = match &self.turns.own {
            Some(turn) if turn.has_snapshot => IfLarge::HasTurn,
            // Only the leader can use a snapshot for a peer.
            _ if with_state => IfLarge::Pause,
            _ => IfLarge::Defer,
        };
        self.send_job(Job::Snapshot { with_state, is_optional }, if_large);
    }

    pub(super) fn snapshot_ended(&mut self, result: &Result<SnapshotMeta, SnapshotError>, now: Time) {
        if let Some(share) = &mut self.snapshot_share {
            share.snapshot_ended();
        }
        if let Some(turn) = &mut self.turns.own {
            turn.has_snapshot = false;
        }
        self.reports.metering.snapshot_ended(result.is_ok(), now);
        self.clients.snapshot_ended(result);
    }
}

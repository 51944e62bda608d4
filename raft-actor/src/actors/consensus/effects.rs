//! How the consensus actor carries out the effects of the core.

use super::{Consensus, reports};
use crate::{
    actors::messages::{ToApplier, ToLogStore, ToSnapshotter},
    core::Effect,
    model::{
        entry::Entries,
        error::SnapshotError,
        message::Message,
        types::{NodeId, Role, Term, Time},
    },
};

impl Consensus {
    pub(super) fn carry_out(&mut self, effect: Effect, now: Time) {
        match effect {
            Effect::Write(write) => {
                self.reports.metering.flush_begun(write.sequence, now);
                self.actors.log_store.send(ToLogStore::Write(write));
            }
            Effect::ReadLog { reader, first, last, bytes_max } => {
                self.actors.log_store.send(ToLogStore::Read { reader, first, last, bytes_max });
            }
            Effect::Purge { through } => self.actors.log_store.send(ToLogStore::Purge(through)),
            Effect::Send { to, message } => {
                if matches!(message, Message::RequestVote(_)) {
                    // The log of the voter may not contain the address of this candidate yet.
                    self.peers.announce_address(to, &self.raft);
                }
                self.peers.send(to, message);
            }
            Effect::Apply(entries) => self.apply_with_digests(entries, now),
            Effect::Proposed { first, .. } => {
                self.reports.metering.write_appended(first.index, now);
                self.clients.writes_accepted(first);
            }
            Effect::RunEnded { is_accepted } => self.run_ended(is_accepted, now),
            // Each step has at most one proposal.
            Effect::ProposalRefused { leader, commands } => {
                for write in self.clients.writes.rejected(commands) {
                    self.clients.forwarding.wait_for_leader(write, leader);
                }
            }
            Effect::ReadReady { ids, read_index } => {
                let deadline = self.clients.reads.confirmed(&ids, read_index);
                self.reports.metering.reads_confirmed(deadline, self.config.request_timeout, now);
            }
            Effect::ReadFailed { ids } => self.clients.reads.failed(&ids),
            Effect::RoleChanged { role, term, leader } => self.role_changed(role, term, leader, now),
            Effect::TransferEnded { outcome } => {
                self.clients.transfer_ended(&outcome);
                self.shutdown.transfer_ended(outcome.is_ok(), &self.raft);
            }
            Effect::MembershipChanged { id, log_id } => self.clients.forwarding.change_ended(id, Ok(log_id)),
            Effect::MembershipRefused { id, reason } => self.clients.forwarding.change_ended(id, Err(reason)),
            Effect::PeersChanged { .. } => self.members_changed(),
            Effect::PeerRejected { peer, reason } => self.peers.core_rejected(peer, reason, &self.raft, now),
            Effect::EntriesLost { leader, acknowledged, fenced } => {
                reports::log_lost_entries(&self.raft, leader, acknowledged, fenced);
            }
            Effect::PeerFenced { peer } => reports::log_fenced_peer(&self.raft, peer),
            Effect::FenceLifted { fence } => self.log_lifted_fence(fence),
            Effect::SelfRepair { action } => self.log_repair(&action),
            Effect::SkipCommand { decided_at, .. } => self.skip_command(decided_at),
            Effect::RecordResults { term } => self.actors.applier.send(ToApplier::RecordResults(term)),
            Effect::ExpectResults { results } => self.actors.applier.send(ToApplier::ExpectResults(results)),
            Effect::SkipIndexes { last } => self.replace_state(ToApplier::SkipTo(last), now),
            Effect::TakeSnapshot => self.take_snapshot(false, now),
            Effect::TakeFullSnapshot => self.take_snapshot(true, now),
            Effect::RestoreSnapshot { snapshot } => self.replace_state(ToApplier::Restore(snapshot), now),
            Effect::SnapshotRefused => {
                let is_supported = self.actors.snapshotter.is_some();
                let error = if is_supported { SnapshotError::Busy } else { SnapshotError::Unsupported };
                self.clients.snapshot_ended(&Err(error));
            }
            Effect::SendSnapshot { to, term, snapshot, offset, bytes_max } => {
                if let Some(replicator) = self.peers.replicator(to).cloned() {
                    let send = ToSnapshotter::Send { term, snapshot, offset, bytes_max, replicator };
                    self.send_to_snapshotter(send);
                }
            }
            Effect::StoreSnapshotChunk { snapshot, offset, data } => {
                self.send_to_snapshotter(ToSnapshotter::Store { snapshot, offset, data });
            }
            Effect::FinishSnapshot { snapshot } => self.send_to_snapshotter(ToSnapshotter::Finish(snapshot)),
            Effect::RetainSnapshots { ids } => self.send_to_snapshotter(ToSnapshotter::Retain(ids)),
        }
    }

    pub(super) fn log_repair(&self, action: &str) {
        tracing::warn!(node = %self.raft.id(), "self-repair: this node {action}");
    }

    fn log_lifted_fence(&self, fence: Term) {
        let node = self.raft.id();
        tracing::info!(%node, %fence, "the log is complete; this node votes again");
    }

    fn send_to_snapshotter(&self, message: ToSnapshotter) {
        if let Some(snapshotter) = &self.actors.snapshotter {
            snapshotter.send(message);
        }
    }

    /// Divides the entries wherever a digest is due.
    fn apply_with_digests(&mut self, mut entries: Entries, now: Time) {
        while let Some((position, replies)) = self.reports.digests.due_within(&entries, &self.raft, now) {
            self.apply(entries.slice(0, position));
            self.begin_digest(replies);
            entries = entries.slice(position, entries.len());
        }
        self.apply(entries);
    }

    fn apply(&mut self, entries: Entries) {
        if let Some(last) = entries.last() {
            self.reports.metering.meters.entries_committed += entries.len() as u64;
            let waiters = self.clients.writes.committed(last.id.index);
            self.clients.runs.may_rest |= self.raft.executes() && !waiters.is_empty();
            self.actors.applier.send(ToApplier::Apply { entries, waiters });
        }
    }

    fn role_changed(&mut self, role: Role, term: Term, leader: Option<NodeId>, now: Time) {
        tracing::info!(
            node = %self.raft.id(), %term, %role, leader = leader.map(|node| node.0), "new role"
        );
        self.reports.metering.role_changed(role, term, leader);
        // All writes in the log are from an earlier role of this node.
        self.clients.writes.leadership_lost();
        self.clients.queue.leadership_lost();
        self.clients.runs.leadership_lost();
        if leader.is_some() {
            self.clients.forwarding.new_leader(term, self.config.election_timeout_min, now);
        }
        self.peers.update_expected(&self.raft);
        self.clients.retry(&self.raft, &mut self.inputs);
    }

    fn members_changed(&mut self) {
        let (node, membership, log_id) =
            (self.raft.id(), self.raft.membership(), self.raft.membership_log_id());
        let (voters, outgoing, learners) =
            (membership.voters(), membership.outgoing(), membership.learners());
        tracing::info!(%node, %log_id, ?voters, ?outgoing, ?learners, "new members");
        if membership.logs_rows() && !std::mem::replace(&mut self.reports.logs_rows, true) {
            tracing::info!(%node, "the store logs rows");
        }
        self.peers.follow_members(&self.raft);
        self.peers.rejections.clear();
        if let Some(error) = membership.role_mismatch(node, self.machine_type.is_witness) {
            self.shutdown.fail(error.to_string());
        }
    }
}

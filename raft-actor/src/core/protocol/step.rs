//! One step of the protocol: it handles inputs, draws conclusions, and creates effects.
//!
//! This file also contains the rule that comes before all others: a node compares the term of each message
//! with its own term (Raft §5.1).

use std::mem;

use super::state::{Following, Protocol, TermWindow};
use crate::{
    core::{Effect, Effects, Input},
    model::{
        message::{
            AppendEntriesReply, AppendOutcome, InstallSnapshotReply, Message, ReadIndexReply,
            RequestVoteReply,
        },
        types::{HardState, LogIndex, NodeId, Role, SenderIdentity, Term, Time},
    },
};

/// The maximum increase of a node's term by messages within one `election_timeout_min`.
///
/// A message with a higher term raises the term only up to this limit, and is then dropped. So if the terms
/// of two nodes are far apart, they get closer with each election timeout until the nodes can communicate
/// again. Only a broken or hostile sender can reach the limit: at ten elections per second, 2^32 terms take
/// 13 years. With the default timeout of 300 ms, a sender needs 40 years to bring a node to the last term.
pub const TERM_JUMP_MAX: u64 = 1 << 32;

/// The maximum number of messages that wait for the disk. Further messages are dropped. Raft tolerates this,
/// because a network can lose messages, too.
const OUTBOX_MAX: usize = 4096;

impl Protocol {
    /// Until [`Protocol::end_step`], `self.effects` is the list of the caller.
    pub(crate) fn begin_step(&mut self, now: Time, effects: &mut Effects) {
        let elapsed = now.since(self.now);
        self.now = self.now.max(now);
        self.advance_cluster_time(elapsed);
        mem::swap(&mut self.effects, effects);
    }

    #[inline]
    pub(crate) fn handle(&mut self, input: Input) {
        match input {
            Input::Tick => {}
            Input::Receive { from, identity, message } => self.receive(from, identity, message),
            Input::Propose { commands } => self.propose(commands),
            Input::AppendRun { after, time, entries } => self.append_run(after, time, entries),
            Input::Read { id } => self.read(id),
            Input::LeaseRead { id } => self.read_by_lease(id),
            Input::ReadWithin { id, bound } => self.read_within(id, bound),
            Input::Transfer { to } => self.start_transfer(to, false),
            Input::ChangeMembership { id, change } => self.change_membership(id, &change),
            Input::StartElection => self.election_requested(),
            Input::Flushed { sequence } => self.flushed(sequence),
            Input::Applied { index } => self.applied(index),
            Input::Deadline { at } => self.applying.deadline = at,
            Input::LogRead { reader, entries } => self.log_was_read(reader, entries),
            Input::PeerDisconnected { peer } => self.peer_disconnected(peer),
            Input::PeerExited { peer } => self.peer_exited(peer),
            Input::DropTrailing { through } => self.purge_requested(through),
            Input::Archived { through } => self.release_archived(through),
            Input::LogSize { bytes } => self.log_measured(bytes),
            Input::TakeSnapshot => self.take_requested_snapshot(),
            Input::SnapshotTaken { snapshot } => self.snapshot_taken(snapshot),
            Input::SnapshotNotTaken => self.snapshot_not_taken(),
            Input::SnapshotFailed { reason } => self.snapshot_failed(Some(reason)),
            Input::SnapshotLacksSpace => self.snapshot_failed(None),
            Input::SnapshotNotStored { id } => self.snapshot_not_stored(id),
            Input::LogFull { is_full } => self.set_log_full(is_full),
            Input::FreeSpace { free_bytes, log_bytes } => self.space_reported(free_bytes, log_bytes),
            Input::OtherTransfers { count } => self.snapshots.other_transfers = count,
            Input::SnapshotGone { id } => self.snapshot_gone(id),
            Input::SnapshotChunkStored { id, next_offset } => self.snapshot_chunk_stored(id, next_offset),
            Input::SnapshotReceived { id } => self.snapshot_received(id),
            Input::Purged { through } => self.log_purged(through),
            Input::SnapshotRestored { id } => self.snapshot_restored(id),
            Input::SnapshotRejected { id } => self.snapshot_rejected(id),
            Input::FullSnapshotFailed => self.optional_snapshot_failed(),
            Input::ApplyBlocked { since } => self.applying.blocked_since = Some(since),
            Input::ApplyResumed => self.apply_resumed(),
            Input::SnapshotDamaged => self.snapshot_damaged(),
            Input::LogDamaged { through } => self.log_damaged(through),
            Input::LogUnreadable { reader, index } => self.log_unreadable(reader, index),
            Input::IndexesSkipped { snapshot } => self.indexes_skipped(snapshot),
            Input::Housekeeping { is_busy } => self.applying.is_housekeeping = is_busy,
            Input::SnapshotDeferred => self.snapshots.is_waiting = self.snapshots.is_taking,
            Input::SnapshotResumed => self.snapshot_resumed(),
            Input::SnapshotWithdrawn => self.snapshot_withdrawn(),
            Input::ClusterVersion { version } => self.cluster_version = Some(version),
            Input::Impaired { is_impaired } => self.has_impairment = is_impaired,
            Input::ApplyFailed { failure } => self.apply_failed(failure),
            Input::StateRebuilt { was_slow } => self.state_rebuilt(was_slow),
            Input::Results { results } => self.results_computed(results),
            Input::ReceiptWanted => self.receipt_wanted(),
            Input::ResultDiffers { mismatch } => self.failures.mismatch = Some(mismatch),
            Input::ApplyBegun { index } => self.leader_first.begun = Some(index),
            Input::Forwarded { peer } => self.peer_forwarded(peer),
            Input::StepDown => self.become_follower(self.term(), None),
            Input::StateLost => self.state_lost(),
            Input::SkipCommand { id, index } => self.skip_command(id, index),
            Input::FoundCluster { members } => self.found_cluster(members),
            Input::FoundClusterFrom { snapshot } => self.found_cluster_from(snapshot),
            // No rule of the protocol depends on these.
            Input::PlannedTransfer { .. }
            | Input::PeerBusy { .. }
            | Input::Stopping
            | Input::DataNodes { .. }
            | Input::Absent { .. }
            | Input::AllowRepair { .. }
            | Input::Stuck { .. }
            | Input::TakeOver { .. } => {}
        }
        self.report_role();
    }

    /// thesis §6.4.1: a lease is safe only if no follower starts an election early.
    fn election_requested(&mut self) {
        if !(self.config.lease_reads && self.has_live_leader()) {
            self.start_pre_vote();
        }
    }

    fn peer_disconnected(&mut self, peer: NodeId) {
        if let Some(progress) = self.leadership_mut().and_then(|it| it.peers.get_mut(&peer)) {
            progress.disconnected();
        }
    }

    /// Draws all conclusions from the inputs and the time.
    #[inline]
    pub(crate) fn decide(&mut self, has_tick: bool) {
        // Check timeouts only after the inputs. If this node was paused, messages from the leader may be
        // among them.
        self.check_timeouts(has_tick || !self.elections.needs_tick);
        self.report_role();
        self.lift_fence();
        self.advance_commit();
        self.watch_disk();
        self.watch_backlog();
        self.continue_change();
        self.record_incarnations();
        if self.config.self_repair {
            self.join_if_yielded();
            self.join_if_restored_again();
        }
        self.raise_version();
        if !self.log.decisions().is_empty() {
            self.follow_decisions();
        }
        if self.leadership().is_some_and(|it| it.is_heartbeat_due) || self.is_decision_pending() {
            self.decide_failure();
        }
        if self.leadership().is_some_and(|it| it.is_heartbeat_due) {
            self.share_time();
        }
        if self.skip.is_some() {
            self.skip_indexes();
        }
        self.switch_if_due();
        self.write_due_time();
        self.update_peers();
    }

    #[inline]
    pub(crate) fn end_step(&mut self, effects: &mut Effects) {
        self.write_due_receipt();
        self.leave_if_removed();
        self.confirm_reads();
        if self.snapshots.failure.is_some() {
            self.retry_snapshot();
        }
        self.purge_log();
        if self.has_unreadable_entries() {
            self.follow_unreadable();
        }
        self.report_role();
        // The term, the role and the log no longer change, so one write is enough for the whole step. After
        // that, it is clear which messages must wait for the disk.
        self.persist();
        self.send_messages();
        self.apply_committed();
        self.evict_entries();
        mem::swap(&mut self.effects, effects);
        if cfg!(debug_assertions) {
            self.check_indexes();
        }
    }

    /// Panics unless the indexes have the order on which all rules rely.
    fn check_indexes(&self) {
        let (purged, flushed, last) = (self.log.purged().index, self.log.flushed(), self.log.last().index);
        let (applied, dispatched, committed) = (self.applied_index, self.dispatched_index, self.commit_index);
        // The leader's snapshot replaces the log before its entries count as applied.
        let applied_or_restored = if self.snapshots.restoring.is_some() { dispatched } else { applied };
        let orders: [(&str, &[LogIndex]); 4] = [
            ("purged, flushed, last", &[purged, flushed, last]),
            ("purged, applied, dispatched", &[purged, applied_or_restored, dispatched]),
            ("dispatched, committed, last", &[dispatched, committed, last]),
            ("cleared, committed", &[self.leader_first.cleared, committed]),
        ];
        for (names, indexes) in orders {
            assert!(
                indexes.is_sorted(),
                "node {}: the indexes {names} are out of order: {indexes:?}",
                self.id
            );
        }
    }

    fn check_timeouts(&mut self, may_time_out: bool) {
        self.expire_reads();
        self.expire_transfer();
        match self.leadership().map(|leadership| leadership.next_heartbeat) {
            Some(next_heartbeat) if self.now >= next_heartbeat => self.heartbeat_timed_out(),
            None if may_time_out && self.now >= self.elections.deadline => self.election_timed_out(),
            _ => {}
        }
    }

    /// Returns when the next [`Input::Tick`] is due. An earlier tick does nothing.
    pub(crate) fn deadline(&self) -> Time {
        let own = self.leadership().map_or(self.elections.deadline, |leadership| leadership.next_heartbeat);
        let transfer = self.leadership().and_then(|leadership| leadership.transfer.as_ref());
        let others = [
            transfer.map(|transfer| transfer.deadline),
            self.leadership().and_then(|it| it.peers.values().filter_map(|peer| peer.commit_due).min()),
            self.reads_deadline(),
            self.removal_deadline(),
            self.time_entry_due(),
            self.receipt_due(),
        ];
        others.into_iter().flatten().fold(own, Time::min)
    }

    /// Writes all changes of the term, the vote and the log.
    pub(super) fn persist(&mut self) {
        let hard_state = mem::take(&mut self.hard_state_changed).then_some(self.hard_state);
        let Some(write) = self.log.take_write(hard_state) else { return };
        if hard_state.is_some() {
            self.hard_state_sequence = write.sequence;
            self.disk.vote_sent = self.now;
        }
        self.disk.busy_since.get_or_insert(self.now);
        self.effects.push(Effect::Write(write));
    }

    /// Called when a write is on disk. All earlier writes are then on disk, too.
    fn flushed(&mut self, sequence: u64) {
        let acknowledgeable = self.acknowledgeable();
        let was_hard_state_flushed = self.hard_state_is_flushed();
        if self.log.complete(sequence) {
            let took = self.disk.busy_since.map_or(self.disk.vote_took, |since| self.now.since(since));
            (self.disk.vote_took, self.disk.completed) = (self.disk.vote_took.min(took), self.now);
            // A slow disk that still completes writes does not count as hanging.
            self.disk.busy_since = (!self.log.is_idle()).then_some(self.now);
            self.disk.behind_since = None;
        }
        // The follower acknowledges only entries that are flushed, so it may be able to acknowledge more now.
        self.following.ack_due |= self.acknowledgeable() > acknowledgeable;
        if !was_hard_state_flushed && self.hard_state_is_flushed() {
            self.disk.vote_took = self.now.since(self.disk.vote_sent);
            self.vote_flushed();
            self.restore_first_snapshot();
        }
    }

    /// Returns whether the current term and vote are on disk. Until then, the node must not send messages
    /// that rely on them.
    pub(super) fn hard_state_is_flushed(&self) -> bool {
        !self.hard_state_changed && self.log.flushed_sequence() >= self.hard_state_sequence
    }

    pub(super) fn set_hard_state(&mut self, term: Term, voted_for: Option<NodeId>) {
        debug_assert!(term >= self.hard_state.term, "the term never decreases");
        if term > self.hard_state.term {
            // The next leader must verify the log again.
            self.following = Following::default();
        }
        let hard_state = HardState { term, voted_for, ..self.hard_state };
        self.hard_state_changed |= hard_state != self.hard_state;
        self.hard_state = hard_state;
    }

    /// Adds an [`Effect::RoleChanged`] if the role, the term or the leader has changed.
    #[inline]
    fn report_role(&mut self) {
        let (role, term, leader) = (self.role(), self.term(), self.leader);
        if self.reported_role != (role, term, leader) {
            self.reported_role = (role, term, leader);
            self.effects.push(Effect::RoleChanged { role, term, leader });
        }
    }
}

// Sending messages.
impl Protocol {
    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        self.outbox.push_back((to, message));
    }

    /// Creates the messages that are due: the acknowledgement of a follower, and the AppendEntries and
    /// TimeoutNow messages of a leader. Then sends all messages, if the current term and vote are on disk.
    /// Otherwise, both requests and replies wait (Raft Figure 2).
    fn send_messages(&mut self) {
        self.acknowledge();
        self.replicate();
        self.ask_successor();
        // ANCHOR: flush-first
        if !self.hard_state_is_flushed() {
            self.outbox.truncate(OUTBOX_MAX);
            return;
        }
        // ANCHOR_END: flush-first
        while let Some((to, message)) = self.outbox.pop_front() {
            if self.is_still_valid(&message) {
                self.effects.push(Effect::Send { to, message });
            }
        }
    }

    /// Returns whether a message that may have waited for the disk is still valid. In the meantime, a
    /// candidate can have lost its election, and a follower its leader.
    ///
    /// A reply to a vote request is always valid. When the reply is sent, the disk contains either the vote
    /// or a later term. In both cases, the node can't vote for another candidate in the term of the reply.
    fn is_still_valid(&self, message: &Message) -> bool {
        match message {
            Message::RequestVote(request) if request.pre_vote => {
                self.role() == Role::PreCandidate && Some(request.term) == self.term().next()
            }
            Message::RequestVote(request) => self.role() == Role::Candidate && request.term == self.term(),
            Message::RequestVoteReply(_) => true,
            message => message.term() == Some(self.term()),
        }
    }
}

// Receiving messages, and the rule on terms (Raft §5.1).
impl Protocol {
    fn receive(&mut self, from: NodeId, identity: SenderIdentity, message: Message) {
        if !self.check_evidence(from, identity, &message) {
            return;
        }
        if let Message::Extension(extensions) = &message {
            self.learn_time(extensions);
            return self.receive_about_failures(from, extensions);
        }
        let Some(term) = message.term() else { return self.note_voucher(from, identity, &message) };
        // No node enters the last term, because there could be no election after that term.
        if from == self.id || term.0 == u64::MAX {
            return;
        }
        if !self.accepts_identity(from, identity, &message) {
            return self.notice_lost_disk(from, identity, &message);
        }
        if term < self.term() {
            return self.reject_stale(from, &message);
        }
        if term > self.term() && self.raises_term(&message) && !self.raise_term(term) {
            return;
        }
        if matches!(message, Message::RequestVote(_)) {
            self.send_time(from);
        }
        match message {
            Message::RequestVote(request) if request.pre_vote => self.answer_pre_vote(from, request),
            Message::RequestVote(request) => self.answer_vote(from, request),
            // A denial counts in any case, because it keeps empty nodes from forming a second cluster.
            Message::RequestVoteReply(reply) if self.is_unknown_voter(from, identity, reply) => {
                self.report_ignored_vote(from);
            }
            Message::RequestVoteReply(reply) => self.handle_vote(from, reply),
            Message::AppendEntries(request) => self.handle_append(from, request),
            Message::AppendEntriesReply(reply) => self.handle_append_reply(from, identity, reply),
            Message::ReplicatedIndex(message) => self.handle_replicated_index(from, message),
            Message::TimeoutNow(_) => self.handle_timeout_now(from),
            Message::ReadIndex(request) => self.answer_read_index(from, identity, request),
            Message::ReadIndexReply(reply) => self.handle_read_index(reply),
            Message::InstallSnapshot(request) => self.handle_snapshot_chunk(from, request),
            Message::InstallSnapshotReply(reply) => self.handle_install_reply(from, reply),
            // The other messages have no term. The consensus actors handle them.
            _ => {}
        }
    }

    /// Returns whether a message with a higher term raises this node's term. In Figure 2, every one does.
    fn raises_term(&self, message: &Message) -> bool {
        match message {
            // thesis §9.6: a pre-vote request and a granted pre-vote contain a term that no node has entered
            // yet.
            Message::RequestVote(request) if request.pre_vote => false,
            Message::RequestVoteReply(reply) if reply.pre_vote && reply.vote_granted => false,
            // thesis §4.2.3: a vote request cannot replace a leader that this node is still in contact with.
            Message::RequestVote(request) => request.leadership_transfer || !self.has_live_leader(),
            _ => true,
        }
    }

    /// Raises the term towards the term of a message, and returns whether it reached that term. The node has
    /// not voted in the new term yet, so this is safe for every message.
    fn raise_term(&mut self, term: Term) -> bool {
        if self.now.since(self.term_window.since) >= self.config.election_timeout_min {
            self.term_window = TermWindow { since: self.now, first: self.term() };
        }
        let limit = Term(self.term_window.first.0.saturating_add(TERM_JUMP_MAX));
        let reached = term.min(limit);
        if reached > self.term() {
            self.become_follower(reached, None);
        }
        reached == term
    }

    /// Raft §5.1: rejects a request from an earlier term, and sends the current term in the reply. Without
    /// this reply, a node whose term is higher or lower than that of the other nodes could never rejoin the
    /// cluster.
    fn reject_stale(&mut self, from: NodeId, message: &Message) {
        let term = self.term();
        let reply = match message {
            Message::RequestVote(request) => Message::RequestVoteReply(RequestVoteReply {
                term,
                vote_granted: false,
                pre_vote: request.pre_vote,
            }),
            Message::AppendEntries(_) => Message::AppendEntriesReply(AppendEntriesReply {
                term,
                round: 0,
                fenced: self.is_fenced(),
                readiness: self.readiness(),
                outcome: AppendOutcome::StaleTerm,
            }),
            Message::InstallSnapshot(request) => Message::InstallSnapshotReply(InstallSnapshotReply {
                term,
                snapshot_id: request.snapshot.id,
                next_offset: 0,
                installed: false,
            }),
            Message::ReadIndex(request) => {
                Message::ReadIndexReply(ReadIndexReply { term, id: request.id, read_index: None })
            }
            _ => return,
        };
        self.send(from, reply);
    }
}

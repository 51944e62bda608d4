//! How the leader replicates its log, and how a follower appends entries (Raft §5.3; thesis §10.2).

use std::mem;

use bytes::Bytes;

use super::{
    log::Cut,
    progress::Progress,
    state::{Protocol, RoleState},
};
use crate::{
    core::{Effect, LogReader},
    model::{
        entry::{Entries, Entry, Payload},
        message::{AppendEntries, AppendEntriesReply, AppendOutcome, Message, PART_BYTES},
        types::{ClusterTime, LogId, LogIndex, NodeId, Role, SenderIdentity},
    },
};

// The leader.
impl Protocol {
    /// Appends commands of clients to the log.
    pub(super) fn propose(&mut self, commands: Vec<Bytes>) {
        let is_plain = if self.runs_requests() { Err(None) } else { Ok(()) };
        if let Err(leader) = self.accepts_commands().and(is_plain) {
            self.effects.push(Effect::ProposalRefused { leader, commands });
            return;
        }
        self.precede_with_receipt();
        let count = commands.len() as u64;
        let first = self.append_commands(commands, self.cluster_time());
        self.effects.push(Effect::Proposed { first, count });
    }

    /// Returns the log ID of the first command.
    pub(super) fn append_commands(&mut self, commands: Vec<Bytes>, time: ClusterTime) -> LogId {
        let first = LogId::new(self.term(), self.log.last().index.next());
        let entries = commands.into_iter().zip(first.index.0..).map(|(command, index)| {
            Entry::new(LogId::new(first.term, LogIndex(index)), Payload::Command(command)).with_time(time)
        });
        self.append(entries.collect::<Vec<_>>().into());
        first
    }

    /// Does the same as [`Protocol::accepts_proposals`], and also checks for disk space.
    pub(crate) fn accepts_commands(&self) -> Result<(), Option<NodeId>> {
        let has_space = if self.is_log_full() { Err(None) } else { Ok(()) };
        self.accepts_proposals().and(has_space)
    }

    /// Checks whether this node accepts writes and membership changes. If not, returns the node to ask
    /// instead, if this node knows it.
    pub(super) fn accepts_proposals(&self) -> Result<(), Option<NodeId>> {
        let Some(leadership) = self.leadership() else { return Err(self.leader) };
        match &leadership.transfer {
            // thesis §3.10: a leader accepts no proposals during a leadership transfer.
            Some(transfer) => Err(Some(transfer.to)),
            // This leader transfers leadership as soon as it can.
            None if !self.can_serve() => Err(None),
            None if self.skip.is_some() => Err(None),
            // This leader is leaving, and would not apply the commands.
            None if self.last_as_member() <= self.log.last().index => Err(None),
            None => Ok(()),
        }
    }

    /// Appends an entry of the leader itself, and returns its log ID.
    pub(super) fn append_own(&mut self, payload: Payload) -> LogId {
        let id = LogId::new(self.term(), self.log.last().index.next());
        self.append(vec![Entry::new(id, payload).with_time(self.cluster_time())].into());
        id
    }

    /// Raft §5.3: a leader only ever appends to its log.
    pub(super) fn append(&mut self, entries: Entries) {
        self.log.append(entries);
        self.expect_heartbeat();
    }

    /// Schedules a heartbeat within the next `heartbeat_interval`. The leader is about to send a message, and
    /// the heartbeat shows whether that message was lost.
    pub(super) fn expect_heartbeat(&mut self) {
        let latest = self.now.after(self.config.heartbeat_interval);
        if let Some(leadership) = self.leadership_mut() {
            leadership.next_heartbeat = leadership.next_heartbeat.min(latest);
        }
    }

    /// Called when the next heartbeat is due (Raft §5.2).
    pub(super) fn heartbeat_timed_out(&mut self) {
        let is_idle = self.is_idle();
        // An idle leader uses the longest interval that a valid configuration allows.
        let interval =
            if is_idle { self.config.election_timeout_min / 3 } else { self.config.heartbeat_interval };
        let mut next_heartbeat = self.now.after(interval);
        if self.group.is_some() {
            // A multiple of the interval is the same time in all groups.
            next_heartbeat.0 -= next_heartbeat.0 % (interval.as_nanos() as u64).max(1);
        }
        let Some(leadership) = self.leadership_mut() else { return };
        leadership.next_heartbeat = next_heartbeat;
        leadership.is_heartbeat_due = true;
        self.step_down_without_quorum();
    }

    /// Returns whether the leader can send fewer heartbeats. Every peer must have the whole log and know that
    /// all of it is committed. Also, no read may have used the lease since the last heartbeat, and no
    /// leadership transfer may be in progress.
    fn is_idle(&self) -> bool {
        let last = self.log.last().index;
        self.leadership().is_some_and(|leadership| {
            !leadership.reads.is_lease_used
                && leadership.transfer.is_none()
                && leadership.peers.values().all(|peer| peer.is_up_to_date(last))
        })
    }

    /// Sends each peer the entries that it lacks, a part of a snapshot, or a heartbeat.
    pub(super) fn replicate(&mut self) {
        // Normally, a peer learns from the next entries what is committed. If no client has written again by
        // the time that this node has applied the last entries, the peer gets a separate message. So this
        // compares with the applied index, and not with the commit index.
        let cleared = self.leader_first.cleared;
        // A leader that applies first would send that message after every batch. So it waits until it has
        // applied its whole log.
        let has_more = self.config.skips_panics() && cleared < self.log.last().index;
        let applied = if has_more { LogIndex(0) } else { self.applied_index };
        let Some(leadership) = self.leadership_mut() else { return };
        let is_heartbeat_due = mem::take(&mut leadership.is_heartbeat_due);
        let round = leadership.round;
        // Take the peers out of `self`, because the methods below need the rest of it.
        let mut peers = mem::take(&mut leadership.peers);
        let snapshot_rate = self.snapshot_rate(peers.values());
        for (id, peer) in &mut peers {
            self.send_snapshot(*id, peer, snapshot_rate);
            let is_sent = self.send_entries(*id, peer);
            let needs_commit = peer.needs_commit(applied, cleared, self.now, &self.config);
            let is_due = is_heartbeat_due || peer.round_sent < round || needs_commit;
            if is_due && !is_sent {
                self.send_append(*id, peer, Entries::empty());
            }
        }
        if let Some(leadership) = self.leadership_mut() {
            leadership.peers = peers;
        }
        if is_heartbeat_due {
            self.inform_witnesses();
        }
    }

    /// Sends a peer as many entries as its window allows. Returns whether it sent any.
    fn send_entries(&mut self, to: NodeId, peer: &mut Progress) -> bool {
        let last = self.log.last().index;
        peer.is_catching_up &= peer.next_index() <= self.log.last_uncached();
        let mut is_sent = false;
        while peer.next_index() <= last && peer.has_room(&self.config) {
            let first = peer.next_index();
            if first <= self.log.purged().index || peer.should_batch(last.0 - first.0 + 1, &self.config) {
                break;
            }
            let reader = LogReader::Peer { peer: to, term: self.term() };
            let bytes_max = peer.append_bytes_max(&self.config);
            let Some(entries) = self.read_log(reader, first, last, bytes_max) else {
                peer.is_catching_up = true;
                break;
            };
            self.send_append(to, peer, entries);
            is_sent = true;
        }
        is_sent
    }

    /// Sends a peer entries that begin at its next index, or a heartbeat without entries.
    fn send_append(&mut self, to: NodeId, peer: &mut Progress, entries: Entries) {
        // The peer must be able to check the previous entry, so that its log never has a gap.
        let prev = peer.next_index().previous();
        let Some(prev_term) = self.log.terms().term_at(prev) else { return };
        // Unlike `leaderCommit` in Figure 2, this can be below the commit index: with `skip_panics`, it ends
        // at what `leader_first` has cleared. A lower value only delays the follower.
        let commit: LogIndex = self.commit_for(LogIndex(prev.0 + entries.len() as u64));
        let leader_commit = peer.commit_to_send(commit, !entries.is_empty(), self.now, &self.config);
        let append = AppendEntries {
            term: self.term(),
            prev_log_id: LogId::new(prev_term, prev),
            entries,
            leader_commit,
            round: self.leadership().map_or(0, |leadership| leadership.round),
            match_index: if peer.is_disputed { peer.match_index() } else { LogIndex(0) },
        };
        peer.sent(&append, self.now);
        if append.entries.size_bytes() > PART_BYTES {
            return self.send_in_parts(to, &append);
        }
        self.send(to, Message::AppendEntries(append));
    }

    fn send_in_parts(&mut self, to: NodeId, whole: &AppendEntries) {
        let (mut start, mut bytes, mut prev_log_id) = (0, 0, whole.prev_log_id);
        for (position, entry) in whole.entries.iter().enumerate() {
            bytes += entry.size_bytes();
            if whole.entries.get(position + 1).is_none_or(|next| bytes + next.size_bytes() > PART_BYTES) {
                let entries = whole.entries.slice(start, position + 1);
                let leader_commit = self.commit_for(entry.id.index);
                let part = AppendEntries { prev_log_id, entries, leader_commit, ..*whole };
                self.send(to, Message::AppendEntries(part));
                (start, bytes, prev_log_id) = (position + 1, 0, entry.id);
            }
        }
    }

    /// Handles a reply of a follower: advances its progress after a success, and goes back after a conflict.
    pub(super) fn handle_append_reply(
        &mut self,
        from: NodeId,
        identity: SenderIdentity,
        reply: AppendEntriesReply,
    ) {
        let Protocol { role: RoleState::Leader(leadership), log, config, now, effects, .. } = self else {
            return;
        };
        let Some(peer) = leadership.peers.get_mut(&from) else { return };
        // A follower returns the number of a round that it has received. A higher number is malformed, and
        // must not confirm reads.
        if reply.round > leadership.round || !peer.answer_round(reply.round, identity.incarnation) {
            return;
        }
        peer.responded(*now, config.election_timeout_max);
        peer.readiness = reply.readiness;
        peer.is_behind = reply.readiness.is_behind();
        peer.readiness.needs_snapshot.take_if(|_| peer.is_behind);
        if reply.fenced && !peer.is_fenced {
            effects.push(Effect::PeerFenced { peer: from });
            let action = format!("completes the log of node {from}, because it has lost entries");
            effects.extend(config.self_repair.then_some(Effect::SelfRepair { action }));
        }
        peer.is_fenced = reply.fenced;
        match reply.outcome {
            AppendOutcome::Matched { match_index } if match_index <= log.last().index => {
                peer.matched(match_index, *now);
            }
            AppendOutcome::Conflict { rejected, hint } => {
                let purged = log.purged().index;
                peer.is_disputed |= hint.index < peer.match_index();
                if peer.is_relevant(rejected.index) && rejected.index == purged {
                    // The log has no earlier entry to try, so only a snapshot helps (Raft §7). The peer needs
                    // the snapshot even if there are no new entries to send.
                    peer.needs_snapshot = true;
                } else if peer.is_relevant(rejected.index) {
                    // Raft §5.3, fast backup: both nodes skip whole terms in which the logs cannot match. The
                    // leader goes back at most to the first entry that it has not purged.
                    let common = log.terms().last_within(hint).index.min(rejected.index.previous());
                    peer.back_up(common.max(purged).next());
                }
            }
            AppendOutcome::Matched { .. } | AppendOutcome::StaleTerm => {}
        }
    }
}

// Entries that are no longer in memory.
impl Protocol {
    /// Returns the entries from `first` to `last`, or only the first of them if a limit is reached. If
    /// `first` is no longer in memory, returns `None` and requests the entries from the disk. A later call
    /// then returns them.
    pub(super) fn read_log(
        &mut self,
        reader: LogReader,
        first: LogIndex,
        last: LogIndex,
        bytes_max: u64,
    ) -> Option<Entries> {
        match self.log_reads.remove(&reader) {
            Some(Some(entries)) if self.is_in_log(first, &entries) => return Some(entries),
            Some(None) => {
                self.log_reads.insert(reader, None);
                return None;
            }
            _ => {}
        }
        let count_max = self.config.append_entries_max;
        let cached = self.log.cache.slice(first, last, count_max, bytes_max);
        if cached.is_none() && self.snapshots.damage.unreadable.get(&first).is_none_or(|at| *at <= self.now) {
            self.log_reads.insert(reader, None);
            let end = LogIndex(first.0.saturating_add(count_max - 1));
            let last = last.min(self.log.last_uncached()).min(end);
            self.effects.push(Effect::ReadLog { reader, first, last, bytes_max });
        }
        cached
    }

    /// Returns whether the log still contains these entries, beginning at `first`. It may have changed while
    /// the disk was reading them.
    fn is_in_log(&self, first: LogIndex, entries: &[Entry]) -> bool {
        let mut ids = entries.iter().map(|entry| entry.id).zip(first.0..);
        !entries.is_empty() && ids.all(|(id, index)| id.index.0 == index && self.log.holds(id))
    }

    /// Stores entries that were read from the disk, until [`Protocol::read_log`] returns them. Drops them if
    /// they were requested for a peer in an earlier term, because they are no longer needed.
    pub(super) fn log_was_read(&mut self, reader: LogReader, entries: Entries) {
        self.snapshots.damage.unreadable.retain(|index, _| entries.iter().all(|it| it.id.index != *index));
        if let Some(read) = self.log_reads.get_mut(&reader) {
            *read = Some(entries);
        }
    }
}

/// Returns the last entry up to `index` that a request names.
fn last_through(request: &AppendEntries, index: LogIndex) -> LogId {
    let ids = request.entries.iter().map(|entry| entry.id);
    ids.take_while(|id| id.index <= index).last().unwrap_or(request.prev_log_id)
}

// A follower.
impl Protocol {
    /// Handles entries or a heartbeat from the leader (Raft Figure 2, AppendEntries).
    pub(super) fn handle_append(&mut self, from: NodeId, request: AppendEntries) {
        let is_other_leader = self.leader.is_some_and(|leader| leader != from);
        if self.role() == Role::Leader || is_other_leader || !is_well_formed(&request) {
            // Raft §5.2: a term has only one leader, and its log is well-formed. Ignore messages that
            // contradict this.
            return;
        }
        self.follow(from);
        self.applying.missed = self.applying.missed.min(request.leader_commit);
        if self.lacks_acknowledged(&request) {
            // Not in Figure 2, whose disks lose nothing: this node raises its term, and stops voting.
            self.handle_lost_entries(from, request.match_index);
            return;
        }
        let is_new_round = request.round > self.following.round;
        // Don't keep the highest round instead. After a malformed message with a huge round, every reply
        // would contain it, and the leader would ignore this node for the rest of the term.
        self.following.round = request.round;

        let prev = request.prev_log_id;
        // Figure 2 would reject an entry that the log lacks. But purged entries were committed, so every
        // leader has the same ones (Raft §5.4).
        let is_purged = prev.index < self.log.purged().index;
        if is_purged && self.is_contradicted_by(last_through(&request, self.log.purged().index)) {
            return;
        }
        if self.skip.is_some() {
            // Not in Figure 2: the indexes of a restored cluster jump, see `terms_after_restore`.
            self.follow_skip(prev);
        }
        // ANCHOR: same-log
        if !is_purged && !self.log.holds(prev) {
            self.reject_append(from, prev);
            return;
        }
        // ANCHOR_END: same-log
        let last = LogIndex(prev.index.0 + request.entries.len() as u64);
        if !self.append_missing(&request) {
            return;
        }
        self.following.verified = self.following.verified.max(last);
        // Raft Figure 2, AppendEntries 5: commit only entries that this request has verified. Later entries
        // in the log can be from another leader.
        self.commit_to(request.leader_commit.min(last));
        if self.following.leader_applies_first {
            self.leader_has_applied(request.leader_commit.min(last));
        }
        // If entries are still being written, they are acknowledged after the flush. An acknowledgement now
        // would contain nothing new.
        let is_flushed = self.following.verified <= self.log.flushed();
        self.following.ack_due |= request.entries.is_empty() || is_new_round || is_flushed;
    }

    /// Appends the entries that the log does not contain yet. Truncates the log only if one of its entries
    /// has a different term than the leader's entry at the same index (Raft Figure 2, AppendEntries 3 and 4).
    /// Returns `false` if that entry is committed.
    fn append_missing(&mut self, request: &AppendEntries) -> bool {
        let entries = &request.entries;
        let purged = self.log.purged().index;
        let is_there = |id: LogId| id.index <= purged || self.log.holds(id);
        let Some(start) = entries.iter().position(|entry| !is_there(entry.id)) else { return true };
        let first = entries[start].id.index;
        if first <= self.log.last().index {
            if self.is_contradicted_by(entries[start].id) {
                return false;
            }
            self.log.truncate(Cut::From(first), self.commit_index);
        }
        self.log.append(entries.slice(start, entries.len()));
        true
    }

    /// Rejects entries because the log does not contain the entry before them. The leader must try an earlier
    /// index. The hint allows it to skip whole terms (Raft §5.3).
    fn reject_append(&mut self, from: NodeId, rejected: LogId) {
        let hint = self.log.terms().last_within(rejected);
        self.answer_append(from, AppendOutcome::Conflict { rejected, hint });
    }

    pub(super) fn answer_append(&mut self, leader: NodeId, outcome: AppendOutcome) {
        let (term, round, fenced) = (self.term(), self.following.round, self.is_fenced());
        let reply = AppendEntriesReply { term, round, fenced, readiness: self.readiness(), outcome };
        self.send(leader, Message::AppendEntriesReply(reply));
    }

    /// Returns the last index that this node can acknowledge. Up to this index, the log matches the leader's
    /// log and is on disk.
    pub(super) fn acknowledgeable(&self) -> LogIndex {
        self.following.verified.min(self.log.flushed())
    }

    /// If an acknowledgement is due, acknowledges all flushed entries that match the leader's log. Does
    /// nothing until the current term and vote are on disk.
    pub(super) fn acknowledge(&mut self) {
        if !self.following.ack_due || self.role() != Role::Follower || !self.hard_state_is_flushed() {
            return;
        }
        let Some(leader) = self.leader else { return };
        self.following.ack_due = false;
        self.identity.knows_its_log = true;
        self.answer_append(leader, AppendOutcome::Matched { match_index: self.acknowledgeable() });
        self.report_if_waiting(leader);
    }
}

/// Returns whether the indexes follow `prev_log_id` without gaps, the terms neither decrease nor exceed the
/// term of the sender, and the times are possible.
fn is_well_formed(request: &AppendEntries) -> bool {
    let mut last = request.prev_log_id;
    // A leader always continues after the last entry that the follower has acknowledged.
    if request.match_index > last.index {
        return false;
    }
    // The `+ 1` makes sure that the index after the last entry does not overflow either.
    if last.index.0.checked_add(request.entries.len() as u64 + 1).is_none() || last.term > request.term {
        return false;
    }
    if (last.index.0 == 0) != (last.term.0 == 0) {
        return false;
    }
    request.entries.iter().all(|entry| {
        let follows = entry.id.index == last.index.next() && entry.id.term >= last.term;
        last = entry.id;
        let is_possible = entry.id.term.0 > 0 && entry.time <= ClusterTime::MAX;
        follows && is_possible && entry.id.term <= request.term
    })
}

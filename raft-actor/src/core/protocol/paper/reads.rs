//! Linearizable reads without a log entry (thesis §6.4).
//!
//! The result of a read request is a *read index*: the leader's commit index at the start of a heartbeat
//! round that began after the request. The leader returns the read index when a quorum has answered that
//! round. These answers prove that this node was still the leader. Reads that arrive during a round share the
//! next one. On a slow network, that round begins before the earlier ones end. A leader that
//! [applies first](super::leader_first) can give a follower a lower index.
//!
//! # A request as its own confirmation
//!
//! A follower puts its term into a request after the read began. So for this one read, the request proves the
//! same as the follower's answer to a round. If the two nodes are a quorum, the leader needs no round. The
//! request can be arbitrarily old, so it confirms no other read and starts no lease.
//! `raft-actor/DESIGN.md` has the whole argument.
//!
//! # Leases (thesis §6.4.1)
//!
//! After a node has answered a heartbeat round, it does not vote for another node for `election_timeout_min`.
//! So for that time after the *start* of the round, minus the possible clock drift, there can be no other
//! leader. During this lease, the leader answers reads without asking the other nodes.
//!
//! The lease ends when the leader asks a successor to start an election, because the successor does not wait
//! for a timeout. While a node is in contact with a leader, it neither votes nor starts an election. A
//! restarted node does not know when it was last in contact, so it behaves as if it had just received a
//! message from a leader.
//!
//! # Reads with a staleness bound
//!
//! A read index is as old as the request for it. If the latest read index is recent enough for the read's
//! staleness bound, the read reuses it. The read then sees every write that had succeeded when that index was
//! requested. Only this node's own clock matters, so message delays have no effect.

use std::{mem, time::Duration};

use super::state::{LeaderReads, Protocol, ReadRequest, ReadRound};
use crate::{
    core::Effect,
    model::{
        message::{Message, ReadId, ReadIndex, ReadIndexReply},
        types::{LogIndex, NodeId, SenderIdentity, Time},
    },
};

/// The maximum number of rounds in flight. The leader spreads them evenly over a round trip.
const ROUNDS_MAX: u32 = 8;

/// The minimum interval between overlapping rounds. A shorter wait costs less than the messages of a round.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(2);

impl LeaderReads {
    /// Returns when the waiting reads get a round that overlaps those in flight, if they get one.
    fn next_overlap(&self) -> Option<Time> {
        let latest = self.rounds.last().filter(|_| !self.waiting.is_empty())?;
        let may_overlap = self.round_trip > ROUND_INTERVAL_MIN && self.rounds.len() < ROUNDS_MAX as usize;
        may_overlap.then(|| latest.began.after(ROUND_INTERVAL_MIN.max(self.round_trip / ROUNDS_MAX)))
    }
}

impl Protocol {
    /// Handles a read from one of this node's own clients. A follower asks the leader for a read index.
    pub(super) fn read(&mut self, id: ReadId) {
        let since = self.now;
        if let Some(leadership) = self.leadership_mut() {
            leadership.reads.waiting.push(ReadRequest { from: None, id, since });
        } else if let Some(leader) = self.leader {
            self.following.reads.push_back((since, id));
            self.send(leader, Message::ReadIndex(ReadIndex { term: self.term(), id }));
        } else {
            self.read_failed(id);
        }
    }

    /// Handles a read that can use the leader's lease.
    pub(super) fn read_by_lease(&mut self, id: ReadId) {
        if !self.has_lease() {
            return self.read(id);
        }
        if let Some(leadership) = self.leadership_mut() {
            leadership.reads.is_lease_used = true;
        }
        self.read_ready(id, self.commit_index);
    }

    /// Returns whether this node is certainly the only leader, and knows the commit index.
    fn has_lease(&self) -> bool {
        let Some(leadership) = self.leadership() else { return false };
        // thesis §3.10: a successor starts its election without waiting for a timeout, so the lease is not
        // safe.
        let is_transferring = leadership.transfer.is_some() || leadership.reads.is_lease_over;
        // thesis §6.4.1: the lease begins with a round that a quorum has answered. It is shortened by the
        // maximum clock drift.
        let drift_percent = u32::try_from(self.config.clock_drift_percent_max).unwrap_or(u32::MAX);
        let length = self.config.election_timeout_min.saturating_mul(100) / drift_percent.saturating_add(100);
        let is_valid = leadership.reads.lease_start.is_some_and(|start| self.now < start.after(length));
        self.config.lease_reads && self.has_committed_in_term() && !is_transferring && is_valid
    }

    /// Handles a read that can be stale by up to `bound`.
    pub(super) fn read_within(&mut self, id: ReadId, bound: Duration) {
        match self.latest_read_index {
            Some((requested, index)) if self.now.since(requested) < bound => self.read_ready(id, index),
            _ => self.read(id),
        }
    }

    /// Handles the request of a follower for a read index.
    pub(super) fn answer_read_index(&mut self, from: NodeId, sender: SenderIdentity, request: ReadIndex) {
        let request = ReadRequest { from: Some(from), id: request.id, since: self.now };
        let (is_confirmed, read_index) = (self.is_confirmed_by(from, sender), self.commit_index);
        let Some(leadership) = self.leadership_mut() else { return self.answer_read(request, None) };
        match leadership.peers.get_mut(&from) {
            // A peer that is not replicating may lack entries that the read needs. A round probes it.
            Some(peer) if is_confirmed && peer.is_replicating() => {
                peer.read_index = read_index;
                self.answer_read(request, Some(read_index));
            }
            _ => leadership.reads.waiting.push(request),
        }
    }

    /// Returns whether a follower's request in the current term confirms its own read.
    fn is_confirmed_by(&self, from: NodeId, sender: SenderIdentity) -> bool {
        let is_quorum = self.membership().has_quorum(|node| node == self.id || node == from);
        // A disk that has only vouched for itself may send requests, but lacks the votes of the member.
        let is_same_disk = self.differs_from_records(from, sender).is_none();
        is_quorum && is_same_disk && self.has_committed_in_term()
    }

    /// Handles the leader's reply to a request for a read index.
    pub(super) fn handle_read_index(&mut self, reply: ReadIndexReply) {
        let reads = &mut self.following.reads;
        // The read is normally the first one.
        let Some(place) = reads.iter().position(|(_, id)| *id == reply.id) else { return };
        let requested = reads.remove(place).map(|(requested, _)| requested);
        match (requested, reply.read_index) {
            (Some(requested), Some(read_index)) => {
                self.keep_read_index(requested, read_index);
                self.read_ready(reply.id, read_index);
            }
            _ => self.read_failed(reply.id),
        }
    }

    /// Remembers the latest read index. It covers every write that had succeeded when it was requested.
    fn keep_read_index(&mut self, requested: Time, read_index: LogIndex) {
        if self.latest_read_index.is_none_or(|(latest, _)| latest <= requested) {
            self.latest_read_index = Some((requested, read_index));
        }
    }

    /// Ends the rounds that a quorum has answered. Begins the next round if reads are waiting.
    pub(super) fn confirm_reads(&mut self) {
        self.end_rounds();
        // thesis §6.4, step 1: before it answers reads, a leader must have committed an entry of its own
        // term.
        let can_begin = self.has_committed_in_term();
        let (began, read_index) = (self.now, self.commit_index);
        let Some(leadership) = self.leadership_mut() else { return };
        let reads = &mut leadership.reads;
        let is_renewal = leadership.is_heartbeat_due && mem::take(&mut reads.is_lease_used);
        let has_room = reads.rounds.is_empty() || reads.next_overlap().is_some_and(|due| due <= began);
        if !can_begin || !has_room || (reads.waiting.is_empty() && !is_renewal) {
            return;
        }
        leadership.round += 1;
        let requests = mem::take(&mut reads.waiting);
        reads.rounds.push(ReadRound { number: leadership.round, began, read_index, requests });
        self.expect_heartbeat();
        // If the leader is a quorum by itself, the round is already confirmed.
        self.end_rounds();
    }

    fn end_rounds(&mut self) {
        while let Some(round) = self.take_confirmed_round() {
            self.keep_read_index(round.began, round.read_index);
            for request in round.requests {
                self.answer_read(request, Some(round.read_index));
            }
        }
    }

    fn take_confirmed_round(&mut self) -> Option<ReadRound> {
        let leadership = self.leadership()?;
        let round = leadership.reads.rounds.first()?;
        // thesis §6.4, step 3: only answers to this round or a later one prove that this node is still the
        // leader.
        // ANCHOR: read
        let is_confirmed = self.membership().has_quorum(|node| {
            let answered = leadership.peers.get(&node).map_or(0, |peer| peer.round_answered);
            node == self.id || answered >= round.number
        });
        // ANCHOR_END: read
        if !is_confirmed {
            return None;
        }
        let (began, now) = (round.began, self.now);
        let reads = &mut self.leadership_mut()?.reads;
        reads.lease_start = Some(began);
        reads.round_trip = now.since(began);
        Some(reads.rounds.remove(0))
    }

    /// Answers a read of this node or of a follower. Without a read index, the read fails.
    fn answer_read(&mut self, request: ReadRequest, read_index: Option<LogIndex>) {
        let (term, id) = (self.term(), request.id);
        match (request.from, read_index) {
            (Some(from), _) => {
                let read_index = read_index.map(|commit| self.follower_read_index(commit));
                if let Some(read_index) = read_index.filter(|_| self.config.skips_panics()) {
                    self.follower_reads(from, read_index);
                }
                self.send(from, Message::ReadIndexReply(ReadIndexReply { term, id, read_index }));
            }
            (None, Some(read_index)) => self.read_ready(id, read_index),
            (None, None) => self.read_failed(id),
        }
    }

    fn read_ready(&mut self, id: ReadId, read_index: LogIndex) {
        match self.effects.last_mut() {
            Some(Effect::ReadReady { ids, read_index: same }) if *same == read_index => ids.push(id),
            _ => self.effects.push(Effect::ReadReady { ids: vec![id], read_index }),
        }
    }

    fn read_failed(&mut self, id: ReadId) {
        match self.effects.last_mut() {
            Some(Effect::ReadFailed { ids }) => ids.push(id),
            _ => self.effects.push(Effect::ReadFailed { ids: vec![id] }),
        }
    }

    /// Fails all reads that were still waiting when this node stopped being the leader.
    pub(super) fn fail_leader_reads(&mut self, reads: LeaderReads) {
        let confirming = reads.rounds.into_iter().flat_map(|round| round.requests);
        for request in confirming.chain(reads.waiting) {
            self.answer_read(request, None);
        }
    }

    /// Fails the reads that were forwarded to the previous leader, because it will not answer them.
    pub(super) fn fail_forwarded_reads(&mut self) {
        for (_, id) in mem::take(&mut self.following.reads) {
            self.read_failed(id);
        }
    }

    /// Returns when the next round is due, or the oldest read times out after `election_timeout_max`.
    pub(super) fn reads_deadline(&self) -> Option<Time> {
        let timeout = self.config.election_timeout_max;
        let Some(reads) = self.leadership().map(|leadership| &leadership.reads) else {
            return self.following.reads.front().map(|(since, _)| since.after(timeout));
        };
        // The requests of the rounds are older than those that wait for the next one.
        let confirming = reads.rounds.iter().find_map(|round| round.requests.first());
        let expiry = confirming.or(reads.waiting.first())?.since.after(timeout);
        Some(reads.next_overlap().map_or(expiry, |due| due.min(expiry)))
    }

    /// Fails the reads that have timed out. Either the request or its answer is lost, or there is no quorum.
    pub(super) fn expire_reads(&mut self) {
        if self.reads_deadline().is_none_or(|deadline| self.now < deadline) {
            return;
        }
        let (now, timeout) = (self.now, self.config.election_timeout_max);
        let is_late = |since: Time| now >= since.after(timeout);
        if let Some(leadership) = self.leadership_mut() {
            let LeaderReads { rounds, waiting, .. } = &mut leadership.reads;
            let mut late = Vec::new();
            for requests in rounds.iter_mut().map(|round| &mut round.requests).chain([waiting]) {
                late.extend(requests.extract_if(.., |request| is_late(request.since)));
            }
            late.into_iter().for_each(|request| self.answer_read(request, None));
        }
        while let Some((_, id)) = self.following.reads.pop_front_if(|(since, _)| is_late(*since)) {
            self.read_failed(id);
        }
    }
}

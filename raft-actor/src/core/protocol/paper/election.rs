//! Leader election (Raft §5.2, §5.4.1), with pre-votes (thesis §9.6): when an election starts, who wins it,
//! and when a leader steps down.
//!
//! A vote counts only when it is on disk, so an election takes at least as long as a disk write. Three
//! rules make sure that a leader is elected even if that write takes longer than an election timeout:
//!
//! * While a node is writing a vote to disk, it does not start another election. Another election would
//!   discard that vote.
//! * A candidate that asks for pre-votes for the next term still counts late votes for its current term.
//! * The random part of the election timeout is several times longer than the time to write a vote.
//!   Otherwise, all nodes would start elections while the first one is still writing its vote (Raft §5.6).

use std::{mem, time::Duration};

use super::{
    cluster_time::ClusterClock,
    membership_checks::Amendment,
    progress::Progress,
    state::{LeaderReads, Leadership, Protocol, RoleState, Votes},
};
use crate::{
    core::LogReader,
    model::{
        entry::Payload,
        message::{Message, RequestVote, RequestVoteReply},
        types::{NodeId, Role, Term, Time},
    },
};

/// The minimum length of the random part of the election timeout, as a multiple of the time that it takes
/// to write a vote.
const VOTES_PER_TIMEOUT: u32 = 4;

/// The maximum time to write a vote that election timeouts take into account, in election timeouts. If a vote
/// took longer, the disk was probably hanging. If all disks are always that slow, an election succeeds only
/// by chance.
const SLOWEST_VOTE: u32 = 5;

// Votes.
impl Protocol {
    /// Asks the other voters whether this node would win an election, before this node disturbs them with a
    /// new term (thesis §9.6).
    pub(super) fn start_pre_vote(&mut self) {
        let is_writing_vote = self.role() == Role::Candidate && !self.hard_state_is_flushed();
        if self.role() == Role::Leader || is_writing_vote || !self.can_start_election() {
            return;
        }
        let Some(term) = self.next_term() else { return };
        self.set_leader(None);
        self.restart_election_timeout();
        let votes = match mem::replace(&mut self.role, RoleState::Follower) {
            RoleState::Candidate { votes } | RoleState::PreCandidate { votes, .. } => votes,
            RoleState::Follower | RoleState::Leader(_) => Votes::new(),
        };
        self.role = RoleState::PreCandidate { pre_votes: Votes::from([(self.id, true)]), votes };
        self.request_votes(term, true, false);
        self.count_votes();
    }

    /// Starts an election: increments the term, votes for this node, and requests votes from the other voters
    /// (Raft §5.2).
    pub(super) fn start_election(&mut self, leadership_transfer: bool) {
        // Unlike in Figure 2, the first election after a restore raises the term by more than one.
        let Some(term) = self.next_term().map(|term| self.skip_terms(term)) else { return };
        self.elections.chosen_by = None;
        self.set_leader(None);
        self.restart_election_timeout();
        self.set_hard_state(term, Some(self.id));
        // The node's own vote counts when it is on disk, like any other vote.
        self.role = RoleState::Candidate { votes: Votes::new() };
        self.request_votes(term, false, leadership_transfer);
    }

    /// Returns the term of the next election, or `None` if the term has reached its maximum.
    fn next_term(&self) -> Option<Term> {
        self.term().next().filter(|term| term.0 != u64::MAX)
    }

    fn request_votes(&mut self, term: Term, pre_vote: bool, leadership_transfer: bool) {
        let request = RequestVote { term, last_log_id: self.log.last(), pre_vote, leadership_transfer };
        let voters = self.log.membership().1.all_voters().filter(|node| *node != self.id);
        self.outbox.extend(voters.map(|voter| (voter, Message::RequestVote(request))));
    }

    /// Grants a pre-vote if this node would also grant a real vote (thesis §9.6). A pre-vote is not a
    /// promise, so nothing is written to disk.
    pub(super) fn answer_pre_vote(&mut self, from: NodeId, request: RequestVote) {
        if self.has_live_leader() {
            // thesis §4.2.3: send no reply. The leader is alive, and the sender will receive a message from
            // it.
            return;
        }
        // A request for the current term is too late to be useful. The reply contains the current term, so
        // the sender can catch up.
        let vote_granted = request.term > self.term() && self.is_up_to_date(&request) && !self.is_fenced();
        let term = if vote_granted { request.term } else { self.term() };
        self.send(from, Message::RequestVoteReply(RequestVoteReply { term, vote_granted, pre_vote: true }));
    }

    /// Grants or denies a vote (Raft §5.2, §5.4.1). `can_vote` has the denials that Figure 2 lacks.
    ///
    /// The voter does not check whether the candidate or the voter itself is a member, because the log
    /// entry with the new members can arrive later than the request (thesis §4.2.2).
    pub(super) fn answer_vote(&mut self, from: NodeId, request: RequestVote) {
        let term = self.term();
        if request.term > term {
            // thesis §4.2.3: this node is in contact with its leader, so it has ignored the new term. Send
            // no reply.
            return;
        }
        // If this node knows another leader of this term, the election is over.
        let is_open = self.leader.is_none_or(|leader| leader == from);
        // thesis §6.4.1: with lease reads, a node that was recently in contact with a leader grants no
        // votes, even if its term has changed since then.
        let is_leased = self.config.lease_reads && self.has_live_leader() && !request.leadership_transfer;
        // ANCHOR: vote
        let is_free = self.hard_state.voted_for.is_none_or(|voted_for| voted_for == from);
        let can_vote = is_open && !is_leased && !self.is_fenced();
        let vote_granted = is_free && can_vote && self.is_up_to_date(&request);
        // ANCHOR_END: vote
        if vote_granted {
            self.set_hard_state(term, Some(from));
            self.restart_election_timeout();
            if self.role() == Role::PreCandidate {
                self.role = RoleState::Follower;
            }
        }
        self.send(from, Message::RequestVoteReply(RequestVoteReply { term, vote_granted, pre_vote: false }));
    }

    /// Returns whether the candidate's log is at least as up-to-date as this node's log (Raft §5.4.1). The
    /// log with the later last term is more up-to-date. If the last terms are equal, the longer log is more
    /// up-to-date.
    fn is_up_to_date(&self, request: &RequestVote) -> bool {
        // Not in the paper: a cluster from a backup makes its indexes jump once, see `terms_after_restore`.
        // A log that has jumped is ahead of one that has not, whatever their last terms.
        if let Some(is_ahead) = self.compare_skips(request.last_log_id) {
            return is_ahead;
        }
        request.last_log_id >= self.log.last()
    }

    /// Counts a reply if it belongs to the current request. The term and the kind of vote must match. Each
    /// voter counts once.
    pub(super) fn handle_vote(&mut self, from: NodeId, reply: RequestVoteReply) {
        let RequestVoteReply { term, vote_granted, pre_vote } = reply;
        let is_of_this_term = term == self.term();
        let is_of_next_term = Some(term) == self.next_term();
        match &mut self.role {
            RoleState::PreCandidate { pre_votes, .. } if pre_vote && (is_of_next_term || !vote_granted) => {
                pre_votes.insert(from, vote_granted);
            }
            // The node was a candidate in this term, and the term has not changed, so late votes are valid.
            // After a restart, `votes` is empty and late votes do not count. The node may have requested them
            // when its log was longer than the log that it has recovered.
            RoleState::PreCandidate { votes, .. } if !pre_vote && is_of_this_term && !votes.is_empty() => {
                votes.insert(from, vote_granted);
            }
            RoleState::Candidate { votes } if !pre_vote && is_of_this_term => {
                votes.insert(from, vote_granted);
                if !vote_granted {
                    self.shorten_election_timeout();
                }
            }
            _ => return,
        }
        self.count_votes();
    }

    /// Called when the current vote is on disk.
    ///
    /// The node sends its vote only now, so the election timeout starts again to give the candidate enough
    /// time. If this node is the candidate, its own vote counts from now on.
    pub(super) fn vote_flushed(&mut self) {
        if self.hard_state.voted_for.is_some() && self.leader.is_none() {
            self.restart_election_timeout();
        }
        if let RoleState::Candidate { votes } = &mut self.role {
            votes.insert(self.id, true);
            self.count_votes();
        }
    }

    /// Decides whether this node has won or lost the pre-vote or the election (Raft §5.2).
    fn count_votes(&mut self) {
        let membership = self.log.membership().1;
        let is_won = |votes: &Votes| membership.has_quorum(|node| votes.get(&node) == Some(&true));
        let is_lost =
            |votes: &Votes| membership.is_quorum_impossible(|node| votes.get(&node) == Some(&false));
        match &self.role {
            RoleState::PreCandidate { votes, .. } | RoleState::Candidate { votes } if is_won(votes) => {
                self.become_leader();
            }
            RoleState::PreCandidate { pre_votes, .. }
                if is_won(pre_votes) && !self.awaits_objections(pre_votes) =>
            {
                self.start_election(false);
            }
            // The node can't take back its vote for this term (Raft §5.2). It tries again after the next
            // election timeout.
            RoleState::PreCandidate { pre_votes: votes, .. } | RoleState::Candidate { votes }
                if is_lost(votes) =>
            {
                self.role = RoleState::Follower;
            }
            _ => {}
        }
    }
}

// Roles.
impl Protocol {
    fn become_leader(&mut self) {
        debug_assert_eq!(self.hard_state.voted_for, Some(self.id), "a leader has its own vote");
        let first = self.log.last().index.next();
        // This includes removed nodes that have not been informed of their removal yet.
        let peers = self.peers.addresses.keys().map(|peer| (*peer, Progress::new(first, 0)));
        self.role = RoleState::Leader(Box::new(Leadership {
            peers: peers.collect(),
            term_start: first,
            elected_at: self.now,
            clock: ClusterClock::starting_at(self.known_time()),
            // Raft §5.2: a new leader sends its first heartbeat immediately.
            next_heartbeat: self.now,
            is_heartbeat_due: false,
            round: 0,
            reads: LeaderReads::default(),
            transfer: None,
            change: None,
            recording: None,
        }));
        self.elections.timeouts_to_skip = None;
        self.applying.missed = self.applying.missed.min(first.previous());
        self.identity.knows_its_log = true;
        self.set_leader(Some(self.id));
        // Raft §5.4.2, §8: when an entry of the new term is committed, all entries of earlier terms are
        // committed too.
        if self.append_membership(Amendment::EndFirstLayout).is_ok()
            || self.append_membership(Amendment::Origin).is_ok()
        {
            // That entry takes the place of the no-op.
            return;
        }
        self.append_own(Payload::Noop);
    }

    /// Becomes a follower in the current term or a later one (Raft §5.1). If the term stays the same, the
    /// node keeps its vote.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        let previous_term = self.term();
        // ANCHOR: later-term
        let is_newer = term > self.term();
        if is_newer {
            self.set_leader(None);
            self.set_hard_state(term, None);
        }
        // ANCHOR_END: later-term
        if let RoleState::Leader(leadership) = mem::replace(&mut self.role, RoleState::Follower) {
            self.restart_election_timeout();
            self.leader_contact = None;
            self.log_reads.retain(|reader, _| *reader == LogReader::Applier);
            self.leadership_ended(previous_term);
            self.end_transfer(leadership.transfer, is_newer);
            self.fail_pending_change(leadership.change);
            self.fail_leader_reads(leadership.reads);
        }
        self.set_leader(leader);
    }

    /// Called for each message from the leader of this term. A candidate becomes a follower again (Raft
    /// §5.2).
    pub(super) fn follow(&mut self, leader: NodeId) {
        if self.leader.is_none() || !self.has_live_leader() {
            self.expect_backlog();
        }
        self.become_follower(self.term(), Some(leader));
        self.leader_contact = Some(self.now);
        self.elections.timeouts_to_skip = None;
        self.wait_for_turn(leader);
    }

    fn set_leader(&mut self, leader: Option<NodeId>) {
        if self.leader != leader {
            self.leader = leader;
            self.fail_forwarded_reads();
        }
    }

    /// Steps down if this leader has lost contact with a quorum (check-quorum, thesis §6.2). The other nodes
    /// may have elected another leader, and clients should find it.
    pub(super) fn step_down_without_quorum(&mut self) {
        if !self.is_in_contact_with_quorum() {
            self.become_follower(self.term(), None);
        }
    }

    /// A node forwards writes only while it hears from its leader, so they count as an answer.
    pub(super) fn peer_forwarded(&mut self, peer: NodeId) {
        let now = self.now;
        if let Some(peer) = self.leadership_mut().and_then(|it| it.peers.get_mut(&peer)) {
            peer.forwarded_at = Some(now);
        }
    }

    /// Returns whether a quorum has answered this leader within the longest election timeout.
    fn is_in_contact_with_quorum(&self) -> bool {
        let Some(leadership) = self.leadership() else { return false };
        // ANCHOR: majority
        self.membership().has_quorum(|node| {
            let peer = leadership.peers.get(&node);
            let last_reply = peer.map(|peer| peer.last_heard().unwrap_or(leadership.elected_at));
            node == self.id
                || last_reply.is_some_and(|reply| self.now.since(reply) < self.config.election_timeout_max)
        })
        // ANCHOR_END: majority
    }

    /// Returns whether this node has received a message from a leader within the shortest election timeout
    /// (thesis §4.2.3). For a leader, this is always true: if it loses contact with the quorum, it steps down
    /// by itself.
    pub(super) fn has_live_leader(&self) -> bool {
        let silence = self.leader_contact.map(|contact| self.now.since(contact));
        self.role() == Role::Leader
            || silence.is_some_and(|silence| silence < self.config.election_timeout_min)
    }
}

// When an election starts.
impl Protocol {
    /// Lets only a step with a tick end the election timeout, so that the election timer of a node decides
    /// when it ends. In a bare core, any step after the deadline does.
    pub(crate) fn with_election_timer(mut self) -> Protocol {
        self.elections.needs_tick = true;
        self
    }

    /// Returns when the election timeout ends. A leader has none.
    pub(crate) fn election_deadline(&self) -> Option<Time> {
        self.leadership().is_none().then_some(self.elections.deadline)
    }

    /// Called when this node has not received anything from a leader for an election timeout.
    pub(super) fn election_timed_out(&mut self) {
        self.restart_election_timeout();
        if !self.hard_state_is_flushed() {
            // The node must not send messages before its term and vote are on disk, so it can't start an
            // election. If its disk hangs, the other nodes elect a leader without it.
            return;
        }
        if self.can_start_election() && self.remains_unopposed() {
            self.start_election(false);
        } else if self.can_start_election() && !self.skips_timeout() {
            self.start_pre_vote();
        } else {
            // Learners and removed nodes never start an election (Raft §6), and nodes with a low priority
            // wait for others. All these nodes only stop following the silent leader.
            self.become_follower(self.term(), None);
        }
    }

    /// Chooses a new random election timeout, so that nodes whose elections collided do not collide again
    /// (Raft §5.2).
    pub(super) fn restart_election_timeout(&mut self) {
        let (shortest, span) = self.election_timeouts();
        let timeout = self.random_duration(shortest, shortest.saturating_add(span));
        self.elections.deadline = self.now.after(timeout);
    }

    /// Returns the shortest election timeout, and the length of the random part that is added to it.
    fn election_timeouts(&self) -> (Duration, Duration) {
        let shortest = self.config.election_timeout_min;
        (shortest, self.random_part(self.config.election_timeout_max.saturating_sub(shortest)))
    }

    /// Returns `span`, or a longer duration if votes take long to write. An election must take much less time
    /// than the election timeouts (Raft §5.6).
    fn random_part(&self, span: Duration) -> Duration {
        let slowest = self.config.election_timeout_max.saturating_mul(SLOWEST_VOTE);
        let stretched = self.disk.vote_took.min(slowest).saturating_mul(VOTES_PER_TIMEOUT);
        // An idle disk may have recovered. If it has not, the next vote shows that.
        let is_outdated = self.now.since(self.disk.completed) > stretched.saturating_mul(2);
        if is_outdated { span } else { span.max(stretched) }
    }

    /// Returns how many other voters start an election before `node` if `leader` is lost, and the number
    /// of all voters that do. The order is a circle by node ID that begins after the lost leader, so that a
    /// different node is first each time. If there are several groups, it begins at another node in each.
    pub(super) fn turn_of(&self, node: NodeId, leader: NodeId) -> (u32, u32) {
        let place = |node: NodeId| (node < leader, node);
        let own = place(node);
        let voters = self.membership().all_voters().filter(|node| *node != leader);
        let (earlier, all) =
            voters.fold((0, 0), |(earlier, all), node| (earlier + u32::from(place(node) < own), all + 1));
        let first = self.group.map_or(0, |group| group.0 % all.max(1));
        (if earlier < first { earlier + all - first } else { earlier - first }, all)
    }

    /// Chooses an election timeout that ends early in this node's turn: at a random time between 1/16 and 1/4
    /// of the turn. After 1/16, the other nodes have stopped relying on the leader, too.
    fn wait_for_turn(&mut self, leader: NodeId) {
        let (earlier, all) = self.turn_of(self.id, leader);
        let (shortest, span) = self.election_timeouts();
        let turn = span / all.max(1);
        let begin = shortest.saturating_add(turn.saturating_mul(earlier));
        let timeout = self.random_duration(begin.saturating_add(turn / 16), begin.saturating_add(turn / 4));
        self.elections.deadline = self.now.after(timeout);
    }

    /// Called when the process of a peer has ended. If the peer was the leader, starts an election soon.
    ///
    /// The other nodes also notice that the leader's process has ended, so they answer pre-votes. The voters
    /// start their elections one heartbeat interval apart, so that they do not split the vote (Raft §5.2). A
    /// short random delay gives every node time to notice that the leader is gone.
    pub(super) fn peer_exited(&mut self, peer: NodeId) {
        // thesis §6.4.1: a lease depends only on time, and remains valid after the leader's process has
        // ended. So with lease reads, the node waits for the normal election timeout.
        if self.leader != Some(peer) || self.config.lease_reads {
            return;
        }
        self.leader_contact = None;
        let heartbeat = self.config.heartbeat_interval;
        let turn = heartbeat.saturating_mul(self.turn_of(self.id, peer).0);
        let timeout = turn.saturating_add(self.random_duration(Duration::ZERO, heartbeat / 2));
        self.elections.deadline = self.elections.deadline.min(self.now.after(timeout));
    }

    /// Called when a voter has denied its vote, probably because it has voted for another candidate. Shortens
    /// the wait for the next election.
    ///
    /// If the other candidate wins, its first message arrives soon. If the vote is split, waiting for a whole
    /// election timeout would waste time. The new timeout is random, too (Raft §5.2).
    fn shorten_election_timeout(&mut self) {
        let longest = self.random_part(self.config.election_timeout_min);
        let timeout = self.random_duration(Duration::ZERO, longest);
        self.elections.deadline = self.elections.deadline.min(self.now.after(timeout));
    }

    /// Returns a random duration of at least `shortest` and less than `longest`. The generator (splitmix64)
    /// is part of the state, so the same seed always gives the same election timeouts.
    fn random_duration(&mut self, shortest: Duration, longest: Duration) -> Duration {
        self.elections.random = self.elections.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut random = self.elections.random;
        random = (random ^ (random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        random = (random ^ (random >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        random ^= random >> 31;
        let span = u64::try_from(longest.saturating_sub(shortest).as_nanos()).unwrap_or(u64::MAX);
        shortest + Duration::from_nanos(random % span.max(1))
    }

    pub(crate) fn reseed(&mut self, seed: u64) {
        self.elections.random = seed;
    }
}

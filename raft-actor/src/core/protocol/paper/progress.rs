//! The progress of one peer, as the leader knows it. It determines what the leader sends next (Raft §5.3).
//!
//! `match_index` is always less than `next_index`, and never decreases. In the state *probe*, the leader
//! sends one message at a time, to find the last entry that both logs share. In the state *replicate*, it can
//! have several messages in flight. Their number and their size are limited. In the state *snapshot*, it
//! sends a snapshot in chunks.

use std::{collections::VecDeque, time::Duration};

use super::{catch_up_retention::Retention, failure_reports::Report, snapshot_transfer::SnapshotTransfer};
use crate::model::{
    config::Config,
    message::{AppendEntries, PART_BYTES, Readiness},
    status::{PeerState, PeerStatus},
    types::{LogIndex, Time},
};

/// If a peer flushes and answers within this time, waiting for its answer costs less than another message.
const QUICK_ANSWER: Duration = Duration::from_millis(2);

/// If a peer answers quickly, the leader collects entries into a batch once this many messages are in flight.
const QUICK_INFLIGHT_MAX: usize = 2;

/// If a peer flushes and answers within this time, one message at a time is enough to keep it busy while it
/// catches up.
const CATCH_UP_ANSWER: Duration = Duration::from_millis(20);

/// While a peer catches up, the size limit of its messages is `append_bytes_max` divided by this number.
const CATCH_UP_SHARE: u64 = 4;

/// How long a commit index can wait for the next entries. A nearby client writes again within this time.
const COMMIT_DELAY: Duration = Duration::from_millis(1);

/// How long further entries repeat a commit index, so that the peer applies larger batches.
const COMMIT_REPEAT: Duration = Duration::from_millis(5);

#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    match_index: LogIndex,
    next_index: LogIndex,
    state: PeerState,
    /// Whether a probe is in flight. The next heartbeat is a probe, too.
    probe_sent: bool,
    /// The AppendEntries messages in flight: the last index of each, its size in bytes, and when it was sent.
    inflight: VecDeque<(LogIndex, u64, Time)>,
    inflight_bytes: u64,
    /// How long the peer took to acknowledge the latest entries.
    answered_in: Option<Duration>,
    /// The highest commit index that the peer can know from the messages sent to it.
    sent_commit: LogIndex,
    /// When the peer gets a message only for a higher one.
    pub(super) commit_due: Option<Time>,
    /// The commit index that further entries repeat, and until when.
    repeated: (LogIndex, Time),
    /// The latest read index of the peer, unless the heartbeat of its round has carried that commit index.
    pub(super) read_index: LogIndex,
    /// The latest heartbeat round that was sent, and the latest that was answered (thesis §6.4).
    pub(super) round_sent: u64,
    pub(super) round_answered: u64,
    /// The first heartbeat round that began after the peer was added. Answers to earlier rounds do not count,
    /// because they may come from a previous node with the same ID.
    pub(super) first_round: u64,
    /// The incarnation with which the peer first answered, or 0 if it is unknown.
    incarnation: u64,
    /// Whether the peer has reported that its log ends before an entry that it had acknowledged. Either the
    /// report is late, or the peer has lost data. Until the next acknowledgement, each message contains the
    /// index of that entry, so that the peer can check its log.
    pub(super) is_disputed: bool,
    /// Whether the peer has lost entries that it had acknowledged, and therefore does not vote yet.
    pub(super) is_fenced: bool,
    /// The latest report of the peer about its state machine.
    pub(super) readiness: Readiness,
    /// Whether that report has said that the peer is [behind](super::backlog).
    pub(super) is_behind: bool,
    /// The latest report about failed commands on the current connection.
    pub(super) report: Option<Box<Report>>,
    /// When the leader last received a reply from the peer in this term.
    last_reply: Option<Time>,
    /// When the peer last forwarded writes.
    pub(super) forwarded_at: Option<Time>,
    /// The first and the last time since its reply at which an empty node with the peer's id has replied.
    pub(super) only_empty: Option<(Time, Time)>,
    /// Whether the link to the peer has broken since that reply.
    pub(super) is_disconnected: bool,
    /// Whether the peer is catching up. This begins when entries for it must be read from disk, and ends when
    /// its next entry is in the log cache.
    pub(super) is_catching_up: bool,
    /// Whether the peer has rejected the first entries after the purged part of the log.
    pub(super) needs_snapshot: bool,
    /// The snapshot that the leader is sending, in the state [`PeerState::Snapshot`].
    pub(super) snapshot: Option<SnapshotTransfer>,
    /// Set from the start of a snapshot transfer until the peer has caught up.
    pub(super) retention: Option<Retention>,
}

impl Progress {
    /// Raft Figure 2: a new leader first tries the index after its own last entry.
    pub(super) fn new(next_index: LogIndex, first_round: u64) -> Progress {
        Progress { next_index, state: PeerState::Probe, first_round, ..Progress::default() }
    }

    pub(super) fn match_index(&self) -> LogIndex {
        self.match_index
    }

    pub(super) fn next_index(&self) -> LogIndex {
        self.next_index
    }

    pub(super) fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Returns whether the peer has replied to this leader within the last `timeout`.
    pub(super) fn has_responded_within(&self, timeout: Duration, now: Time) -> bool {
        self.last_reply.is_some_and(|reply| now.since(reply) < timeout)
    }

    /// Returns when the oldest unacknowledged entries were sent.
    pub(super) fn oldest_sent(&self) -> Option<Time> {
        self.inflight.front().map(|(.., sent)| *sent)
    }

    /// Returns when the peer last replied to this leader.
    pub(super) fn last_reply(&self) -> Option<Time> {
        self.last_reply
    }

    pub(super) fn last_heard(&self) -> Option<Time> {
        self.last_reply.max(self.forwarded_at)
    }

    /// Records a reply to a heartbeat round. Returns `false` if the round began before the peer was added:
    /// such a reply does not count.
    pub(super) fn answer_round(&mut self, round: u64, incarnation: u64) -> bool {
        if round < self.first_round {
            return false;
        }
        self.round_answered = self.round_answered.max(round);
        if self.incarnation == 0 {
            self.incarnation = incarnation;
        }
        true
    }

    /// Returns whether the peer has answered a round that began after it was added. If so, its messages no
    /// longer come from a previous node with the same ID.
    pub(super) fn has_answered(&self) -> bool {
        self.round_answered >= self.first_round
    }

    /// Records the time of a reply. If the peer was unresponsive before, a snapshot transfer continues
    /// immediately.
    pub(super) fn responded(&mut self, now: Time, timeout: Duration) {
        let was_unresponsive = self.last_reply.is_none_or(|reply| now.since(reply) >= timeout);
        if let Some(snapshot) = self.snapshot.as_mut().filter(|_| was_unresponsive) {
            snapshot.ask_now();
        }
        (self.last_reply, self.only_empty) = (Some(now), None);
        self.is_disconnected = false;
    }

    /// Returns whether the leader can send another AppendEntries message with entries.
    ///
    /// A peer that is catching up and answers quickly receives one message at a time. With more messages,
    /// both machines would copy and flush without a pause, and delay the writes of all clients.
    pub(super) fn has_room(&self, config: &Config) -> bool {
        let is_quick = self.answered_in.is_none_or(|took| took < CATCH_UP_ANSWER);
        match self.state {
            PeerState::Probe => !self.probe_sent,
            PeerState::Snapshot => false,
            PeerState::Replicate if self.is_catching_up && is_quick => self.inflight.is_empty(),
            PeerState::Replicate => {
                (self.inflight.len() as u64) < config.inflight_max
                    && self.inflight_bytes < config.inflight_bytes_max
            }
        }
    }

    /// Returns whether the peer receives entries, and not a snapshot that replaces its log.
    pub(super) fn is_replicating(&self) -> bool {
        self.state == PeerState::Replicate
    }

    pub(super) fn replaces_log(&self) -> bool {
        self.state == PeerState::Snapshot
    }

    /// Returns the approximate size limit for the entries of one message, in bytes.
    pub(super) fn append_bytes_max(&self, config: &Config) -> u64 {
        let bytes = config.append_bytes_max / if self.is_catching_up { CATCH_UP_SHARE } else { 1 };
        // The reply to the first part of a probe would make the leader send the other parts again.
        if self.state == PeerState::Probe { bytes.min(PART_BYTES) } else { bytes }
    }

    /// Returns whether the next `count` entries should wait, so that later entries can go in the same
    /// message.
    ///
    /// If a peer answers quickly, the entries wait for its next answer, because waiting costs less than
    /// another message. So single writes are collected into batches, like bytes in TCP (Nagle's algorithm,
    /// RFC 896).
    pub(super) fn should_batch(&self, count: u64, config: &Config) -> bool {
        self.answered_in.is_some_and(|took| took < QUICK_ANSWER)
            && self.inflight.len() >= QUICK_INFLIGHT_MAX
            && self.inflight_bytes < config.append_bytes_max
            && count < config.append_entries_max
    }

    /// Returns whether the peer needs a message because it has all entries up to `index`, but does not know
    /// that they are committed. Entries that a read on the peer waits for count as soon as they are sent and
    /// `cleared`. If no client waits on the peer, a leader that applies first lets a moment pass.
    pub(super) fn needs_commit(
        &mut self,
        index: LogIndex,
        cleared: LogIndex,
        now: Time,
        config: &Config,
    ) -> bool {
        let read_index = self.read_index.min(cleared);
        let delays_read = self.sent_commit < read_index && read_index < self.next_index;
        let lacks_commit =
            self.is_replicating() && (delays_read || (self.match_index >= index && self.sent_commit < index));
        let may_wait = lacks_commit && !delays_read && self.may_lag(now, config);
        let due = may_wait.then(|| self.commit_due.unwrap_or(now.after(COMMIT_DELAY)));
        self.commit_due = due.filter(|due| *due > now);
        lacks_commit && self.commit_due.is_none()
    }

    fn may_lag(&self, now: Time, config: &Config) -> bool {
        config.skips_panics() && self.forwarded_at.is_none_or(|at| now.since(at) >= config.request_timeout)
    }

    /// Returns the commit index for a message. Under load, a peer without clients gets fewer new ones.
    pub(super) fn commit_to_send(
        &mut self,
        commit: LogIndex,
        has_entries: bool,
        now: Time,
        config: &Config,
    ) -> LogIndex {
        let (index, until): (LogIndex, Time) = self.repeated;
        if !(has_entries && now < until && self.read_index <= index && self.may_lag(now, config)) {
            self.repeated = (commit, now.after(COMMIT_REPEAT));
        }
        commit.min(self.repeated.0)
    }

    /// Returns whether the peer has all entries up to `last`, and knows that they are committed.
    pub(super) fn is_up_to_date(&self, last: LogIndex) -> bool {
        self.state == PeerState::Replicate && self.match_index >= last && self.sent_commit >= last
    }

    /// Records that the leader sends this message.
    pub(super) fn sent(&mut self, append: &AppendEntries, now: Time) {
        let last = append.entries.last().map_or(append.prev_log_id.index, |entry| entry.id.index);
        self.sent_commit = self.sent_commit.max(append.leader_commit.min(last));
        self.round_sent = append.round;
        match self.state {
            PeerState::Probe => self.probe_sent = true,
            PeerState::Replicate if last >= self.next_index => {
                let bytes = append.entries.size_bytes();
                self.next_index = last.next();
                self.inflight.push_back((last, bytes, now));
                self.inflight_bytes += bytes;
            }
            PeerState::Replicate | PeerState::Snapshot => {}
        }
    }

    /// Records that the peer's log matches the leader's up to `index` and is flushed.
    pub(super) fn matched(&mut self, index: LogIndex, now: Time) {
        self.is_disputed = false;
        // Replies can arrive out of order, but flushed entries stay flushed.
        self.match_index = self.match_index.max(index);
        while let Some((_, bytes, sent)) = self.inflight.pop_front_if(|(last, ..)| *last <= self.match_index)
        {
            self.inflight_bytes -= bytes;
            self.answered_in = Some(now.since(sent));
        }
        if self.state == PeerState::Snapshot && self.match_index.next() < self.next_index {
            // The peer still needs purged entries.
            return;
        }
        if self.state != PeerState::Replicate {
            self.snapshot = None;
            self.needs_snapshot = false;
            self.state = PeerState::Replicate;
            self.next_index = self.match_index.next();
        }
        self.next_index = self.next_index.max(self.match_index.next());
    }

    /// Returns whether the rejection of the entry at `rejected` is still relevant.
    pub(super) fn is_relevant(&self, rejected: LogIndex) -> bool {
        match self.state {
            // Do not compute `rejected.next()`: a peer may send the highest possible index.
            PeerState::Probe => rejected == self.next_index.previous() && rejected > self.match_index,
            PeerState::Replicate => rejected > self.match_index && rejected < self.next_index,
            PeerState::Snapshot => false,
        }
    }

    /// Continues from `next`, because the peer has rejected the entry before `next_index`. Never goes back to
    /// entries that the peer is known to have.
    pub(super) fn back_up(&mut self, next: LogIndex) {
        let next = next.max(self.match_index.next());
        // If all earlier entries are purged, wait for the next heartbeat. Otherwise, the two nodes would
        // exchange the same messages in an endless loop.
        let is_stuck = self.state == PeerState::Probe && next >= self.next_index;
        self.probe(next.min(self.next_index), is_stuck);
    }

    /// Handles the possible loss of all messages in flight. The next heartbeat probes the peer again.
    pub(super) fn disconnected(&mut self) {
        self.report = None;
        self.is_disconnected = true;
        if let (PeerState::Snapshot, Some(snapshot)) = (self.state, &mut self.snapshot) {
            return snapshot.disconnected();
        }
        let next = match self.state {
            PeerState::Probe | PeerState::Snapshot => self.next_index,
            PeerState::Replicate => self.match_index.next(),
        };
        self.probe(next, true);
    }

    fn probe(&mut self, next: LogIndex, probe_sent: bool) {
        self.state = PeerState::Probe;
        self.snapshot = None;
        self.needs_snapshot = false;
        self.next_index = next;
        self.probe_sent = probe_sent;
        self.inflight.clear();
        self.inflight_bytes = 0;
        self.sent_commit = LogIndex(0);
    }

    /// Starts to send a snapshot, because the peer needs entries up to `purged`. After the transfer, the
    /// leader continues with the entries after `purged` (Raft §7).
    pub(super) fn begin_snapshot(&mut self, snapshot: SnapshotTransfer, purged: LogIndex) {
        self.probe(purged.next(), true);
        self.state = PeerState::Snapshot;
        self.retention = Some(Retention::after(snapshot.snapshot.last.index));
        self.snapshot = Some(snapshot);
    }

    /// Continues after the entry `purged`, because the leader has no snapshot to send yet. So the peer still
    /// receives heartbeats. If it rejects one, it runs and needs a snapshot.
    pub(super) fn skip_purged(&mut self, purged: LogIndex) {
        self.probe(purged.next(), true);
    }

    /// If a snapshot transfer is in progress, skips the entries that have been purged since it began.
    pub(super) fn follow_purge(&mut self, purged: LogIndex) {
        if self.state == PeerState::Snapshot {
            self.next_index = self.next_index.max(purged.next());
            // The peer could not continue after such a snapshot, so the rest of it would be wasted.
            self.needs_snapshot |= self.snapshot.take_if(|it| it.snapshot.last.index < purged).is_some();
        }
    }

    /// Continues after the entry `last`, because the peer has everything that the snapshot covers.
    pub(super) fn snapshot_installed(&mut self, last: LogIndex) {
        self.match_index = self.match_index.max(last);
        self.readiness.needs_snapshot = None;
        self.probe(self.match_index.next(), false);
    }

    pub(super) fn status(&self, last: LogIndex, now: Time) -> PeerStatus {
        PeerStatus {
            next_index: self.next_index,
            match_index: self.match_index,
            state: self.state,
            inflight: match self.state {
                PeerState::Probe => u64::from(self.probe_sent),
                PeerState::Replicate => self.inflight.len() as u64,
                PeerState::Snapshot => 0,
            },
            fenced: self.is_fenced,
            is_behind: self.is_behind,
            version: self.readiness.version,
            lag: last.0.saturating_sub(self.match_index.0),
            last_contact: self.last_reply.map(|reply| now.since(reply)),
            snapshot: self.snapshot.as_ref().map(|it| (it.stored_bytes(), it.snapshot.size_bytes)),
        }
    }
}

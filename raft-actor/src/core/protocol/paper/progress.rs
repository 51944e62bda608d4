//! The progress of one peer, as the leader knows it. It determines what the leader sends next (Raft §5.3).
//!
//! `match_index` is always less than `next_index`, and never decreases. In the state *probe*, the leader
//! sends one message at a time, to find the last entry that both logs share. In the state *replicate*, it can
//! have several messages in flight. Their number and their size are limited. In the state *snapshot*, it
//! sends a snapshot in chunks.

use std::{collections::VecDeque, time::Duration};

use super::{catch_up_retention::Retention, failure_reports::Report};
use crate::{
    config::Config,
    entry::SnapshotMeta,
    message::{AppendEntries, Readiness},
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

/// The maximum number of snapshot chunks in flight to one peer.
const CHUNKS_INFLIGHT_MAX: u64 = 4;

/// The same, if the chunks are so small that a transfer needs more of them to reach its configured rate.
const SMALL_CHUNKS_INFLIGHT_MAX: u64 = 64;

/// With a rate limit, a transfer sends at least this many chunks per second, so that it has no bursts.
const CHUNKS_PER_SECOND_MIN: u64 = 10;

/// The longest time without progress before the leader asks the peer how much of a snapshot it has.
const SNAPSHOT_RETRY_MAX: Duration = Duration::from_secs(5);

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
    /// The latest report about failed commands on the current connection.
    pub(super) report: Option<Box<Report>>,
    /// When the leader last received a reply from the peer in this term.
    last_reply: Option<Time>,
    /// The first and the last time since that reply at which an empty node with the peer's id has replied.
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

    /// Returns when the peer last replied to this leader.
    pub(super) fn last_reply(&self) -> Option<Time> {
        self.last_reply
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
            snapshot.is_asking = true;
            snapshot.retry_at = Time(0);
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
        if self.is_catching_up { config.append_bytes_max / CATCH_UP_SHARE } else { config.append_bytes_max }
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

    /// Returns whether the peer has all entries up to `index`, but does not know that they are committed.
    /// Entries that a read on the peer waits for count as soon as they are sent and `cleared`.
    pub(super) fn lacks_commit(&self, index: LogIndex, cleared: LogIndex) -> bool {
        let read_index = self.read_index.min(cleared);
        let delays_read = self.sent_commit < read_index && read_index < self.next_index;
        self.is_replicating() && (delays_read || (self.match_index >= index && self.sent_commit < index))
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
            snapshot.is_asking = true;
            return;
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
            version: self.readiness.version,
            lag: last.0.saturating_sub(self.match_index.0),
            last_contact: self.last_reply.map(|reply| now.since(reply)),
            snapshot: self.snapshot.as_ref().map(|it| (it.acknowledged, it.snapshot.size_bytes)),
        }
    }
}

/// The transfer of a snapshot to a peer, in chunks.
///
/// The leader first sends an empty chunk, to ask the peer how much it already has, and continues from there.
/// So a transfer resumes after a broken connection, a lost chunk or a restart.
#[derive(Clone, Debug)]
pub(super) struct SnapshotTransfer {
    pub(super) snapshot: SnapshotMeta,
    /// How many bytes the peer has stored.
    acknowledged: u64,
    /// How many bytes were sent.
    sent: u64,
    /// Whether the peer must report how much it has before the leader sends more.
    is_asking: bool,
    /// If there is no progress by `retry_at`, the leader asks again. It then waits for `retry_after`.
    retry_at: Time,
    retry_after: Duration,
    /// When the rate limit allows the next chunk.
    send_at: Time,
}

impl SnapshotTransfer {
    pub(super) fn new(snapshot: SnapshotMeta, retry_after: Duration) -> SnapshotTransfer {
        let (acknowledged, sent, is_asking, retry_at) = (0, 0, true, Time(0));
        SnapshotTransfer { snapshot, acknowledged, sent, is_asking, retry_at, retry_after, send_at: Time(0) }
    }

    pub(super) fn stored_bytes(&self) -> u64 {
        self.acknowledged
    }

    pub(super) fn missing_bytes(&self) -> u64 {
        self.snapshot.size_bytes - self.acknowledged
    }

    /// Returns whether the transfer uses bandwidth.
    pub(super) fn is_sending(&self) -> bool {
        !self.is_asking && self.sent < self.snapshot.size_bytes
    }

    /// Like `is_sending`, but until the data has arrived. A small snapshot is sent within one step.
    pub(super) fn is_under_way(&self) -> bool {
        !self.is_asking && self.missing_bytes() > 0
    }

    /// Returns whether no data was sent yet and `latest` covers more. Then the leader sends `latest` instead.
    pub(super) fn is_superseded_by(&self, latest: &SnapshotMeta) -> bool {
        self.sent == 0 && self.snapshot.last < latest.last
    }

    /// Records that the peer has stored the snapshot up to `next_offset`.
    pub(super) fn acknowledge(&mut self, next_offset: u64, now: Time, retry_after: Duration) {
        let next_offset = next_offset.min(self.snapshot.size_bytes);
        if self.is_asking {
            // The offset can be lower than before if the peer has restarted.
            (self.acknowledged, self.sent, self.is_asking) = (next_offset, next_offset, false);
            self.send_at = self.send_at.max(now);
        } else if next_offset <= self.acknowledged {
            return;
        }
        self.acknowledged = next_offset;
        self.sent = self.sent.max(next_offset);
        self.retry_after = retry_after;
        self.retry_at = now.after(retry_after);
    }

    /// Returns the offset and the size of each chunk to send now. `rate` is in bytes per second, and 0 means
    /// no limit. The limit applies here, because a chunk that waited in a later queue would count as lost.
    pub(super) fn next_chunks(&mut self, now: Time, config: &Config, rate: u64) -> Vec<(u64, u64)> {
        if now >= self.retry_at {
            self.is_asking = true;
            self.retry_at = now.after(self.retry_after);
            // Wait longer each time, so that repeated questions do not fill a slow connection.
            self.retry_after = (self.retry_after * 2).min(SNAPSHOT_RETRY_MAX);
            return vec![(self.acknowledged, 0)];
        }
        let mut chunks = Vec::new();
        let (chunk_bytes, paced_bytes) = (config.snapshot_chunk_bytes, rate.div_ceil(CHUNKS_PER_SECOND_MIN));
        let window = paced_bytes.clamp(
            chunk_bytes.saturating_mul(CHUNKS_INFLIGHT_MAX),
            chunk_bytes.saturating_mul(SMALL_CHUNKS_INFLIGHT_MAX),
        );
        let end = self.acknowledged.saturating_add(window);
        while self.is_sending() && self.sent < end && self.send_at <= now {
            let mut bytes = chunk_bytes.min(self.snapshot.size_bytes - self.sent);
            if rate > 0 {
                bytes = bytes.min(paced_bytes);
                // The core may step only at heartbeats, so the transfer makes up for a delay of that size.
                let forfeited = now.since(self.send_at).saturating_sub(config.election_timeout_min / 2);
                let duration = Duration::from_secs_f64(bytes as f64 / rate as f64);
                self.send_at = self.send_at.after(forfeited + duration);
            }
            chunks.push((self.sent, bytes));
            self.sent += bytes;
        }
        chunks
    }
}

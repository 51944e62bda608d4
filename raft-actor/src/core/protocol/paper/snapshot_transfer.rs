//! Which chunks of a snapshot the leader sends to a peer, and when (Raft §7).

use std::{mem, time::Duration};

use crate::model::{config::Config, entry::SnapshotMeta, types::Time};

/// The maximum number of snapshot chunks in flight to one peer.
const CHUNKS_INFLIGHT_MAX: u64 = 4;

/// The same, if the chunks are so small that a transfer needs more of them to reach its configured rate.
const SMALL_CHUNKS_INFLIGHT_MAX: u64 = 64;

/// With a rate limit, a transfer sends at least this many chunks per second, so that it has no bursts.
const CHUNKS_PER_SECOND_MIN: u64 = 10;

/// The longest time without progress before the leader asks the peer how much of a snapshot it has.
const SNAPSHOT_RETRY_MAX: Duration = Duration::from_secs(5);

/// The bytes in flight at the start of a transfer, and on the slowest links.
const WINDOW_MIN: u64 = 8 << 10;

/// The transfer of a snapshot to a peer, in chunks.
///
/// The leader first sends an empty chunk, to ask the peer how much it already has, and continues from there.
/// So a transfer resumes after a broken connection, a lost chunk or a restart.
///
/// Heartbeats wait behind the chunks, also those of other groups. So the *window* limits the bytes in flight
/// to what the link carries in a round trip and half an election timeout.
#[derive(Clone, Debug)]
pub(super) struct SnapshotTransfer {
    pub(super) snapshot: SnapshotMeta,
    /// How many bytes the peer has stored.
    acknowledged: u64,
    /// How many bytes were sent.
    sent: u64,
    window: u64,
    /// The end of the chunk that has filled the window, the bytes in flight with it, and when it was sent.
    timed: Option<(u64, u64, Time)>,
    /// The shortest time that such a chunk has taken. On a long link, this is mostly the distance.
    quickest: Duration,
    /// Whether the peer must report how much it has before the leader sends more.
    is_asking: bool,
    /// How many questions have no answer yet, and how many of them were followed by chunks.
    questions: (u32, u32),
    /// If there is no progress by `retry_at`, the leader asks again. It then waits for `retry_after`.
    retry_at: Time,
    retry_after: Duration,
    /// When the rate limit allows the next chunk.
    send_at: Time,
}

impl SnapshotTransfer {
    pub(super) fn new(snapshot: SnapshotMeta, retry_after: Duration) -> SnapshotTransfer {
        SnapshotTransfer {
            snapshot,
            acknowledged: 0,
            sent: 0,
            window: WINDOW_MIN,
            timed: None,
            quickest: Duration::MAX,
            is_asking: true,
            questions: (0, 0),
            retry_at: Time(0),
            retry_after,
            send_at: Time(0),
        }
    }

    pub(super) fn ask_now(&mut self) {
        (self.is_asking, self.retry_at) = (true, Time(0));
    }

    /// The chunks in flight may be lost.
    pub(super) fn disconnected(&mut self) {
        (self.is_asking, self.sent, self.timed, self.questions) = (true, self.acknowledged, None, (0, 0));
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
    pub(super) fn acknowledge(&mut self, next_offset: u64, now: Time, config: &Config) {
        let next_offset = next_offset.min(self.snapshot.size_bytes);
        if next_offset > self.acknowledged {
            // This may be the reply to a chunk before the question, so the later ones may still arrive.
            if next_offset > self.sent {
                // No chunk of this leader has caused this, so it is an answer.
                (self.sent, self.questions) = (next_offset, (0, 0));
            }
            self.adapt_window(next_offset, now, config);
        } else if let (open, outdated @ 1..) = self.questions {
            // This answer says nothing about the chunks behind its question.
            self.questions = (open - 1, outdated - 1);
            return;
        } else if self.is_asking {
            // The chunks before the question are lost. After a restart, the peer can also have less.
            (self.sent, self.timed, self.window, self.questions) = (next_offset, None, WINDOW_MIN, (0, 0));
        } else {
            return;
        }
        if mem::take(&mut self.is_asking) {
            self.send_at = self.send_at.max(now);
        }
        self.acknowledged = next_offset;
        self.retry_after = config.election_timeout_max;
        self.retry_at = now.after(self.retry_after);
    }

    fn adapt_window(&mut self, stored: u64, now: Time, config: &Config) {
        let Some((_, bytes, sent_at)) = self.timed.take_if(|(end, ..)| *end <= stored) else { return };
        let (took, timeout) = (now.since(sent_at), config.election_timeout_min);
        self.quickest = self.quickest.min(took);
        let allowed = (timeout / 2).saturating_add(self.quickest.min(timeout));
        // A link can pass a short burst faster than its rate, so the window at most doubles.
        let factor = allowed.div_duration_f64(took).min(2.0);
        self.window = WINDOW_MIN.max((bytes as f64 * factor) as u64);
    }

    /// Returns the offset and the size of each chunk to send now. `rate` is in bytes per second, and 0 means
    /// no limit. The limit applies here, because a chunk that waited in a later queue would count as lost.
    pub(super) fn next_chunks(&mut self, now: Time, config: &Config, rate: u64) -> Vec<(u64, u64)> {
        if now >= self.retry_at {
            self.is_asking = true;
            self.questions.0 = self.questions.0.saturating_add(1);
            self.retry_at = now.after(self.retry_after);
            // Wait longer each time, so that repeated questions do not fill a slow connection.
            self.retry_after = (self.retry_after * 2).min(SNAPSHOT_RETRY_MAX);
            return vec![(self.acknowledged, 0)];
        }
        let mut chunks = Vec::new();
        let (chunk_bytes, paced_bytes) = (config.snapshot_chunk_bytes, rate.div_ceil(CHUNKS_PER_SECOND_MIN));
        let window = self.window.min(paced_bytes.clamp(
            chunk_bytes.saturating_mul(CHUNKS_INFLIGHT_MAX),
            chunk_bytes.saturating_mul(SMALL_CHUNKS_INFLIGHT_MAX),
        ));
        let chunk_bytes = chunk_bytes.min(window.div_ceil(CHUNKS_INFLIGHT_MAX).max(WINDOW_MIN / 2));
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
            self.questions.1 = self.questions.0;
            if self.sent >= end {
                self.timed.get_or_insert((self.sent, self.sent - self.acknowledged, now));
            }
        }
        chunks
    }
}

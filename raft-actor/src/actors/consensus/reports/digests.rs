//! Decides when the state machine computes a digest, so that all replicas choose the same entry.
//!
//! Each digest belongs to a time of the cluster, and covers the entries before that time. A node computes it
//! before it applies the first later entry, or when the log has been idle for a while. The result names its
//! last entry, so a node that chooses another entry misses a comparison, but never raises a false alarm.

use std::time::Duration;

use crate::{
    actors::messages::DigestReply,
    core::Raft,
    model::{
        entry::{Entry, Payload},
        error::DigestError,
        status::StateDigest,
        types::{ClusterTime, LogIndex, NodeId, Time},
    },
};

/// How many digests the status contains. A node that lags has no newer ones in common with the others.
const RECENT_MAX: usize = 8;

/// How long the log must be idle before a request stops waiting for its time.
const REQUEST_IDLE: Duration = Duration::from_secs(1);

/// A node digests an idle state after this fraction of `digest_interval`.
const IDLE_DIVISOR: u32 = 10;

/// The time between two periodic digests is at least this many times the duration of one.
const REST_FACTOR: u32 = 100;

/// A shorter duration says more about the load of the machine than about the state.
const DURATION_MIN: Duration = Duration::from_millis(250);

pub(crate) struct Digests {
    /// Zero turns the periodic digests off.
    interval: Duration,
    /// The latest results, oldest first.
    pub(crate) recent: Vec<StateDigest>,
    /// Why the latest digest has failed.
    pub(crate) error: Option<String>,
    requests: Vec<Request>,
    /// The time of the last entry that the applier has received since the start.
    last_time: Option<ClusterTime>,
    /// The applied index, and since when it is unchanged.
    applied: (LogIndex, Time),
    /// The last entry before the latest digest.
    digested: LogIndex,
    /// A node that catches up passes many multiples of the interval, and must not pause at each.
    not_before: Time,
    in_progress: usize,
    /// When the last digest ended, and the rest that its duration calls for.
    rest: (Time, Duration),
    /// Whether this node has needed a turn.
    pub(crate) is_large: bool,
    /// Whether a command follows the latest digest.
    has_commands: bool,
}

struct Request {
    time: ClusterTime,
    since: Time,
    /// `None` in the round of a former leader.
    reply: Option<DigestReply>,
}

impl Digests {
    pub(crate) fn new(interval: Duration) -> Digests {
        Digests {
            interval,
            recent: Vec::new(),
            error: None,
            requests: Vec::new(),
            last_time: None,
            applied: (LogIndex(0), Time(0)),
            digested: LogIndex(0),
            not_before: Time(0),
            in_progress: 0,
            rest: (Time(0), Duration::ZERO),
            is_large: false,
            has_commands: true,
        }
    }

    pub(crate) fn request(&mut self, time: ClusterTime, reply: DigestReply, now: Time) {
        self.requests.push(Request { time, since: now, reply: Some(reply) });
    }

    /// Requests the digest with which a former leader compares its state.
    pub(crate) fn join_round(&mut self, time: ClusterTime, replies: Vec<DigestReply>, now: Time) {
        self.requests.retain(|request| request.reply.is_some());
        let replies = replies.into_iter().map(Some).chain([None]);
        self.requests.extend(replies.map(|reply| Request { time, since: now, reply }));
    }

    /// Returns whether a digest is in progress, or that of a round is still to come.
    pub(crate) fn has_round(&self) -> bool {
        self.in_progress > 0 || self.requests.iter().any(|request| request.reply.is_none())
    }

    pub(crate) fn deferred(&mut self) {
        (self.in_progress, self.is_large) = (self.in_progress - 1, true);
    }

    /// The turn of a leader appends entries without commands, which must not cause the next turn.
    fn has_changed(&self) -> bool {
        self.has_commands || !self.is_large
    }

    /// Returns the interval in milliseconds, doubled until it includes the rest. So a slow node and a fast
    /// one still choose some of the same times.
    fn period(&self) -> u64 {
        let (interval, rest) = (self.interval.as_millis() as u64, self.rest.1.as_millis() as u64);
        interval * rest.div_ceil(interval.max(1)).next_power_of_two()
    }

    /// Called with committed entries before the applier receives them. If a digest is due before one of them,
    /// returns the position of that entry and the clients that wait. Pass the entries from there on again.
    pub(crate) fn due_within(
        &mut self,
        entries: &[Entry],
        raft: &Raft,
        now: Time,
    ) -> Option<(usize, Vec<DigestReply>)> {
        let last: &Entry = entries.last()?;
        let before: ClusterTime = self.last_time.unwrap_or(entries[0].time);
        // Only the newest multiple counts, because a restart replays the earlier ones.
        let newest: u64 = raft.last_log_time().0;
        let multiple = newest.checked_rem(self.period()).map(|rest| ClusterTime(newest - rest));
        let is_known =
            |time: &ClusterTime| *time <= entries[0].time && entries[0].id.index == self.digested.next();
        let is_allowed: bool = now >= self.not_before && !self.has_round() && self.has_changed();
        let periodic = multiple.filter(|time| before < *time && is_allowed && !is_known(time));
        let first = self.requests.iter().map(|request| request.time).chain(periodic).min();
        let Some(time) = first.filter(|time| *time <= last.time) else {
            self.last_time = Some(last.time);
            let is_command = |it: &Entry| matches!(it.payload, Payload::Command(_)) && !raft.is_receipt(it);
            self.has_commands = self.has_commands || entries.iter().any(is_command);
            return None;
        };
        let position: usize = entries.partition_point(|entry| entry.time < time).min(entries.len() - 1);
        let next: &Entry = &entries[position];
        if periodic.is_some_and(|time| time <= next.time) {
            self.not_before = now.after(self.interval / 2);
        }
        self.last_time = Some(next.time);
        Some((position, self.begin(next.id.index.previous(), |request| request.time <= time.max(next.time))))
    }

    /// If a digest of the idle state is due, returns the clients that wait for it.
    pub(crate) fn due_when_idle(
        &mut self,
        is_paused: bool,
        raft: &Raft,
        now: Time,
    ) -> Option<Vec<DigestReply>> {
        if self.applied.0 != raft.applied_index() || is_paused {
            self.applied = (raft.applied_index(), now);
        }
        let (index, idle_since) = self.applied;
        self.requests.retain(|request| !request.reply.as_ref().is_some_and(|reply| reply.sender.is_closed()));
        let has_waited = |request: &Request| now.since(request.since.max(idle_since)) >= REQUEST_IDLE;
        // On a large state, each comparison moves the leadership.
        let rest = if self.is_large { self.rest.1.max(self.interval) } else { self.rest.1 };
        let is_periodic: bool = !self.interval.is_zero()
            && now.since(idle_since) >= self.interval / IDLE_DIVISOR
            && now.since(self.rest.0) >= rest
            && index > self.digested
            && self.has_changed()
            && self.in_progress == 0;
        (is_periodic || self.requests.iter().any(has_waited)).then(|| self.begin(index, has_waited))
    }

    fn begin(&mut self, last: LogIndex, is_due: impl Fn(&Request) -> bool) -> Vec<DigestReply> {
        (self.digested, self.has_commands) = (last, false);
        self.in_progress += 1;
        self.requests.extract_if(.., |request| is_due(request)).filter_map(|request| request.reply).collect()
    }

    pub(crate) fn ended(
        &mut self,
        result: Result<StateDigest, DigestError>,
        took: Duration,
        node: NodeId,
        now: Time,
    ) {
        self.rest = (now, if took < DURATION_MIN { Duration::ZERO } else { took * REST_FACTOR });
        self.in_progress -= 1;
        match result {
            Ok(digest) => {
                self.error = None;
                self.recent.retain(|other| other.last != digest.last);
                self.recent.push(digest);
                self.recent.drain(..self.recent.len().saturating_sub(RECENT_MAX));
            }
            Err(DigestError::Unsupported | DigestError::Stopped) => {}
            Err(error) => {
                tracing::error!(%node, "{error}; this replica is not compared");
                self.error = Some(error.to_string());
            }
        }
    }
}

//! What a leader knows about the events of one outbox that it has begun to deliver. Operators see it, too.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::AbortHandle;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::{
    environment::runtime::Backoff,
    model::types::{ShardId, Time},
    node::retry::backoff,
    state::state_machine::event_key,
};

/// A whole outbox can fail, and each event keeps its reason.
const REASON_CHARS_MAX: usize = 500;

/// The failures in a row of an event, a read or an acknowledgement.
pub(super) struct Failure {
    pub(super) since: Time,
    pub(super) reason: String,
    /// When the next attempt may begin.
    pub(super) due: Time,
    count: u32,
    backoff: Backoff,
}

impl Failure {
    /// Returns the failure that follows `earlier`. It waits at least for `delay`.
    pub(super) fn after(
        earlier: Option<Failure>,
        reason: &str,
        delay: Duration,
        now: Time,
        random: u64,
    ) -> Failure {
        let (since, count, mut backoff) =
            earlier.map_or((now, 0, backoff()), |it| (it.since, it.count, it.backoff));
        let due: Time = now.after(backoff.next(random).max(delay));
        Failure { since, reason: format!("{reason:.REASON_CHARS_MAX$}"), due, count: count + 1, backoff }
    }
}

struct Unfinished {
    /// The number of the event before it.
    previous: u64,
    attempt: AbortHandle,
}

/// What the next acknowledgement can record.
#[derive(Default)]
pub(crate) struct Acknowledgement {
    /// All events through this number are finished.
    pub(crate) through: u64,
    /// These later ones are finished, too. Only a store can record them.
    pub(crate) singles: Vec<u64>,
}

#[derive(Default)]
pub(super) struct Tracker {
    events: Mutex<Events>,
    /// An operator has skipped events.
    pub(super) skipped: Notify,
}

impl Tracker {
    pub(super) fn lock(&self) -> MutexGuard<'_, Events> {
        self.events.lock()
    }
}

/// An event is *finished* once it is delivered or skipped.
#[derive(Default)]
pub(super) struct Events {
    /// The last event that has had an attempt.
    pub(super) begun: u64,
    /// The beginning and the end of each key.
    pub(super) key_parts: (Option<&'static str>, Option<u64>),
    pub(super) takes_singles: bool,
    unfinished: BTreeMap<u64, Unfinished>,
    /// The unfinished events that have failed. Each has an attempt, or is in one of the next two sets.
    pub(super) failing: BTreeMap<u64, Failure>,
    resting: BTreeSet<(Time, u64)>,
    /// Those with the fewest failures come first, so that a dead receiver delays no retry for another one.
    due: BTreeSet<(u32, u64)>,
    /// The finished events that no acknowledgement has covered.
    finished: Vec<u64>,
}

impl Events {
    pub(super) fn key(&self, shard: Option<ShardId>, number: u64) -> String {
        event_key(self.key_parts.0, shard, number, self.key_parts.1)
    }

    pub(super) fn unfinished(&self) -> impl Iterator<Item = u64> {
        self.unfinished.keys().copied()
    }

    pub(super) fn begin(&mut self, number: u64, attempt: AbortHandle) {
        let previous: u64 = std::mem::replace(&mut self.begun, number);
        self.unfinished.insert(number, Unfinished { previous, attempt });
    }

    /// Returns `false` if the event has been finished since it was due.
    pub(super) fn begin_retry(&mut self, number: u64, attempt: AbortHandle) -> bool {
        let is_due: bool = self.failing.get(&number).is_some_and(|it| self.due.remove(&(it.count, number)));
        self.unfinished.get_mut(&number).filter(|_| is_due).map(|it| it.attempt = attempt).is_some()
    }

    pub(super) fn fail(&mut self, number: u64, reason: &str, delay: Duration, now: Time, random: u64) {
        if self.unfinished.contains_key(&number) {
            let failure = Failure::after(self.failing.remove(&number), reason, delay, now, random);
            self.resting.insert((failure.due, number));
            self.failing.insert(number, failure);
        }
    }

    /// Also ends a running attempt.
    pub(super) fn finish(&mut self, number: u64) {
        let Some(event) = self.unfinished.remove(&number) else { return };
        event.attempt.abort();
        if let Some(failure) = self.failing.remove(&number) {
            self.resting.remove(&(failure.due, number));
            self.due.remove(&(failure.count, number));
        }
        self.finished.extend(self.takes_singles.then_some(number));
    }

    /// Called when the state has acknowledged the events through this number.
    pub(super) fn finish_through(&mut self, last: u64) {
        while let Some(number) = self.unfinished.keys().next().copied().filter(|it| *it <= last) {
            self.finish(number);
        }
        self.begun = self.begun.max(last);
    }

    /// Returns the events whose retries are due, the most urgent first.
    pub(super) fn due(&mut self, now: Time) -> impl Iterator<Item = u64> {
        while let Some((due, number)) = self.resting.first().copied().filter(|(due, _)| *due <= now) {
            self.resting.remove(&(due, number));
            self.due.extend(self.failing.get(&number).map(|it| (it.count, number)));
        }
        self.due.iter().map(|(_, number)| *number)
    }

    pub(super) fn next_due(&self) -> Option<Time> {
        self.resting.first().map(|(due, _)| *due)
    }

    fn through(&self) -> u64 {
        self.unfinished.values().next().map_or(self.begun, |oldest| oldest.previous)
    }

    pub(super) fn has_progress_since(&self, acknowledged: u64) -> bool {
        self.through() > acknowledged || !self.finished.is_empty()
    }

    pub(super) fn acknowledgement(&mut self) -> Acknowledgement {
        let through: u64 = self.through();
        Acknowledgement { through, singles: self.finished.drain(..).filter(|it| *it > through).collect() }
    }

    /// Takes back an acknowledgement that has failed.
    pub(super) fn repeat(&mut self, acknowledgement: Acknowledgement) {
        self.finished.extend(acknowledgement.singles);
    }
}

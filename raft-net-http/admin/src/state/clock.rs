//! Unix time for events.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use raft_actor::types::Time;

/// A smaller difference between the clocks is a delay between their readings.
const STEP_MIN_MS: u64 = 500;

/// A reading of the wall clock that follows later corrections of that clock.
#[derive(Clone, Copy)]
pub(crate) struct Moment {
    unix: u64,
    instant: Instant,
}

impl Moment {
    pub(crate) fn now() -> Moment {
        Moment { unix: now(), instant: Instant::now() }
    }

    /// Returns by how many milliseconds the wall clock has jumped since this moment.
    pub(crate) fn step(self) -> i64 {
        let step = now() as i64 - self.unix as i64 - self.instant.elapsed().as_millis() as i64;
        if step.unsigned_abs() < STEP_MIN_MS { 0 } else { step }
    }

    pub(crate) fn unix(self) -> u64 {
        self.unix.saturating_add_signed(self.step())
    }
}

impl Default for Moment {
    fn default() -> Moment {
        Moment::now()
    }
}

/// Converts the times of events.
#[derive(Clone, Copy, Default)]
pub(crate) struct Clock {
    /// The time of the first event, on the clock of the node's runtime and on the wall clock.
    began: Option<(Time, Moment)>,
}

impl Clock {
    /// Returns the time of a new event in milliseconds since 1970.
    pub(crate) fn unix(&mut self, time: Time) -> u64 {
        let (began, at) = *self.began.get_or_insert_with(|| (time, Moment::now()));
        at.unix() + u64::try_from(time.since(began).as_millis()).unwrap_or_default()
    }
}

/// Returns the current time in milliseconds since 1970.
pub(crate) fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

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

/// Converts the times of events. It has one moment on the clock of the node's runtime, and on the wall clock.
#[derive(Clone, Copy)]
pub(crate) struct Clock(Time, Moment);

impl Clock {
    /// `now` must be a new reading. An event can have waited for any time.
    pub(crate) fn at(now: Time) -> Clock {
        Clock(now, Moment::now())
    }

    /// Returns the time of an event in milliseconds since 1970.
    pub(crate) fn unix(self, time: Time) -> u64 {
        let [later, earlier] = [time.since(self.0), self.0.since(time)].map(|it| it.as_millis() as u64);
        (self.1.unix() + later).saturating_sub(earlier)
    }
}

/// Returns the current time in milliseconds since 1970.
pub(crate) fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_event_that_has_waited_keeps_its_time() {
        let (event, clock) = (Time(0), Clock::at(Time(0).after(Duration::from_secs(2))));
        assert_eq!(clock.1.unix - clock.unix(event), 2000);
    }
}

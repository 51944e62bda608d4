//! Unix time for events.

use std::time::{SystemTime, UNIX_EPOCH};

use raft_actor::types::Time;

/// Converts the times of events.
#[derive(Default)]
pub(crate) struct Clock {
    /// The time of the first event, on the clock of the node's runtime and in milliseconds since 1970.
    began: Option<(Time, u64)>,
}

impl Clock {
    /// Returns the time of a new event in milliseconds since 1970.
    pub(crate) fn unix(&mut self, time: Time) -> u64 {
        let (began, at) = *self.began.get_or_insert((time, now()));
        at + u64::try_from(time.since(began).as_millis()).unwrap_or_default()
    }
}

/// Returns the current time in milliseconds since 1970.
pub(crate) fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

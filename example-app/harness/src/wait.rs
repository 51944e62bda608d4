//! Waits for a condition.

use std::{
    thread,
    time::{Duration, Instant},
};

pub(crate) const INTERVAL: Duration = Duration::from_millis(15);

/// Calls `attempt` with this interval until it returns a value. Returns `None` after `at_most`.
pub fn poll<T>(at_most: Duration, interval: Duration, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    let until = Instant::now() + at_most;
    loop {
        let value = attempt();
        if value.is_some() || Instant::now() > until {
            return value;
        }
        thread::sleep(interval);
    }
}

/// Repeats `attempt` until it returns a value. Panics if this takes longer than `at_most`.
#[track_caller]
pub fn wait_for<T>(at_most: Duration, what: &str, attempt: impl FnMut() -> Option<T>) -> T {
    let Some(value) = poll(at_most, INTERVAL, attempt) else { panic!("waited {at_most:?} for {what}") };
    value
}

/// Waits until `holds` returns true. Panics if this takes longer than `at_most`.
#[track_caller]
pub fn wait_until(at_most: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(at_most, what, || holds().then_some(()));
}

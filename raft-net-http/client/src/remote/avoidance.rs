//! Remembers that an address has failed, so that the other calls of the client need not find that out again.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

const AVOID_FOR: Duration = Duration::from_secs(10);

/// Why the client avoids an address.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Cause {
    /// It has refused a connection, or has not responded. Its next response ends this.
    Silent,
    /// A write has timed out. The address may respond to other requests, and still hold each write. So only a
    /// successful write ends this.
    HoldsWrites,
}

#[derive(Default)]
pub(super) struct Avoidance(Mutex<Option<(Cause, Instant)>>);

impl Avoidance {
    pub(super) fn begin(&self, cause: Cause) {
        let mut state = self.0.lock();
        let holds_writes = state.is_some_and(|(it, since)| it == Cause::HoldsWrites && is_recent(since));
        if cause == Cause::HoldsWrites || !holds_writes {
            *state = Some((cause, Instant::now()));
        }
    }

    pub(super) fn note_response(&self) {
        self.0.lock().take_if(|(cause, since)| *cause == Cause::Silent || !is_recent(*since));
    }

    pub(super) fn note_write(&self) {
        *self.0.lock() = None;
    }

    pub(super) fn is_active(&self) -> bool {
        self.0.lock().is_some_and(|(_, since)| is_recent(since))
    }
}

fn is_recent(since: Instant) -> bool {
    since.elapsed() <= AVOID_FOR
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_ends_a_silence_but_not_the_avoidance_after_a_write() {
        let after = |causes: &[Cause]| {
            let avoidance = Avoidance::default();
            causes.iter().for_each(|cause| avoidance.begin(*cause));
            let before = avoidance.is_active();
            avoidance.note_response();
            let after = avoidance.is_active();
            avoidance.note_write();
            assert!(!avoidance.is_active());
            (before, after)
        };
        assert_eq!(after(&[]), (false, false));
        assert_eq!(after(&[Cause::Silent]), (true, false));
        assert_eq!(after(&[Cause::HoldsWrites, Cause::Silent]), (true, true));
        assert_eq!(after(&[Cause::Silent, Cause::HoldsWrites]), (true, true));
    }
}

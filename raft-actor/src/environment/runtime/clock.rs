//! The clock and the timers of the runtimes that use [`tokio::time`].

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep_until};

use super::Timer;
use crate::model::types::Time;

/// Replaces times that are too far in the future for an [`Instant`].
const FAR: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

/// Measures the time since its creation.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    origin: Instant,
}

impl Clock {
    pub(super) fn start() -> Clock {
        Clock { origin: Instant::now() }
    }

    pub(super) fn now(&self) -> Time {
        Time(0).after(self.origin.elapsed())
    }

    pub(super) fn timer(&self) -> Box<dyn Timer> {
        Box::new(SleepTimer { clock: *self, at: None, sleep: None })
    }

    fn instant(&self, at: Time) -> Instant {
        let since = Duration::from_nanos(at.0);
        self.origin.checked_add(since).unwrap_or_else(|| self.origin + FAR)
    }
}

struct SleepTimer {
    clock: Clock,
    at: Option<Time>,
    /// The sleep, and the time that it is set to. Created by the first poll, because tokio allows it only
    /// inside a task.
    sleep: Option<(Pin<Box<Sleep>>, Time)>,
}

impl Timer for SleepTimer {
    fn reset(&mut self, at: Time) {
        self.at = Some(at);
        // If the new time is later, keep the old sleep, and set it again when it ends. This saves work,
        // because every message from the leader postpones the election timeout.
        if let Some((sleep, set)) = &mut self.sleep
            && at < *set
        {
            sleep.as_mut().reset(self.clock.instant(at));
            *set = at;
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(at) = self.at else { return Poll::Pending };
        let clock = self.clock;
        let (sleep, set) = self.sleep.get_or_insert_with(|| (Box::pin(sleep_until(clock.instant(at))), at));
        loop {
            if sleep.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
            if at <= *set {
                return Poll::Ready(());
            }
            sleep.as_mut().reset(clock.instant(at));
            *set = at;
        }
    }
}

//! Sleeps, timeouts, and delays between attempts, for any runtime.

use std::{
    future::{Future, poll_fn},
    pin::pin,
    task::Poll,
    time::Duration,
};

use super::Runtime;
use crate::model::types::Time;

/// Waits until `at`.
pub async fn sleep_until(runtime: &dyn Runtime, at: Time) {
    let mut timer = runtime.timer();
    timer.reset(at);
    poll_fn(|task| timer.poll(task)).await;
}

/// Waits for `duration`.
pub async fn sleep(runtime: &dyn Runtime, duration: Duration) {
    sleep_until(runtime, runtime.now().after(duration)).await;
}

/// Returns the output of `future`, or `None` if it takes longer than `duration`. In that case, `future` is
/// dropped.
pub async fn timeout<T>(
    runtime: &dyn Runtime,
    duration: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    let mut timer = runtime.timer();
    timer.reset(runtime.now().after(duration));
    let mut future = pin!(future);
    poll_fn(|task| match future.as_mut().poll(task) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending => timer.poll(task).map(|()| None),
    })
    .await
}

/// Returns the output of `future`, or `None` if `end` completes first.
pub(crate) async fn until<T>(end: impl Future, future: impl Future<Output = T>) -> Option<T> {
    let (mut end, mut future) = (pin!(end), pin!(future));
    poll_fn(|task| match future.as_mut().poll(task) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending => end.as_mut().poll(task).map(|_| None),
    })
    .await
}

/// Delays that double from `min` to `max`. Each delay is random, between half of the current value and the
/// full value. So nodes that failed at the same time do not retry at the same time.
#[derive(Clone, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    ceiling: Duration,
}

impl Backoff {
    /// Creates delays that start at `min`. If `max` is smaller than `min`, the delays do not grow.
    pub fn new(min: Duration, max: Duration) -> Backoff {
        Backoff { min, max: max.max(min), ceiling: min }
    }

    /// Returns the next delay. `random` can be any number, for example from
    /// [`Runtime::random`].
    pub fn next(&mut self, random: u64) -> Duration {
        let whole = u64::try_from(self.ceiling.as_nanos()).unwrap_or(u64::MAX);
        let half = whole / 2;
        self.ceiling = self.ceiling.saturating_mul(2).min(self.max);
        Duration::from_nanos(whole - half + random % (half + 1))
    }

    /// Starts again at `min`. Call this after a success.
    pub fn reset(&mut self) {
        self.ceiling = self.min;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit_and_start_again_after_a_reset() {
        let (min, max) = (Duration::from_millis(10), Duration::from_millis(70));
        for random in [0, 1, 12_345_678, u64::MAX - 1, u64::MAX] {
            let mut backoff = Backoff::new(min, max);
            for whole in [10, 20, 40, 70, 70, 70] {
                let wait = backoff.next(random);
                let whole = Duration::from_millis(whole);
                assert!(
                    wait >= whole / 2 && wait <= whole,
                    "the wait is between half and all of {whole:?}: {wait:?}"
                );
            }
            backoff.reset();
            assert!(backoff.next(random) <= min);
        }
    }

    #[test]
    fn delays_differ_between_random_numbers() {
        let wait = |random| Backoff::new(Duration::from_secs(1), Duration::from_secs(1)).next(random);
        assert_ne!(wait(1), wait(400_000_000));
    }

    #[test]
    fn the_smallest_and_largest_limits_do_not_overflow() {
        let mut backoff = Backoff::new(Duration::MAX, Duration::ZERO);
        for _ in 0..3 {
            assert!(backoff.next(u64::MAX) > Duration::from_secs(3600));
        }
        assert_eq!(Backoff::new(Duration::ZERO, Duration::ZERO).next(7), Duration::ZERO);
    }
}

//! Admission by waiting time: a queue that refuses what would wait for more than half of `request_timeout`.
//!
//! The leader has one for writes, and each applier has one for reads. The queue predicts the wait from its
//! length and the recent cost of a request. Age alone would refuse requests during a pause, and would admit
//! ten times too many at tenfold load.

use std::{collections::VecDeque, time::Duration};

use crate::model::types::Time;

/// A smaller sample says more about the scheduler than about the requests, so it causes no refusal.
const SAMPLE_MIN: Duration = Duration::from_millis(100);

/// How many requests may begin beyond the number that was measured. This limits a burst of unknown cost.
const UNMEASURED_MAX: u64 = 32;

/// One write can be replicated while the previous one is applied.
const ROOM_MIN: u64 = 2;

/// A number of requests, and the time that the state machine has spent on them.
#[derive(Clone, Copy, Default)]
pub(crate) struct Work {
    pub(crate) count: u64,
    pub(crate) time: Duration,
}

impl Work {
    /// Returns how many such requests fit into `time`.
    fn count_within(self, time: Duration) -> u64 {
        let count: f64 = self.count as f64 * time.as_secs_f64() / self.time.as_secs_f64();
        if self.time.is_zero() { u64::MAX } else { count as u64 }
    }
}

/// The calls of the state machine that began within half of `request_timeout`.
#[derive(Clone, Copy, Default)]
struct Period {
    began: Time,
    all: Work,
    longest: Work,
    /// The longest time in which requests waited, and none finished.
    pause: Duration,
}

/// The permits of the requests limit its length.
pub(crate) struct Queue<T> {
    /// Each request with the time of its arrival.
    waiting: VecDeque<(Time, T)>,
    wait_max: Duration,
    previous: Period,
    current: Period,
    last: Work,
    last_at: Time,
}

impl<T> Queue<T> {
    pub(crate) fn new(request_timeout: Duration) -> Queue<T> {
        Queue {
            waiting: VecDeque::new(),
            wait_max: request_timeout / 2,
            previous: Period::default(),
            current: Period::default(),
            last: Work::default(),
            last_at: Time(0),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.waiting.iter().map(|(_, request)| request)
    }

    pub(crate) fn push(&mut self, request: T, now: Time) {
        self.waiting.push_back((now, request));
    }

    /// Removes the oldest request if it meets the condition.
    pub(crate) fn pop_if(&mut self, condition: impl FnOnce(&T) -> bool) -> Option<T> {
        self.waiting.pop_front_if(|(_, request)| condition(request)).map(|(_, request)| request)
    }

    /// Removes all requests that meet the condition.
    pub(crate) fn take_if(&mut self, condition: impl Fn(&T) -> bool) -> Vec<T> {
        if !self.iter().any(&condition) {
            return Vec::new();
        }
        let mut all: Vec<(Time, T)> = std::mem::take(&mut self.waiting).into();
        let taken: Vec<T> = all.extract_if(.., |(_, it)| condition(it)).map(|(_, it)| it).collect();
        self.waiting = all.into();
        taken
    }

    /// Notes a call of the state machine that has just ended.
    pub(crate) fn record(&mut self, work: Work, now: Time) {
        let began = Time(now.0.saturating_sub(work.time.as_nanos() as u64));
        if self.is_stale(began) {
            self.current = Period::default();
        }
        if began.since(self.current.began) >= self.wait_max {
            self.previous = std::mem::replace(&mut self.current, Period { began, ..Period::default() });
        }
        let pause: Duration = self.current_pause(now);
        let Period { all, longest, pause: longest_pause, .. } = &mut self.current;
        *all = Work { count: all.count + work.count, time: all.time + work.time };
        if work.time >= longest.time {
            *longest = work;
        }
        *longest_pause = pause.max(*longest_pause);
        (self.last, self.last_at) = (work, now);
    }

    fn is_stale(&self, now: Time) -> bool {
        now.since(self.last_at) >= self.wait_max * 2
    }

    /// Returns the recent work without its longest call. A plain mean would refuse requests after one slow
    /// command or fsync, and a median would miss rare, costly commands.
    fn sample(&self, now: Time) -> Work {
        if self.is_stale(now) {
            return Work::default();
        }
        let Queue { previous, current, .. } = self;
        let longest: Work = std::cmp::max_by_key(previous.longest, current.longest, |it| it.time);
        Work {
            count: previous.all.count + current.all.count - longest.count,
            time: previous.all.time + current.all.time - longest.time,
        }
    }

    fn current_pause(&self, now: Time) -> Duration {
        self.waiting.front().map_or(Duration::ZERO, |(arrived, _)| now.since(self.last_at.max(*arrived)))
    }

    /// Returns the recent time per request.
    pub(crate) fn cost(&self, now: Time) -> Duration {
        let Work { count, time } = self.sample(now);
        time.div_f64(count.max(1) as f64)
    }

    /// Returns how many requests make up `time` of work. The last call counts by itself, because the mean
    /// takes seconds to notice a costlier kind of request.
    pub(crate) fn room(&self, time: Duration, now: Time) -> usize {
        let sample: Work = self.sample(now);
        let last: Work = if self.is_stale(now) { Work::default() } else { self.last };
        let room: u64 = sample.count_within(time).min(last.count_within(time));
        room.clamp(ROOM_MIN, sample.count + UNMEASURED_MAX) as usize
    }

    /// Returns how many requests may be ahead of one that is admitted.
    pub(crate) fn ahead_max(&self, now: Time) -> usize {
        let sample: Work = self.sample(now);
        if sample.time < SAMPLE_MIN { usize::MAX } else { sample.count_within(self.wait_max) as usize }
    }

    /// Removes a request that must be refused. `begun` requests have left the queue, but are not finished.
    ///
    /// The prediction misses a change of the cost, and the time for other work. So this also returns a
    /// request that has really waited too long, not counting the longest pause.
    pub(crate) fn pop_excess(&mut self, begun: usize, now: Time) -> Option<T> {
        let waited: Duration = now.since(self.waiting.front()?.0);
        let pause: Duration = self.current_pause(now).max(self.current.pause).max(self.previous.pause);
        let excess = if waited.saturating_sub(pause) > self.wait_max {
            self.waiting.pop_front()
        } else if begun + self.waiting.len() - 1 > self.ahead_max(now) {
            self.waiting.pop_back()
        } else {
            None
        };
        excess.map(|(_, request)| request)
    }
}

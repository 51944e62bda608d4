//! Detects a backlog of deadlines, a slow `fire`, slow reads, and idempotency keys near their limits. Nothing
//! here affects the state.
//!
//! The meter reaches `fire` in a thread-local variable, because it must pass through state machines that wrap
//! others.

use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;

use crate::model::types::{ClusterTime, Time};

/// A deadline is overdue when it has stayed due for this much cluster time.
const OVERDUE_AFTER: Duration = Duration::from_secs(10);

/// Quicker calls do not count, because a busy service may spend much of its time in many of them.
const SLOW_CALL: Duration = Duration::from_millis(10);

/// `fire` is slow if its slow calls take this long within one [`WINDOW`].
const SLOW_TOTAL: Duration = Duration::from_secs(1);
const WINDOW: Duration = Duration::from_secs(10);

const SLOW_READ: Duration = Duration::from_secs(1);

/// How long the meter reports the slowest read, and the highest usage of a limit for keys.
const USAGE_TIME: Duration = Duration::from_secs(60);

thread_local! {
    static METER: Cell<Option<Arc<DeadlineMeter>>> = const { Cell::new(None) };
}

/// The state machine's thread writes to this directly, so that the status is current during a long batch.
pub(crate) struct DeadlineMeter {
    clock: Box<dyn Fn() -> Time + Send + Sync>,
    /// The cluster time since which the next deadline has been due, or `u64::MAX`.
    due_since: AtomicU64,
    is_overdue: AtomicBool,
    /// The end of the current window, and the time of its slow calls.
    window: Mutex<(Time, Duration)>,
    slow_until: AtomicU64,
    /// For all keys and for those of one user: a percentage of the limit, and until when it counts.
    key_usage: Mutex<[(u64, Time); 2]>,
    /// Its name, its time, and until when it counts.
    slowest_read: Mutex<(&'static str, Duration, Time)>,
}

impl DeadlineMeter {
    pub(crate) fn new(clock: impl Fn() -> Time + Send + Sync + 'static) -> Arc<DeadlineMeter> {
        Arc::new(DeadlineMeter {
            clock: Box::new(clock),
            due_since: AtomicU64::new(u64::MAX),
            is_overdue: AtomicBool::new(false),
            window: Mutex::new((Time(0), Duration::ZERO)),
            slow_until: AtomicU64::new(0),
            key_usage: Mutex::new([(0, Time(0)); 2]),
            slowest_read: Mutex::default(),
        })
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.is_overdue.load(Relaxed)
    }

    pub(crate) fn is_fire_slow(&self, now: Time) -> bool {
        now.0 < self.slow_until.load(Relaxed)
    }

    pub(crate) fn key_usage(&self, now: Time) -> [u64; 2] {
        let usage = *self.key_usage.lock();
        usage.map(|(percent, until)| if now < until { percent } else { 0 })
    }

    pub(crate) fn slow_read(&self, now: Time) -> Option<String> {
        let (name, took, until) = *self.slowest_read.lock();
        let name: &str = name.trim_end_matches("::{{closure}}");
        (now < until).then(|| format!("the read `{name}` has taken {:.1} s", took.as_secs_f64()))
    }

    pub(crate) fn note_read(&self, name: &'static str, took: Duration) {
        if took >= SLOW_READ {
            let now: Time = (self.clock)();
            let mut slowest = self.slowest_read.lock();
            let (slowest_name, slowest_time, until) = *slowest;
            if took >= slowest_time || name == slowest_name || now >= until {
                *slowest = (name, took, now.after(USAGE_TIME));
            }
        }
    }

    /// Times each [`FireCall`] in `batch`, which must not panic.
    pub(crate) fn during<T>(self: &Arc<Self>, batch: impl FnOnce() -> T) -> T {
        METER.set(Some(self.clone()));
        let result = batch();
        METER.set(None);
        result
    }

    /// Notes the next deadline after a batch that has ended at `now`. Its age alone proves no backlog,
    /// because a command can set a deadline far in the past.
    pub(crate) fn note_deadline(&self, deadline: Option<ClusterTime>, now: ClusterTime) {
        let due = deadline.filter(|deadline| *deadline <= now);
        let since = due.map_or(u64::MAX, |due| self.due_since.load(Relaxed).clamp(due.0, now.0));
        self.due_since.store(since, Relaxed);
        self.is_overdue.store(now.since(ClusterTime(since)) >= OVERDUE_AFTER, Relaxed);
    }

    fn note_call(&self, began: Time) {
        let now = (self.clock)();
        if now.since(began) < SLOW_CALL {
            return;
        }
        let (end, total) = &mut *self.window.lock();
        if began >= *end {
            (*end, *total) = (began.after(WINDOW), Duration::ZERO);
        }
        *total += now.since(began);
        if *total >= SLOW_TOTAL {
            self.slow_until.store(now.after(WINDOW).0, Relaxed);
            *end = now;
        }
    }
}

/// Notes the count and the limit with which a new key has arrived, for all keys and for those of its user.
pub(crate) fn note_key_usage(counts: [(u64, u64); 2]) {
    let Some(meter) = METER.take() else { return };
    let (now, mut usage) = ((meter.clock)(), meter.key_usage.lock());
    for (highest, (count, limit)) in usage.iter_mut().zip(counts) {
        let percent: u64 = (count * 100).checked_div(limit).map_or(100, |it| it.min(100));
        if percent >= highest.0 || now >= highest.1 {
            *highest = (percent, now.after(USAGE_TIME));
        }
        // The entries for the reserve of a full table have a limit per user that no setting names.
        if highest.0 == 100 {
            break;
        }
    }
    drop(usage);
    METER.set(Some(meter));
}

/// Times a call of `fire` until it is dropped. It holds the meter, so a nested call does not count twice.
pub(super) struct FireCall(Option<(Time, Arc<DeadlineMeter>)>);

impl FireCall {
    pub(super) fn begin() -> FireCall {
        FireCall(METER.take().map(|meter| ((meter.clock)(), meter)))
    }
}

impl Drop for FireCall {
    fn drop(&mut self) {
        if let Some((began, meter)) = self.0.take() {
            meter.note_call(began);
            METER.set(Some(meter));
        }
    }
}

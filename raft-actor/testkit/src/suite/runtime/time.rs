//! Checks of deadlines, timers, fair scheduling and the clock.

use std::{
    collections::BTreeSet,
    future::poll_fn,
    marker::PhantomData,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::Poll,
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{Closure, GROUP, LARGE, TIMEOUT, read, reader, until};
use raft_actor::{
    internal::actor::{Addr, Context, start, yield_once},
    runtime::{Affinity, BoxFuture, SharedRuntime, sleep, timeout},
    types::Time,
};

/// Starts an actor that counts how often its deadline of `period` expires, regardless of incoming messages.
fn ticker(runtime: &SharedRuntime, address: &Addr<u64>, period: Duration) -> Arc<AtomicU64> {
    let ticks = Arc::new(AtomicU64::new(0));
    let counted = ticks.clone();
    let mut next = runtime.now().after(period);
    let on_batch = move |_: &mut Vec<u64>, context: &mut Context<u64>| {
        if context.now() >= next {
            counted.fetch_add(1, Ordering::Relaxed);
            next = context.now().after(period);
        }
        context.set_deadline(next);
    };
    let actor = Closure { first: Some(period), on_batch, mail: PhantomData };
    start(runtime, "ticker", GROUP, address, actor, |_| {});
    ticks
}

/// Checks that an actor does not monopolize its thread if it always has messages, because each batch creates
/// the next one.
pub(super) fn a_busy_actor_does_not_block_other_tasks(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let address = Addr::new(LARGE);
        let over = Arc::new(AtomicBool::new(false));
        let stop = over.clone();
        let exit = reader(&runtime, GROUP, &address, move |_: &mut Vec<()>, context| {
            context.address().send(());
            if stop.load(Ordering::SeqCst) {
                context.stop();
            }
        });
        address.send(());
        let (done, turns) = oneshot::channel();
        let other = async move {
            for _ in 0..1000 {
                yield_once().await;
            }
            let _ = done.send(());
        };
        runtime.spawn("other", GROUP, Box::pin(other));
        let result = timeout(&*runtime, TIMEOUT, turns).await;
        over.store(true, Ordering::SeqCst);
        assert_eq!(result, Some(Ok(())), "other tasks run while an actor is busy");
        until(&runtime, "the busy actor's end", || read(&exit).is_some()).await;
    })
}

const PERIOD: Duration = Duration::from_millis(10);
const TICKS: u64 = 10;

/// The flood may delay the deadlines by this factor. The limit is wide because the operating system may
/// suspend the thread for most of the time, which is not the runtime's fault. A starved timer never fires at
/// all.
const SLACK: u32 = 20;

/// Waits until both deadlines have expired [`TICKS`] times, and fails if that takes too long. `start` is a
/// time before they were first set.
async fn count_ticks(
    runtime: &SharedRuntime,
    start: Time,
    ticks: [(&str, Arc<AtomicU64>); 2],
    over: Arc<AtomicBool>,
) {
    let limit = PERIOD * TICKS as u32 * SLACK;
    let read = || ticks.each_ref().map(|(name, ticks)| (*name, ticks.load(Ordering::Relaxed)));
    while read().iter().any(|(_, count)| *count < TICKS) && runtime.now().since(start) < limit {
        sleep(&**runtime, PERIOD).await;
    }
    // Read the counters before the clock, because the thread may be suspended in between.
    let counts = read();
    let passed = runtime.now().since(start);
    over.store(true, Ordering::SeqCst);
    for (name, count) in counts {
        let text = format!("the {name} actor's deadline of {PERIOD:?} expired {count} times in {passed:?}");
        assert!(count >= TICKS, "{text}");
        assert!(PERIOD * count as u32 <= passed, "{text}: early");
    }
}

/// Checks that a deadline of 10 ms keeps expiring, both in an actor that other tasks flood with messages and
/// in an idle actor next to it.
pub(super) fn deadlines_expire_despite_many_messages(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let start = runtime.now();
        let (flooded, idle) = (Addr::new(1 << 14), Addr::new(16));
        let ticks =
            [("flooded", ticker(&runtime, &flooded, PERIOD)), ("idle", ticker(&runtime, &idle, PERIOD))];
        let over = Arc::new(AtomicBool::new(false));
        for place in [GROUP, Affinity::Any] {
            let (flooded, over) = (flooded.clone(), over.clone());
            let flood = async move {
                while !over.load(Ordering::SeqCst) {
                    (0..64).for_each(|number| _ = flooded.try_send(number));
                    yield_once().await;
                }
            };
            runtime.spawn("flood", place, Box::pin(flood));
        }
        count_ticks(&runtime, start, ticks, over).await;
    })
}

/// The same check with a flood from threads outside the runtime.
pub(super) fn deadlines_expire_despite_many_messages_from_other_threads(
    runtime: SharedRuntime,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let start = runtime.now();
        let (flooded, idle) = (Addr::new(1 << 14), Addr::new(16));
        let ticks =
            [("flooded", ticker(&runtime, &flooded, PERIOD)), ("idle", ticker(&runtime, &idle, PERIOD))];
        let over = Arc::new(AtomicBool::new(false));
        let (mailbox, end) = (flooded.clone(), over.clone());
        let flood = thread::spawn(move || {
            let mut number = 0;
            while !end.load(Ordering::Relaxed) {
                number += 1;
                if mailbox.try_send(number).is_err() {
                    thread::yield_now();
                }
            }
            number
        });
        count_ticks(&runtime, start, ticks, over).await;
        assert!(flood.join().expect("the sender does not panic") > 1000, "more than 1000 messages are sent");
    })
}

/// Checks that many concurrent timers with different durations all fire, and that none fires early.
pub fn a_timer_never_fires_early(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let fired = Arc::new(Mutex::new(Vec::new()));
        let waits = [0, 1, 999, 100_000, 1_000_000, 1_000_001, 1_500_000, 7_999_999, 20_000_000];
        for wait in waits.into_iter().cycle().take(90) {
            let (runtime_there, fired) = (runtime.clone(), fired.clone());
            let task = async move {
                let mut timer = runtime_there.timer();
                let at = runtime_there.now().after(Duration::from_nanos(wait));
                timer.reset(at);
                poll_fn(|task| timer.poll(task)).await;
                let now = runtime_there.now();
                fired.lock().push((at, now));
            };
            runtime.spawn("timer", if wait % 2 == 0 { GROUP } else { Affinity::Any }, Box::pin(task));
        }
        let count = || fired.lock().len();
        until(&runtime, "all timers", || count() == 90).await;
        for (at, now) in fired.lock().iter() {
            assert!(now >= at, "a timer never fires early: a timer for {at:?} fired at {now:?}");
        }
    })
}

/// Checks that a timer can be moved to a later or earlier time, and set again after it has fired. A timer
/// that was never set never fires.
pub(super) fn a_timer_can_be_reset(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    let after =
        |runtime: &SharedRuntime, milliseconds| runtime.now().after(Duration::from_millis(milliseconds));
    Box::pin(async move {
        let mut timer = runtime.timer();
        let waits = poll_fn(|task| Poll::Ready(timer.poll(task).is_pending())).await;
        assert!(waits, "a timer that was never set does not fire");
        // Each pair contains the first duration and its replacement.
        for (first, second) in [(5, 30), (3_600_000, 5), (5, 5), (0, 10), (u64::MAX / 2_000_000, 5)] {
            let at = after(&runtime, first);
            timer.reset(at);
            let ready = poll_fn(|task| Poll::Ready(timer.poll(task).is_ready())).await;
            assert!(!ready || runtime.now() >= at, "a timer for {first} ms does not fire early");
            let at = after(&runtime, second);
            timer.reset(at);
            let fired = timeout(&*runtime, TIMEOUT, poll_fn(|task| timer.poll(task))).await;
            assert!(fired.is_some(), "a timer that was moved from {first} ms to {second} ms fires");
            assert!(
                runtime.now() >= at,
                "a timer that was moved from {first} ms to {second} ms does not fire early"
            );
            let again = poll_fn(|task| Poll::Ready(timer.poll(task).is_ready())).await;
            assert!(again, "a timer that has fired is ready until it is set again");
        }
        timer.reset(Time(u64::MAX));
        let long = timeout(&*runtime, Duration::from_millis(20), poll_fn(|task| timer.poll(task))).await;
        assert!(long.is_none(), "a timer for the highest possible time does not fire");
    })
}

/// Checks that the clock never goes backwards, and that random numbers differ.
pub(super) fn the_clock_advances_and_random_numbers_differ(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (start, mut last) = (runtime.now(), runtime.now());
        for _ in 0..100 {
            let now = runtime.now();
            assert!(now >= last, "the clock never goes back: {now:?} came after {last:?}");
            last = now;
            yield_once().await;
        }
        sleep(&*runtime, Duration::from_millis(3)).await;
        let passed = runtime.now().since(start);
        assert!(
            passed >= Duration::from_millis(3) && passed < TIMEOUT,
            "sleeping for 3 ms takes at least 3 ms, and not much longer: {passed:?}"
        );
        let numbers: BTreeSet<_> = (0..100).map(|_| runtime.random()).collect();
        assert!(numbers.len() > 90, "random numbers differ: {} of 100 are unique", numbers.len());
    })
}

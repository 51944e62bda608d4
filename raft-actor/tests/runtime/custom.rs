//! Tests a custom runtime that uses only the standard library, and checks that the conformance suite finds
//! faults in a runtime.

use std::{
    future::Future,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    thread,
    time::{Duration, Instant},
};

use raft_actor::{
    Unsupported,
    runtime::{Affinity, BlockingWork, BoxFuture, Runtime, SharedRuntime, Timer},
    types::Time,
};
use raft_actor_testkit::{
    SimRuntime,
    internal::a_timer_never_fires_early,
    suite::runtime::{Check, Host, check_strict},
};
use tokio::sync::oneshot;

/// A runtime that runs each task on its own thread.
struct Threads(Instant);

impl Runtime for Threads {
    fn spawn(&self, name: &'static str, _place: Affinity, task: BoxFuture<'static, ()>) {
        let thread = thread::Builder::new().name(name.to_owned());
        thread.spawn(|| block_on(task)).expect("the system has threads left");
    }

    fn blocking(&self, name: &'static str, work: BlockingWork) -> BoxFuture<'static, ()> {
        let (done, end) = oneshot::channel::<()>();
        let work = async move {
            work();
            drop(done);
        };
        self.spawn(name, Affinity::Any, Box::pin(work));
        Box::pin(async move { drop(end.await) })
    }

    fn now(&self) -> Time {
        Time(0).after(self.0.elapsed())
    }

    fn timer(&self) -> Box<dyn Timer> {
        Box::new(SleepingThread { origin: self.0, at: None, asleep: None })
    }

    fn random(&self) -> u64 {
        fastrand::u64(..)
    }

    fn spawn_apart(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Result<(), Unsupported> {
        self.spawn(name, Affinity::Any, task);
        Err(Unsupported)
    }
}

struct Unpark(thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Unpark>) {
        self.0.unpark();
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(value) => return value,
            Poll::Pending => thread::park(),
        }
    }
}

/// A timer that starts a thread, which sleeps until the deadline and then wakes the task.
struct SleepingThread {
    origin: Instant,
    at: Option<Time>,
    asleep: Option<Time>,
}

impl Timer for SleepingThread {
    fn reset(&mut self, at: Time) {
        self.at = Some(at);
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(at) = self.at else { return Poll::Pending };
        let wait = at.since(Time(0).after(self.origin.elapsed()));
        if wait.is_zero() {
            return Poll::Ready(());
        }
        if self.asleep.replace(at) != Some(at) {
            let waker = context.waker().clone();
            thread::spawn(move || {
                thread::sleep(wait);
                waker.wake();
            });
        }
        Poll::Pending
    }
}

struct OnThreads;

impl Host for OnThreads {
    fn run(&self, check: Check) {
        block_on(check(Arc::new(Threads(Instant::now()))));
    }
}

#[test]
fn a_runtime_that_uses_only_the_standard_library_passes_the_suite() {
    super::hosts::pass_without(&[&OnThreads], &["Runtime::spawn_apart"]);
}

#[test]
fn the_suite_names_a_missing_method() {
    let panic = catch_unwind(|| check_strict(&OnThreads, &[])).expect_err("`spawn_apart` is missing");
    let message = panic.downcast_ref::<String>().expect("the panic has a message");
    assert!(message.contains("`Runtime::spawn_apart`, needed for"), "{message}");
}

/// The simulator with a deliberate fault: its timers fire a millisecond early.
struct Early(SharedRuntime);

impl Runtime for Early {
    fn spawn(&self, name: &'static str, place: Affinity, task: BoxFuture<'static, ()>) {
        self.0.spawn(name, place, task);
    }

    fn blocking(&self, name: &'static str, work: BlockingWork) -> BoxFuture<'static, ()> {
        self.0.blocking(name, work)
    }

    fn now(&self) -> Time {
        self.0.now()
    }

    fn timer(&self) -> Box<dyn Timer> {
        Box::new(EarlyTimer(self.0.timer()))
    }

    fn random(&self) -> u64 {
        self.0.random()
    }

    fn spawn_apart(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Result<(), Unsupported> {
        self.spawn(name, Affinity::Any, task);
        Err(Unsupported)
    }
}

struct EarlyTimer(Box<dyn Timer>);

impl Timer for EarlyTimer {
    fn reset(&mut self, at: Time) {
        self.0.reset(Time(at.0.saturating_sub(Duration::from_millis(1).as_nanos() as u64)));
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.0.poll(context)
    }
}

#[test]
fn the_suite_finds_timers_that_fire_early() {
    let simulator = SimRuntime::new(1);
    let early = Arc::new(Early(Arc::new(simulator.node("early"))));
    let run = || simulator.run_until(a_timer_never_fires_early(early));
    let panic = catch_unwind(AssertUnwindSafe(run)).expect_err("the suite finds the early timer");
    let message = panic.downcast_ref::<String>().expect("the panic has a message");
    assert!(message.contains("fired at"), "{message}");
}

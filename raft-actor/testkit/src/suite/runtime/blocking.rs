//! Checks of blocking work.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use super::{TIMEOUT, until};
use raft_actor::runtime::{BoxFuture, SharedRuntime, on_worker, sleep, timeout};

/// Checks that the caller gets the result of blocking work, and that a panic ends only the work that caused
/// it.
pub(super) fn blocking_work_returns_its_result(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let panicking = runtime.blocking("panicking", Box::new(|| panic!("this panic is part of the test")));
        assert_eq!(timeout(&*runtime, TIMEOUT, panicking).await, Some(()), "a panic is the end of the work");
        for number in 0..100 {
            let work = on_worker(&*runtime, "work", move || number + 1);
            assert_eq!(timeout(&*runtime, TIMEOUT, work).await, Some(Some(number + 1)));
        }
    })
}

/// Checks that blocking work runs even if its future is dropped.
pub(super) fn blocking_work_needs_no_caller(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let has_run = Arc::new(AtomicBool::new(false));
        let seen = has_run.clone();
        drop(runtime.blocking("work", Box::new(move || seen.store(true, Ordering::SeqCst))));
        until(&runtime, "the work", || has_run.load(Ordering::SeqCst)).await;
    })
}

/// Checks that tasks and timers continue while work blocks its thread, and that other work runs in parallel.
pub(super) fn blocking_work_delays_nothing_else(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (go, wait) = mpsc::channel();
        let blocked = runtime.blocking("blocked", Box::new(move || _ = wait.recv_timeout(TIMEOUT)));
        let began = runtime.now();
        sleep(&*runtime, Duration::from_millis(20)).await;
        let work = on_worker(&*runtime, "releasing", move || go.send(()).is_ok());
        assert_eq!(timeout(&*runtime, TIMEOUT, work).await, Some(Some(true)), "the first work still waits");
        blocked.await;
        assert!(runtime.now().since(began) < TIMEOUT, "the second work ends the first");
    })
}

/// Checks that a thread that does not belong to the runtime can start blocking work.
pub(super) fn blocking_work_can_start_on_any_thread(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let has_run = Arc::new(AtomicBool::new(false));
        let (seen, there) = (has_run.clone(), runtime.clone());
        let start =
            move || drop(there.blocking("work", Box::new(move || seen.store(true, Ordering::SeqCst))));
        thread::spawn(start).join().expect("the thread starts the work");
        until(&runtime, "the work", || has_run.load(Ordering::SeqCst)).await;
    })
}

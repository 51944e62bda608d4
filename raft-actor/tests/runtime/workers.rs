//! Tests the threads that run blocking work.

use std::sync::{
    Arc, Barrier, RwLock,
    atomic::{AtomicUsize, Ordering},
};

use futures_util::future::join_all;
use raft_actor::runtime::{Runtime, TokioRuntime, on_worker};
use tokio::runtime::Builder;

#[test]
fn a_burst_of_work_starts_one_thread_at_a_time() {
    let (threads, gate) = (Arc::new(AtomicUsize::new(0)), Arc::new(RwLock::new(())));
    let (counter, waiting) = (threads.clone(), gate.clone());
    let host = Builder::new_current_thread()
        .thread_name_fn(move || format!("worker {}", counter.fetch_add(1, Ordering::SeqCst)))
        .on_thread_start(move || drop(waiting.read()))
        .build()
        .expect("the tokio runtime starts");
    let runtime = TokioRuntime::new(host.handle().clone());
    let done = Arc::new(AtomicUsize::new(0));

    let closed = gate.write().expect("the lock is intact");
    let count = |done: Arc<AtomicUsize>| Box::new(move || _ = done.fetch_add(1, Ordering::SeqCst));
    let work: Vec<_> = (0..1000).map(|_| runtime.blocking("count", count(done.clone()))).collect();
    let started = threads.load(Ordering::SeqCst);
    drop(closed);

    host.block_on(join_all(work));
    assert_eq!((started, done.load(Ordering::SeqCst)), (1, 1000));
}

#[tokio::test]
async fn work_never_waits_for_other_work() {
    let runtime = TokioRuntime::owned(1).expect("the thread starts");
    let barrier = Arc::new(Barrier::new(50));
    let meet = |barrier: Arc<Barrier>| on_worker(&runtime, "meet", move || barrier.wait().is_leader());
    let results = join_all((0..50).map(|_| meet(barrier.clone()))).await;
    assert_eq!(results.iter().filter(|result| **result == Some(true)).count(), 1);
    assert!(results.iter().all(Option::is_some));
}

#[tokio::test]
async fn work_runs_in_the_context_of_tokio_even_after_a_panic() {
    let runtime = TokioRuntime::current();
    let panicking = runtime.blocking("panic", Box::new(|| panic!("this panic is part of the test")));
    let has_context = on_worker(&runtime, "look", || tokio::runtime::Handle::try_current().is_ok());
    assert_eq!(has_context.await, Some(true));
    panicking.await;
}

#[tokio::test]
async fn a_runtime_that_has_shut_down_drops_all_new_work() {
    let host = Builder::new_current_thread().build().expect("the tokio runtime starts");
    let runtime = TokioRuntime::new(host.handle().clone());
    host.shutdown_background();
    for _ in 0..2 {
        assert_eq!(on_worker(&runtime, "late", || ()).await, None);
    }
}

//! Runs blocking work on tokio's thread pool, with few threads and few wake-ups.
//!
//! `spawn_blocking` wakes or starts a thread for each call, so a burst from 1,000 groups takes hundreds of
//! threads. Here, work waits in one queue, and a worker takes work until the queue is empty. While the queue
//! has work, exactly one more worker is starting. So no work waits for other work to end, but one worker can
//! finish a burst of short work before the next one runs.

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::oneshot,
    time::sleep,
};

use super::{BlockingWork, BoxFuture, use_batch_scheduling};

/// tokio uses its idle threads in turn, so with a long timeout, a little work keeps all of them alive.
const THREAD_IDLE_MAX: Duration = Duration::from_secs(1);

/// How long work waits after the system has refused a thread.
const THREAD_RETRY: Duration = Duration::from_secs(1);

/// Prepares the calling thread to run actors, and returns its runtime. The thread must be one of our own.
pub(super) fn runtime_for_own_thread() -> std::io::Result<Runtime> {
    use_batch_scheduling();
    Builder::new_current_thread()
        .enable_all()
        .thread_name("raft-worker")
        .thread_keep_alive(THREAD_IDLE_MAX)
        // The thread that starts a worker can be one of the application.
        .on_thread_start(use_batch_scheduling)
        .build()
}

/// The blocking work of a runtime. Clones share the queue.
#[derive(Clone)]
pub(super) struct Workers(Arc<Shared>);

struct Shared {
    pool: Handle,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    /// Dropping the sender reports the end of the work.
    waiting: VecDeque<(BlockingWork, oneshot::Sender<()>)>,
    /// Whether a [`StartingWorker`] exists.
    is_starting: bool,
}

impl Workers {
    pub(super) fn new(pool: Handle) -> Workers {
        Workers(Arc::new(Shared { pool, queue: Mutex::default() }))
    }

    /// Implements [`Runtime::blocking`](super::Runtime::blocking).
    pub(super) fn run(&self, work: BlockingWork) -> BoxFuture<'static, ()> {
        let (running, ended) = oneshot::channel::<()>();
        let mut queue: MutexGuard<'_, Queue> = self.0.queue.lock();
        queue.waiting.push_back((work, running));
        self.start_worker_if_needed(queue);
        Box::pin(async move { _ = ended.await })
    }

    fn start_worker_if_needed(&self, mut queue: MutexGuard<'_, Queue>) {
        if queue.waiting.is_empty() || queue.is_starting {
            return;
        }
        queue.is_starting = true;
        // A pool that has shut down drops the worker at once, which takes the lock.
        drop(queue);
        let worker: StartingWorker = StartingWorker(Some(self.clone()));
        if !try_spawn(&self.0.pool, move || worker.run()) {
            // The pool has kept the worker, and its next thread runs it.
            tracing::error!("cannot start a worker thread; the node waits until the system allows one");
            let pool: Handle = self.0.pool.clone();
            self.0.pool.spawn(async move {
                sleep(THREAD_RETRY).await;
                while !try_spawn(&pool, || {}) {
                    sleep(THREAD_RETRY).await;
                }
            });
        }
    }
}

/// tokio panics if its pool has no thread, and can't start one.
fn try_spawn(pool: &Handle, work: impl FnOnce() + Send + 'static) -> bool {
    catch_unwind(AssertUnwindSafe(|| pool.spawn_blocking(work))).is_ok()
}

/// A worker that waits for its thread. If the pool drops it, it drops the waiting work.
struct StartingWorker(Option<Workers>);

impl StartingWorker {
    fn run(mut self) {
        let Some(workers) = self.0.take() else { return };
        let mut queue: MutexGuard<'_, Queue> = workers.0.queue.lock();
        queue.is_starting = false;
        while let Some((work, running)) = queue.waiting.pop_front() {
            workers.start_worker_if_needed(queue);
            // The panic hook has already reported a panic.
            let _ = catch_unwind(AssertUnwindSafe(work));
            drop(running);
            queue = workers.0.queue.lock();
        }
    }
}

impl Drop for StartingWorker {
    fn drop(&mut self) {
        if let Some(workers) = &self.0 {
            let dropped: Queue = std::mem::take(&mut *workers.0.queue.lock());
            // Drop the work without holding the lock, because that can start other work.
            drop(dropped);
        }
    }
}

//! Work on threads that it may block, with a result.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
    task::{Context, Wake, Waker},
};

use tokio::sync::{Notify, oneshot};

use super::{BlockingWork, BoxFuture, Runtime};

/// Runs `work` on a thread that it may block, and returns its result. If `work` panics, the panic continues
/// in the caller.
///
/// Returns `None` if the runtime has dropped `work`, because it is shutting down.
pub async fn on_worker<T: Send + 'static>(
    runtime: &dyn Runtime,
    name: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (reply, mut result) = oneshot::channel();
    let work = move || {
        // The caller may have stopped waiting. That is not an error.
        let _ = reply.send(catch_unwind(AssertUnwindSafe(work)));
    };
    runtime.blocking(name, Box::new(work)).await;
    match result.try_recv().ok()? {
        Ok(value) => Some(value),
        Err(panic) => resume_unwind(panic),
    }
}

/// Passes each poll of `task` to `blocking`, so that the task occupies a thread only while it runs.
pub(super) fn poll_on_workers(
    blocking: Box<dyn Fn(BlockingWork) -> BoxFuture<'static, ()> + Send>,
    mut task: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let woken = Arc::new(Woken::default());
        loop {
            let (waker, (reply, pending)) = (Waker::from(woken.clone()), oneshot::channel());
            let polled = blocking(Box::new(move || {
                if task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
                    // The runtime may be shutting down.
                    let _ = reply.send(task);
                }
            }));
            polled.await;
            let Ok(pending) = pending.await else { return };
            task = pending;
            woken.0.notified().await;
        }
    })
}

#[derive(Default)]
struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

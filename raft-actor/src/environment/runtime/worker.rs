//! Work on threads that it may block, with a result.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use tokio::sync::oneshot;

use super::Runtime;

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

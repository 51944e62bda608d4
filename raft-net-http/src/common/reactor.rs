//! Lets tokio's sockets and timers work in the tasks of any runtime.

use std::{
    future::{pending, poll_fn},
    io,
    pin::pin,
    thread,
};

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};

/// Drives the sockets and timers of other runtimes, until the process ends.
static FALLBACK: Mutex<Option<Handle>> = Mutex::new(None);

/// Polls `work` inside the caller's tokio runtime, or else inside a shared one.
pub(crate) async fn with_reactor<F: Future>(work: F) -> io::Result<F::Output> {
    if Handle::try_current().is_ok() {
        return Ok(work.await);
    }
    let (handle, mut work) = (fallback()?, pin!(work));
    Ok(poll_fn(|task| {
        let _entered = handle.enter();
        work.as_mut().poll(task)
    })
    .await)
}

fn fallback() -> io::Result<Handle> {
    let mut fallback = FALLBACK.lock();
    if let Some(handle) = &*fallback {
        return Ok(handle.clone());
    }
    let runtime = Builder::new_current_thread().enable_io().enable_time().build()?;
    let handle = runtime.handle().clone();
    thread::Builder::new()
        .name("raft reactor".to_owned())
        .spawn(move || runtime.block_on(pending::<()>()))?;
    Ok(fallback.insert(handle).clone())
}

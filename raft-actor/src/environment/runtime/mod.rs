//! The [`Runtime`] trait for running actors, with implementations for actix and tokio.

#[cfg(feature = "actix")]
pub mod actix;
pub(crate) mod actor;
#[cfg(any(feature = "actix", feature = "tokio"))]
mod blocking;
#[cfg(feature = "tokio-time")]
mod clock;
pub(crate) mod mailbox;
mod permits;
mod scheduling;
mod slots;
pub(crate) mod time;
#[cfg(feature = "tokio")]
pub mod tokio;
mod watch;
mod worker;

use std::{
    fmt,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, UNIX_EPOCH},
};

use crate::model::types::{GroupId, Time, Unsupported};

#[cfg(feature = "actix")]
pub use self::actix::ActixRuntime;
#[cfg(feature = "tokio")]
pub use self::tokio::TokioRuntime;
pub(crate) use self::{
    permits::{Permit, Permits, Shares},
    slots::{Slot, Slots},
    time::{Backoff, until},
    watch::{Watch, Watcher},
};
pub use self::{
    scheduling::use_batch_scheduling,
    time::{sleep, sleep_until, timeout},
    worker::on_worker,
};

/// A boxed task.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Work that may block its thread.
pub type BlockingWork = Box<dyn FnOnce() + Send>;

/// A runtime that several nodes and actors share.
pub type SharedRuntime = Arc<dyn Runtime>;

/// Runs tasks, and provides time and random numbers. Actors have no other access to these.
///
/// # Contract
///
/// * A spawned task is polled again after each wake-up. Wakers may be called from any thread, and no wake-up
///   gets lost.
/// * Tasks with the same [`Affinity::Group`] share a thread if the runtime can arrange it. This only affects
///   speed: tasks share nothing but mailboxes, so they may also run in parallel.
/// * If the runtime cannot run a task or blocking work any more because it is shutting down, it drops it
///   soon.
/// * Blocking work runs in parallel, and delays no task and no timer, however long it takes. Code on any
///   thread can start it, even if the thread does not belong to the runtime.
/// * `now` never goes backwards, and a timer never fires early. A timer fires on time even if other tasks at
///   the same place are always ready, as long as each of them returns from its polls.
/// * If a task or blocking work panics, everything else continues.
/// * `random` is the only source of random numbers. In a simulator, these numbers depend on the seed.
pub trait Runtime: Send + Sync + 'static {
    /// Runs a task until it completes. `name` appears in logs and traces.
    fn spawn(&self, name: &'static str, place: Affinity, task: BoxFuture<'static, ()>);

    /// Runs a task of the application, which may block its thread without delaying any other task.
    ///
    /// # Errors
    ///
    /// A runtime without threads for this passes the task to [`Runtime::spawn`], and returns [`Unsupported`].
    /// A blocking task then stalls the actors.
    fn spawn_apart(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Result<(), Unsupported>;

    /// Runs `work` on a thread that it may block. The work starts immediately, and continues if the returned
    /// future is dropped. The future completes when the work has ended, or when the runtime has dropped it.
    ///
    /// [`on_worker`] calls this method, and also returns the result of the work.
    fn blocking(&self, name: &'static str, work: BlockingWork) -> BoxFuture<'static, ()>;

    /// Returns the current time.
    fn now(&self) -> Time;

    /// Returns the wall-clock time since 1970. It dates backups, and gives a restored cluster its first term.
    /// Default: the system clock.
    fn unix_time(&self) -> Duration {
        system_unix_time()
    }

    /// Creates a timer that is not set yet.
    fn timer(&self) -> Box<dyn Timer>;

    /// Returns a random number.
    fn random(&self) -> u64;

    /// Returns whether actors should yield once before they take messages from their mailboxes. This makes
    /// batches larger if several threads steal tasks from each other.
    fn coalesce(&self) -> bool {
        false
    }
}

pub(crate) fn system_unix_time() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Forwards all calls to the shared runtime.
impl<R: Runtime + ?Sized> Runtime for Arc<R> {
    fn spawn(&self, name: &'static str, place: Affinity, task: BoxFuture<'static, ()>) {
        (**self).spawn(name, place, task);
    }

    fn spawn_apart(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Result<(), Unsupported> {
        (**self).spawn_apart(name, task)
    }

    fn blocking(&self, name: &'static str, work: BlockingWork) -> BoxFuture<'static, ()> {
        (**self).blocking(name, work)
    }

    fn now(&self) -> Time {
        (**self).now()
    }

    fn unix_time(&self) -> Duration {
        (**self).unix_time()
    }

    fn timer(&self) -> Box<dyn Timer> {
        (**self).timer()
    }

    fn random(&self) -> u64 {
        (**self).random()
    }

    fn coalesce(&self) -> bool {
        (**self).coalesce()
    }
}

impl fmt::Debug for dyn Runtime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Runtime")
    }
}

/// Where a task should run. This is a hint, and a runtime may ignore it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Affinity {
    /// On the same thread as the other tasks of this group.
    Group(GroupId),
    /// On any thread.
    Any,
}

/// A timer. It can be set again, but not cancelled.
pub trait Timer: Send {
    /// Sets the timer to `at`. This replaces any earlier time.
    fn reset(&mut self, at: Time);

    /// Returns `Ready` if the time of the timer has passed, also when it is polled again. Otherwise,
    /// registers the task to be woken at that time. A timer that was never set is never ready.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()>;
}

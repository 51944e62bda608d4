//! Runs actors on tokio: on the application's runtime, or on threads of their own.

use std::{
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    task::{Context, Wake, Waker},
    thread,
};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::{Notify, oneshot},
};

use super::{
    Affinity, BlockingWork, BoxFuture, Runtime, Timer,
    blocking::{Workers, runtime_for_own_thread},
    clock::Clock,
};
use crate::model::types::{Time, Unsupported};

/// Runs tasks on tokio.
///
/// [`TokioRuntime::owned`] and current-thread runtimes are the fastest, because each group stays on one
/// thread. A multi-thread runtime moves tasks between threads, which costs about a third of the throughput of
/// a busy group.
pub struct TokioRuntime {
    handles: Vec<Handle>,
    /// All groups share the thread pool of the first tokio runtime.
    workers: Workers,
    next: AtomicUsize,
    clock: Clock,
    coalesce: bool,
    /// Dropping these senders ends the threads.
    _threads: Vec<oneshot::Sender<()>>,
}

impl TokioRuntime {
    /// Runs everything on an existing tokio runtime. Its time driver must be enabled. `TokioRuntime` does not
    /// shut this runtime down. If the application does, the tasks are dropped.
    pub fn new(handle: Handle) -> TokioRuntime {
        let coalesce = handle.runtime_flavor() != RuntimeFlavor::CurrentThread;
        TokioRuntime::over(vec![handle], coalesce, Vec::new())
    }

    /// Runs everything on the current tokio runtime.
    ///
    /// # Panics
    ///
    /// If this is called outside a tokio runtime.
    pub fn current() -> TokioRuntime {
        TokioRuntime::new(Handle::current())
    }

    /// Starts the given number of threads, but at least one, each with its own current-thread runtime. Groups
    /// are distributed over the threads, and all tasks of one group share a thread. The threads use
    /// [batch scheduling](super::use_batch_scheduling).
    ///
    /// When the last handle of the runtime is dropped, the threads end, and their remaining tasks are
    /// dropped. Each running actor holds a handle.
    ///
    /// # Errors
    ///
    /// If a thread cannot be started.
    pub fn owned(threads: usize) -> io::Result<TokioRuntime> {
        let (handles, stops): (Vec<_>, Vec<_>) =
            (0..threads.max(1)).map(own_thread).collect::<io::Result<Vec<_>>>()?.into_iter().unzip();
        Ok(TokioRuntime::over(handles, false, stops))
    }

    fn over(handles: Vec<Handle>, coalesce: bool, threads: Vec<oneshot::Sender<()>>) -> TokioRuntime {
        let next = AtomicUsize::new(0);
        let workers: Workers = Workers::new(handles[0].clone());
        TokioRuntime { handles, workers, next, clock: Clock::start(), coalesce, _threads: threads }
    }
}

/// Starts a thread with a runtime, which runs until the sender is dropped.
fn own_thread(number: usize) -> io::Result<(Handle, oneshot::Sender<()>)> {
    let (stop, stopped) = oneshot::channel::<()>();
    let (ready, started) = mpsc::channel();
    thread::Builder::new().name(format!("raft-actor tokio {number}")).spawn(move || {
        match runtime_for_own_thread() {
            Ok(runtime) => {
                if ready.send(Ok(runtime.handle().clone())).is_ok() {
                    // Returns an error when the sender is dropped. This is the signal to end.
                    let _ = runtime.block_on(stopped);
                }
            }
            Err(error) => {
                let _ = ready.send(Err(error));
            }
        }
    })?;
    let handle = started
        .recv()
        .map_err(|_| io::Error::other("a tokio thread ended before its runtime was ready"))??;
    Ok((handle, stop))
}

/// Makes each poll of `task` blocking work, so that the task occupies a thread only while it runs.
async fn poll_on_workers(workers: Workers, mut task: BoxFuture<'static, ()>) {
    let woken = Arc::new(Woken::default());
    loop {
        let (waker, (reply, pending)) = (Waker::from(woken.clone()), oneshot::channel());
        let poll = move || {
            if task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
                // The runtime may be shutting down.
                let _ = reply.send(task);
            }
        };
        workers.run(Box::new(poll)).await;
        let Ok(pending) = pending.await else { return };
        task = pending;
        woken.0.notified().await;
    }
}

#[derive(Default)]
struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl Runtime for TokioRuntime {
    fn spawn(&self, _name: &'static str, place: Affinity, task: BoxFuture<'static, ()>) {
        let number = match place {
            Affinity::Group(group) => group.0 as usize,
            Affinity::Any => self.next.fetch_add(1, Ordering::Relaxed),
        };
        self.handles[number % self.handles.len()].spawn(task);
    }

    /// With [`TokioRuntime::owned`], the task gets a thread of its own, which also runs the tasks that it
    /// spawns. Otherwise, it runs on the blocking threads of your runtime, and spawns tasks on that runtime.
    fn spawn_apart(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Result<(), Unsupported> {
        if !self._threads.is_empty()
            && let Ok((handle, stop)) = own_thread(self.handles.len())
        {
            handle.spawn(async move {
                task.await;
                drop(stop);
            });
        } else {
            self.spawn(name, Affinity::Any, Box::pin(poll_on_workers(self.workers.clone(), task)));
        }
        Ok(())
    }

    fn blocking(&self, _name: &'static str, work: BlockingWork) -> BoxFuture<'static, ()> {
        self.workers.run(work)
    }

    fn now(&self) -> Time {
        self.clock.now()
    }

    fn timer(&self) -> Box<dyn Timer> {
        self.clock.timer()
    }

    fn random(&self) -> u64 {
        fastrand::u64(..)
    }

    fn coalesce(&self) -> bool {
        self.coalesce
    }
}

impl fmt::Debug for TokioRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokioRuntime({} runtimes)", self.handles.len())
    }
}

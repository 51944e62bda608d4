//! Runs actors on actix arbiters. Each arbiter is one thread.

use std::{
    fmt, io, iter,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread,
};

use actix_rt::{Arbiter, ArbiterHandle, System};
use tokio::{runtime::Handle, sync::oneshot};

use super::{
    Affinity, BlockingWork, BoxFuture, Runtime, Timer,
    blocking::{Workers, runtime_for_own_thread},
    clock::Clock,
};
use crate::model::types::{Time, Unsupported};

/// Runs tasks on actix arbiters. This is the default runtime.
///
/// Groups are distributed over the arbiters, and all tasks of one group share an arbiter.
///
/// When the last handle of the runtime is dropped, the runtime stops the threads that it has started, and
/// drops their remaining tasks. Each running actor holds a handle. If the actix system stops earlier, all
/// tasks are dropped, and new tasks are dropped immediately.
pub struct ActixRuntime {
    arbiters: Vec<ArbiterHandle>,
    started: Started,
    next: AtomicUsize,
    clock: Clock,
    /// Blocking work runs on the thread pool of the first arbiter. Unknown before the first work, because
    /// only code on the arbiter can get the handle of that pool.
    workers: Arc<OnceLock<Workers>>,
}

/// The threads that the runtime has started and must stop.
enum Started {
    Nothing,
    Arbiters,
    System(System),
}

impl ActixRuntime {
    /// Starts the given number of arbiters, but at least one. If the calling thread belongs to an actix
    /// system, the arbiters run in that system. Otherwise, the runtime starts a system on a thread of its
    /// own, so this also works in programs without actix. The new threads use
    /// [batch scheduling](super::use_batch_scheduling).
    ///
    /// # Errors
    ///
    /// If a thread cannot be started.
    pub fn new(arbiters: usize) -> io::Result<ActixRuntime> {
        let arbiters = arbiters.max(1);
        if !System::is_registered() {
            let (system, arbiters) = own_system(arbiters)?;
            return Ok(ActixRuntime::over(arbiters, Started::System(system)));
        }
        let mut runtime = ActixRuntime::over(Vec::new(), Started::Arbiters);
        for _ in 0..arbiters {
            // Add them one by one: if a later one fails, dropping `runtime` stops the earlier ones.
            runtime.arbiters.push(own_arbiter()?);
        }
        Ok(runtime)
    }

    /// Runs everything on an existing arbiter, for example `Arbiter::current()`. The runtime does not stop
    /// this arbiter.
    pub fn on_arbiter(arbiter: ArbiterHandle) -> ActixRuntime {
        ActixRuntime::over(vec![arbiter], Started::Nothing)
    }

    fn over(arbiters: Vec<ArbiterHandle>, started: Started) -> ActixRuntime {
        let (next, clock, workers) = (AtomicUsize::new(0), Clock::start(), Arc::default());
        ActixRuntime { arbiters, started, next, clock, workers }
    }
}

fn own_arbiter() -> io::Result<ArbiterHandle> {
    Ok(Arbiter::try_with_tokio_rt(runtime_for_own_thread)?.handle())
}

/// Starts an actix system on a new thread. The first arbiter in the result is the one that belongs to the
/// system itself.
fn own_system(arbiters: usize) -> io::Result<(System, Vec<ArbiterHandle>)> {
    let (ready, started) = mpsc::channel();
    thread::Builder::new().name("raft-actor actix".to_owned()).spawn(move || {
        let runner = match runtime_for_own_thread() {
            Ok(runtime) => System::with_tokio_rt(|| runtime),
            Err(error) => return drop(ready.send(Err(error))),
        };
        let system = System::current();
        let more = (1..arbiters).map(|_| own_arbiter());
        let first = Ok(system.arbiter().clone());
        let all = iter::once(first).chain(more).collect::<io::Result<Vec<_>>>();
        let failed = all.is_err();
        if ready.send(all.map(|arbiters| (system.clone(), arbiters))).is_err() || failed {
            system.stop();
        }
        if let Err(error) = runner.run() {
            tracing::error!(%error, "the actix system of the runtime has failed");
        }
    })?;
    started.recv().map_err(|_| io::Error::other("the actix thread ended before its system was ready"))?
}

impl Runtime for ActixRuntime {
    fn spawn(&self, name: &'static str, place: Affinity, task: BoxFuture<'static, ()>) {
        let number = match place {
            Affinity::Group(group) => group.0 as usize,
            Affinity::Any => self.next.fetch_add(1, Ordering::Relaxed),
        };
        if !self.arbiters[number % self.arbiters.len()].spawn(task) {
            tracing::warn!(name, "cannot start the task, because its arbiter has stopped");
        }
    }

    /// Gives the task an arbiter of its own, which also runs the tasks that it spawns.
    fn spawn_apart(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Result<(), Unsupported> {
        // Only a thread of the actix system can start an arbiter.
        let start = async move {
            match own_arbiter() {
                Ok(arbiter) => {
                    arbiter.spawn(async {
                        task.await;
                        Arbiter::current().stop();
                    });
                }
                Err(error) => {
                    tracing::error!(name, %error, "cannot start a thread; the task runs with the actors");
                    task.await;
                }
            }
        };
        self.spawn(name, Affinity::Any, Box::pin(start));
        Ok(())
    }

    fn blocking(&self, _name: &'static str, work: BlockingWork) -> BoxFuture<'static, ()> {
        if let Some(workers) = self.workers.get() {
            return workers.run(work);
        }
        let (workers, (started, start)) = (self.workers.clone(), oneshot::channel());
        self.arbiters[0].spawn(async move {
            let work = workers.get_or_init(|| Workers::new(Handle::current())).run(work);
            // The caller may have stopped waiting. That is not an error.
            let _ = started.send(work);
        });
        Box::pin(async move {
            if let Ok(work) = start.await {
                work.await;
            }
        })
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
}

impl Drop for ActixRuntime {
    fn drop(&mut self) {
        // Do not join the threads: the last handle may be dropped by a task on one of them.
        match &self.started {
            Started::Nothing => {}
            Started::Arbiters => self.arbiters.iter().for_each(|arbiter| {
                arbiter.stop();
            }),
            Started::System(system) => system.stop(),
        }
    }
}

impl fmt::Debug for ActixRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ActixRuntime({} arbiters)", self.arbiters.len())
    }
}

//! Reads that continue beside the commands.
//!
//! A read with a view begins on the worker like any other, so a short one costs no further thread. The worker
//! lays the machine aside meanwhile. If the read turns out long, the applier takes the machine to another
//! worker, and the read keeps its thread until it ends.

use std::{future::poll_fn, pin::pin, sync::Arc, task::Poll, time::Duration};

use parking_lot::Mutex;

use super::{Applier, Machine, Stop, database::read_error};
use crate::{
    actors::messages::{Read, ToApplier, ToConsensus},
    environment::runtime::{
        Affinity, BoxFuture, Runtime, SharedRuntime, Timer, actor::Context, on_worker, timeout,
    },
    model::{error::ReadError, types::Time},
    state::state_machine::{DeadlineMeter, ReadView, StateMachineError},
};

/// How long other work waits for a read with a view.
const LONG: Duration = Duration::from_millis(2);

/// A function that ignores the end of its view keeps its thread. Beyond this number, clients get no views.
const THREADS_MAX: usize = 256;

const TOO_LONG: &str = "the node has ended the read at `request_timeout_ms`; read fewer rows at a time";

/// The machine and the result of its slice, unless the worker has left the machine on the [`Shelf`].
pub(super) type Worked = Option<(Box<Machine>, Result<(), StateMachineError>)>;

/// Has the machine while a read with a view runs.
#[derive(Default)]
pub(super) struct Shelf(Mutex<Option<(Box<Machine>, Running)>>);

struct Running {
    read: Read,
    view: Arc<dyn ReadView>,
    began: Time,
}

/// What the applier keeps between its slices.
#[derive(Default)]
pub(super) struct LongReads {
    timer: Option<Box<dyn Timer>>,
    /// Each long read has a clone.
    threads: Arc<()>,
}

impl Shelf {
    /// Runs a read that has begun at `began`. Returns the machine and the time, unless the read was long.
    pub(super) fn read(
        &self,
        machine: Box<Machine>,
        (read, view): (Read, Arc<dyn ReadView>),
        runtime: &dyn Runtime,
        began: Time,
    ) -> Option<(Box<Machine>, Time)> {
        let (now, database) = (machine.read_time, machine.database.clone());
        *self.0.lock() = Some((machine, Running { read: read.clone(), view: view.clone(), began }));
        read.run(view.state(), now, &|| {
            // The repair of a damaged database ends the view, so this order misses neither.
            let damage: Option<ReadError> = read_error(database.as_ref());
            view.finish().or(damage)
        });
        let ended: Time = runtime.now();
        // Simulated work runs at once, so only this check lets its applier take the machine in time.
        self.0.lock().take_if(|_| ended.since(began) < LONG).map(|(machine, _)| (machine, ended))
    }
}

impl Machine {
    pub(super) fn has_reads_with_views(&self) -> bool {
        self.database.is_some() && self.reads.iter().chain(&self.client_reads).any(|it| it.reader.takes_view)
    }

    pub(super) fn view_for(&mut self, read: &Read) -> Option<Arc<dyn ReadView>> {
        let wait_max: Option<Duration> = read.reader.is_refusable.then_some(self.wait_max);
        self.state_machine.backend().filter(|_| read.reader.takes_view)?.view(wait_max)
    }
}

impl Applier {
    /// Lets a worker thread work for one slice.
    pub(super) async fn run_on_worker(
        &mut self,
        has_views: bool,
        context: &Context<ToApplier>,
    ) -> Result<Result<(), StateMachineError>, Stop> {
        let machine: Box<Machine> = self.machine.take().ok_or(Stop::Shutdown)?;
        if has_views {
            return Box::pin(self.run_with_views(machine, context)).await;
        }
        let clock: SharedRuntime = context.runtime().clone();
        let job = pin!(on_worker(&**context.runtime(), "state machine", move || machine.run(&*clock, None)));
        let (machine, result) = self.watchdog.watch(context, job).await.flatten().ok_or(Stop::Shutdown)?;
        self.machine = Some(machine);
        Ok(result)
    }

    /// After a long read, the other reads wait for the next slice, so that a series of them delays no entry.
    async fn run_with_views(
        &mut self,
        mut machine: Box<Machine>,
        context: &Context<ToApplier>,
    ) -> Result<Result<(), StateMachineError>, Stop> {
        if Arc::strong_count(&self.long_reads.threads) > THREADS_MAX {
            self.watchdog.queue.fail_if(|read| read.reader.takes_view, &ReadError::Overloaded);
            machine.client_reads.retain(|read| !read.reader.takes_view);
        }
        let (shelf, runtime): (Arc<Shelf>, &SharedRuntime) = (Arc::default(), context.runtime());
        let (shared, own, clock) = (shelf.clone(), runtime.clone(), runtime.clone());
        let work = move || machine.run(&*clock, Some(shared));
        let mut job: BoxFuture<'static, Option<Worked>> =
            Box::pin(async move { on_worker(&*own, "state machine", work).await });
        let timer = self.long_reads.timer.get_or_insert_with(|| runtime.timer());
        timer.reset(context.now().after(LONG));
        let ended = poll_fn(|task| {
            if let Poll::Ready(worked) = job.as_mut().poll(task) {
                return Poll::Ready((Some(worked), shelf.0.lock().take()));
            }
            while timer.poll(task).is_ready() {
                let now: Time = context.now();
                let mut laid_aside = shelf.0.lock();
                // The worker drops its handle after the last read.
                if laid_aside.is_none() && Arc::strong_count(&shelf) == 1 {
                    break;
                }
                let due: Time = laid_aside.as_ref().map_or(now, |(_, running)| running.began).after(LONG);
                if due <= now {
                    return Poll::Ready((None, laid_aside.take()));
                }
                timer.reset(due);
            }
            Poll::Pending
        });
        let (worked, laid_aside) = self.watchdog.watch(context, pin!(ended)).await;
        let Some((mut machine, running)) = laid_aside else {
            let (machine, result) = worked.flatten().flatten().ok_or(Stop::Shutdown)?;
            self.machine = Some(machine);
            return Ok(result);
        };
        machine.count_read(running.read.reader, context.now().since(running.began));
        machine.client_reads.clear();
        if worked.is_none() {
            self.supervise(running, job, machine.deadline_meter.clone(), runtime.clone());
        }
        let (has_work, runtime) =
            (machine.has_entries() || !machine.new_conditions.is_empty(), runtime.clone());
        self.machine = Some(machine);
        if !has_work {
            return Ok(Ok(()));
        }
        self.on_worker(context, move |machine| machine.run_entries(&*runtime, runtime.now())).await
    }

    /// Ends the read at its deadline, and counts its thread until `job` has ended.
    fn supervise(
        &self,
        Running { read, view, began }: Running,
        mut job: BoxFuture<'static, Option<Worked>>,
        meter: Arc<DeadlineMeter>,
        runtime: SharedRuntime,
    ) {
        let (thread, consensus, clock) =
            (self.long_reads.threads.clone(), self.consensus.clone(), runtime.clone());
        let task = async move {
            let is_late: bool = timeout(&*clock, read.deadline.since(clock.now()), &mut job).await.is_none();
            meter.note_read(read.reader.name, clock.now().since(began));
            if is_late {
                let error = ReadError::Unreachable { reason: TOO_LONG.to_owned() };
                view.end(error.clone());
                read.answer(Err(error));
                job.await;
            } else if view.finish() == Some(ReadError::Overloaded) {
                consensus.send(ToConsensus::ReadsRefused { cost: clock.now().since(began) });
            }
            drop(thread);
        };
        runtime.spawn("long read", Affinity::Any, Box::pin(task));
    }
}

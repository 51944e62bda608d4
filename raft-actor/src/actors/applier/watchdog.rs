//! What the applier does while it waits for the state machine: it times out clients, and tells the core if
//! the state machine makes no progress.

use std::{
    collections::{BTreeSet, VecDeque},
    future::poll_fn,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
    time::Duration,
};

use super::read_queue::ReadQueue;
use crate::{
    actors::messages::{EntryWaiter, Job, Read, ToApplier, ToConsensus},
    core::Input,
    environment::runtime::{Timer, actor::Context, mailbox::Addr, sleep},
    model::{
        config::Config,
        error::{ReadError, WriteError},
        types::{LogIndex, Time},
    },
};

/// The worker thread sets this after each command, each read, and each part of a snapshot or digest. So a
/// long batch does not count as hanging.
#[derive(Clone, Default)]
pub(super) struct ProgressFlag(Arc<AtomicBool>);

impl ProgressFlag {
    #[inline]
    pub(super) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(super) fn shared(&self) -> Arc<AtomicBool> {
        self.0.clone()
    }

    fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// Counts each read of a snapshot as progress.
pub(super) struct ProgressReader(pub(super) Box<dyn io::Read + Send>, pub(super) ProgressFlag);

impl io::Read for ProgressReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|count| {
            if *count > 0 {
                self.1.set();
            }
        })
    }
}

pub(super) struct Watchdog {
    /// The messages that the applier has not handled yet. Permits and the core's window limit them.
    pub(super) backlog: VecDeque<ToApplier>,
    /// The clients that wait for the current batch. They stay on this thread, because moving them to another
    /// one and back can take longer than their commands.
    pub(super) waiters: Vec<VecDeque<EntryWaiter>>,
    /// The reads of the current batch that are not in `queue`.
    pub(super) reads: Vec<Read>,
    pub(super) queue: ReadQueue,
    pub(super) progress: ProgressFlag,
    last_progress: Time,
    /// Whether the core knows that the state machine is blocked.
    is_reported: bool,
    report_after: Duration,
    /// Keeps running between batches, so that a batch neither reads the clock nor sets a timer.
    timer: Option<Box<dyn Timer>>,
    interval: Duration,
    consensus: Addr<ToConsensus>,
}

impl Watchdog {
    pub(super) fn new(consensus: Addr<ToConsensus>, config: &Config) -> Watchdog {
        Watchdog {
            backlog: VecDeque::new(),
            waiters: Vec::new(),
            reads: Vec::new(),
            queue: ReadQueue::new(consensus.clone(), config.request_timeout),
            progress: ProgressFlag::default(),
            last_progress: Time(0),
            is_reported: false,
            report_after: config.request_timeout / 2,
            timer: None,
            interval: config.heartbeat_interval,
            consensus,
        }
    }

    /// Waits for `work`, which may never end.
    pub(super) fn watch<T>(
        &mut self,
        context: &Context<ToApplier>,
        mut work: Pin<&mut (impl Future<Output = T> + ?Sized)>,
    ) -> impl Future<Output = T> {
        self.progress.set();
        poll_fn(move |task| {
            if let Poll::Ready(result) = work.as_mut().poll(task) {
                self.resumed();
                return Poll::Ready(result);
            }
            while self.timer.as_mut().is_none_or(|timer| timer.poll(task).is_ready()) {
                self.check_progress(context.now());
                self.expire(context);
                let timer = self.timer.get_or_insert_with(|| context.runtime().timer());
                timer.reset(context.now().after(self.interval));
            }
            Poll::Pending
        })
    }

    /// Waits for another reason than the state machine. Returns false as soon as the applier must stop.
    pub(super) async fn pause(&mut self, until: Time, context: &Context<ToApplier>) -> bool {
        while context.now() < until {
            if !self.pause_once(context).await {
                return false;
            }
        }
        true
    }

    /// Like [`Watchdog::pause`], for one heartbeat interval.
    pub(super) async fn pause_once(&mut self, context: &Context<ToApplier>) -> bool {
        sleep(&**context.runtime(), self.interval).await;
        self.expire(context);
        !self.backlog.iter().any(|message| matches!(message, ToApplier::Stop))
    }

    /// Returns whether a client waits for this entry or a later one.
    pub(super) fn awaits_from(&self, index: LogIndex) -> bool {
        self.waiters.iter().rev().find_map(VecDeque::back).is_some_and(|it| it.id.index >= index)
    }

    /// Times out the clients whose entries wait for a decision, now and after each interval.
    pub(super) fn expire_halted(&mut self, context: &mut Context<ToApplier>) {
        let now = context.now();
        self.waiters.iter_mut().for_each(|waiters| expire_writes(waiters, now));
        if self.waiters.iter().any(|waiters| !waiters.is_empty()) {
            context.set_deadline(now.after(self.interval));
        }
    }

    fn resumed(&mut self) {
        if std::mem::take(&mut self.is_reported) {
            self.consensus.send(Input::ApplyResumed.into());
        }
    }

    fn check_progress(&mut self, now: Time) {
        if self.progress.take() {
            self.last_progress = now;
            self.resumed();
        } else if !self.is_reported && now.since(self.last_progress) >= self.report_after {
            self.is_reported = true;
            self.consensus.send(Input::ApplyBlocked { since: self.last_progress }.into());
        }
    }

    /// Answers the clients whose deadline has passed, and drops their requests. That also returns their
    /// permits, which the other groups of the process need.
    fn expire(&mut self, context: &Context<ToApplier>) {
        let now = context.now();
        self.backlog.append(&mut context.address().take_queue());
        self.waiters.iter_mut().for_each(|waiters| expire_writes(waiters, now));
        expire_reads(&mut self.reads, now);
        self.queue.fail_if(|read| read.deadline <= now, &ReadError::TimedOut);
        let mut ahead: usize = self.queue.len();
        let abandoned = self.backlog.iter().filter_map(|message| match message {
            ToApplier::StopWaiting { id } => Some(*id),
            _ => None,
        });
        let mut abandoned: BTreeSet<u64> = abandoned.collect();
        self.backlog.retain_mut(|message| match message {
            ToApplier::Apply { waiters, .. } => {
                expire_writes(waiters, now);
                true
            }
            ToApplier::Read(reads, _) => {
                expire_reads(reads, now);
                self.queue.admit_early(reads, &mut ahead, now);
                !reads.is_empty()
            }
            // The two messages of one call cancel each other.
            ToApplier::WaitFor { id, .. } => !abandoned.remove(id),
            ToApplier::StopWaiting { id } => abandoned.contains(id),
            ToApplier::Housekeeping(Job::Backup(reply, _), _) => !reply.is_closed(),
            // The sender repeats this message.
            ToApplier::CheckDatabase { rewrites } => *rewrites,
            ToApplier::Housekeeping(..)
            | ToApplier::Execute(_)
            | ToApplier::ExpectResults(_)
            | ToApplier::Hurry
            | ToApplier::Inspect(_)
            | ToApplier::LastSnapshot(_)
            | ToApplier::RecordResults(_)
            | ToApplier::Restore(_)
            | ToApplier::RewriteDatabase(_)
            | ToApplier::Skip(_)
            | ToApplier::SkipTo(_)
            | ToApplier::Stop => true,
        });
    }
}

/// These writes are committed, but their outputs are unknown.
fn expire_writes(waiters: &mut VecDeque<EntryWaiter>, now: Time) {
    let mut waiting = Vec::from(std::mem::take(waiters));
    let late = waiting.extract_if(.., |write| write.deadline <= now);
    late.for_each(|write| write.waiter.answer(Err(WriteError::Unknown)));
    *waiters = waiting.into();
}

fn expire_reads(reads: &mut Vec<Read>, now: Time) {
    reads.extract_if(.., |read| read.deadline <= now).for_each(|read| read.answer(Err(ReadError::TimedOut)));
}

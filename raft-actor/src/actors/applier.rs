//! The applier, which owns the state machine. It applies committed entries in batches, and answers the
//! clients that wait for them.
//!
//! The state machine does its work on a worker thread, so it can be slow without delaying heartbeats.
//! Everything that arrives in the meantime is the next batch, as far as it fits into a [`slice`](mod@slice).
//! With [`Config::apply_inline`], commands and reads run on the thread of the actors instead. The reads of a
//! store can continue [beside the commands](long_reads).

mod any_machine;
mod database;
mod digests;
mod early_answers;
mod housekeeping;
mod last_snapshot;
mod long_reads;
mod read_back;
mod read_queue;
mod read_time;
mod rebuild;
pub(crate) mod replay;
mod results;
mod runs;
mod skips;
mod slice;
mod turn;
mod watchdog;

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

pub(crate) use self::{
    any_machine::{AnyMachine, erase},
    rebuild::{Rebuilder, initial_state},
};
use self::{
    database::{as_no_space, read_error},
    early_answers::EarlyAnswers,
    housekeeping::{Sizes, View},
    long_reads::LongReads,
    read_back::with_read_back,
    results::Results,
    runs::RunRules,
    skips::Skips,
    slice::Spent,
    turn::{Committed, Errors, Mode, Turn},
    watchdog::{ProgressFlag, ProgressReader, Watchdog},
};
use super::messages::{Condition, EntryWaiter, Read, ToApplier, ToConsensus, ToSnapshotter};
use crate::{
    codec::{guard::guarded, own_check::OwnCheck},
    core::Input,
    environment::{
        runtime::{
            actor::{Actor, Context, yield_once},
            mailbox::Addr,
            on_worker, sleep,
        },
        storage::{SnapshotStorage, StorageError},
    },
    model::{
        config::Config,
        entry::{SnapshotMeta, SnapshotView},
        error::{SnapshotError, WriteError, panic_message, wording::PANICKED},
        membership::{Membership, decision::ApplyFailure},
        types::{ClusterTime, LogId, LogIndex, Time},
    },
    state::state_machine::{
        Allowance, DeadlineMeter, Records, SharedMonitor, StateMachineError, position_record,
        take_failed_outside,
    },
};

/// How long the state machine works on the thread of the actors before it lets them run. A fraction of a
/// heartbeat interval.
const TURN_MAX: Duration = Duration::from_millis(5);

/// In a [`slice`](mod@slice), the reads of clients end after this time, and so do the entries. A slice for
/// each entry would cost a database one commit each.
const SLICE: Duration = Duration::from_millis(50);

/// How long the applier sleeps to let the other actors run. Because timers are coarse, this can take up to a
/// millisecond.
const PAUSE: Duration = Duration::from_micros(1);

/// How long a deadline waits that has already passed when a command sets it, if no client writes. If a state
/// machine never removes such a deadline, the leader appends an entry this often.
const OVERDUE_MAX: Duration = Duration::from_secs(1);

/// The pauses before a snapshot that the node can't do without is stored again on a full disk.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

pub(crate) struct Applier {
    /// `None` while a worker thread uses it.
    machine: Option<Box<Machine>>,
    watchdog: Watchdog,
    consensus: Addr<ToConsensus>,
    /// The snapshot storage, and the actor that writes to it.
    snapshots: Option<(Arc<dyn SnapshotStorage>, Addr<ToSnapshotter>)>,
    /// If this is set, commands and reads run on the thread of the actors, in turns.
    turns: Option<Turns>,
    /// The deadline of the state machine, as the core knows it.
    deadline: Option<ClusterTime>,
    sizes: Sizes,
    /// Without this, a failure of the state machine stops the node.
    rebuilder: Option<Rebuilder>,
    long_reads: LongReads,
    run_rules: RunRules,
    early_answers: EarlyAnswers,
}

/// Why the applier stops.
enum Stop {
    /// The node or its runtime is shutting down.
    Shutdown,
    /// The state machine or the snapshot storage has failed.
    Failed(String),
}

impl<E: ToString> From<E> for Stop {
    fn from(error: E) -> Stop {
        Stop::Failed(error.to_string())
    }
}

impl Applier {
    /// `contained` describes the entries that the state already contains. `is_durable` says whether the state
    /// machine stores its state itself.
    pub(crate) fn new(
        mut state_machine: Box<dyn AnyMachine>,
        consensus: Addr<ToConsensus>,
        snapshots: Option<(Arc<dyn SnapshotStorage>, Addr<ToSnapshotter>)>,
        contained: SnapshotMeta,
        is_durable: bool,
        config: &Config,
        deadline_meter: Arc<DeadlineMeter>,
    ) -> Applier {
        let SnapshotMeta { last, time, membership, membership_log_id, size_bytes, .. } = contained;
        let watchdog = Watchdog::new(consensus.clone(), config);
        let machine = Machine {
            progress: watchdog.progress.clone(),
            begun: Arc::default(),
            skips: Skips::new(state_machine.machine_type(), &membership),
            results: Results::new(state_machine.machine_type().recorder()),
            errors: Errors::new(),
            allowances: VecDeque::new(),
            failure: None,
            halted_at: None,
            database: state_machine.database_monitor(),
            is_damaged: false,
            executes: state_machine.executes(),
            state_machine,
            is_durable,
            applied: (last, time),
            membership: (membership_log_id, membership),
            applied_at: None,
            read_time: time,
            read_times: (time, time),
            has_mismatch: false,
            reads: VecDeque::new(),
            client_reads: VecDeque::new(),
            wait_max: config.request_timeout / 2,
            spent: Spent::default(),
            batches: VecDeque::new(),
            next_deadline: None,
            deadline_meter,
            new_conditions: Vec::new(),
            conditions: BTreeMap::new(),
            replay_end: LogId::ZERO,
        };
        let turns = config.apply_inline.then_some(Turns { began: Time(0), since_clock: 0 });
        let (machine, sizes) = (Some(Box::new(machine)), Sizes::new(config, size_bytes));
        let (deadline, rebuilder, long_reads, early_answers) = Default::default();
        let run_rules = RunRules::new(config);
        Applier {
            machine,
            watchdog,
            consensus,
            snapshots,
            turns,
            deadline,
            sizes,
            rebuilder,
            long_reads,
            run_rules,
            early_answers,
        }
    }

    pub(crate) fn begun(&self) -> Arc<AtomicU64> {
        self.machine.as_ref().expect("the applier has not started").begun.clone()
    }

    /// Hides the states before `end` from [`Node::wait_for`](crate::Node::wait_for).
    pub(crate) fn replaying_to(mut self, end: LogId) -> Applier {
        self.machine.iter_mut().for_each(|machine| machine.replay_end = end);
        self
    }

    /// Handles messages. The entries and reads that arrive together share their slices.
    async fn process(
        &mut self,
        messages: &mut Vec<ToApplier>,
        context: &Context<ToApplier>,
    ) -> Result<(), Stop> {
        // The backlog is empty here, so this swaps the two buffers.
        let backlog = VecDeque::from(std::mem::take(messages));
        *messages = std::mem::replace(&mut self.watchdog.backlog, backlog).into();
        loop {
            while self.watchdog.backlog.is_empty()
                && !self.is_resting(|| context.now())
                && self.run_slice(context).await?
            {
                self.watchdog.backlog.append(&mut context.address().take_queue());
            }
            let Some(message) = self.watchdog.backlog.pop_front() else { return Ok(()) };
            let machine = self.machine.as_mut().ok_or(Stop::Shutdown)?;
            match message {
                ToApplier::Apply { entries, mut waiters } => {
                    self.early_answers.answer(machine, &mut waiters);
                    // The core sends the entries again after a failure, but their clients stay here.
                    let is_awaited = !waiters.is_empty()
                        || entries.first().is_some_and(|it| self.watchdog.awaits_from(it.id.index));
                    if machine.halted_at.is_none() {
                        machine.batches.push_back(Committed { entries, received: 0, is_awaited });
                    }
                    if !waiters.is_empty() {
                        let take = |it: &mut EntryWaiter| Some((it.id.index, it.waiter.allowance.take()?));
                        machine.allowances.extend(waiters.iter_mut().filter_map(take));
                        self.watchdog.waiters.push(waiters);
                    }
                }
                ToApplier::Execute(order) => Box::pin(self.execute(*order, context)).await?,
                ToApplier::Hurry => self.early_answers.hurry(),
                ToApplier::Skip(decision) => machine.skip(*decision),
                ToApplier::RecordResults(term) => machine.results.recording = Some(term),
                ToApplier::ExpectResults(results) => machine.results.expected.extend(results),
                ToApplier::Read(reads, times) => self.add_reads(reads, times, context.now())?,
                ToApplier::WaitFor { id, condition } => machine.new_conditions.push((id, condition)),
                ToApplier::StopWaiting { id } => drop(machine.conditions.remove(&id)),
                ToApplier::Housekeeping(job, if_large) => {
                    self.finish_entries(context).await?;
                    self.do_job(job, if_large, context).await?;
                    self.check_database()?;
                }
                ToApplier::CheckDatabase { rewrites } => {
                    self.run(context).await?;
                    if !self.check_database()? && rewrites {
                        Box::pin(self.rewrite_database(context)).await?;
                    }
                }
                ToApplier::RewriteDatabase(reply) => {
                    self.run(context).await?;
                    // The caller may have stopped waiting.
                    let _ = reply.send(self.on_worker(context, Machine::rewrite_on_request).await?);
                }
                ToApplier::Inspect(look) => {
                    self.finish_entries(context).await?;
                    self.on_worker(context, |machine| look(machine.state_machine.state())).await?;
                }
                ToApplier::SkipTo(last) => {
                    self.run(context).await?;
                    self.skip_to(last, context).await?;
                }
                ToApplier::Restore(snapshot) => {
                    self.run(context).await?;
                    self.restore(snapshot, context).await?;
                }
                ToApplier::LastSnapshot(order) => Box::pin(self.take_last_snapshot(order, context)).await?,
                ToApplier::Stop => {
                    self.run(context).await?;
                    return Err(Stop::Shutdown);
                }
            }
        }
    }

    /// Lets the state machine do all its pending work, and answers the clients.
    async fn run(&mut self, context: &Context<ToApplier>) -> Result<(), Stop> {
        while self.run_slice(context).await? {}
        Ok(())
    }

    /// Applies the pending entries, before a message that needs them. Later reads need not wait for that
    /// message, because the core has sent them only after their entries were applied.
    async fn finish_entries(&mut self, context: &Context<ToApplier>) -> Result<(), Stop> {
        while self.run_slice(context).await? && self.machine.as_ref().is_some_and(|it| it.has_entries()) {
            self.watchdog.backlog.append(&mut context.address().take_queue());
            for message in std::mem::take(&mut self.watchdog.backlog) {
                match message {
                    ToApplier::Read(reads, times) => self.add_reads(reads, times, context.now())?,
                    message => self.watchdog.backlog.push_back(message),
                }
            }
        }
        Ok(())
    }

    fn has_work(&self) -> bool {
        self.machine.as_ref().is_some_and(|it| it.has_work()) || !self.watchdog.queue.is_empty()
    }

    /// Lets the state machine work for one slice, and answers the clients. Returns whether work is left.
    async fn run_slice(&mut self, context: &Context<ToApplier>) -> Result<bool, Stop> {
        let has_work: bool = self.has_work();
        let machine = self.machine.as_mut().ok_or(Stop::Shutdown)?;
        if machine.is_damaged {
            return self.check_database().map(|_| false);
        }
        if !has_work {
            return Ok(false);
        }
        let (before, began, has_entries) = (machine.applied, context.now(), machine.has_entries());
        machine.advance_read_time(began);
        if has_entries {
            self.early_answers.entries_begun(began);
        }
        self.watchdog.queue.admit(&mut machine.client_reads, has_entries, began);
        let has_views: bool = machine.has_reads_with_views();
        let result = match self.turns.as_mut().filter(|_| !has_views) {
            Some(turns) => machine.run_in_turns(turns, context).await,
            None => {
                self.watchdog.reads.extend(machine.reads.iter().cloned());
                let result = self.run_on_worker(has_views, context).await?;
                self.watchdog.reads.clear();
                result
            }
        };
        let machine = self.machine.as_mut().ok_or(Stop::Shutdown)?;
        let (spent, ended): (Spent, Time) = (std::mem::take(&mut machine.spent), context.now());
        self.watchdog.queue.finished(spent.reads, ended);
        match result {
            // The box keeps the future of this method small.
            Err(error) => Box::pin(self.recover(error, context)).await?,
            Ok(()) if machine.applied == before => drop(self.check_database()?),
            Ok(()) => self.report(before, began, spent.on_entries(ended.since(began))).await?,
        }
        Ok(self.has_work())
    }

    /// Passes on the results of the entries after `before`, whose slice has begun at `began`.
    async fn report(
        &mut self,
        before: (LogId, ClusterTime),
        began: Time,
        took: Duration,
    ) -> Result<(), Stop> {
        let machine = self.machine.as_mut().ok_or(Stop::Shutdown)?;
        if let Some(mismatch) = machine.results.mismatch.take() {
            machine.has_mismatch = true;
            self.consensus.send(ToConsensus::ResultDiffers(mismatch));
        }
        let ((last, now), results) = (machine.applied, std::mem::take(&mut machine.results.recorded));
        // A receipt has the time of the entry before it, and must not turn the time of reads back.
        if (last.term, now) != (before.0.term, before.1) {
            machine.applied_at = Some(began);
        }
        // Only a leader needs the deadline, and it always applies an entry first. So there is no need to
        // report it after a start or a restore.
        let at = machine.next_deadline;
        // A command can set a deadline that has already passed. The state machine acts on it at the next
        // entry.
        let at = at.map(|at| if at > now { at } else { now.after(OVERDUE_MAX) });
        if std::mem::replace(&mut self.deadline, at) != at {
            self.consensus.send(Input::Deadline { at }.into());
        }
        if self.watchdog.awaits_from(last.index.next()) {
            self.answer_through(last.index)?;
        } else if !self.watchdog.waiters.is_empty() {
            let any_local = self.watchdog.waiters.iter().flatten().any(|waiter| waiter.waiter.is_local());
            machine.answer(self.watchdog.waiters.drain(..));
            if any_local {
                // Let the answered clients run first. Then their next writes have already arrived when the
                // core learns that these entries are applied.
                yield_once().await;
            }
        }
        self.consensus.send(ToConsensus::Applied { index: last.index, results, took });
        Ok(())
    }

    /// Lets a worker thread use the state machine, and waits until it is back. If `work` panics, the panic
    /// continues here, and stops the node.
    fn on_worker<T: Send + 'static>(
        &mut self,
        context: &Context<ToApplier>,
        work: impl FnOnce(&mut Machine) -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, Stop>> {
        self.on_named_worker("state machine", context, work)
    }

    async fn on_named_worker<T: Send + 'static>(
        &mut self,
        name: &'static str,
        context: &Context<ToApplier>,
        work: impl FnOnce(&mut Machine) -> T + Send + 'static,
    ) -> Result<T, Stop> {
        let mut machine = self.machine.take().ok_or(Stop::Shutdown)?;
        let work = move || {
            let result = work(&mut machine);
            (machine, result)
        };
        let work = pin!(on_worker(&**context.runtime(), name, work));
        let done = self.watchdog.watch(context, work).await;
        let (machine, result) = done.ok_or(Stop::Shutdown)?;
        self.machine = Some(machine);
        Ok(result)
    }

    /// Raises the counters of the state, and stores it as a snapshot that ends at `last`.
    async fn skip_to(&mut self, last: LogId, context: &Context<ToApplier>) -> Result<(), Stop> {
        let Some((storage, _)) = self.snapshots.clone() else { return Ok(()) };
        let id = context.runtime().random();
        let skip = move |machine: &mut Machine| {
            // Only the snapshot carries the raised counters across restarts, and to other nodes.
            if machine.state_machine.snapshot()?.is_none() {
                return Ok(Err(SnapshotError::Unsupported));
            }
            machine.state_machine.raise_counters(last.index.0)?;
            machine.applied.0 = last;
            machine.snapshot(id)
        };
        let (mut view, mut pause) = (self.on_worker(context, skip).await??, RETRY_MIN);
        let snapshot = loop {
            match view {
                Ok((snapshot, view)) => match storage.write(snapshot, view).await {
                    Ok(snapshot) => break Some(snapshot),
                    Err(error) => self.wait_for_space(error, None, &mut pause, context).await?,
                },
                Err(SnapshotError::NoSpace { reason }) => {
                    self.pause_for_space(reason, None, &mut pause, context).await?;
                }
                Err(error @ (SnapshotError::Failed { .. } | SnapshotError::Outdated { .. })) => {
                    return Err(error.into());
                }
                Err(_) => {
                    tracing::warn!(
                        "the state machine has no snapshots, so log indexes of the old cluster can repeat"
                    );
                    break None;
                }
            }
            view = self.on_worker(context, move |machine| machine.snapshot(id)).await??;
        };
        self.consensus.send(Input::IndexesSkipped { snapshot }.into());
        Ok(())
    }

    /// Replaces the state with a received snapshot. The node adopts the snapshot as its own only after that.
    /// If the restore fails, or the node crashes before the end, the log and the node's own snapshot are
    /// unchanged.
    async fn restore(&mut self, snapshot: SnapshotMeta, context: &Context<ToApplier>) -> Result<(), Stop> {
        let Some((storage, _)) = self.snapshots.clone() else { return Ok(()) };
        let machine = self.machine.as_ref().ok_or(Stop::Shutdown)?;
        let mut in_one_pass = machine.state_machine.machine_type().tries_one_pass(&snapshot);
        let mut pause: Duration = RETRY_MIN;
        let restored = loop {
            let reader = self.watchdog.watch(context, storage.open(snapshot.id).as_mut()).await?;
            let reader = Box::new(ProgressReader(reader, self.watchdog.progress.clone()));
            let contained = snapshot.clone();
            let restored = self.on_worker(context, move |it| it.restore(contained, reader, in_one_pass));
            match restored.await??.map_err(as_no_space) {
                Ok(()) => break Ok(()),
                Err(_) if in_one_pass => in_one_pass = false,
                // A database needs space of its own. Another transfer would not help.
                Err(Ok(error)) => {
                    let (received, reason) = (Some(Box::new(snapshot.clone())), error.to_string());
                    self.consensus.send(ToConsensus::NoSpaceForSnapshot { received, reason });
                    Box::pin(self.serve_old_state(pause, context)).await?;
                    pause = RETRY_MAX.min(pause * 2);
                }
                Err(Err(error)) => break Err(error.to_string()),
            }
        };
        if let Err(reason) = restored {
            self.watchdog.watch(context, storage.discard_received(&snapshot).as_mut()).await?;
            let snapshot = Box::new(snapshot);
            self.consensus.send(ToConsensus::SnapshotRejected { snapshot, reason });
            return Ok(());
        }
        self.end_halt()?;
        self.sizes.restored(snapshot.size_bytes);
        while let Err(error) = self.watchdog.watch(context, storage.adopt_received(&snapshot).as_mut()).await
        {
            self.wait_for_space(error, Some(Box::new(snapshot.clone())), &mut pause, context).await?;
        }
        self.consensus.send(Input::SnapshotRestored { id: snapshot.id }.into());
        Ok(())
    }

    /// Pauses after a snapshot did not fit that the state already depends on. Any other error stops the node.
    async fn wait_for_space(
        &mut self,
        error: StorageError,
        received: Option<Box<SnapshotMeta>>,
        pause: &mut Duration,
        context: &Context<ToApplier>,
    ) -> Result<(), Stop> {
        if !error.is_no_space() {
            return Err(error.into());
        }
        self.pause_for_space(error.to_string(), received, pause, context).await
    }

    async fn pause_for_space(
        &mut self,
        reason: String,
        received: Option<Box<SnapshotMeta>>,
        pause: &mut Duration,
        context: &Context<ToApplier>,
    ) -> Result<(), Stop> {
        self.consensus.send(ToConsensus::NoSpaceForSnapshot { received, reason });
        let until: Time = context.now().after(*pause);
        *pause = RETRY_MAX.min(*pause * 2);
        self.watchdog.pause(until, context).await.then_some(()).ok_or(Stop::Shutdown)
    }
}

/// Returns the error for a client whose entry has no output.
fn error_for(errors: &Errors, id: LogId) -> WriteError {
    match errors.binary_search_by_key(&id, |(id, _)| *id) {
        Ok(position) => errors[position].1.clone(),
        // The log has another leader's entry at this index, so the client's write was never committed.
        Err(_) => WriteError::NotLeader { leader: None },
    }
}

/// The state machine, what the node knows about its state, and its pending work.
struct Machine {
    state_machine: Box<dyn AnyMachine>,
    progress: ProgressFlag,
    /// See [`Input::ApplyBegun`].
    begun: Arc<AtomicU64>,
    /// Whether the state machine stores its state itself.
    is_durable: bool,
    /// Whether it is a store that can log rows.
    executes: bool,
    /// The last applied entry, and the member list at that entry. Both are stored in snapshots.
    applied: (LogId, ClusterTime),
    membership: (LogId, Box<Membership>),
    /// The local time at which the last applied entry arrived. After a restore, the first read sets it.
    applied_at: Option<Time>,
    /// The time of the cluster for `reads`.
    read_time: ClusterTime,
    read_times: (ClusterTime, ClusterTime),
    /// Whether the state contains an entry whose result differs from its receipt.
    has_mismatch: bool,
    /// When the state machine has something to do, after the last applied entry.
    next_deadline: Option<ClusterTime>,
    deadline_meter: Arc<DeadlineMeter>,
    /// These reads need none of the entries in `batches`.
    reads: VecDeque<Read>,
    /// Clones of the queued reads. The next slice runs as many as it has time for.
    client_reads: VecDeque<Read>,
    /// How long the read of a client may wait for others.
    wait_max: Duration,
    spent: Spent,
    batches: VecDeque<Committed>,
    /// The functions of [`Node::wait_for`](crate::Node::wait_for), by id. The new ones were never called.
    new_conditions: Vec<(u64, Condition)>,
    conditions: BTreeMap<u64, Condition>,
    /// Before this entry, the state is older than it was before the restart.
    replay_end: LogId,
    skips: Skips,
    results: Results,
    /// See the fields of [`Turn`].
    errors: Errors,
    allowances: VecDeque<(LogIndex, Allowance)>,
    /// Describes the last error of [`Machine::apply`] if the node may survive it.
    failure: Option<ApplyFailure>,
    /// The failed entry, until a skip or a snapshot arrives.
    halted_at: Option<LogIndex>,
    database: Option<SharedMonitor>,
    /// Whether the core knows that the database is damaged.
    is_damaged: bool,
}

/// Limits how long the state machine works on the thread of the actors.
struct Turns {
    /// When the applier last let other actors run.
    began: Time,
    /// The number of entries applied since the clock was last read.
    since_clock: usize,
}

impl Turns {
    /// Lets the other actors on this thread run if the state machine has worked for a long time. A leader
    /// must send heartbeats and receive messages while it applies entries.
    async fn let_others_run<M>(&mut self, context: &Context<M>) {
        self.since_clock = 0;
        if context.now().since(self.began) >= TURN_MAX {
            // A yield is not enough. While tasks are always ready, a runtime checks timers and messages from
            // other threads only after many task polls, and each poll of the applier takes long.
            sleep(&**context.runtime(), PAUSE).await;
            self.began = context.now();
        }
    }
}

impl Machine {
    fn has_work(&self) -> bool {
        self.has_entries() || self.has_reads()
    }

    fn has_reads(&self) -> bool {
        !(self.reads.is_empty() && self.new_conditions.is_empty())
    }

    fn has_entries(&self) -> bool {
        !self.batches.is_empty()
    }

    /// Gives clients the outputs of their commands. Both are in the order of the log.
    fn answer(&mut self, batches: impl Iterator<Item = VecDeque<EntryWaiter>>) {
        let mut position = 0;
        for waiters in batches {
            for EntryWaiter { id, waiter, .. } in Vec::from(waiters) {
                match self.state_machine.find_output(id, &mut position) {
                    Some(Some(output)) => waiter.applied(id, output),
                    Some(None) => waiter.answer(Err(error_for(&self.errors, id))),
                    None => {}
                }
            }
        }
        self.state_machine.clear_outputs();
        self.errors.clear();
    }

    /// Applies the entries in `batches`. Stops before the last one if `is_over` returns true.
    fn apply(
        &mut self,
        since_clock: &mut usize,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), StateMachineError> {
        let last = self.batches.back().and_then(|batch| batch.entries.last());
        self.begun.fetch_max(last.map_or(0, |entry| entry.id.index.0), Ordering::SeqCst);
        let first = self.applied.0.index.next().0;
        let span = tracing::debug_span!("apply", first, last = tracing::field::Empty).entered();
        self.results.begin_turn(self.applied.0.index);
        let next = self.batches.front().and_then(|batch| batch.entries.get(batch.received));
        let mode = Mode::of(self.executes, &self.membership.1, next);
        let mut turn = Turn {
            mode,
            entries: &[],
            is_awaited: false,
            later: self.batches.iter(),
            membership: &mut self.membership,
            since_clock,
            count: 0,
            is_over,
            progress: &self.progress,
            in_progress: None,
            last: self.applied,
            is_complete: false,
            has_records: false,
            skips: &mut self.skips,
            results: &mut self.results,
            errors: &mut self.errors,
            allowances: &mut self.allowances,
            is_unreadable: false,
        };
        take_failed_outside();
        let batch = AssertUnwindSafe(|| self.state_machine.apply_batch(&mut turn));
        let outcome = self.deadline_meter.during(|| catch_unwind(batch));
        if !matches!(outcome, Ok(Ok(()))) {
            let (machine_type, is_outside) = (self.state_machine.machine_type(), take_failed_outside());
            // An error of a state machine in memory is its way to stop the node.
            let is_survivable = outcome.is_err() || self.is_durable || turn.results.mismatch.is_some();
            let (event, cause) = match &outcome {
                Ok(result) => ("failed", result.as_ref().err().map(ToString::to_string).unwrap_or_default()),
                Err(panic) => (PANICKED, panic_message(&**panic).to_owned()),
            };
            let mut entries = self.batches.iter().flat_map(|batch| &batch.entries[batch.received..]);
            let entry = entries
                .find(|entry| entry.id == turn.last.0)
                .filter(|_| is_survivable && mode != Mode::Executed);
            self.failure = entry.and_then(|it| turn.failure(it, machine_type, is_outside, event, &cause));
            return Err(match outcome {
                // Between two commands, the error is not that of an entry: a commit has failed, for example.
                Ok(Err(error)) if turn.in_progress.is_none() => error,
                _ => turn.explain(event, &cause, is_outside),
            });
        }
        span.record("last", turn.last.0.index.0);
        if !turn.is_complete {
            return Err("`apply_batch` has returned before the end of its batch".into());
        }
        if self.is_durable && !turn.has_records {
            return Err("`apply_batch` has not stored the records; after the last command, call \
                        `Batch::records`, and store the changes together with the state"
                .into());
        }
        let is_new_term: bool = std::mem::replace(&mut self.applied, turn.last).0.term != turn.last.0.term;
        // After the switch, only runs know the deadline.
        self.next_deadline = if mode == Mode::Executed { None } else { self.state_machine.next_deadline() };
        if mode != Mode::Executed || is_new_term {
            self.deadline_meter.note_deadline(self.next_deadline, self.applied.1);
        }
        let (rest, later) = (turn.entries.len(), turn.later.len());
        self.batches.drain(..self.batches.len() - later - usize::from(rest > 0));
        if rest > 0
            && let Some(batch) = self.batches.front_mut()
        {
            batch.received = batch.entries.len() - rest;
        }
        Ok(())
    }

    /// Calls the functions of [`Node::wait_for`](crate::Node::wait_for), and removes those whose callers need
    /// no further calls. The old ones are called only if the state has changed.
    fn check_conditions(&mut self, has_changed: bool) {
        if self.conditions.is_empty() && self.new_conditions.is_empty() {
            return;
        }
        if self.applied.0 < self.replay_end {
            return self.conditions.extend(self.new_conditions.drain(..));
        }
        let (state, veto) = (&*self.state_machine.state(), || read_error(self.database.as_ref()));
        if has_changed {
            self.conditions.retain(|_, condition| condition(state, &veto));
        }
        let new = self.new_conditions.drain(..);
        self.conditions
            .extend(new.filter_map(|(id, mut condition)| condition(state, &veto).then_some((id, condition))));
    }

    /// Returns a view of the state with its description. The node survives the inner error.
    fn snapshot(&mut self, id: u64) -> Result<View, StateMachineError> {
        // The log will be purged up to this snapshot, so the state must survive a power failure. Flush it
        // before there is a view, because some databases can't flush everything while a reader is open.
        Ok(self.sync()?.and_then(|()| self.view(id, true)))
    }

    /// Does the same as [`Machine::snapshot`]. A backup replaces no log, so it also works on a full disk.
    fn backup(&mut self, id: u64) -> Result<View, StateMachineError> {
        Ok(match self.begin_sync()? {
            Ok(()) | Err(SnapshotError::NoSpace { .. }) => self.view(id, true),
            Err(error) => Err(error),
        })
    }

    fn view(&mut self, id: u64, with_state: bool) -> View {
        let failed = |reason: String| Err(SnapshotError::Failed { reason });
        // The core can ask for a snapshot before it hears of the mismatch.
        if self.results.is_state_wrong {
            return failed("the state contains another result than the recorded one".to_owned());
        }
        let machine_type = self.state_machine.machine_type();
        let has_state = with_state || !(self.is_durable || machine_type.is_witness);
        let own = OwnCheck::default();
        let view: SnapshotView = match own.offer(|| guarded(|| self.state_machine.snapshot())) {
            Err(reason) => return failed(format!("cannot take the snapshot: {reason}")),
            Ok(None) => return Err(SnapshotError::Unsupported),
            Ok(Some(view)) if has_state => with_read_back(view, machine_type.check_snapshot, own),
            Ok(Some(_)) => Box::new(|_| Ok(())),
        };
        let (membership_log_id, membership) = self.membership.clone();
        let (last, time) = self.applied;
        let (size_bytes, without_state) = (0, !has_state);
        let snapshot =
            SnapshotMeta { id, last, time, membership, membership_log_id, size_bytes, without_state };
        Ok((snapshot, view))
    }

    /// Replaces the state with a snapshot. If the state machine rejects the snapshot, returns the reason, and
    /// the state is the previous one.
    fn restore(
        &mut self,
        snapshot: SnapshotMeta,
        mut reader: Box<dyn io::Read + Send>,
        in_one_pass: bool,
    ) -> Result<Result<(), StateMachineError>, StateMachineError> {
        // A failed restore can leave a state in memory half replaced, so keep a view of the current state
        // until the restore succeeds. A database returns to its previous state by itself.
        let is_atomic =
            in_one_pass || self.is_durable || self.state_machine.machine_type().restores_atomically;
        let previous = if is_atomic { Ok(None) } else { guarded(|| self.state_machine.snapshot()) };
        let records = Records::from([position_record(&snapshot)]);
        let last = snapshot.last;
        let restored = match in_one_pass {
            true => self.state_machine.restore_in_one_pass(&records, &mut *reader),
            false => self.state_machine.restore(&records, &mut *reader),
        };
        if let Err(error) = restored {
            let returned = if is_atomic { Ok(()) } else { self.return_to(previous) };
            returned.map_err(|why| {
                format!(
                    "cannot restore the snapshot up to {last} ({error}), nor return to the previous state \
                     ({why})"
                )
            })?;
            return Ok(Err(error));
        }
        self.state_machine.sync()?;
        self.continue_from(snapshot, Vec::new());
        (self.applied_at, self.is_damaged) = (None, false);
        self.check_conditions(true);
        Ok(Ok(()))
    }

    /// Restores a view of the state machine's previous state. The whole state is in memory during this.
    fn return_to(&mut self, previous: Result<Option<SnapshotView>, String>) -> Result<(), StateMachineError> {
        let view = previous?.ok_or("the state machine does not support snapshots")?;
        let mut bytes = Vec::new();
        with_read_back(view, self.state_machine.machine_type().check_snapshot, OwnCheck::default())(
            &mut bytes,
        )?;
        self.state_machine.restore(&Records::new(), &mut bytes.as_slice())
    }
}

impl Actor for Applier {
    type Message = ToApplier;

    async fn handle(&mut self, batch: &mut Vec<ToApplier>, context: &mut Context<ToApplier>) {
        if let Some(turns) = &mut self.turns {
            *turns = Turns { began: context.now(), since_clock: 0 };
        }
        let Err(stop) = self.process(batch, context).await else {
            if !self.watchdog.waiters.is_empty() {
                self.watchdog.expire_halted(context);
            }
            self.resting_until().into_iter().for_each(|until| context.set_deadline(until));
            return;
        };
        if let Stop::Failed(reason) = stop {
            self.consensus.send(ToConsensus::Failed { reason: format!("state machine: {reason}") });
        }
        context.stop();
    }
}

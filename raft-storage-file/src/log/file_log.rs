//! Stores the log of a node in files. A separate thread does the file work.
//!
//! There are two layers. `with_log` runs a function on this thread, with the [`OpenLog`]. `with_store` runs a
//! function with the [`Store`], which exists only after the recovery.
//!
//! In a simulator, there is no thread. Each caller does the file work itself, and a task writes the marks in
//! virtual time.

pub(crate) mod log_scrub;

use std::{
    fmt,
    path::Path,
    sync::{
        Arc, Weak,
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::Mutex;
use raft_actor::{
    entry::{Entries, LogState, LogWrite},
    runtime::{Affinity, SharedRuntime, sleep_until},
    storage::{Erasure, LogStorage, Scrubber, StorageError},
    types::{LogId, LogIndex, Time, Unsupported},
};
use tokio::sync::oneshot;

use self::log_scrub::LogScrubber;
use super::{
    applied::AppliedFile,
    hard_state::has_term,
    recovery::LockedLog,
    store::{Store, refuse},
    thread::{Thread, ended},
};
use crate::{
    Options,
    disk::{Disk, RealDisk},
    identity::Identity,
    identity::{Contents, Meta},
    layout::Layout,
};

/// The log, the term and the vote of one node, in a separate directory.
///
/// `FileLog` follows the contract of [`LogStorage`]. All disk access happens on a separate thread. Dropping a
/// `FileLog` ends that thread and waits for calls in progress. A `write` is carried out even if its caller
/// stops waiting for it.
///
/// In addition to the rules of [`LogStorage`], callers must follow these two:
///
/// * The term of an entry must not be higher than the term in the hard state. Write the new term first, or in
///   the same call.
/// * The term of an entry must not be lower than the term of the previous entry.
///
/// If a crash interrupts a `write`, the new hard state may survive without the entries, but never the entries
/// without the hard state. The same holds if the disk is full. The call then fails with
/// [`StorageError::no_space`], and the log remains usable.
#[derive(Debug)]
pub struct FileLog {
    mode: Mode,
    /// `None` until the log is recovered.
    applied: Option<Arc<AppliedFile>>,
}

#[derive(Debug)]
enum Mode {
    Thread(LogThread),
    Simulated(SimulatedLog),
}

impl FileLog {
    /// Opens the log in `folder` with the default [`Options`]. Creates it if the directory is empty or
    /// missing.
    ///
    /// # Errors
    ///
    /// [`StorageError::Refused`] if the directory is in use, belongs to another node or cluster, or contains
    /// other files.
    pub fn open(folder: impl AsRef<Path>, identity: Identity) -> Result<FileLog, StorageError> {
        FileLog::open_with(folder, identity, Options::default())
    }

    /// Like [`FileLog::open`], with your own settings.
    pub fn open_with(
        folder: impl AsRef<Path>,
        identity: Identity,
        options: Options,
    ) -> Result<FileLog, StorageError> {
        identity.check_layout(folder.as_ref())?;
        FileLog::open_on(Arc::new(RealDisk), folder, identity, options)
    }

    /// Like [`FileLog::open_with`], but uses your own implementation of [`Disk`].
    pub fn open_on(
        disk: Arc<dyn Disk>,
        folder: impl AsRef<Path>,
        identity: Identity,
        options: Options,
    ) -> Result<FileLog, StorageError> {
        let thread = LogThread::start(disk, folder.as_ref(), identity, options)?;
        Ok(FileLog { mode: Mode::Thread(thread), applied: None })
    }

    /// Like [`FileLog::open_on`], but without a thread, for simulators.
    ///
    /// Each call does its work when it is polled, and then waits for [`Disk::settled`]. A task of `runtime`
    /// writes the marks, so the log runs in virtual time, and the same seed gives the same run.
    ///
    /// Dropping the log has the effect of a process crash: nothing more is written, and the directory can be
    /// opened again immediately. Don't use this method with a real disk, because a slow flush would block the
    /// whole thread.
    pub fn open_simulated(
        runtime: SharedRuntime,
        disk: Arc<dyn Disk>,
        folder: impl AsRef<Path>,
        identity: Identity,
        options: Options,
    ) -> Result<FileLog, StorageError> {
        let log = SimulatedLog::open(runtime, disk, folder.as_ref(), identity, options)?;
        Ok(FileLog { mode: Mode::Simulated(log), applied: None })
    }

    /// Runs `work` with the recovered log. See [`OpenLog::with_store`].
    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Store) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        self.with_log(|log| log.with_store(work)).await
    }

    /// Runs `work` with the log, which may not be recovered yet.
    async fn with_log<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut OpenLog) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        match &self.mode {
            Mode::Thread(thread) => thread.with_log(work).await,
            Mode::Simulated(log) => log.with_log(work).await,
        }
    }

    /// Returns whether no node has stored a term in this directory, even if a failed start has created the
    /// files. Changes nothing, so the node may be running. An unreadable log counts as new. For a group in a
    /// shared log, the terms of all groups count.
    pub fn is_new(folder: impl AsRef<Path>) -> bool {
        let layout: Layout = Layout::of(folder.as_ref());
        let Ok(Some(meta)) = Meta::read_from(&RealDisk, &layout.meta()) else { return true };
        if let Contents::Member(_) = meta.contents {
            let shared: Layout = Layout::of(&meta.data_around(layout.folder()).shared());
            let meta: Option<Meta> = Meta::read_from(&RealDisk, &shared.meta()).ok().flatten();
            return meta.is_none_or(|meta| meta.contents != Contents::Records)
                || FileLog::is_new(shared.folder());
        }
        !RealDisk.open(&layout.hard_state()).is_ok_and(|file| has_term(&*file, meta.incarnation))
    }
}

#[async_trait]
impl LogStorage for FileLog {
    async fn recover(&mut self) -> Result<LogState, StorageError> {
        let (state, applied): (LogState, Arc<AppliedFile>) = self
            .with_log(|log| {
                let state: LogState = log.recover()?;
                let folder = log.with_store(|store| Ok(store.folder.clone()))?;
                let applied = AppliedFile::new(folder.disk, &folder.layout, state.incarnation);
                Ok((state, applied))
            })
            .await?;
        self.applied = Some(applied);
        Ok(state)
    }

    async fn write(&mut self, writes: &[LogWrite]) -> Result<(), StorageError> {
        let writes = writes.to_vec();
        // A simulation must not depend on the real clock.
        let has_clock = matches!(self.mode, Mode::Thread(_));
        self.with_store(move |store| {
            store.write(&writes)?;
            if has_clock { store.live_files.check_if_due() } else { Ok(()) }
        })
        .await
    }

    async fn read(
        &mut self,
        first: LogIndex,
        last: LogIndex,
        bytes_max: u64,
    ) -> Result<Entries, StorageError> {
        let read = move |store: &mut Store| {
            let entries = store.read(first, last, bytes_max);
            let Err(StorageError::Corrupt { path, .. }) = &entries else { return entries.map(Ok) };
            // The read has changed nothing, so the log stays usable.
            store.report_damage(path);
            Ok(entries)
        };
        self.with_store(read).await?
    }

    async fn purge(&mut self, through: LogId) -> Result<(), StorageError> {
        self.with_store(move |store| store.purge(through)).await
    }

    async fn erase(&mut self, step: Erasure) -> Result<bool, StorageError> {
        match step {
            Erasure::Begin => self.with_store(|store| store.start_segment(0, false).map(|()| false)).await,
            _ => self.with_store(Store::erase_purged).await,
        }
    }

    async fn exclude_older_releases(&mut self) -> Result<(), StorageError> {
        self.with_store(Store::exclude_older_releases).await
    }

    async fn record_handover(&mut self, bytes: Vec<u8>) {
        let Some(applied) = self.applied.clone() else { return };
        let write = move |_: &mut _| {
            applied.write_handover(&bytes);
            Ok(())
        };
        let _ = self.with_log(write).await;
    }

    async fn last_handover(&mut self) -> Result<Vec<u8>, Unsupported> {
        let Some(applied) = self.applied.clone() else { return Ok(Vec::new()) };
        Ok(self.with_log(move |_| Ok(applied.read_handover())).await.ok().flatten().unwrap_or_default())
    }

    async fn record_applied(&mut self, last: LogId) {
        let Some(applied) = self.applied.clone() else { return };
        if last == LogId::ZERO {
            let record: Arc<AppliedFile> = applied.clone();
            let keep = move |store: &mut Store| {
                store.keep_lost_entries(&record, None);
                Ok(())
            };
            let _ = self.with_store(keep).await;
        }
        match &self.mode {
            // The next write does not wait for a response from the thread.
            Mode::Thread(thread) => _ = thread.work.send(Box::new(move |_| applied.write(last))),
            Mode::Simulated(_) => applied.write(last),
        }
    }

    async fn last_applied(&mut self) -> Result<LogId, Unsupported> {
        let Some(applied) = self.applied.clone() else { return Ok(LogId::ZERO) };
        Ok(self.with_log(move |_| Ok(applied.read())).await.unwrap_or_default())
    }

    fn scrubber(&self) -> Option<Box<dyn Scrubber>> {
        let link = match &self.mode {
            Mode::Thread(thread) => WeakLog::Thread(Arc::downgrade(&thread.work)),
            Mode::Simulated(log) => WeakLog::Simulated(Arc::downgrade(&log.timed)),
        };
        Some(Box::new(LogScrubber::new(link)))
    }
}

/// Access to a log that does not keep it open.
pub(crate) trait StoreAccess: Send + 'static {
    /// Runs `work` between two calls of the log, and blocks until then. Returns `None` if the log is closed.
    fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Store) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<Option<T>, StorageError>;
}

enum WeakLog {
    Thread(Weak<Sender<Work>>),
    Simulated(Weak<Mutex<TimedLog>>),
}

impl StoreAccess for WeakLog {
    fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Store) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<Option<T>, StorageError> {
        let result = match self {
            WeakLog::Simulated(timed) => timed.upgrade().map(|timed| timed.lock().log.with_store(work)),
            WeakLog::Thread(sender) => {
                let (reply, result) = channel();
                let work: Work = Box::new(move |log| drop(reply.send(log.with_store(work))));
                sender.upgrade().and_then(|sender| sender.send(work).ok()).and_then(|()| result.recv().ok())
            }
        };
        result.transpose()
    }
}

/// A log whose directory is locked. It may not be recovered yet. After an error, it rejects all further
/// calls.
struct OpenLog {
    state: State,
    idle_mark_after: Duration,
}

enum State {
    Locked(LockedLog),
    Recovered(Box<Store>),
    /// Contains the first error.
    Failed(String),
}

impl OpenLog {
    fn open(
        disk: Arc<dyn Disk>,
        folder: &Path,
        identity: Identity,
        options: Options,
    ) -> Result<OpenLog, StorageError> {
        let idle_mark_after = options.idle_mark_after;
        let locked = LockedLog::open(disk, folder, identity, options, Contents::Own)?;
        Ok(OpenLog { state: State::Locked(locked), idle_mark_after })
    }

    fn recover(&mut self) -> Result<LogState, StorageError> {
        let interrupted = State::Failed("recovery was interrupted".to_owned());
        match std::mem::replace(&mut self.state, interrupted) {
            State::Locked(locked) => {
                let clean =
                    |(mut store, state): (Store, LogState)| store.delete_leftovers().map(|()| (store, state));
                let (store, state) = locked.recover().and_then(clean).inspect_err(|error| {
                    self.state = State::Failed(error.to_string());
                })?;
                self.state = State::Recovered(Box::new(store));
                Ok(state)
            }
            state => {
                self.state = state;
                self.with_store(|_| {
                    refuse("`recover` was called twice; call it once, before all other methods")
                })
            }
        }
    }

    /// Runs `work` with the recovered log. If it fails, keeps the error, and returns it to every later call.
    fn with_store<T>(
        &mut self,
        work: impl FnOnce(&mut Store) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let result = match &mut self.state {
            State::Recovered(store) => work(store),
            State::Failed(first) => return Err(StorageError::Poisoned { first: first.clone() }),
            State::Locked(_) => return refuse("the log was used before `recover`; call that first"),
        };
        match &result {
            // The call broke a rule. This was detected before anything was changed.
            Ok(_) | Err(StorageError::Contract(_)) => {}
            Err(error) if error.is_no_space() => {}
            // Never retry. After a failed flush, the system may treat pages as clean although they never
            // reached the disk.
            Err(error) => {
                tracing::error!(
                    %error,
                    "the log has failed; it rejects all further requests"
                );
                self.state = State::Failed(error.to_string());
            }
        }
        result
    }

    fn needs_mark(&self) -> bool {
        matches!(&self.state, State::Recovered(store) if store.needs_mark())
    }

    fn mark(&mut self) {
        // `with_store` keeps the error, and every later call returns it.
        let _ = self.with_store(Store::mark);
    }
}

type Work = Box<dyn FnOnce(&mut OpenLog) + Send>;

/// The thread that works with the files, so that callers never wait for the disk.
#[derive(Debug)]
struct LogThread {
    /// The queue of the thread.
    work: Arc<Sender<Work>>,
    // Fields are dropped in this order. The thread ends when its sender is gone.
    _thread: Thread,
}

impl LogThread {
    fn start(
        disk: Arc<dyn Disk>,
        folder: &Path,
        identity: Identity,
        options: Options,
    ) -> Result<LogThread, StorageError> {
        let log = OpenLog::open(disk, folder, identity, options)?;
        let (work, received) = channel();
        let name = format!("raft-log-{}", identity.node_id);
        let _thread = Thread::spawn(&name, folder, move || work_until_closed(log, &received))?;
        Ok(LogThread { work: Arc::new(work), _thread })
    }

    /// Runs `work` on the thread, and waits for its result.
    async fn with_log<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut OpenLog) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let (reply, result) = oneshot::channel();
        // If the caller has stopped waiting, the work is still done.
        let work: Work = Box::new(move |log| drop(reply.send(work(log))));
        self.work.send(work).map_err(|_| ended())?;
        result.await.map_err(|_| ended())?
    }
}

fn work_until_closed(mut log: OpenLog, received: &Receiver<Work>) {
    loop {
        let work = match log.needs_mark() {
            true => received.recv_timeout(log.idle_mark_after),
            false => received.recv().map_err(RecvTimeoutError::from),
        };
        match work {
            Ok(work) => work(&mut log),
            Err(RecvTimeoutError::Timeout) => log.mark(),
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    // No caller is left to receive an error. If this fails, only the additional proof of the log's end is
    // missing.
    let _ = log.with_store(Store::close);
}

/// The log without a thread.
struct SimulatedLog {
    timed: Arc<Mutex<TimedLog>>,
    disk: Arc<dyn Disk>,
    runtime: SharedRuntime,
}

struct TimedLog {
    log: OpenLog,
    /// When to write the mark, if no other call comes first.
    mark_at: Time,
    /// Whether a task is waiting until `mark_at`.
    has_timer: bool,
}

impl SimulatedLog {
    fn open(
        runtime: SharedRuntime,
        disk: Arc<dyn Disk>,
        folder: &Path,
        identity: Identity,
        options: Options,
    ) -> Result<SimulatedLog, StorageError> {
        let options = options.for_simulator(&*runtime);
        let log = OpenLog::open(disk.clone(), folder, identity, options)?;
        let timed = TimedLog { log, mark_at: Time::default(), has_timer: false };
        Ok(SimulatedLog { timed: Arc::new(Mutex::new(timed)), disk, runtime })
    }

    /// Runs `work` immediately, and waits until the simulated disk has carried out its calls.
    async fn with_log<T>(
        &self,
        work: impl FnOnce(&mut OpenLog) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let result = self.run_now(work);
        if let Some(settled) = self.disk.settled() {
            settled.await;
        }
        result
    }

    /// Runs `work`. If the log needs a mark afterwards, schedules a task that writes it.
    fn run_now<T>(&self, work: impl FnOnce(&mut OpenLog) -> T) -> T {
        let mut timed = self.timed.lock();
        let result = work(&mut timed.log);
        if timed.log.needs_mark() {
            timed.mark_at = self.runtime.now().after(timed.log.idle_mark_after);
            if !timed.has_timer {
                timed.has_timer = true;
                let task = mark_when_idle(Arc::downgrade(&self.timed), self.runtime.clone());
                self.runtime.spawn("log mark", Affinity::Any, Box::pin(task));
            }
        }
        result
    }
}

impl fmt::Debug for SimulatedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimulatedLog").field("disk", &self.disk).finish_non_exhaustive()
    }
}

// If a panic interrupts the work, the log keeps the error, and the node stops.
async fn mark_when_idle(timed: Weak<Mutex<TimedLog>>, runtime: SharedRuntime) {
    while let Some(at) = timed.upgrade().and_then(|timed| mark_if_due(&timed, runtime.now())) {
        sleep_until(&*runtime, at).await;
    }
}

/// Writes the mark if it is due. If it will be due later, returns that time.
fn mark_if_due(timed: &Mutex<TimedLog>, now: Time) -> Option<Time> {
    let mut timed = timed.lock();
    if timed.log.needs_mark() && now < timed.mark_at {
        return Some(timed.mark_at);
    }
    if timed.log.needs_mark() {
        timed.log.mark();
    }
    timed.has_timer = false;
    None
}

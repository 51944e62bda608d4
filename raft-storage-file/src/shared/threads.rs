//! The two threads of the shared log. One owns the log and writes. The other one reads old entries, so that
//! no write waits for a read.
//!
//! Records that arrive during a flush go into the next frame.

mod simulated;

use std::{
    io,
    sync::{
        Arc, Weak,
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    time::Duration,
};

use raft_actor::{runtime::SharedRuntime, storage::StorageError};
use tokio::sync::oneshot;

use self::simulated::SimulatedWriter;
use super::{record::Record, store::SharedStore};
use crate::log::{
    file_log::StoreAccess,
    store::Store,
    thread::{Thread, ended},
};

/// A frame takes no further records once it has this size.
const FRAME_BYTES: u64 = 8 << 20;

type Reply = oneshot::Sender<Result<(), StorageError>>;

type Work = Box<dyn FnOnce(&mut Writer) + Send>;

/// The records of one group.
struct Write {
    records: Vec<Record>,
    urgency: Urgency,
    reply: Reply,
}

/// How much of the reserve of a segment a write may use.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    Nothing,
    /// The elections of many groups can use up any reserve.
    Half,
    /// A purge frees space, and every backup of shards needs a leader in group 0.
    All,
}

enum Message {
    Write(Write),
    Work(Work),
}

type Reading = Box<dyn FnOnce() + Send>;

/// An open shared log. Dropping it waits for calls in progress, and closes the files.
pub(super) struct SharedLog {
    // Fields are dropped in this order. Each thread ends when its sender is gone.
    reads: Option<Sender<Reading>>,
    _reader: Option<Thread>,
    messages: Arc<Queue>,
    _writer: Option<Thread>,
    _closed: Sender<()>,
}

struct Queue {
    sender: Sender<Message>,
    /// Replaces both threads in a simulator.
    simulated: Option<SimulatedWriter>,
}

impl Queue {
    /// If the thread has ended, this drops the message, and so its `reply`.
    fn send(&self, message: Message) {
        let _ = self.sender.send(message);
        self.simulated.iter().for_each(SimulatedWriter::wake);
    }
}

impl SharedLog {
    /// Starts the threads, or a task of `simulator`. `closed` is dropped when the directory is free again.
    pub(super) fn start(
        store: SharedStore,
        simulator: Option<SharedRuntime>,
        _closed: Sender<()>,
    ) -> Result<SharedLog, StorageError> {
        let folder = store.layout.shared();
        let writer = Writer { store, failure: None, is_full: false };
        let (sender, received) = channel::<Message>();
        if let Some(runtime) = simulator {
            let simulated = Some(SimulatedWriter::start(writer, received, runtime));
            let messages = Arc::new(Queue { sender, simulated });
            return Ok(SharedLog { reads: None, _reader: None, messages, _writer: None, _closed });
        }
        let (reads, readings) = channel::<Reading>();
        let read_all = move || readings.iter().for_each(|read| read());
        // After an error below, the sender must be dropped before its thread is joined.
        let (_reader, reads) = (Some(Thread::spawn("raft-log-read", &folder, read_all)?), Some(reads));
        let _writer = Some(Thread::spawn("raft-log-shared", &folder, move || writer.run(&received))?);
        let messages = Arc::new(Queue { sender, simulated: None });
        Ok(SharedLog { reads, _reader, messages, _writer, _closed })
    }

    /// Starts to write the records. The future completes when they are flushed.
    pub(super) fn write(
        &self,
        records: Vec<Record>,
        urgency: Urgency,
    ) -> impl Future<Output = Result<(), StorageError>> + use<> {
        let (reply, result) = oneshot::channel();
        self.messages.send(Message::Write(Write { records, urgency, reply }));
        async { result.await.map_err(|_| ended())? }
    }

    /// Runs `read` on the thread for reads.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let Some(reads) = &self.reads else { return read() };
        let (reply, result) = oneshot::channel();
        let _ = reads.send(Box::new(move || drop(reply.send(read()))));
        result.await.map_err(|_| ended())?
    }

    /// Queues `work` for the time after the next frame. It also runs if the future is dropped.
    pub(super) fn ask<T: Send + 'static, F: FnOnce(&mut SharedStore) -> T + Send + 'static>(
        &self,
        work: F,
    ) -> impl Future<Output = Result<T, StorageError>> + use<T, F> {
        self.change(|shared| Ok(work(shared)))
    }

    /// Like [`SharedLog::ask`]. An error of `work` is final for all groups, unless the disk is full.
    pub(super) fn change<T, F>(&self, work: F) -> impl Future<Output = Result<T, StorageError>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&mut SharedStore) -> Result<T, StorageError> + Send + 'static,
    {
        let (reply, result) = oneshot::channel();
        let work = |writer: &mut Writer| drop(reply.send(writer.with(work)));
        self.messages.send(Message::Work(Box::new(work)));
        async { result.await.map_err(|_| ended())? }
    }

    pub(super) fn link(&self) -> Link {
        Link(Arc::downgrade(&self.messages))
    }
}

/// Access to the shared log that does not keep it open.
#[derive(Clone)]
pub(super) struct Link(Weak<Queue>);

impl Link {
    /// Runs `work` between two frames, and blocks until then. An error of `work` is final for all groups.
    /// Returns `None` if the log is closed.
    pub(super) fn try_with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut SharedStore) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<Option<T>, StorageError> {
        let (reply, result) = channel();
        let work: Message = Message::Work(Box::new(move |writer| drop(reply.send(writer.with(work)))));
        let Some(queue) = self.0.upgrade() else { return Ok(None) };
        queue.send(work);
        queue.simulated.iter().for_each(SimulatedWriter::run_now);
        drop(queue);
        result.recv().ok().transpose()
    }

    /// Like [`Link::try_with`], for a log that must be open.
    pub(super) fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut SharedStore) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        self.try_with(work)?.ok_or_else(ended)
    }
}

impl StoreAccess for Link {
    fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Store) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<Option<T>, StorageError> {
        self.try_with(|shared| work(&mut shared.store))
    }
}

struct Writer {
    store: SharedStore,
    /// The first error. It is never retried, as in a log of one group.
    failure: Option<String>,
    /// Whether the last frame found no space. Copies would make the next one larger, and its retries slow.
    is_full: bool,
}

impl Writer {
    fn run(mut self, received: &Receiver<Message>) {
        let idle_mark_after: Duration = self.store.store.folder.options.idle_mark_after;
        loop {
            let message: Result<Message, RecvTimeoutError> = match self.needs_mark() {
                true => received.recv_timeout(idle_mark_after),
                false => received.recv().map_err(RecvTimeoutError::from),
            };
            match message {
                Ok(message) => self.handle([message].into_iter().chain(received.try_iter())),
                Err(RecvTimeoutError::Timeout) => self.mark(),
                Err(RecvTimeoutError::Disconnected) => return self.close(),
            }
        }
    }

    fn needs_mark(&self) -> bool {
        self.failure.is_none() && self.store.store.needs_mark()
    }

    fn mark(&mut self) {
        // `with` keeps an error, and every later call returns it.
        let _ = self.with(|shared| shared.store.mark());
    }

    fn close(&mut self) {
        let _ = self.with(|shared| shared.store.close());
    }

    /// Writes one frame with the waiting records, and then does the other work.
    fn handle(&mut self, messages: impl Iterator<Item = Message>) {
        let (mut writes, mut bytes): (Vec<Write>, u64) = Default::default();
        let mut works: Vec<Work> = Vec::new();
        for message in messages {
            match message {
                Message::Work(work) => works.push(work),
                Message::Write(write) => {
                    bytes += write.records.iter().map(|record| record.bytes.len() as u64).sum::<u64>();
                    writes.push(write);
                }
            }
            if bytes >= FRAME_BYTES {
                break;
            }
        }
        if !writes.is_empty() {
            self.write(writes);
            let _ = self.with(SharedStore::delete_segments);
        }
        works.into_iter().for_each(|work| work(self));
    }

    /// Writes one frame, and answers the groups. If the disk is full, the frame has only the urgent records.
    fn write(&mut self, mut writes: Vec<Write>) {
        let records = |it: &mut Write| match it.urgency {
            Urgency::Nothing => std::mem::take(&mut it.records),
            Urgency::Half | Urgency::All => it.records.clone(),
        };
        let all: Vec<Record> = writes.iter_mut().flat_map(records).collect();
        let mut written: Result<(), StorageError> = match self.is_full {
            true => self.with(|shared| shared.append_as(&all, false)),
            false => self.with(|shared| shared.append_and_copy(all).map(drop)),
        };
        self.is_full = written.as_ref().is_err_and(StorageError::is_no_space);
        if self.is_full && writes.iter().any(|it| it.urgency > Urgency::Nothing) {
            // After an error, the next call fails, too.
            let has_half: bool = writes.iter().any(|it| it.urgency == Urgency::Half)
                && self.with(|shared| shared.store.renew_reserve()).unwrap_or(true);
            let needed: Urgency = if has_half { Urgency::Half } else { Urgency::All };
            self.answer(writes.extract_if(.., |it| it.urgency < needed), written);
            if writes.is_empty() {
                return;
            }
            let urgent: Vec<Record> =
                writes.iter_mut().flat_map(|it| std::mem::take(&mut it.records)).collect();
            written = self.with(|shared| shared.append(&urgent));
        }
        let written = written.and_then(|()| self.with(|shared| shared.store.live_files.check_if_due()));
        self.answer(writes.into_iter(), written);
    }

    fn answer(&mut self, writes: impl Iterator<Item = Write>, written: Result<(), StorageError>) {
        let mut error: Option<StorageError> = written.err();
        for write in writes {
            let result: Result<(), StorageError> = match &error {
                Some(full @ StorageError::Io { operation, path, source }) if full.is_no_space() => {
                    Err(StorageError::no_space(
                        operation,
                        path,
                        io::Error::new(source.kind(), source.to_string()),
                    ))
                }
                // The first group gets the error itself.
                _ => error.take().map_or_else(|| self.with(|_| Ok(())), Err),
            };
            // A caller may have stopped waiting.
            let _ = write.reply.send(result);
        }
    }

    fn with<T>(
        &mut self,
        work: impl FnOnce(&mut SharedStore) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if let Some(first) = &self.failure {
            return Err(StorageError::Poisoned { first: first.clone() });
        }
        work(&mut self.store).inspect_err(|error| {
            if !error.is_no_space() {
                tracing::error!(%error, "the shared log has failed; it rejects the requests of all groups");
                self.failure = Some(error.to_string());
            }
        })
    }
}

//! The task that saves the applied entries of a node, and their times.

use std::{
    io::{self, ErrorKind},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, stream};

use super::{
    Archiver, TICK,
    file::{Batch, verify},
    name::{FileName, Writer},
    survey::Surveys,
    timeline::Mark,
};
use crate::{
    backups::{
        LOG_TARGET,
        catalog::History,
        destination::{Content, Files},
        lineage::is_unrecorded,
    },
    node::archive::AppliedEntries,
    runtime::{sleep, until},
    shutdown::ActorGuard,
    status::Status,
    types::{LogIndex, Time},
};

/// A file takes no more entries once it has this size.
const FILE_BYTES: usize = 8 << 20;

/// The log stores no writes while it reads.
const READ_BYTES: u64 = 256 << 10;

/// The longest pause after an error.
const RETRY_MAX: Duration = Duration::from_secs(10);

/// How long a shutdown waits for a destination that makes no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

struct Upload<'a> {
    archiver: &'a Archiver,
    files: Files,
    /// Known after the first survey.
    writer: Option<Writer>,
    surveys: Surveys,
    /// The entries so far, and when they must be saved.
    batch: Option<(Batch, Time)>,
    /// Whether the log has entries from before this start, whose age is unknown.
    has_old_entries: bool,
    pending: Option<Pending>,
    /// When the last file was saved.
    saved_at: Time,
    /// The last file, if it has only marks. The next one has them too, and replaces it.
    replaceable: Option<FileName>,
}

/// A file that has not passed the verification yet.
struct Pending {
    name: FileName,
    bytes: Bytes,
    /// The time of its last mark.
    end_ms: Option<u64>,
    /// When the node had applied no later entry.
    complete: Option<Time>,
}

/// A clean stop waits for `_guard`, and keeps the log open.
pub(super) async fn run(archiver: Arc<Archiver>, files: Files, _guard: ActorGuard) {
    let (runtime, to) = (archiver.runtime.clone(), files.destination.to_string());
    let progress: Arc<AtomicU64> = Arc::default();
    let (clock, noted) = (runtime.clone(), progress.clone());
    let mut upload = Upload {
        archiver: &archiver,
        files: files.reporting(move |_, _, _| noted.store(clock.now().0, Ordering::Relaxed)),
        writer: None,
        surveys: Surveys::default(),
        batch: None,
        has_old_entries: true,
        pending: None,
        saved_at: runtime.now(),
        replaceable: None,
    };
    let gives_up = async {
        archiver.node.core_stopped().await;
        let Some((_, limit)) = archiver.node.last_to_archive() else { return };
        progress.store(runtime.now().0, Ordering::Relaxed);
        while runtime.now() < limit.min(Time(progress.load(Ordering::Relaxed)).after(STALL_TIMEOUT)) {
            sleep(&*runtime, TICK / 5).await;
        }
    };
    until(gives_up, upload.run()).await;
    let state = archiver.state();
    if let Some((last, _)) = archiver.node.last_to_archive().filter(|(last, _)| *last > state.position()) {
        let (first, error) =
            (state.position().next(), state.error.as_deref().unwrap_or("it has not responded"));
        tracing::warn!(
            target: LOG_TARGET,
            to,
            error,
            "the node stops, but has not archived its entries from {first} to {last}; it saves them at its \
             next start, so keep its data"
        );
    }
}

impl Upload<'_> {
    /// Ends when a stopped node has nothing left to save.
    async fn run(&mut self) {
        let Archiver { node, runtime, .. } = self.archiver;
        let mut pause: Duration = TICK;
        loop {
            let is_stopping: bool = node.last_to_archive().is_some();
            let result: io::Result<bool> = self.step(is_stopping).await;
            let error: Option<String> = result.as_ref().err().map(io::Error::to_string);
            let before: Option<String> = std::mem::replace(&mut self.archiver.state().error, error.clone());
            if let (None, Some(error)) = (before, error) {
                let to: String = self.files.destination.to_string();
                tracing::warn!(target: LOG_TARGET, to, error, "cannot archive the log; the node retries");
            }
            let longer: Duration = (pause * 2).min(RETRY_MAX).min(self.archiver.state().interval);
            pause = if result.is_err() { longer } else { TICK };
            match (result, is_stopping) {
                (Ok(true), _) => {}
                (Ok(false), true) => return,
                (Err(_), true) => sleep(&**runtime, TICK).await,
                (_, false) if until(node.core_stopped(), sleep(&**runtime, pause)).await.is_some() => {}
                (_, false) if node.last_to_archive().is_none() => return,
                (_, false) => {}
            }
        }
    }

    /// Returns whether more entries may be due at once.
    async fn step(&mut self, is_stopping: bool) -> io::Result<bool> {
        let archiver: &Archiver = self.archiver;
        let surveyed: io::Result<()> = match self.writer {
            None => self.survey().await,
            Some(_) if is_stopping || !self.surveys.is_due(archiver) => Ok(()),
            Some(_) => until(archiver.node.core_stopped(), self.survey()).await.unwrap_or(Ok(())),
        };
        archiver.state().needs_survey |= surveyed.is_err();
        let Some(writer) = self.writer else { return surveyed.map(|()| false) };
        // A failure of either must not stop the other.
        if self.pending.is_none() {
            self.pending = self.next_file(writer, is_stopping).await?;
        }
        let has_more: bool = self.save().await?.is_some_and(|bytes| is_stopping || bytes >= FILE_BYTES);
        if has_more { Ok(true) } else { surveyed.map(|()| false) }
    }

    async fn next_file(&mut self, writer: Writer, is_stopping: bool) -> io::Result<Option<Pending>> {
        let Archiver { runtime, .. } = self.archiver;
        let is_idle_due: bool = runtime.now().since(self.saved_at) >= self.archiver.state().interval;
        let is_due: bool = self.read(is_stopping).await?;
        if !is_due && (self.batch.is_some() || !(is_idle_due || is_stopping)) {
            return Ok(None);
        }
        let mut complete: Option<Time> = None;
        if self.batch.is_some() {
            // The last mark dates the newest entries, and its read asks for their receipt.
            self.archiver.mark().await;
            complete = Some(runtime.now());
            self.read(is_stopping).await?;
        }
        let Some(batch) = self.take_batch().await? else { return Ok(None) };
        let marks: Vec<Mark> = self.archiver.state().marks_through(batch.last.last.index);
        let end_ms: Option<u64> = marks.last().map(|mark| mark.to_ms);
        let latest: Option<u64> = marks.iter().map(|mark| mark.to_ms / 1000).max();
        let mut seconds: u64 = latest.unwrap_or(runtime.unix_time().as_secs());
        if batch.entries.is_empty() {
            if end_ms.is_none() || end_ms == self.archiver.state().saved_ms {
                return Ok(None);
            }
            seconds = seconds.max(self.replaceable.map_or(0, |it| it.seconds + 1));
        }
        let complete: Option<Time> = complete.filter(|_| batch.entries.len() < FILE_BYTES);
        let (name, bytes) = batch.finish(writer, marks, (seconds, runtime.random()))?;
        Ok(Some(Pending { name, bytes, end_ms, complete }))
    }

    /// An idle node gets a batch without entries. Only its marks prove that nothing has happened since.
    async fn take_batch(&mut self) -> io::Result<Option<Batch>> {
        if let Some((batch, _)) = self.batch.take() {
            return Ok(Some(batch));
        }
        let saved: LogIndex = self.archiver.state().saved;
        let read =
            self.read_after(saved).await?.filter(|it| it.previous.index == saved && it.entries.is_empty());
        let Some(read) = read else { return Ok(None) };
        let mut batch = Batch::after(read.previous);
        batch.add(read).map(|()| Some(batch))
    }

    async fn read_after(&self, index: LogIndex) -> io::Result<Option<AppliedEntries>> {
        let read = self.archiver.node.read_applied(index, READ_BYTES).await;
        read.map_err(|error| io::Error::other(format!("cannot read the log: {error}")))
    }

    /// Adds the new entries to the batch. Returns whether it is due.
    async fn read(&mut self, is_stopping: bool) -> io::Result<bool> {
        let Archiver { node, runtime, .. } = self.archiver;
        loop {
            let saved: LogIndex = self.archiver.state().saved;
            let after: LogIndex = self.batch.as_ref().map_or(saved, |(batch, _)| batch.last.last.index);
            if self.batch.as_ref().is_some_and(|(batch, _)| batch.entries.len() >= FILE_BYTES) {
                return Ok(true);
            }
            let Some(read) = self.read_after(after).await? else { return Ok(is_stopping) };
            if read.previous.index > after && self.batch.is_some() {
                return Ok(true);
            } else if read.previous.index > after {
                let mut state = self.archiver.state();
                state.note_gap(read.previous.index, runtime.now());
                state.saved = read.previous.index;
                node.record_archived(read.previous.index);
            }
            let is_urgent: bool = is_stopping || read.is_awaited;
            let is_last: bool = read.entries.last().is_none_or(|entry| entry.id.index == read.applied);
            if !read.entries.is_empty() {
                let wait = if self.has_old_entries { Duration::ZERO } else { self.archiver.state().interval };
                let new = || (Batch::after(read.previous), runtime.now().after(wait));
                self.batch.get_or_insert_with(new).0.add(read)?;
            }
            if is_last {
                self.has_old_entries = false;
                return Ok(self.batch.as_ref().is_some_and(|(_, due)| is_urgent || *due <= runtime.now()));
            }
        }
    }

    /// Saves the pending file, and reads it back. Returns its size.
    async fn save(&mut self) -> io::Result<Option<usize>> {
        let Some(Pending { name, ref bytes, end_ms, complete }) = self.pending else { return Ok(None) };
        let (file, size, destination) = (name.to_string(), bytes.len(), &self.files.destination);
        let failed = |error: io::Error| io::Error::other(format!("cannot save {file}: {error}"));
        // Small files could otherwise fill the disk. No backup would then fit, and so nothing would expire.
        // The second of two backups also needs room for a snapshot.
        let room: u64 = 3 * self.surveys.backup_bytes();
        match destination.save(&file, Content::Pieces(stream::iter([Ok(bytes.clone())]).boxed()), room).await
        {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(failed(error)),
            _ => {}
        }
        (self.files.report)("saving", 1, 2);
        if let Err(error) = self.files.read(&file, move |source| verify(name, source)).await {
            if error.kind() == ErrorKind::InvalidData {
                destination.delete(&file).await.map_err(failed)?;
            }
            return Err(failed(error));
        }
        tracing::debug!(target: LOG_TARGET, file, bytes = size, "archived log entries");
        (self.files.report)("saving", 2, 2);
        {
            let mut state = self.archiver.state();
            state.saved_ms = end_ms.or(state.saved_ms);
            if name.has_entries() {
                state.record_saved(name.last, complete);
            }
        }
        self.archiver.node.record_archived(name.last);
        (self.pending, self.saved_at) = (None, self.archiver.runtime.now());
        if let Some(old) = std::mem::replace(&mut self.replaceable, (!name.has_entries()).then_some(name)) {
            // A file that stays expires like the others.
            let _ = destination.delete(&old.to_string()).await;
        }
        Ok(Some(size))
    }

    /// The first survey also finds the entry after which this node continues.
    async fn survey(&mut self) -> io::Result<()> {
        let archiver: &Archiver = self.archiver;
        let status: Status = archiver.node.0.status().await;
        // A cluster that is new, restored or recovered must first settle on its history.
        let is_new: bool = status.applied_index.0 == 0 || is_unrecorded(&status, &status.membership);
        if is_new || matches!(archiver.node.read_applied(status.applied_index, 0).await, Ok(None)) {
            return Ok(());
        }
        archiver.state().needs_survey = false;
        let Some(history) = self.surveys.look(archiver, &self.files, &status.membership).await? else {
            return Ok(());
        };
        self.resume(&status, &history);
        self.surveys.judge(archiver, &self.files, &history).await
    }

    fn resume(&mut self, status: &Status, history: &History) {
        let Archiver { node, runtime, cluster, .. } = self.archiver;
        let (genesis, mut state) = (status.membership.genesis(), self.archiver.state());
        let writer = Writer { cluster: *cluster, genesis, node: status.id, incarnation: status.incarnation };
        if self.writer.replace(writer).is_none() {
            let own = history.files.iter().filter(|it| it.writer == writer && it.has_entries());
            // A repair can have shortened the log.
            let saved: Option<LogIndex> = own.map(|it| it.last.min(status.last_log_id.index)).max();
            state.saved = saved.unwrap_or_default().max(status.first_index.previous());
            node.record_archived(state.saved);
            if history.files.is_empty() {
                state.ask_for_first_backup(runtime.now());
            }
        }
        // A file that does not fit must not keep the later entries out for good.
        let oldest: LogIndex = history.backups.first().map_or(LogIndex(0), |backup| backup.name.index);
        if self.pending.take_if(|it| it.name.last < oldest).is_some() {
            state.record_saved(oldest, None);
            node.record_archived(oldest);
        }
    }
}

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
    Archiver, RETRY_MAX, TICK,
    file::{Batch, verify},
    name::{FileName, Writer},
    survey::Surveys,
    timeline::Mark,
};
use crate::{
    actors::shutdown_state::ActorGuard,
    backups::destination::{Content, Files},
    environment::runtime::{sleep, until},
    model::types::{LogIndex, Time},
    node::archive::AppliedEntries,
};

/// A file takes no more entries once it has this size.
const FILE_BYTES: usize = 8 << 20;

/// The log stores no writes while it reads.
const READ_BYTES: u64 = 256 << 10;

/// How long a shutdown waits for a destination that makes no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

struct Upload<'a> {
    archiver: &'a Archiver,
    files: Files,
    pause: Duration,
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
        pause: TICK,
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
            to,
            error,
            "the node stops, but has not archived its entries from {first} to {last}; it saves them at its \
             next start, so keep its data"
        );
    }
}

impl Upload<'_> {
    /// Ends when a stopped node has nothing left to save. Only the first survey delays the uploads.
    async fn run(&mut self) {
        let (archiver, mut surveys) = (self.archiver, Surveys::default());
        let writer: Writer = loop {
            let is_stopping: bool = archiver.node.last_to_archive().is_some();
            let surveyed: io::Result<()> = surveys.run(archiver, &self.files).await;
            if let Some(writer) = surveys.writer {
                break writer;
            } else if !self.pause_after(surveyed.map(|()| false), is_stopping).await {
                return;
            }
        };
        let files = Files::new(self.files.destination.clone());
        let uploads = async {
            loop {
                let is_stopping: bool = archiver.node.last_to_archive().is_some();
                let result: io::Result<bool> = self.step(writer, is_stopping).await;
                if !self.pause_after(result, is_stopping).await {
                    return;
                }
            }
        };
        until(surveys.repeat(archiver, &files), uploads).await;
    }

    /// `result` says whether more entries may be due at once. Returns whether another step must follow.
    async fn pause_after(&mut self, result: io::Result<bool>, is_stopping: bool) -> bool {
        let Archiver { node, runtime, .. } = self.archiver;
        let error: Option<String> = result.as_ref().err().map(io::Error::to_string);
        let before: Option<String> = std::mem::replace(&mut self.archiver.state().error, error.clone());
        if let (None, Some(error)) = (before, error) {
            let to: String = self.files.destination.to_string();
            tracing::warn!(to, error, "cannot archive the log; the node retries");
        }
        let longer: Duration = (self.pause * 2).min(RETRY_MAX).min(self.archiver.state().interval);
        self.pause = if result.is_err() { longer } else { TICK };
        match (result, is_stopping) {
            (Ok(true), _) => true,
            (Ok(false), true) => false,
            (Err(_), true) => {
                sleep(&**runtime, TICK).await;
                true
            }
            (_, false) => {
                let runs: bool = until(node.core_stopped(), sleep(&**runtime, self.pause)).await.is_some();
                runs || node.last_to_archive().is_some()
            }
        }
    }

    /// Returns whether more entries may be due at once.
    async fn step(&mut self, writer: Writer, is_stopping: bool) -> io::Result<bool> {
        // A file that does not fit must not keep the later entries out for good.
        let oldest: LogIndex = self.archiver.state().oldest_backup;
        if self.pending.take_if(|it| it.name.last < oldest).is_some() {
            self.archiver.state().record_saved(oldest, None);
            self.archiver.node.record_archived(oldest);
        }
        if self.pending.is_none() {
            self.pending = self.next_file(writer, is_stopping).await?;
        }
        Ok(self.save().await?.is_some_and(|bytes| is_stopping || bytes >= FILE_BYTES))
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
        let room: u64 = 3 * self.archiver.state().backup_bytes;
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
        tracing::debug!(file, bytes = size, "archived log entries");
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
}

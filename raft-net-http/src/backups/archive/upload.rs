//! The thread that saves the applied entries of a node, and looks for the files of the others.

use std::{
    io::{self, ErrorKind},
    iter,
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use raft_actor::{membership::Membership, status::Status, types::LogIndex};
use tokio::runtime::Runtime;

use super::{
    Archiver, TICK,
    coverage::Coverage,
    file::{Batch, Opened},
    history::{Histories, History, Writers},
    name::{FileName, Writer},
    state::now_ms,
    watch::mark,
};
use crate::backups::{LOG_TARGET, destination::Destination, lineage::has_incarnations};

/// A file takes no more entries once it has this size.
const FILE_BYTES: usize = 8 << 20;

/// The log stores no writes while it reads.
const READ_BYTES: u64 = 256 << 10;

/// A leader appends a receipt within 100 ms after it has applied a command.
const RECEIPT_WAIT: Duration = Duration::from_millis(150);

/// The longest pause after an error.
const RETRY_MAX: Duration = Duration::from_secs(10);

struct Upload<'a> {
    archiver: &'a Archiver,
    runtime: &'a Runtime,
    /// Known after the first survey.
    writer: Option<Writer>,
    archive: Option<Box<dyn Destination>>,
    surveyed: Instant,
    /// The entries so far, and when they must be saved.
    batch: Option<(Batch, Instant)>,
    /// Whether the log has entries from before this start, whose age is unknown.
    has_old_entries: bool,
    /// A file that has not passed the verification yet.
    pending: Option<(FileName, Bytes)>,
}

pub(super) fn run(archiver: &Archiver, runtime: &Runtime) {
    let (writer, archive, batch, pending) = (None, None, None, None);
    let surveyed = Instant::now();
    let mut upload =
        Upload { archiver, runtime, writer, archive, surveyed, batch, has_old_entries: true, pending };
    let mut pause: Duration = TICK;
    while !archiver.node.has_stopped() {
        let is_stopping: bool = archiver.shared.state().needs_flush;
        // The S3 client panics on some invalid variables.
        let result = catch_unwind(AssertUnwindSafe(|| upload.step(is_stopping)));
        let result = result.unwrap_or_else(|_| Err(io::Error::other("the attempt has panicked")));
        let (has_more, error) = (matches!(result, Ok(true)), result.err().map(|error| error.to_string()));
        let mut state = archiver.shared.state();
        state.needs_flush &= !is_stopping || has_more;
        let before: Option<String> = std::mem::replace(&mut state.error, error.clone());
        pause = if error.is_some() { (pause * 2).min(RETRY_MAX).min(state.interval) } else { TICK };
        drop(state);
        if let (None, Some(error)) = (before, error.filter(|_| !archiver.node.has_stopped())) {
            let to: String = archiver.location.to_string();
            tracing::warn!(target: LOG_TARGET, to, error, "cannot archive the log; the node retries");
        }
        let until: Instant = Instant::now() + pause;
        while !has_more && Instant::now() < until && !archiver.shared.state().needs_flush {
            thread::sleep(TICK / 5);
        }
    }
}

impl Upload<'_> {
    /// Returns whether more entries may be due at once.
    fn step(&mut self, is_stopping: bool) -> io::Result<bool> {
        let is_due: bool = {
            let mut state = self.archiver.shared.state();
            let is_in_doubt: bool = state.doubt.is_some() && self.surveyed.elapsed() >= state.interval;
            std::mem::take(&mut state.needs_survey) || is_in_doubt
        };
        let surveyed = if (is_due && !is_stopping) || self.writer.is_none() { self.survey() } else { Ok(()) };
        self.archiver.shared.state().needs_survey |= surveyed.is_err();
        // A failure of either must not stop the other.
        let has_more: io::Result<bool> = self.upload(is_stopping);
        if matches!(has_more, Ok(true)) { has_more } else { surveyed.and(has_more) }
    }

    fn upload(&mut self, is_stopping: bool) -> io::Result<bool> {
        let Some(writer) = self.writer else { return Ok(false) };
        if self.pending.is_none() && self.read(is_stopping)? {
            let lacks_receipt = |it: &Batch| it.ends_with_command() && it.entries.len() < FILE_BYTES;
            if is_stopping && self.batch.as_ref().is_some_and(|(batch, _)| lacks_receipt(batch)) {
                thread::sleep(RECEIPT_WAIT);
            }
            // The last mark dates the newest entries.
            mark(self.archiver, self.runtime);
            self.read(is_stopping)?;
            let Some((batch, _)) = self.batch.take() else { return Ok(false) };
            let marks = self.archiver.shared.state().take_marks(batch.last.last.index);
            self.pending = Some(batch.finish(writer, marks, now_ms())?);
        }
        self.save()
    }

    /// Adds the new entries to the batch. Returns whether it is due.
    fn read(&mut self, is_stopping: bool) -> io::Result<bool> {
        let Archiver { node, shared, .. } = self.archiver;
        loop {
            let saved: LogIndex = shared.state().saved;
            let after: LogIndex = self.batch.as_ref().map_or(saved, |(batch, _)| batch.last.last.index);
            if self.batch.as_ref().is_some_and(|(batch, _)| batch.entries.len() >= FILE_BYTES) {
                return Ok(true);
            }
            let read = self.runtime.block_on(node.read_applied(after, READ_BYTES));
            let Some(read) = read.map_err(|it| io::Error::other(format!("cannot read the log: {it}")))?
            else {
                return Ok(false);
            };
            if read.previous.index > after && self.batch.is_some() {
                return Ok(true);
            } else if read.previous.index > after {
                let mut state = shared.state();
                state.note_gap(read.previous.index, Instant::now());
                state.saved = read.previous.index;
                node.record_archived(read.previous.index);
            }
            let is_urgent: bool = is_stopping || read.is_awaited;
            let is_last: bool = read.entries.last().is_none_or(|entry| entry.id.index == read.applied);
            if !read.entries.is_empty() {
                let wait: Duration =
                    if self.has_old_entries { Duration::ZERO } else { shared.state().interval };
                self.batch
                    .get_or_insert_with(|| (Batch::after(read.previous), Instant::now() + wait))
                    .0
                    .add(read)?;
            }
            if is_last {
                self.has_old_entries = false;
                return Ok(self.batch.as_ref().is_some_and(|(_, due)| is_urgent || *due <= Instant::now()));
            }
        }
    }

    /// Saves the pending file, and reads it back. Returns whether more entries may be due at once.
    fn save(&mut self) -> io::Result<bool> {
        let (Some((name, bytes)), Some(archive)) = (&self.pending, &self.archive) else { return Ok(false) };
        let (file, is_full) = (name.to_string(), bytes.len() >= FILE_BYTES);
        let failed = |error: io::Error| io::Error::other(format!("cannot save {file}: {error}"));
        match archive.save(&file, &mut iter::once(Ok(bytes.clone()))) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(failed(error)),
            _ => {}
        }
        if let Err(error) = Opened::new(&**archive, name).and_then(Opened::verify) {
            if error.kind() == ErrorKind::InvalidData {
                archive.delete(&file).map_err(failed)?;
            }
            return Err(failed(error));
        }
        tracing::debug!(target: LOG_TARGET, file, bytes = bytes.len(), "archived log entries");
        self.archiver.shared.state().record_saved(name.last);
        self.archiver.node.record_archived(name.last);
        self.pending = None;
        Ok(is_full)
    }

    /// Lists the destination. The first survey also finds the entry after which this node continues.
    fn survey(&mut self) -> io::Result<()> {
        let Archiver { node, cluster, location, shared } = self.archiver;
        let status: Status = self.runtime.block_on(node.status());
        let (members, incarnation): (&Membership, u64) = (&status.membership, status.incarnation);
        // A cluster that is new, restored or recovered must first settle on its history.
        let read = self.runtime.block_on(node.read_applied(status.applied_index, 0));
        if status.applied_index.0 == 0
            || matches!(read, Ok(None))
            || (incarnation != 0 && !has_incarnations(members))
        {
            return Ok(());
        }
        self.surveyed = Instant::now();
        let writer = Writer { cluster: *cluster, genesis: members.genesis(), node: status.id, incarnation };
        let own: String = format!("cluster{cluster}-node{}", status.id);
        let (backups, archive) = (location.open(&own)?, location.open_archive(&own, 0)?);
        let writers = Writers::of(&*archive, *cluster, members)?;
        let mut histories = Histories::of(&*archive, &writers)?;
        histories.add_backups(&*backups, |name| name.cluster == *cluster)?;
        let history: History = histories.take(*cluster, members);
        let mut coverage = Coverage::default();
        history.writers.iter().for_each(|writer| coverage.extend(&writers.0[writer].coverage));
        let newest = history.backups.last().map(|name| backups.metadata(&name.to_string())).transpose()?;
        // Small files could otherwise fill the disk. No backup would then fit, and so nothing would expire.
        // The second of two backups also needs room for a snapshot.
        self.archive = Some(location.open_archive(&own, newest.map_or(0, |(bytes, _)| 3 * bytes))?);
        let mut state = shared.state();
        if self.writer.replace(writer).is_none() {
            // A repair can have shortened the log.
            let saved = writers.0.get(&writer).map(|files| files.newest.last.min(status.last_log_id.index));
            state.saved = saved.unwrap_or_default().max(status.first_index.previous());
            node.record_archived(state.saved);
            if history.writers.is_empty() {
                state.ask_for_first_backup(Instant::now());
            }
        }
        // A file that does not fit must not keep the later entries out for good.
        let oldest: LogIndex = history.backups.first().map_or(LogIndex(0), |backup| backup.index);
        if self.pending.take_if(|(name, _)| name.last < oldest).is_some() {
            state.take_marks(oldest.previous());
            state.record_saved(oldest);
            node.record_archived(oldest);
        }
        state.survey(&coverage, &history.backups, Instant::now());
        Ok(())
    }
}

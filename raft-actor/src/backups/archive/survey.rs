//! Checks what a node claims about the archive.
//!
//! A quick survey lists only the files since the newest backup. A full one follows if anything has changed or
//! is in doubt, and once per `backup_interval`.

use std::{collections::BTreeSet, io, time::Duration};

use super::{
    Archiver, RETRY_MAX, TICK,
    coverage::Coverage,
    file::read_head,
    name::{FileName, Writer},
    state::CLAIM_INTERVALS,
};
use crate::{
    backups::{
        catalog::{Catalog, History, list_archive, list_backups},
        destination::{Files, Found, header},
        lineage::is_unrecorded,
        name::Name,
    },
    environment::runtime::sleep,
    model::{
        membership::Membership,
        status::Status,
        types::{LogIndex, Time},
    },
    node::AnyNode,
};

/// How many files are read for the time of a backup.
const DATING_FILES: usize = 8;

#[derive(Default)]
pub(super) struct Surveys {
    /// Known after the first survey.
    pub(super) writer: Option<Writer>,
    /// When the last one has begun, and how long it has taken.
    last: (Time, Duration),
    full_due: Time,
    known: Option<Known>,
    /// The backups whose size has changed.
    damaged: Vec<Name>,
}

/// What the last full survey has found.
struct Known {
    /// All backups with this cluster id.
    names: Vec<Name>,
    newest: Name,
    bytes: u64,
    /// The earliest date of a file that continues the newest backup.
    since: u64,
    writers: BTreeSet<Writer>,
}

impl Surveys {
    /// Never ends. A listing can take minutes, so this runs beside the uploads.
    pub(super) async fn repeat(&mut self, archiver: &Archiver, files: &Files) {
        loop {
            sleep(&*archiver.runtime, TICK).await;
            if !self.is_due(archiver) || archiver.node.0.has_stopped() {
                continue;
            }
            let error: Option<String> = self.run(archiver, files).await.err().map(|it| it.to_string());
            let before: Option<String> = std::mem::replace(&mut archiver.state().survey_error, error.clone());
            let Some(error) = error else { continue };
            if before.is_none() {
                let to: String = files.destination.to_string();
                tracing::warn!(to, error, "cannot check the log archive");
            }
            archiver.state().needs_survey = true;
            let pause: Duration = archiver.state().interval.min(RETRY_MAX);
            sleep(&*archiver.runtime, pause).await;
        }
    }

    /// A survey begins early enough to end before the claim of the last one.
    fn is_due(&self, archiver: &Archiver) -> bool {
        let ((began, took), now, state) = (self.last, archiver.runtime.now(), archiver.state());
        let pause: Duration = match state.doubt {
            Some(_) => state.interval,
            None => state.interval.saturating_mul(CLAIM_INTERVALS - 1).saturating_sub(took * 2),
        };
        state.needs_survey || now.since(began) >= pause.max(state.interval) || now >= self.full_due
    }

    pub(super) async fn run(&mut self, archiver: &Archiver, files: &Files) -> io::Result<()> {
        let status: Status = archiver.node.0.status().await;
        // A cluster that is new, restored or recovered must first settle on its history.
        let is_new: bool = status.applied_index.0 == 0 || is_unrecorded(&status, &status.membership);
        if is_new || matches!(archiver.node.read_applied(status.applied_index, 0).await, Ok(None)) {
            return Ok(());
        }
        let (began, mut position): (Time, LogIndex) = (archiver.runtime.now(), archiver.state().position());
        (self.last.0, archiver.state().needs_survey) = (began, false);
        let names: Vec<Name> = list_backups(files, Some(archiver.cluster)).await?;
        let is_sure: bool = archiver.state().doubt.is_none() && began < self.full_due;
        if self.has_newest(files).await? && is_sure && self.reaches(files, &names, position).await? {
            archiver.state().confirm(began);
            self.last.1 = archiver.runtime.now().since(began);
            return Ok(());
        }
        self.full_due = began;
        let history: History = self.look(archiver, files, names, &status.membership).await?;
        if self.writer.is_none() {
            self.writer = Some(resume(archiver, &status, &history));
            position = archiver.state().position();
        }
        let end: LogIndex = archiver.state().required(position);
        let time_ms: Option<u64> = match history.oldest_reaching(end) {
            Some(oldest) => first_time(files, &history, oldest.index).await?,
            None => None,
        };
        let (took, mut state) = (archiver.runtime.now().since(began), archiver.state());
        state.survey(&history, end, time_ms, began);
        // A gap may have appeared during the last reads.
        state.needs_survey |= state.required(position) > end;
        state.backup_bytes = self.known.as_ref().map_or(0, |known| known.bytes);
        self.last.1 = took;
        self.full_due = began.after(archiver.schedule.interval.saturating_sub(took * 2).max(took * 2));
        Ok(())
    }

    async fn look(
        &mut self,
        archiver: &Archiver,
        files: &Files,
        names: Vec<Name>,
        members: &Membership,
    ) -> io::Result<History> {
        let mut catalog = Catalog::default();
        catalog.add_backups(files, &names).await?;
        catalog.add_archive(files, archiver.cluster, members).await?;
        let mut history: History = catalog.take(archiver.cluster, members);
        history.backups.retain(|it| !self.damaged.contains(&it.name));
        self.known = None;
        if let Some(newest) = history.backups.last().map(|it| it.name) {
            let later = history.files.iter().filter(|it| it.last > newest.index).map(|it| it.seconds);
            let since: u64 = later.fold(newest.seconds, u64::min);
            let writers = history.files.iter().map(|it| it.writer).collect();
            let bytes: u64 = files.destination.size(&newest.to_string()).await?;
            self.known = Some(Known { names, newest, bytes, since, writers });
        }
        Ok(history)
    }

    async fn has_newest(&mut self, files: &Files) -> io::Result<bool> {
        let Some(Known { newest, bytes, .. }) = self.known else { return Ok(false) };
        let file: String = newest.to_string();
        let Some(size) = Found::of(&file, files.destination.size(&file).await)?.readable() else {
            return Ok(false);
        };
        self.damaged.extend((size != bytes).then_some(newest));
        let header = Found::of(&file, files.read(&file, |source| header((), source)).await)?;
        Ok(size == bytes && header.readable().is_some())
    }

    /// Returns whether the backups are unchanged, and the files continue the newest one up to `end`.
    async fn reaches(&self, files: &Files, names: &[Name], end: LogIndex) -> io::Result<bool> {
        let Some(known) = self.known.as_ref().filter(|it| it.names == names) else { return Ok(false) };
        let mut later: Vec<FileName> = list_archive(files, Some((known.newest.cluster, known.since))).await?;
        later.retain(|name| known.writers.contains(&name.writer));
        Ok(Coverage::of(&later).end_from(known.newest.index) >= end)
    }
}

/// Finds the entry after which this node continues to archive.
fn resume(archiver: &Archiver, status: &Status, history: &History) -> Writer {
    let (cluster, genesis) = (archiver.cluster, status.membership.genesis());
    let writer = Writer { cluster, genesis, node: status.id, incarnation: status.incarnation };
    let own = history.files.iter().filter(|it| it.writer == writer && it.has_entries());
    // A repair can have shortened the log.
    let saved: Option<LogIndex> = own.map(|it| it.last.min(status.last_log_id.index)).max();
    let mut state = archiver.state();
    state.saved = saved.unwrap_or_default().max(status.first_index.previous());
    archiver.node.record_archived(state.saved);
    if history.files.is_empty() {
        state.ask_for_first_backup(archiver.runtime.now());
    }
    writer
}

/// Returns the earliest time in the first file that dates an entry. A replay of that time reads this file,
/// but not a later one in which a slow clock has given the entry an earlier time.
async fn first_time(files: &Files, history: &History, index: LogIndex) -> io::Result<Option<u64>> {
    let later =
        Vec::from_iter(history.files.iter().copied().filter(|it| it.last >= index).take(DATING_FILES));
    let heads = files.read_all("reading the times", &later, read_head).await?.into_iter();
    let mut marks = heads.filter_map(|(_, head)| head.readable()).flat_map(|(head, _)| head.marks);
    Ok(marks.find(|mark| mark.index >= index).map(|mark| mark.from_ms))
}

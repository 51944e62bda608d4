//! Checks what a node claims about the archive.
//!
//! A quick survey lists only the files since the newest backup. A full one follows if anything has changed or
//! is in doubt, and once per `backup_interval`.

use std::{collections::BTreeSet, io, time::Duration};

use super::{
    Archiver,
    coverage::Coverage,
    file::read_head,
    name::{FileName, Writer},
    state::CLAIM_INTERVALS,
};
use crate::{
    backups::{
        catalog::{Catalog, History, list_archive, list_backups},
        destination::{Files, Found, header},
        name::Name,
    },
    membership::Membership,
    types::{LogIndex, Time},
};

/// How many files are read for the time of a backup.
const DATING_FILES: usize = 8;

#[derive(Default)]
pub(super) struct Surveys {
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
    /// A survey begins early enough to end before the claim of the last one.
    pub(super) fn is_due(&self, archiver: &Archiver) -> bool {
        let ((began, took), now, state) = (self.last, archiver.runtime.now(), archiver.state());
        let pause: Duration = match state.doubt {
            Some(_) => state.interval,
            None => state.interval.saturating_mul(CLAIM_INTERVALS - 1).saturating_sub(took * 2),
        };
        state.needs_survey || now.since(began) >= pause.max(state.interval) || now >= self.full_due
    }

    /// Returns the size of the newest backup, or 0.
    pub(super) fn backup_bytes(&self) -> u64 {
        self.known.as_ref().map_or(0, |known| known.bytes)
    }

    /// Returns the history after a full survey. The caller must pass it to [`Surveys::judge`].
    pub(super) async fn look(
        &mut self,
        archiver: &Archiver,
        files: &Files,
        members: &Membership,
    ) -> io::Result<Option<History>> {
        let began: Time = archiver.runtime.now();
        self.last.0 = began;
        let names: Vec<Name> = list_backups(files, Some(archiver.cluster)).await?;
        let is_sure: bool = archiver.state().doubt.is_none() && began < self.full_due;
        if self.has_newest(files).await? && is_sure && self.is_unchanged(archiver, files, &names).await? {
            archiver.state().confirm(began);
            self.last.1 = archiver.runtime.now().since(began);
            return Ok(None);
        }
        self.full_due = began;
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
        Ok(Some(history))
    }

    pub(super) async fn judge(
        &mut self,
        archiver: &Archiver,
        files: &Files,
        history: &History,
    ) -> io::Result<()> {
        let oldest: Option<Name> = history.oldest_reaching(archiver.state().position());
        let time_ms: Option<u64> = match oldest {
            Some(oldest) => first_time(files, history, oldest.index).await?,
            None => None,
        };
        let began: Time = self.last.0;
        archiver.state().survey(history, time_ms, began);
        self.last.1 = archiver.runtime.now().since(began);
        self.full_due =
            began.after(archiver.schedule.interval.saturating_sub(self.last.1 * 2).max(self.last.1 * 2));
        Ok(())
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

    async fn is_unchanged(&self, archiver: &Archiver, files: &Files, names: &[Name]) -> io::Result<bool> {
        let Some(known) = self.known.as_ref().filter(|it| it.names == names) else { return Ok(false) };
        let mut later: Vec<FileName> = list_archive(files, Some((archiver.cluster, known.since))).await?;
        later.retain(|name| known.writers.contains(&name.writer));
        Ok(Coverage::of(&later).end_from(known.newest.index) >= archiver.state().position())
    }
}

/// Returns the earliest saved time at which the log had an entry.
async fn first_time(files: &Files, history: &History, index: LogIndex) -> io::Result<Option<u64>> {
    let later =
        Vec::from_iter(history.files.iter().copied().filter(|it| it.last >= index).take(DATING_FILES));
    let heads = files.read_all("reading the times", &later, read_head).await?.into_iter();
    let marks = heads.filter_map(|(_, head)| head.readable()).flat_map(|(head, _)| head.marks);
    Ok(marks.filter(|mark| mark.index >= index).min().map(|mark| mark.from_ms))
}

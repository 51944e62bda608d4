//! What the threads of the archive and the schedule share, and when a gap needs a backup or an alarm.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant, SystemTime},
};

use raft_actor::{
    internal::ProblemKind,
    status::{Alarm, ArchiveStatus},
    types::LogIndex,
};
use tokio::time::sleep;

use super::{coverage::Coverage, timeline::Mark};
use crate::backups::name::Name;

/// The marks of seven busy hours. While the destination hangs, the later entries get none.
const MARKS_MAX: usize = 100_000;

/// How long a shutdown waits for the last file.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// Each node leaves this much time to the one before it, so that one backup serves all.
const TURN: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Archiving(Mutex<State>);

/// A backup that the archive needs. It must have at least this index and this date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub(crate) index: LogIndex,
    pub(crate) seconds: u64,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// Zero unless the node archives its log.
    pub(super) interval: Duration,
    repair_pause: Duration,
    started_seconds: u64,
    /// The node's place among the members with state.
    pub(super) rank: u32,
    /// This node has archived or lost the entries up to this one.
    pub(super) saved: LogIndex,
    purged: Option<LogIndex>,
    /// The end of the newest gap, so the index that a backup needs to close it.
    gap_end: LogIndex,
    unsaved: u64,
    unsaved_since_ms: Option<u64>,
    marks: VecDeque<Mark>,
    pub(super) error: Option<String>,
    start_seconds: Option<u64>,
    has_old_gaps: bool,
    /// Since when the chain from the newest backup is not known to be whole.
    pub(super) doubt: Option<Instant>,
    is_broken: bool,
    wanted: Option<(Wanted, Instant)>,
    repair_began: Option<Instant>,
    repair_ended: Option<Instant>,
    pub(super) needs_survey: bool,
    pub(super) needs_flush: bool,
}

pub(super) fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

impl State {
    pub(super) fn begin(&mut self, interval: Duration, repair_pause: Duration) {
        (self.interval, self.repair_pause, self.started_seconds) = (interval, repair_pause, now_ms() / 1000);
    }

    /// The time in which the other nodes save their entries twice, and this one looks for them.
    fn grace(&self) -> Duration {
        (self.interval.saturating_mul(12) / 5).max(Duration::from_secs(5))
    }

    /// The entry after which this node's next file begins.
    pub(super) fn position(&self) -> LogIndex {
        self.saved.max(self.purged.unwrap_or_default())
    }

    pub(super) fn mark(&mut self, index: LogIndex, time_ms: u64) {
        let has_room: bool = self.marks.len() < MARKS_MAX;
        match self.marks.back_mut() {
            Some(last) if last.index == index => {
                (last.from_ms, last.to_ms) = (last.from_ms.min(time_ms), last.to_ms.max(time_ms));
            }
            Some(last) if last.index > index || !has_room => {}
            _ => self.marks.push_back(Mark { index, from_ms: time_ms, to_ms: time_ms }),
        }
    }

    pub(super) fn take_marks(&mut self, last: LogIndex) -> Vec<Mark> {
        self.marks.drain(..self.marks.partition_point(|mark| mark.index <= last)).collect()
    }

    pub(super) fn record_saved(&mut self, last: LogIndex) {
        self.unsaved = self.unsaved.saturating_sub(last.0.saturating_sub(self.position().0));
        self.saved = last;
        self.unsaved_since_ms = self.marks.iter().find(|mark| mark.index > last).map(|mark| mark.from_ms);
    }

    pub(super) fn note_gap(&mut self, end: LogIndex, now: Instant) {
        self.doubt.get_or_insert(now);
        self.gap_end = self.gap_end.max(end);
        self.wanted.iter_mut().for_each(|(wanted, _)| wanted.index = wanted.index.max(end));
    }

    /// Follows the log of the node, and asks for a backup if no node has closed a gap in time.
    pub(super) fn follow(&mut self, purged: LogIndex, applied: LogIndex, now: Instant) {
        // Only a survey can tell what an earlier run has saved.
        if self.purged.is_some() && purged > self.position() {
            self.note_gap(purged, now);
        }
        self.purged = Some(purged);
        self.unsaved = applied.0.saturating_sub(self.position().0);
        self.unsaved_since_ms = (self.unsaved > 0).then(|| self.unsaved_since_ms.unwrap_or_else(now_ms));
        let grace: Duration = self.grace();
        let is_over = |since: Option<Instant>, time: Duration| since.is_some_and(|it| now - it >= time);
        let may_repair: bool = self.repair_began.is_none() || is_over(self.repair_began, self.repair_pause);
        if is_over(self.doubt, grace + TURN * self.rank) && may_repair && self.wanted.is_none() {
            self.wanted = Some((Wanted { index: self.gap_end, seconds: 0 }, now));
            (self.repair_began, self.repair_ended) = (Some(now), None);
        }
        // The next repair does not end the alarm before it has worked.
        self.is_broken = is_over(self.doubt, grace + TURN * self.rank)
            && (self.is_broken || is_over(self.repair_ended, grace));
    }

    /// Judges the files of all nodes in this history. `backups` are ordered by index.
    pub(super) fn survey(&mut self, coverage: &Coverage, backups: &[Name], now: Instant) {
        // A new backup is usually ahead of the files. The log still has those entries, so they are no gap.
        let end: LogIndex = self.position();
        let is_chained = |backup: &&Name| coverage.end_from(backup.index) >= end;
        self.start_seconds = backups.iter().find(is_chained).map(|backup| backup.seconds);
        // A backup from before the first file shows no gap.
        let is_cut = |it: &Name| !is_chained(&it) && coverage.start().is_some_and(|start| start <= it.index);
        self.has_old_gaps = self.start_seconds.is_some() && backups.iter().any(is_cut);
        match self.start_seconds {
            Some(_) => self.doubt = None,
            None => self.note_gap(coverage.start_of(end), now),
        }
    }

    /// Called if the history has no file yet.
    pub(super) fn ask_for_first_backup(&mut self, now: Instant) {
        let wanted = Wanted { index: self.position(), seconds: self.started_seconds };
        self.wanted = Some((wanted, now + TURN * self.rank));
    }
}

impl Archiving {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn wanted(&self) -> Option<Wanted> {
        self.state().wanted.filter(|(_, due)| *due <= Instant::now()).map(|(wanted, _)| wanted)
    }

    /// Called after each attempt of the schedule, with the result of [`Archiving::wanted`] before it.
    pub(crate) fn attempt_ended(&self, wanted: Option<Wanted>, has_backup: bool) {
        let mut state = self.state();
        state.needs_survey |= has_backup;
        if wanted.is_some() {
            state.wanted.take_if(|(it, _)| has_backup && Some(*it) == wanted);
            state.repair_ended.get_or_insert_with(Instant::now);
        }
    }

    /// Waits briefly until the node has saved its applied entries.
    pub(crate) async fn flush(&self) {
        let began = Instant::now();
        let is_on: bool = self.status().is_some();
        self.state().needs_flush = is_on;
        while self.state().needs_flush && began.elapsed() < FLUSH_TIMEOUT {
            sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) fn status(&self) -> Option<ArchiveStatus> {
        let (state, mut status) = (self.state(), ArchiveStatus::default());
        (status.start_seconds, status.unsaved_entries) = (state.start_seconds, state.unsaved);
        status.last_entry = state.position();
        status.unsaved_seconds = state.unsaved_since_ms.map_or(0, |it| now_ms().saturating_sub(it) / 1000);
        (!state.interval.is_zero()).then_some(status)
    }

    pub(crate) fn alarm(&self) -> Option<Alarm> {
        let is_broken: bool = self.state().is_broken;
        is_broken.then(|| {
            ProblemKind::ArchiveBroken.alarm(format!(
                "The log archive does not continue from the newest backup, so a restore would lack recent \
                 writes{}. The last repair by a new backup has failed or not lasted, and the node tries at \
                 most one per hour. Check `backup_to`, and read the node's log.",
                self.cause()
            ))
        })
    }

    pub(crate) fn notices(&self) -> Vec<(ProblemKind, String)> {
        let status: ArchiveStatus = self.status().unwrap_or_default();
        let grace: Duration = self.state().grace();
        let behind = (status.unsaved_seconds > grace.as_secs()).then(|| {
            let message = format!(
                "The log archive lacks this node's entries of more than {grace:?}{}. Check `backup_to`.",
                self.cause()
            );
            (ProblemKind::ArchiveIsBehind, message)
        });
        let gaps = "The log archive has a gap before the newest backup, so `replay` can't reach some earlier \
                    moments. This ends when those backups expire.";
        let gaps = self.state().has_old_gaps.then(|| (ProblemKind::ArchiveHasGaps, gaps.to_owned()));
        behind.into_iter().chain(gaps).collect()
    }

    fn cause(&self) -> String {
        self.state().error.as_ref().map_or(String::new(), |error| format!(" ({error})"))
    }
}

#[cfg(test)]
mod tests;

//! What the tasks of the archive and the schedule share: what the node claims, and when a gap needs a backup
//! or an alarm.

use std::{collections::VecDeque, time::Duration};

use super::timeline::Mark;
use crate::{
    backups::catalog::History,
    model::{
        status::{
            ArchiveStatus,
            problems::{Problem, ProblemKind},
        },
        types::{LogIndex, Time},
    },
};

/// The marks of seven busy hours. While the destination hangs, the later entries get none.
const MARKS_MAX: usize = 100_000;

/// Each node leaves this much time to the one before it, so that one backup serves all.
const TURN: Duration = Duration::from_secs(3);

/// During a rolling upgrade, the builds can take turns as the leader. One backup follows the last change.
const BUILD_SETTLED: Duration = Duration::from_secs(600);

/// For how many intervals the result of a survey counts.
pub(super) const CLAIM_INTERVALS: u32 = 6;

/// A backup that the archive needs. It must have at least this index and this date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub(crate) index: LogIndex,
    pub(crate) seconds: u64,
}

/// The oldest backup from which the files reach this node's position.
#[derive(Clone, Copy, Debug)]
struct Start {
    index: LogIndex,
    /// The earliest known time at which the log had that entry.
    time_ms: Option<u64>,
    /// When the last survey that has found it began.
    confirmed: Time,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(super) interval: Duration,
    started_seconds: u64,
    /// The node's place among the members with state.
    pub(super) rank: u32,
    /// This node has archived or lost the entries up to this one.
    pub(super) saved: LogIndex,
    /// The time of the last saved mark.
    pub(super) saved_ms: Option<u64>,
    purged: Option<LogIndex>,
    applied: LogIndex,
    unsaved_since: Option<Time>,
    /// Those that no file with entries has yet.
    marks: VecDeque<Mark>,
    pub(super) error: Option<String>,
    pub(super) survey_error: Option<String>,
    /// The index of the oldest backup, and the size of the newest one.
    pub(super) oldest_backup: LogIndex,
    pub(super) backup_bytes: u64,
    start: Option<Start>,
    /// The index of the newest backup that any survey has found.
    newest_backup: Option<LogIndex>,
    /// The end of the newest gap, so the index that a backup needs to close it.
    gap_end: LogIndex,
    has_gap: bool,
    has_old_gaps: bool,
    /// Since when the chain from the newest backup is not known to be whole.
    pub(super) doubt: Option<Time>,
    is_broken: bool,
    wanted: Option<(Wanted, Time)>,
    /// Where the build that computes the results has last changed.
    build_change: Option<LogIndex>,
    /// When to ask for a backup beyond that.
    build_backup_at: Option<Time>,
    /// The time from one repair to the next. It doubles, because each repair copies the whole state.
    repair_pause: Duration,
    repair_pause_max: Duration,
    repair_began: Option<Time>,
    repair_ended: Option<Time>,
    pub(super) needs_survey: bool,
}

impl State {
    pub(super) fn new(interval: Duration, repair_pause_max: Duration, started_seconds: u64) -> State {
        State { interval, repair_pause_max, started_seconds, ..State::default() }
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

    pub(super) fn marks_through(&self, last: LogIndex) -> Vec<Mark> {
        self.marks.iter().copied().take_while(|mark| mark.index <= last).collect()
    }

    /// `complete` is when the node had applied no later entry. The mark of `last` can still grow.
    pub(super) fn record_saved(&mut self, last: LogIndex, complete: Option<Time>) {
        self.date_start();
        self.marks.drain(..self.marks.partition_point(|mark| mark.index < last));
        self.saved = last;
        self.unsaved_since = complete.or(self.unsaved_since).filter(|_| self.applied > last);
    }

    fn start_ms(&self) -> Option<u64> {
        let Start { index, time_ms, .. } = self.start?;
        time_ms.or_else(|| self.marks.iter().find(|mark| mark.index >= index).map(|mark| mark.from_ms))
    }

    fn date_start(&mut self) {
        self.start = self.start.map(|start| Start { time_ms: self.start_ms(), ..start });
    }

    pub(super) fn note_gap(&mut self, end: LogIndex, now: Time) {
        self.needs_survey |= self.start.take().is_some();
        self.doubt.get_or_insert(now);
        self.gap_end = self.gap_end.max(end);
        self.wanted.iter_mut().for_each(|(wanted, _)| wanted.index = wanted.index.max(end));
    }

    /// Follows the log of the node, and asks for a backup if no node has closed a gap in time.
    pub(super) fn follow(&mut self, purged: LogIndex, applied: LogIndex, now: Time) {
        // Only a survey can tell what an earlier run has saved.
        if self.purged.is_some() && purged > self.position() {
            self.note_gap(purged, now);
        }
        (self.purged, self.applied) = (Some(purged), applied);
        self.unsaved_since = (applied > self.position()).then(|| self.unsaved_since.unwrap_or(now));
        let is_over = |since: Option<Time>, time: Duration| since.is_some_and(|it| now.since(it) >= time);
        let (grace, is_due) = (self.grace(), is_over(self.doubt, self.grace() + TURN * self.rank));
        let may_repair: bool = self.repair_began.is_none() || is_over(self.repair_began, self.repair_pause);
        // Only a survey shows whether the last repair has worked.
        let has_settled: bool = self.repair_ended.is_none() || is_over(self.repair_ended, grace);
        let has_failed: bool = has_settled && self.repair_ended >= self.doubt;
        if is_due && may_repair && has_settled && self.wanted.is_none() {
            let is_first: bool =
                self.repair_began.is_none() || is_over(self.repair_began, self.repair_pause_max * 2);
            self.repair_pause =
                if is_first { grace } else { self.repair_pause * 2 }.min(self.repair_pause_max);
            self.wanted = Some((Wanted { index: self.gap_end, seconds: 0 }, now));
            (self.repair_began, self.repair_ended) = (Some(now), None);
        }
        // The next repair does not end the alarm before it has worked.
        self.is_broken = is_due && (self.is_broken || has_failed || is_over(self.repair_ended, grace));
    }

    /// Returns the entry that a listing must reach if it has begun at the position `before`. It can miss
    /// later files, but not a later gap.
    pub(super) fn required(&self, before: LogIndex) -> LogIndex {
        before.max(self.gap_end).min(self.position())
    }

    /// Judges whether the files of all nodes reach `end`. `time_ms` dates the oldest usable backup.
    pub(super) fn survey(&mut self, history: &History, end: LogIndex, time_ms: Option<u64>, began: Time) {
        // A new backup is usually ahead of the files. The log still has those entries, so they are no gap.
        let coverage = history.coverage();
        self.oldest_backup = history.backups.first().map_or(LogIndex(0), |it| it.name.index);
        let newest: Option<LogIndex> = history.backups.last().map(|it| it.name.index);
        self.newest_backup = self.newest_backup.max(newest);
        let Some(oldest) = history.oldest_reaching(end).filter(|_| newest == self.newest_backup) else {
            (self.start, self.has_gap) = (None, self.newest_backup.is_some());
            return self.note_gap(coverage.start_of(end).max(self.newest_backup.unwrap_or_default()), began);
        };
        self.start = Some(Start { index: oldest.index, time_ms, confirmed: began });
        // A backup from before the first file shows no gap.
        let is_cut = |index: LogIndex| index < oldest.index && coverage.start().is_some_and(|it| it <= index);
        self.has_old_gaps = history.backups.iter().any(|it| is_cut(it.name.index));
        (self.doubt, self.has_gap) = (None, false);
    }

    /// Called if the newest backup and all later files are still there.
    pub(super) fn confirm(&mut self, began: Time) {
        self.start.iter_mut().for_each(|start| start.confirmed = began);
    }

    /// Called if the history has no file yet.
    pub(super) fn ask_for_first_backup(&mut self, now: Time) {
        let wanted = Wanted { index: self.position(), seconds: self.started_seconds };
        self.wanted = Some((wanted, now.after(TURN * self.rank)));
    }

    /// A build can replay only the entries whose results it shares, so it needs a backup from its own time.
    pub(super) fn follow_build(&mut self, change: Option<LogIndex>, now: Time) {
        if std::mem::replace(&mut self.build_change, change) != change {
            self.build_backup_at = Some(now.after(BUILD_SETTLED));
        }
        if let Some(change) = change.filter(|_| self.build_backup_at.take_if(|at| now >= *at).is_some())
            && self.spans_builds()
        {
            self.ask_for_backup_after(change, now);
        }
    }

    fn spans_builds(&self) -> bool {
        self.build_change > self.newest_backup
    }

    /// Asks for a backup that contains this entry, such as the switch of a store.
    pub(crate) fn ask_for_backup_after(&mut self, entry: LogIndex, now: Time) {
        let (wanted, _) = self.wanted.get_or_insert((Wanted::default(), now.after(TURN * self.rank)));
        wanted.index = wanted.index.max(entry);
    }

    pub(crate) fn wanted(&self, now: Time) -> Option<Wanted> {
        self.wanted.filter(|(_, due)| *due <= now).map(|(wanted, _)| wanted)
    }

    /// Called after each attempt of the schedule, with the result of [`State::wanted`] before it.
    pub(crate) fn attempt_ended(&mut self, wanted: Option<Wanted>, has_backup: bool, now: Time) {
        self.needs_survey |= has_backup;
        if wanted.is_some() {
            self.wanted.take_if(|(it, _)| has_backup && Some(*it) == wanted);
            self.repair_ended.get_or_insert(now);
        }
    }

    fn has_lapsed(&self, now: Time) -> bool {
        self.start.is_some_and(|it| now.since(it.confirmed) > self.interval.saturating_mul(CLAIM_INTERVALS))
    }

    pub(crate) fn status(&self, now: Time) -> ArchiveStatus {
        ArchiveStatus {
            start_seconds: self.start_ms().filter(|_| !self.has_lapsed(now)).map(|it| it.div_ceil(1000)),
            end_seconds: self.saved_ms.map(|it| it / 1000),
            has_gap: self.has_gap,
            spans_builds: self.spans_builds(),
            last_entry: self.position(),
            unsaved_entries: self.applied.0.saturating_sub(self.position().0),
            unsaved_seconds: self.unsaved_since.map_or(0, |it| now.since(it).as_secs()),
        }
    }

    pub(crate) fn alarm(&self) -> Option<Problem> {
        self.is_broken.then(|| {
            ProblemKind::ArchiveBroken.with(format!(
                "The log archive does not continue from the newest backup, so a restore would lack recent \
                 writes{}. The last repair by a new backup has failed or not lasted, and the node tries \
                 again within an hour. Check `backup_to`, and read the node's log.",
                self.cause()
            ))
        })
    }

    pub(crate) fn notices(&self, now: Time) -> Vec<Problem> {
        let (grace, cause) = (self.grace(), self.cause());
        let behind: Option<String> = match self.status(now).unsaved_seconds > grace.as_secs() {
            true => Some(format!("The log archive lacks this node's entries of more than {grace:?}")),
            false => self.has_lapsed(now).then(|| "This node can't check the log archive".to_owned()),
        };
        let behind =
            behind.map(|it| ProblemKind::ArchiveIsBehind.with(format!("{it}{cause}. Check `backup_to`.")));
        let gaps: Option<&str> = match self.has_gap {
            true => Some(
                "The log archive has a gap, or has lost its newest backup, so a restore would lack recent \
                 writes. Unless another node saves those entries, a new backup follows within minutes.",
            ),
            false => self.has_old_gaps.then_some(
                "The log archive has a gap before the newest backup, so `replay` can't reach some earlier \
                 moments. This ends when those backups expire.",
            ),
        };
        behind.into_iter().chain(gaps.map(|it| ProblemKind::ArchiveHasGaps.with(it))).collect()
    }

    fn cause(&self) -> String {
        self.error
            .as_ref()
            .or(self.survey_error.as_ref())
            .map_or(String::new(), |error| format!(" ({error})"))
    }
}

#[cfg(test)]
mod tests;

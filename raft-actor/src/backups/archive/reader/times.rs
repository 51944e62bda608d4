//! Finds the entry for a time of day.

use super::Archive;
use crate::{
    backups::{
        archive::{
            file::is_command,
            timeline::{Mark, Moment, Timeline, Undated},
        },
        name::shown_time,
        refusal::{Refusal, Target},
    },
    model::types::LogIndex,
};

impl Archive {
    /// Returns the last entry that is known to precede a time, and a sentence that says so.
    pub(super) async fn find(&mut self, time_ms: u64) -> Result<(LogIndex, String), Refusal> {
        let timeline: Timeline = self.timeline_around(time_ms).await?;
        let oldest: Option<LogIndex> = self.starts.first().map(|(index, _)| *index);
        let Moment { mark, index_max, distant_next } =
            timeline.find(time_ms).map_err(|it| refuse(it, oldest))?;
        // Of the entries that fit the time, only those from a backup on may be within reach.
        let start: LogIndex = self.history.coverage().start_of(mark.index);
        let backup: Option<LogIndex> = self.starts.iter().map(|(index, _)| *index).find(|it| *it >= start);
        let backup: Option<LogIndex> = backup.filter(|it| *it > mark.index && Some(*it) <= index_max);
        if let Some(next) = distant_next.filter(|_| backup.is_none()) {
            self.check_idle(mark, next).await?;
        }
        let (last, time) = (backup.unwrap_or(mark.index), shown_time(mark.to_ms.min(time_ms)));
        let is_exact: bool = mark.to_ms >= time_ms || distant_next.is_some();
        let hint =
            if is_exact { "" } else { "\nthe next entries can precede your time, too; --until is exact" };
        Ok((last, format!("chose entry {last}, which was the last one at {time}{hint}")))
    }

    /// Reads few files if the clocks are right, and otherwise all those whose dates contradict each other.
    async fn timeline_around(&mut self, time_ms: u64) -> Result<Timeline, Refusal> {
        let (seconds, files) = (time_ms / 1000, &self.history.files);
        let later = || files.iter().filter(|it| it.seconds >= seconds);
        let earlier = files.iter().filter(|it| it.seconds <= seconds).map(|it| it.last).max();
        // After a restart, a file has old entries without their times. Only its end bounds the entry.
        let ends = [earlier, later().map(|it| it.first.previous()).min(), later().map(|it| it.last).min()];
        let ends = || ends.into_iter().flatten();
        let (mut low, mut high) = (ends().min().unwrap_or_default(), ends().max().unwrap_or_default().next());
        // A file has no marks if its node had no quorum, or has restarted before it saved them.
        let mut step: u64 = 1;
        loop {
            let timeline: Timeline = self.heads(low, high).await?.timeline;
            let ((has_earlier, has_later), files) = (timeline.sides_of(time_ms), &self.history.files);
            let before = files.iter().map(|it| it.last).filter(|last| !has_earlier && *last < low).max();
            let after = files.iter().map(|it| it.first.previous()).find(|first| !has_later && *first > high);
            if before.or(after).is_none() {
                return Ok(timeline);
            }
            low = before.map_or(low, |it| LogIndex(it.0.saturating_sub(step)));
            high = after.map_or(high, |it| LogIndex(it.0.saturating_add(step)));
            step = step.saturating_mul(4);
        }
    }

    /// Fails unless the entries between two marks contain no command.
    async fn check_idle(&mut self, mark: Mark, next: Mark) -> Result<(), Refusal> {
        // A gap comes first, because no target could include the commands.
        let end: LogIndex = self.history.coverage().end_from(mark.index);
        if end < next.index {
            return Err(self.gap_after(end, end));
        }
        let mut last: LogIndex = mark.index;
        while last < next.index {
            let file = self.file_after(last).await?.ok_or_else(|| self.gap_after(last, last))?;
            if file.1.iter().filter(|it| it.id.index > last && it.id.index <= next.index).any(is_command) {
                let refusal = Refusal::from(format!(
                    "no file here has the times of the entries from {} to {}, between {} and {}, as after a \
                     crash, a stop, an election or a step of the clock; if each node has its own directory, \
                     use that of a node that ran then",
                    mark.index.next(),
                    next.index,
                    shown_time(mark.to_ms),
                    shown_time(next.from_ms)
                ));
                let refusal: Refusal = refusal.or_stop("to omit them", Target::Until(mark.index.next().0));
                return Err(refusal.or_stop("to include them", Target::Until(next.index.next().0)));
            }
            last = file.1.last().map_or(next.index, |entry| entry.id.index);
        }
        Ok(())
    }
}

/// `oldest` is the index of the oldest backup. The times can begin before it.
fn refuse(undated: Undated, oldest: Option<LogIndex>) -> Refusal {
    match undated {
        Undated::Before(time_ms) => {
            let reason: String = format!("the times in the archive begin at {}", shown_time(time_ms));
            match oldest {
                Some(index) => {
                    Refusal::from(reason).or_stop("for the oldest state", Target::Until(index.next().0))
                }
                None => Refusal::from(reason),
            }
        }
        Undated::After(time_ms) => {
            let end: String =
                time_ms.map_or("has no times".to_owned(), |it| format!("ends at {}", shown_time(it)));
            let reason =
                format!("the archive {end}; running nodes add later times within `archive_interval`");
            Refusal::from(reason).or_stop("for its last entry", Target::End)
        }
        Undated::Clocks(index) => {
            let refusal = Refusal::from(format!(
                "a clock has jumped or the clocks disagree, because the times near entry {index} contradict \
                 each other; find your entry in the list of commands, or move the files of a node with a \
                 wrong clock out of `archive`"
            ));
            refusal.or_stop("to stop before that entry, or another", Target::Until(index.0))
        }
    }
}

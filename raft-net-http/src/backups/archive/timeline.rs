//! Relates entries to the time of day, which the log itself does not record.

use raft_actor::types::LogIndex;
use serde::{Deserialize, Serialize};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// How far apart two marks with commands between them may be, and how much clocks may differ.
const TOLERANCE_MS: u64 = 3000;

/// Linearizable reads have found the log ending at `index` from one time to another, in milliseconds since
/// 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) index: LogIndex,
    pub(super) from_ms: u64,
    pub(super) to_ms: u64,
}

/// The marks of all nodes, one per index.
pub(super) struct Timeline {
    marks: Vec<Mark>,
    /// For each mark, the latest time up to it, and the earliest time from it on.
    latest: Vec<u64>,
    earliest: Vec<u64>,
}

/// Where the log ended at some time.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Moment {
    pub(super) mark: Mark,
    /// Set if the next mark is much later. The result then holds only if no command precedes that one.
    pub(super) distant_next: Option<Mark>,
}

impl Timeline {
    pub(super) fn new(mut marks: Vec<Mark>) -> Timeline {
        marks.sort_unstable();
        marks.dedup_by(|later, kept| {
            let is_same: bool = later.index == kept.index;
            kept.to_ms = if is_same { kept.to_ms.max(later.to_ms) } else { kept.to_ms };
            is_same
        });
        let running = |choose: fn(u64, u64) -> u64| {
            move |known: &mut Option<u64>, time: u64| Some(*known.insert(choose(known.unwrap_or(time), time)))
        };
        let latest = marks.iter().map(|it| it.to_ms).scan(None, running(u64::max)).collect();
        let mut earliest =
            Vec::from_iter(marks.iter().rev().map(|it| it.from_ms).scan(None, running(u64::min)));
        earliest.reverse();
        Timeline { marks, latest, earliest }
    }

    /// Returns whether any mark is not later than this time, and whether any is not earlier.
    pub(super) fn sides_of(&self, time_ms: u64) -> (bool, bool) {
        (
            self.earliest.first().is_some_and(|it| *it <= time_ms),
            self.latest.last().is_some_and(|it| *it >= time_ms),
        )
    }

    /// Returns a mark that contains no entry from after `time_ms`.
    pub(super) fn find(&self, time_ms: u64) -> Result<Moment, String> {
        let place: usize = self.latest.partition_point(|latest| *latest < time_ms);
        let Some(next) = self.marks.get(place).copied() else {
            let end =
                self.latest.last().map_or("has no times".to_owned(), |it| format!("ends at {}", shown(*it)));
            return Err(format!(
                "the archive {end}, and a node adds new entries within `archive_interval`; for its last \
                 entry, omit --until-time"
            ));
        };
        if self.earliest.get(place + 1).is_some_and(|it| it.saturating_add(TOLERANCE_MS) < time_ms) {
            return Err(format!(
                "a clock has jumped or the clocks disagree, because entries after {} have an earlier time; \
                 pass an index with --until; if one node has had a wrong clock, you can instead move the \
                 files with its number out of `archive`",
                next.index
            ));
        }
        if next.from_ms <= time_ms {
            return Ok(Moment { mark: next, distant_next: None });
        }
        let begins =
            || format!("the times in the archive begin at {}; choose a later one", shown(next.from_ms));
        let mark: Mark = self.marks[place.checked_sub(1).ok_or_else(begins)?];
        Ok(Moment { mark, distant_next: Some(next).filter(|it| it.from_ms - mark.to_ms > TOLERANCE_MS) })
    }

    /// Returns the last time that is known to precede an entry, so [`Timeline::find`] stops before the entry.
    pub(super) fn time_before(&self, index: LogIndex) -> Option<u64> {
        let next: usize = self.marks.partition_point(|mark| mark.index < index);
        let before: u64 = self.latest[next.checked_sub(1)?];
        let (after, earliest) = (self.marks.get(next)?.from_ms, self.earliest[next]);
        (after.abs_diff(before).max(before.saturating_sub(earliest)) <= TOLERANCE_MS).then_some(before)
    }
}

/// Returns milliseconds since 1970. Without an offset, a time would depend on the machine.
pub fn parse_time(text: &str) -> Result<u64, String> {
    // ISO 8601 also allows a comma before the fraction, and `date -Ins` prints one.
    let time = OffsetDateTime::parse(&text.trim().replace(',', "."), &Rfc3339).ok();
    time.and_then(|time| u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok()).ok_or_else(|| {
        "write a time with seconds and its offset from UTC, such as 2027-01-04T15:30:00+01:00 or \
         2027-01-04T14:30:00Z"
            .to_owned()
    })
}

pub(super) fn shown(time_ms: u64) -> String {
    let time =
        OffsetDateTime::from_unix_timestamp((time_ms / 1000) as i64).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (hour, minute, second) = time.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{:03}Z", time.date(), time_ms % 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeline(marks: &[(u64, u64, u64)]) -> Timeline {
        let mark = |&(index, from_ms, to_ms)| Mark { index: LogIndex(index), from_ms, to_ms };
        Timeline::new(marks.iter().map(mark).collect())
    }

    fn found(timeline: &Timeline, time_ms: u64) -> Result<(u64, bool), String> {
        timeline.find(time_ms).map(|it| (it.mark.index.0, it.distant_next.is_some()))
    }

    #[test]
    fn a_time_gives_no_later_entry_also_across_idle_hours_and_outages() {
        let hour = 3_600_000;
        let times = timeline(&[
            (5, 1000, 1000),
            (9, 1250, 2000),
            (9, 2500, hour),
            (12, hour + 900, hour + 900),
            (20, 2 * hour, 2 * hour),
        ]);
        let results =
            [1000, 1249, 1250, hour / 2, hour + 899, hour + 901].map(|it| found(&times, it).unwrap());
        assert_eq!(results, [(5, false), (5, false), (9, false), (9, false), (9, false), (12, true)]);
        assert!(found(&times, 999).unwrap_err().contains("begin at 1970-01-01T00:00:01.000Z"));
        assert!(found(&times, 2 * hour + 1).unwrap_err().contains("ends at 1970-01-01T02:00:00.000Z"));
        let before = [5, 6, 9, 10, 13, 21].map(|index| times.time_before(LogIndex(index)));
        assert_eq!(before, [None, Some(1000), Some(1000), Some(hour), None, None]);
    }

    #[test]
    fn a_time_that_the_clocks_show_twice_is_refused() {
        let steady = (0..20).map(|step| (10 * step + 10, 100_000 + 1000 * step));
        let jumping_back = steady.clone().map(|(index, time)| (index, time - index / 110 * 10_000));
        let fast_node = steady.clone().map(|(index, time)| (index + 5, time + 5000));
        for marks in [Vec::from_iter(jumping_back), steady.chain(fast_node).collect()] {
            let times = timeline(&Vec::from_iter(marks.into_iter().map(|(index, time)| (index, time, time))));
            assert!(found(&times, 107_500).unwrap_err().contains("clock"));
            assert_eq!(times.time_before(LogIndex(86)), None);
        }
    }

    #[test]
    fn the_time_of_a_command_stops_before_it_although_the_clocks_differ_a_little() {
        let times =
            timeline(&[(1, 1000, 1000), (2, 1900, 1900), (3, 1500, 1500), (4, 2400, 2400), (5, 2000, 2000)]);
        for index in 2..=5 {
            assert!(found(&times, times.time_before(LogIndex(index)).unwrap()).unwrap().0 < index);
        }
    }

    #[test]
    fn a_time_needs_its_offset() {
        for text in ["2027-01-04T15:30:00.25+01:00", "2027-01-04 14:30:00.250Z"] {
            assert_eq!(shown(parse_time(text).unwrap()), "2027-01-04T14:30:00.250Z");
        }
        for text in ["2027-01-04T14:30:00", "14:30", "1799073000", "1960-01-01T00:00:00Z"] {
            assert!(parse_time(text).unwrap_err().contains("offset"));
        }
    }
}

//! Relates entries to the time of day, which the log itself does not record.

use serde::{Deserialize, Serialize};

use super::watch::READ_TIMEOUT;
use crate::model::types::LogIndex;

/// How much clocks may differ, and how old a write may be that a replay to a time omits.
pub(crate) const TOLERANCE_MS: u64 = 3000;

/// How long after its last time a mark stands for the end of the log. Its read has begun before that time.
const VALID_MS: u64 = TOLERANCE_MS - READ_TIMEOUT.as_millis() as u64;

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
    /// For each mark, the time from which all nodes that have it agree.
    agreed: Vec<u64>,
}

/// Where the log ended at some time.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Moment {
    pub(super) mark: Mark,
    /// Some clock says that the entries up to this one precede the time, too.
    pub(super) index_max: Option<LogIndex>,
    /// Set if the mark is much earlier. The result then holds only if no command precedes this next one.
    pub(super) distant_next: Option<Mark>,
}

/// Why a time has no entry.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Undated {
    /// The times begin at this one.
    Before(u64),
    /// The times end at this one, if there are any.
    After(Option<u64>),
    /// The times near this entry contradict each other.
    Clocks(LogIndex),
}

impl Timeline {
    pub(super) fn new(mut all: Vec<Mark>) -> Timeline {
        all.sort_unstable();
        let same = || all.chunk_by(|one, other| one.index == other.index);
        let to_ms = |marks: &[Mark]| marks.iter().map(|it| it.to_ms).max().unwrap_or_default();
        let marks = Vec::from_iter(same().map(|marks| Mark { to_ms: to_ms(marks), ..marks[0] }));
        let agreed = same().map(|marks| marks[marks.len() - 1].from_ms).collect();
        let running = |choose: fn(u64, u64) -> u64| {
            move |known: &mut Option<u64>, time: u64| Some(*known.insert(choose(known.unwrap_or(time), time)))
        };
        let latest = marks.iter().map(|it| it.to_ms).scan(None, running(u64::max)).collect();
        let mut earliest =
            Vec::from_iter(marks.iter().rev().map(|it| it.from_ms).scan(None, running(u64::min)));
        earliest.reverse();
        Timeline { marks, latest, earliest, agreed }
    }

    /// Returns whether any mark is not later than this time, and whether any is not earlier.
    pub(super) fn sides_of(&self, time_ms: u64) -> (bool, bool) {
        (
            self.earliest.first().is_some_and(|it| *it <= time_ms),
            self.latest.last().is_some_and(|it| *it >= time_ms),
        )
    }

    /// Returns a mark that contains no entry from after `time_ms`.
    pub(super) fn find(&self, time_ms: u64) -> Result<Moment, Undated> {
        let place: usize = self.latest.partition_point(|latest| *latest < time_ms);
        let next: Mark = *self.marks.get(place).ok_or(Undated::After(self.latest.last().copied()))?;
        let is_before = |one: u64, other: u64| one.saturating_add(TOLERANCE_MS) < other;
        // One clock can date an entry long before the previous one. The others must then confirm it.
        let is_doubtful = place.checked_sub(1).is_some_and(|it| is_before(next.from_ms, self.latest[it]));
        let is_confirmed =
            || !is_before(self.agreed[place], self.latest[place - 1]) && self.agreed[place] <= time_ms;
        if self.earliest.get(place + 1).is_some_and(|it| is_before(*it, time_ms))
            || (is_doubtful && !is_confirmed())
        {
            return Err(Undated::Clocks(next.index));
        }
        let near = self.marks[place..].iter().take_while(|it| !is_before(time_ms, it.from_ms));
        let index_max: Option<LogIndex> = near.filter(|it| it.from_ms <= time_ms).map(|it| it.index).last();
        if place == 0 && index_max.is_none() {
            let is_contradicted: bool = self.earliest[0] <= time_ms;
            return Err(if is_contradicted {
                Undated::Clocks(next.index)
            } else {
                Undated::Before(next.from_ms)
            });
        }
        match place.checked_sub(1).filter(|_| next.from_ms > time_ms).map(|it| self.marks[it]) {
            None => Ok(Moment { mark: next, index_max, distant_next: None }),
            Some(mark) => {
                let distant_next: Option<Mark> = (time_ms - mark.to_ms > VALID_MS).then_some(next);
                Ok(Moment { mark, index_max, distant_next })
            }
        }
    }

    /// Returns the last time that is known to precede an entry, so [`Timeline::find`] stops before the entry.
    pub(super) fn time_before(&self, index: LogIndex) -> Option<u64> {
        let next: usize = self.marks.partition_point(|mark| mark.index < index);
        let before: u64 = self.latest[next.checked_sub(1)?];
        let (after, earliest) = (self.marks.get(next)?.from_ms, self.earliest[next]);
        (after.abs_diff(before).max(before.saturating_sub(earliest)) <= TOLERANCE_MS).then_some(before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeline(marks: &[(u64, u64, u64)]) -> Timeline {
        let mark = |&(index, from_ms, to_ms)| Mark { index: LogIndex(index), from_ms, to_ms };
        Timeline::new(marks.iter().map(mark).collect())
    }

    fn found(timeline: &Timeline, time_ms: u64) -> Result<(u64, bool), Undated> {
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
            [1000, 1249, 1250, hour / 2, hour + 899, hour + 2901].map(|it| found(&times, it).unwrap());
        assert_eq!(results, [(5, false), (5, false), (9, false), (9, false), (9, false), (12, true)]);
        assert_eq!(found(&times, 999), Err(Undated::Before(1000)));
        assert_eq!(found(&times, 2 * hour + 1), Err(Undated::After(Some(2 * hour))));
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
            assert!(matches!(found(&times, 107_500), Err(Undated::Clocks(_))));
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
    fn a_slow_clock_adds_no_later_entry_and_blocks_no_quiet_night() {
        let times = timeline(&[
            (1, 90_000, 100_000),
            (1, 30_000, 40_000),
            (2, 100_600, 900_000),
            (2, 40_600, 840_000),
        ]);
        assert_eq!(found(&times, 100_300), Err(Undated::Clocks(LogIndex(2))));
        assert_eq!(found(&times, 500_000), Ok((2, false)));
    }
}

//! Tells an outbox that drains after a burst from one whose receiver can't keep up.
//!
//! Both deliver events, and their levels rise and fall. But only the peaks of the first one get lower.

use std::collections::VecDeque;

/// Acknowledgements lag, so fewer measurements can miss that an outbox drains.
const PEAKS_MIN: usize = 6;
const PEAKS_MAX: usize = 30;

#[derive(Default)]
pub(super) struct Trend {
    /// The highest possible level before each of the last measurements, since the outbox became half full.
    peaks: VecDeque<u64>,
    delivered: Option<u64>,
    is_full: bool,
    /// The number of measurements since a peak has reached the capacity.
    since_full: Option<u64>,
    /// The most measurements between two such peaks. A periodic producer refills the outbox this often.
    period: u64,
}

impl Trend {
    /// Adds a measurement. `delivered` is the number of the last delivered event.
    pub(super) fn record(&mut self, waiting: u64, delivered: u64, capacity: u64) {
        let gone = self.delivered.replace(delivered).map_or(0, |before| delivered.saturating_sub(before));
        if waiting < capacity.div_ceil(2) {
            *self = Trend { delivered: self.delivered, ..Trend::default() };
            return;
        }
        let peak = capacity.min(waiting + gone);
        self.is_full = waiting >= capacity;
        self.peaks.push_back(peak);
        if self.peaks.len() > PEAKS_MAX {
            self.peaks.pop_front();
        }
        if peak == capacity {
            self.period = self.period.max(self.since_full.replace(0).unwrap_or(0));
        } else if let Some(count) = &mut self.since_full {
            *count += 1;
        }
    }

    pub(super) fn is_congested(&self) -> bool {
        let recent = self.peaks.iter().rev().take(self.peaks.len() / 3);
        let is_falling = recent.max() < self.peaks.iter().max();
        let may_refill = self.since_full.is_some_and(|count| count < self.period * 3 / 2);
        self.is_full || self.peaks.len() >= PEAKS_MIN && (!is_falling || may_refill)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds of a minute in which an outbox for 1,000 events is congested. `flow` gives the
    /// events that arrive in a second, and those that leave after them.
    fn congested(flow: impl Fn(u64) -> (u64, u64)) -> Vec<u64> {
        let (mut trend, mut waiting, mut delivered) = (Trend::default(), 0, 0);
        Vec::from_iter((0..60).filter(|second| {
            let (arriving, leaving) = flow(*second);
            (waiting, delivered) = ((waiting + arriving).min(1000) - leaving, delivered + leaving);
            trend.record(waiting, delivered, 1000);
            trend.is_congested()
        }))
    }

    #[test]
    fn a_burst_that_drains_is_no_congestion() {
        for (burst, later) in [(700, 0), (700, 3), (1000, 0)] {
            assert!(congested(|second| (if second == 0 { burst } else { later }, 5)).is_empty());
        }
        assert!(
            congested(|second| *[(500, 0), (200, 0), (0, 0)].get(second as usize).unwrap_or(&(0, 5)))
                .is_empty()
        );
    }

    #[test]
    fn an_outbox_that_stands_or_grows_stays_congested() {
        for flow in [(0, 0), (6, 5)] {
            assert_eq!(congested(|second| if second == 0 { (700, 0) } else { flow }), Vec::from_iter(5..60));
        }
        assert_eq!(congested(|_| (1000, 0)), Vec::from_iter(0..60));
    }

    #[test]
    fn an_outbox_that_fills_between_the_measurements_stays_congested() {
        assert_eq!(congested(|second| (1000, 1 + second)), Vec::from_iter(5..60));
    }

    #[test]
    fn an_outbox_that_refills_periodically_stays_congested_between_its_batches() {
        let flow = |second| (if second % 18 == 0 { 1000 } else { 0 }, 5);
        // The first measurement misses its peak, so only the third batch shows the period.
        assert!(congested(flow).ends_with(&Vec::from_iter(36..60)));
    }

    #[test]
    fn an_outbox_that_stops_draining_becomes_congested() {
        let flow = |second| (if second == 0 { 700 } else { 0 }, if second < 10 { 5 } else { 0 });
        assert_eq!(congested(flow), Vec::from_iter(39..60));
    }
}

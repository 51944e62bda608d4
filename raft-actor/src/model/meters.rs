//! The counters and measurements of a node since it started, as plain numbers for any monitoring system.

use std::{collections::BTreeSet, time::Duration};

use crate::model::types::NodeId;

/// The counters and the latencies of a node, from [`Node::meters`](crate::node::Node::meters).
///
/// All counters begin at 0 when the node starts. The latencies are samples: the node measures at most one
/// write at a time, and at most 100 per second.
///
/// With several groups, the numbers of requests in flight and of rejected requests cover the whole process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[doc(alias = "metrics")]
pub struct Meters {
    /// How often this node has learned of a new leader.
    pub leader_changes: u64,
    /// How many leadership transfers this node has begun for the housekeeping of a large state.
    pub planned_transfers: u64,
    /// How often the state machine has failed on an entry. The cause is a bug of the application.
    pub apply_failures: u64,
    /// How many elections this node has started.
    pub elections_started: u64,
    /// How many committed entries this node has sent to its state machine.
    pub entries_committed: u64,
    /// On the leader: the time from appending a write until it is on the leader's own disk.
    pub write_flush: Histogram,
    /// On the leader: the time from appending a write until it is committed. This can be shorter than
    /// `write_flush`, because the disks of the other nodes are enough.
    pub write_commit: Histogram,
    /// On the leader: the time from appending a write until it is applied and its client has the result.
    pub write_apply: Histogram,
    /// The time until new entries are on the disk of this node.
    pub disk_flush: Histogram,
    /// The time until the leader has confirmed a read.
    pub read_index: Histogram,
    /// How long it takes to write a snapshot.
    pub snapshot: Histogram,
    /// The number of writes in progress, including those that other nodes have forwarded to this one.
    pub writes_in_flight: u64,
    /// The number of reads in progress.
    pub reads_in_flight: u64,
    /// How many writes were rejected because they would have waited too long, or too many were in progress.
    pub writes_refused: u64,
    /// How many reads were rejected because they would have waited too long, or too many were in progress.
    pub reads_refused: u64,
    /// How many writes through this node have met `idempotency_keys_max`.
    pub keys_refused: u64,
    /// The same for `idempotency_user_keys_max`.
    pub user_keys_refused: u64,
    /// How close the new keys of the last minute came to `idempotency_keys_max`, without its reserve.
    pub keys_percent: u64,
    /// The same for `idempotency_user_keys_max`.
    pub user_keys_percent: u64,
    /// The other nodes to which this node has no working connection.
    pub unreachable: BTreeSet<NodeId>,
}

/// The number of buckets with an upper bound. The last bound is 52 s.
const BOUNDS: usize = 20;

/// The upper bound of the first bucket, in nanoseconds. Each bound is twice the previous one.
const FIRST_BOUND: u64 = 100_000;

/// How long something took, as the number of measurements in each of several ranges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    counts: [u64; BOUNDS + 1],
    sum: Duration,
}

impl Histogram {
    /// Adds a measurement.
    pub fn record(&mut self, duration: Duration) {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let bucket =
            (nanos.saturating_sub(1) / FIRST_BOUND).checked_ilog2().map_or(0, |log| log as usize + 1);
        self.counts[bucket.min(BOUNDS)] += 1;
        self.sum = self.sum.saturating_add(duration);
    }

    /// Adds all measurements of another histogram.
    pub fn merge(&mut self, other: &Histogram) {
        self.counts.iter_mut().zip(other.counts).for_each(|(count, more)| *count += more);
        self.sum = self.sum.saturating_add(other.sum);
    }

    /// Returns the upper bound of each bucket, and the number of measurements in it. The last bucket has no
    /// bound.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<Duration>, u64)> {
        let bound = |bucket| (bucket < BOUNDS).then(|| Duration::from_nanos(FIRST_BOUND << bucket));
        self.counts.into_iter().enumerate().map(move |(bucket, count)| (bound(bucket), count))
    }

    /// Returns the number of measurements.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the sum of all measurements.
    pub fn sum(&self) -> Duration {
        self.sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measurement_belongs_to_the_first_bucket_whose_bound_it_does_not_exceed() {
        let bucket_of = |nanos| {
            let mut histogram = Histogram::default();
            histogram.record(Duration::from_nanos(nanos));
            assert_eq!((histogram.count(), histogram.sum()), (1, Duration::from_nanos(nanos)));
            histogram.buckets().find(|(_, count)| *count == 1).and_then(|(bound, _)| bound)
        };
        for bound in Histogram::default().buckets().filter_map(|(bound, _)| bound) {
            let nanos = bound.as_nanos() as u64;
            assert_eq!(bucket_of(nanos), Some(bound));
            assert_ne!(bucket_of(nanos + 1), Some(bound));
        }
        assert_eq!(bucket_of(0), Some(Duration::from_micros(100)));
        assert_eq!(bucket_of(u64::MAX), None);
    }
}

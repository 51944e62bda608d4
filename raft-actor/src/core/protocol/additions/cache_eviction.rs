//! Which entries stay in the log cache.
//!
//! Only the state machine and the followers read entries. Once they all have an entry, it leaves the cache
//! early. Otherwise, each of a thousand groups would fill `log_cache_bytes_max` with entries that nobody
//! reads.

use std::time::Duration;

use super::{progress::Progress, state::Protocol};
use crate::model::types::LogIndex;

/// This much of the cache may hold entries that nobody waits for. After an election, the new leader sends
/// them to followers that are slightly behind.
const SPARE_BYTES: u64 = 64 << 10;

impl Protocol {
    pub(super) fn evict_entries(&mut self) {
        if self.log.cached_bytes() > self.config.log_cache_bytes_max {
            self.log.evict(self.config.log_cache_bytes_max, LogIndex(u64::MAX));
        }
        if self.log.cached_bytes() > SPARE_BYTES {
            self.log.evict(SPARE_BYTES, self.last_delivered());
        }
    }

    /// Returns the last entry that the state machine and all responsive peers have. A peer that returns gets
    /// the older entries from the disk.
    fn last_delivered(&self) -> LogIndex {
        let timeout: Duration = self.config.election_timeout_max;
        let peers = self.leadership().into_iter().flat_map(|leadership| leadership.peers.values());
        let responsive = peers.filter(|peer| peer.has_responded_within(timeout, self.now));
        responsive.map(Progress::match_index).fold(self.dispatched_index, LogIndex::min)
    }
}

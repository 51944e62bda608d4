//! The entries that a leader keeps for a peer to which it sends a snapshot.
//!
//! Without the entries after its snapshot, the peer would need the next snapshot, and never catch up under
//! load. The leader keeps them only while the peer gets closer, because otherwise they would fill the disk.

use std::time::Duration;

use super::{progress::Progress, state::Protocol};
use crate::model::types::{LogIndex, Time};

/// How long the peer may be silent, in addition to an election timeout. This is enough for a restart.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// How long the peer may respond without getting closer.
const STANDSTILL_MAX: Duration = Duration::from_secs(60);

/// How long the peer may take to restore the snapshot. It reports no progress during that time.
const RESTORE_MAX: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    /// The last entry of the snapshot.
    after: LogIndex,
    /// The least that the peer has lacked so far: bytes of the snapshot, then entries.
    closest: (u64, u64),
    /// When the retention ends, unless the peer gets closer.
    until: Time,
}

impl Retention {
    pub(super) fn after(after: LogIndex) -> Retention {
        Retention { after, closest: (u64::MAX, u64::MAX), until: Time(0) }
    }

    pub(super) fn lasts(&self, now: Time) -> bool {
        now < self.until
    }
}

impl Protocol {
    /// Extends the retention if the peer has got closer, and ends it if the peer has caught up.
    pub(super) fn update_retention(&self, peer: &mut Progress) {
        let match_index = peer.match_index();
        let Some(retention) = &mut peer.retention else { return };
        let (missing, allowed) = match peer.snapshot.as_ref().map(|transfer| transfer.missing_bytes()) {
            Some(0) => ((0, u64::MAX), RESTORE_MAX),
            Some(bytes) => ((bytes, u64::MAX), STANDSTILL_MAX),
            None => ((0, self.commit_index.0.saturating_sub(match_index.0)), STANDSTILL_MAX),
        };
        if missing == (0, 0) {
            peer.retention = None;
        } else if missing < retention.closest {
            (retention.closest, retention.until) = (missing, self.now.after(allowed));
        }
    }

    /// Returns the last index that this node can purge without forcing another snapshot on a peer.
    pub(super) fn retention_limit(&self) -> LogIndex {
        let silence_max = SILENCE_MAX.saturating_add(self.config.election_timeout_max);
        let peers = self.leadership().into_iter().flat_map(|leadership| leadership.peers.values());
        let limits = peers.filter_map(|peer| {
            let retention = peer.retention.filter(|retention| retention.lasts(self.now))?;
            peer.has_responded_within(silence_max, self.now).then(|| retention.after.max(peer.match_index()))
        });
        limits.min().unwrap_or(LogIndex(u64::MAX))
    }
}

//! Disks that are slow, or hang.
//!
//! A leader commits entries that a quorum has flushed, even if its own disk is not part of the quorum (thesis
//! §10.2.1). But it applies only entries that are on its own disk. So a leader whose disk hangs still
//! exchanges messages with all nodes, but does not answer any client. Raft itself has no rule that replaces
//! such a leader.
//!
//! So a leader transfers leadership if its disk has been behind the disks of a quorum for a whole election
//! timeout. If the disks of the other nodes are just as slow, no quorum is ahead of the leader, and it
//! continues to lead.

use std::time::Duration;

use super::state::Protocol;
use crate::model::types::Time;

impl Protocol {
    /// Returns how long the disk has been hanging, or `None` if it works. A disk hangs if writes are pending
    /// and it has completed none of them for the longest election timeout. While its disk hangs, a node does
    /// not start elections. A full disk does not hang.
    pub(crate) fn disk_stalled_for(&self, now: Time) -> Option<Duration> {
        let silence = self.disk.busy_since.map(|since| now.since(since));
        silence.filter(|silence| *silence >= self.config.election_timeout_max && !self.is_log_full())
    }

    /// Compares the progress of this node's disk with that of a quorum.
    pub(super) fn watch_disk(&mut self) {
        if self.commit_index <= self.log.flushed() {
            self.disk.behind_since = None;
        } else {
            self.disk.behind_since.get_or_insert(self.now);
        }
    }

    /// Returns whether a quorum has been ahead of this node's disk for the longest election timeout.
    pub(super) fn disk_is_behind_quorum(&self) -> bool {
        let since = self.disk.behind_since;
        since.is_some_and(|since| self.now.since(since) >= self.config.election_timeout_max)
    }

    /// Returns whether a voter waits for a snapshot that this leader does not have.
    fn owes_snapshot(&self) -> bool {
        let mut peers = self.leadership().into_iter().flat_map(|leadership| &leadership.peers);
        peers.any(|(node, peer)| {
            peer.needs_snapshot
                && peer.snapshot.is_none()
                && self.membership().is_voter(*node)
                && self.responds(*node)
        })
    }

    /// Returns whether the next leader would need this node's vote, which waits behind a stuck purge.
    /// The group would then have no leader, and reads would fail, too.
    fn would_block_election(&self) -> bool {
        let can_vote = |node| {
            self.responds(node) && self.follower(node).is_some_and(|it| it.is_intact && !it.is_blocked)
        };
        self.space.purging.is_some() && !self.membership().has_quorum(can_vote)
    }

    /// Returns whether another leader would do better because of this node's disk.
    pub(crate) fn is_held_up_by_disk(&self) -> bool {
        // If only a purge has found no space, no quorum ever gets ahead, because the leader accepts nothing.
        // Neither does one that needs a voter for which this leader can't write a snapshot.
        let is_stuck = (self.log.is_idle() || self.owes_snapshot()) && self.stays_full(self.now);
        self.disk_is_behind_quorum() || (is_stuck && !self.would_block_election())
    }
}
